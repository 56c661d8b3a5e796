//! Enforces the ACL users on the connected clients: records denials, changes users through meta, and closes
//! the clients that a change locks out.

mod editor;
mod initial;
#[cfg(test)]
mod tests;
mod update;

use acl::Denial;
use bytes::Bytes;
use commands::Spec;
use resp::Reply;

pub use self::{
    editor::{UserEdit, UserEditor},
    initial::{initial_users, store_initial_users},
    update::{has_forbidden_subscription, has_lost_login, update},
};
use crate::{
    clients::ClientInfo,
    settings::Number,
    users::{Account, Context, LogEntry, Reason, denial_reply},
    worker::Shared,
};

/// The error for a client that must authenticate first.
pub const NOAUTH: &str = "NOAUTH Authentication required.";

/// Checks that the client may run a command without keys according to the current users.
pub fn check_current(shared: &Shared, client: &ClientInfo, spec: &Spec) -> Result<(), Reply> {
    let table = shared.users.table();
    // A killed client connected before it was known that a password is required, or logged in with an
    // outdated password.
    let account = table.of_account(&client.login.account()).filter(|_| !client.is_killed());
    let account = account.ok_or_else(|| Reply::error(NOAUTH))?;
    let args = [spec.name().as_bytes()];
    account
        .user
        .check(client.selected_db(), spec, &args)
        .map_err(|denial| deny(shared, client, account, denial, Context::Toplevel, spec, &args))
}

/// Returns the NOPERM error for a denied command, and logs the denial if it is of a kind that Redis logs.
pub fn deny(
    shared: &Shared,
    client: &ClientInfo,
    account: &Account,
    denial: Denial,
    context: Context,
    spec: &Spec,
    args: &[&[u8]],
) -> Reply {
    if let Some(reason) = Reason::of(denial) {
        log_denial(shared, client, reason, context, denial.object(spec, args), account.name.clone());
    }
    crate::auditing::denied(shared, client, spec, args);
    denial_reply(account, denial, spec)
}

/// Adds an entry to ACL LOG and increments the denial counter for `reason`.
pub fn log_denial(
    shared: &Shared,
    client: &ClientInfo,
    reason: Reason,
    context: Context,
    object: &[u8],
    username: Bytes,
) {
    shared.users.denied.count(reason);
    let object = Bytes::copy_from_slice(object);
    let entry = LogEntry { reason, context, object, username, client: client.describe(shared.now_ms()) };
    let max = shared.settings.limit(Number::AclLogLen);
    shared.users.log.lock().push(entry, shared.env.clock.now_ms(), max);
}
