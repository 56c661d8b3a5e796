//! Checks each command against the ACL rules of the client's user, and records denials for ACL LOG and INFO.

use std::sync::Arc;

use acl::Denial;
use bytes::Bytes;
use commands::{GroupCommand, Kind, Spec, flags::flag};
use resp::Reply;

use crate::{
    clients::ClientInfo,
    command::Front,
    connection::Connection,
    requests::internal::Question,
    settings::Number,
    users::{self, Account, Context, LogEntry, Reason, Refusal, denial_reply},
    worker::Shared,
};

impl Front {
    /// Applies changes of the ACL users to this client. Closes the connection if its user was deleted or its
    /// access revoked.
    pub fn follow_users(&mut self) {
        let shared = &self.conn.worker.shared;
        let (info, access) = (&self.conn.info, &mut self.session.access);
        // Check the link before refreshing the users: if the proxy is in contact with meta now, the users
        // read next are current.
        let ends_doubt = info.is_doubtful() && !self.conn.worker.cluster.is_cut_off();
        let before = match access.refresh(&shared.accounts) {
            Ok(None) if ends_doubt => return info.set_doubtful(false),
            Ok(None) => return,
            Ok(Some(before)) => before,
            Err(users::Gone) => {
                self.session.closing = true;
                return;
            }
        };
        let now = access.account().clone();
        // The client may have logged in or subscribed while the user update was checking all clients, so
        // repeat those checks here.
        self.session.closing |= info.is_doubtful() && users::has_lost_entrance(&before, &now)
            || users::is_overheard(shared, info, &before, &now);
        info.set_account(now);
    }

    /// Refuses local admin, write and Pub/Sub commands with LOADING until meta has sent the users, because it
    /// is unknown until then whether a password is required. Commands on keys wait for the topology instead.
    pub fn check_users_are_known(&self, spec: &Spec) -> Result<(), Reply> {
        let concerns_others = spec.flags.has(flag::ADMIN | flag::WRITE | flag::PUBSUB);
        if !concerns_others || !matches!(spec.kind, Kind::Local(_)) {
            return Ok(());
        }
        // Check in this order: by the time the users are known, clients that lack a required password have
        // been killed.
        match self.conn.worker.shared.accounts.are_known() && !self.conn.info.is_killed() {
            true => Ok(()),
            false => Err(Reply::error("LOADING Miraft has not heard from its meta service yet")),
        }
    }

    /// Returns NOAUTH or NOPERM if the client's user may not run the command. Needed only for restricted
    /// clients.
    pub fn check_rights(&self, spec: &Spec, args: &[&[u8]]) -> Result<(), Reply> {
        let denial = match self.session.access.check(spec, args) {
            Ok(()) => return Ok(()),
            Err(Refusal::NoAuth) => return Err(Reply::error("NOAUTH Authentication required.")),
            Err(Refusal::Denied(denial)) => denial,
        };
        let context = if self.session.transaction.is_some() { Context::Multi } else { Context::Toplevel };
        *self.conn.info.last_command.lock() = spec.full_name;
        Err(self.denied(denial, context, spec, args))
    }

    /// Checks a queued command again at EXEC; returns its NOPERM error if the user has lost the permission
    /// since.
    pub fn recheck_rights(&self, spec: &Spec, args: &[&[u8]]) -> Option<Reply> {
        let Err(Refusal::Denied(denial)) = self.session.access.check(spec, args) else { return None };
        self.denied(denial, Context::Multi, spec, args);
        let reason = match denial {
            Denial::Command => "no permission to execute the command or subcommand",
            Denial::Key(_) => "no permission to touch the specified keys",
            Denial::Channel(_) => {
                "no permission to access one of the channels used as arguments to the command"
            }
            Denial::SortOption(_) => "insufficient permissions for an option of SORT",
        };
        Some(Reply::error(format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This \
             command is no longer allowed for the following reason: {reason}"
        )))
    }

    /// Returns the encoded ACL rules that a storage node needs to run a script as this user; `None` if the
    /// user is unrestricted or the command is no script.
    pub fn script_rights(&self, spec: &Spec) -> Option<Bytes> {
        let runs = matches!(spec.group_command(), Some(GroupCommand::Script(_)));
        let access = &self.session.access;
        (runs && access.is_restricted).then(|| access.account().for_scripts())
    }

    /// Records a denial for ACL LOG and returns the NOPERM error.
    pub fn denied(&self, denial: Denial, context: Context, spec: &Spec, args: &[&[u8]]) -> Reply {
        let account = self.session.access.account();
        let shared = &self.conn.worker.shared;
        note_denial(shared, &self.conn.info, account, (denial, context), denial.object(spec, args));
        denial_reply(account, denial, spec)
    }
}

/// Re-checks a client's permission against up-to-date users before a cluster-wide change. When the command
/// arrived, this proxy may have been cut off from meta and unaware that the permission was revoked.
pub async fn confirm(conn: &Connection, spec: &Spec) -> Result<(), Reply> {
    conn.worker.cluster.sure_before_change().await?;
    still_may(&conn.worker.shared, &conn.info, spec)
}

/// Checks that the client may run a command without keys according to the current users.
pub fn still_may(shared: &Shared, client: &ClientInfo, spec: &Spec) -> Result<(), Reply> {
    let table = shared.accounts.table();
    // A killed client connected before it was known that a password is required, or logged in with an
    // outdated password.
    let account = table.of_account(&client.account()).filter(|_| !client.is_killed());
    let account = account.ok_or_else(|| Reply::error("NOAUTH Authentication required."))?;
    let args = [spec.name().as_bytes()];
    account.user.check(spec, &args).map_err(|denial| {
        note_denial(shared, client, account, (denial, Context::Toplevel), denial.object(spec, &args));
        denial_reply(account, denial, spec)
    })
}

/// Records the denial and returns the NOPERM error for a blocked command whose user has lost the permission.
pub fn denied_while_waiting(conn: &Connection, denial: Denial, question: &Question) -> Reply {
    let args: Vec<&[u8]> = question.args.iter().map(|arg| &arg[..]).collect();
    let (account, shared) = (conn.info.account(), &conn.worker.shared);
    let object = denial.object(question.spec, &args);
    note_denial(shared, &conn.info, &account, (denial, Context::Toplevel), object);
    denial_reply(&account, denial, question.spec)
}

/// Records a denial in ACL LOG and the denial counters, if it is of a kind that Redis logs.
pub fn note_denial(
    shared: &Shared,
    client: &ClientInfo,
    account: &Arc<Account>,
    (denial, context): (Denial, Context),
    object: &[u8],
) {
    if let Some(reason) = Reason::of(denial) {
        note(shared, client, reason, context, object, account.name.clone());
    }
}

/// Adds an entry to ACL LOG and increments the denial counter for `reason`.
pub fn note(
    shared: &Shared,
    client: &ClientInfo,
    reason: Reason,
    context: Context,
    object: &[u8],
    username: Bytes,
) {
    shared.accounts.denied.count(reason);
    let object = Bytes::copy_from_slice(object);
    let entry = LogEntry { reason, context, object, username, client: client.describe(shared.now_ms()) };
    let max = shared.settings.limit(Number::AclLogLen);
    shared.accounts.log.lock().push(entry, shared.env.clock.now_ms(), max);
}
