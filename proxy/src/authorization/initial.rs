//! Reads ACL users from the proxy's configuration and proposes them to meta as the cluster's initial users.
//!
//! Meta applies later edits when the proxy registers. A starting proxy also gives its password to a default user that
//! needs none. Every other difference is logged.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use acl::{Channels, DEFAULT, User};
use anyhow::{anyhow, ensure};
use bytes::Bytes;
use proto::STANDBY_USER_PREFIX;
use tokio::time::sleep;
use topology::Users;

use super::{UserEdit, UserEditor};
use crate::{
    cluster::Cluster,
    settings::{Number, Settings},
    users::{
        ConfiguredPassword::{Differs, Pending, Settled},
        UserTable,
    },
    worker::Shared,
};

/// The delay before the initial users are proposed to meta again after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The most names of users in one warning.
const NAMES_LOGGED: usize = 20;

/// Returns the users defined by `aclfile`, `acl_users` and `requirepass` (an empty password is ignored). The
/// password applies unless the others close the default user themselves.
pub fn initial_users(
    file: Option<&str>,
    listed: &[String],
    settings: &Settings,
) -> anyhow::Result<BTreeMap<Bytes, User>> {
    let password = &settings.initial_password();
    let channels =
        if settings.number(Number::AclPubsubDefault) == 0 { Channels::None } else { Channels::All };
    let mut users = BTreeMap::new();
    if let Some(path) = file {
        let content = daemon::secret_file::read(path.as_ref()).map_err(|error| {
            anyhow!("aclfile: cannot read {path} ({error}): check the path and the file's permissions")
        })?;
        let read = acl::file::parse(path, &content, channels);
        let read = read.map_err(|errors| anyhow!("aclfile: {}", String::from_utf8_lossy(&errors)))?;
        users.extend(read.into_iter().map(|(name, user)| (Bytes::from(name), user)));
    }
    if !listed.is_empty() {
        ensure!(file.is_none(), "acl_users: `aclfile` defines the users too: keep one of the two");
        let content: String = listed.iter().map(|user| format!("user {user}\n")).collect();
        let read = acl::file::parse("user", content.as_bytes(), channels);
        let read = read.map_err(|errors| anyhow!("acl_users: {}", String::from_utf8_lossy(&errors)))?;
        users.extend(read.into_iter().map(|(name, user)| (Bytes::from(name), user)));
    }
    users.retain(|name, _| !proto::is_link_user(name));
    if !password.is_empty() {
        let default = users.entry(Bytes::from_static(DEFAULT)).or_insert_with(User::unrestricted);
        if default.is_open() {
            default.set_requirepass(password);
        } else if !default.accepts_password(password) {
            tracing::warn!(
                "`requirepass` has no effect, because `aclfile` defines the default user: remove one"
            );
        }
    }
    Ok(users)
}

/// Stores the configured users in the cluster state unless that already has users, and the configured password
/// unless it has a password. Retries until meta replies.
pub async fn store_initial_users(shared: Arc<Shared>, cluster: Cluster) {
    let editor = UserEditor::new(shared.clone(), cluster, None);
    let edit = |table: &UserTable| {
        let is_due = table.revision == 0 || *shared.users.configured_password.lock() == Pending;
        // The table already has a pending password.
        let users = [(table.default().name.clone(), Some(table.default().user.clone()))].into();
        Ok((is_due.then_some(UserEdit { users, replace_all: false }), ()))
    };
    // A failure is expected until the cluster is set up and meta is reachable.
    while let Err(reply) = editor.change(edit).await {
        tracing::debug!(?reply, "cannot store the initial ACL users in meta yet; retrying");
        sleep(RETRY_DELAY).await;
    }
}

/// Returns the users to enforce if a recovery has closed the default user, because it has lost the password, and this proxy
/// has no password of its own. An open default user in its ACL file does not count.
pub(super) fn closed_by_recovery(shared: &Shared, users: &Users) -> Option<Users> {
    let store = &shared.users;
    let is_closed = users.revision == 0 && !users.by_name.is_empty();
    if !is_closed || store.table().revision > 0 || !store.table().default().user.is_open() {
        return None;
    }
    tracing::error!(
        "a recovery has lost the default user's password: set one with `miraft cluster reset-password`"
    );
    let mut closed = users.clone();
    let others = store.configured().filter(|(name, _)| *name != DEFAULT);
    closed.by_name.extend(others.map(|(name, user)| {
        (acl::latin1(name), topology::User { id: 0, rules: acl::latin1(&user.stored()) })
    }));
    Some(closed)
}

/// Compares new users from meta with the configuration, and returns the users to enforce. They include a
/// password that is not stored yet, so that this proxy is never open meanwhile.
pub(super) fn reconcile<'a>(shared: &Shared, users: &'a Users) -> Cow<'a, Users> {
    let is_first = shared.users.table().revision == 0;
    if is_first {
        warn_of_other_users(shared, users);
    }
    let name = acl::latin1(DEFAULT);
    let hashes = shared.users.configured_passwords();
    let stored = users.by_name.get(&name).and_then(|user| User::from_state(&user.rules));
    let Some(mut default) = stored.filter(|_| !hashes.is_empty()) else {
        *shared.users.configured_password.lock() = Settled;
        return Cow::Borrowed(users);
    };
    let mut fate = shared.users.configured_password.lock();
    match *fate {
        Pending if default.is_open() => {
            if is_first {
                tracing::warn!("the cluster's default user needs no password: giving it the configured one");
            }
            for hash in hashes {
                let added = default.apply(format!("#{hash}").as_bytes(), Channels::None);
                added.expect("a user's own hash is valid");
            }
            let mut closed = users.clone();
            closed.by_name.entry(name).and_modify(|user| user.rules = acl::latin1(&default.stored()));
            return Cow::Owned(closed);
        }
        _ if default.passwords().any(|hash| hashes.contains(&hash)) => *fate = Settled,
        // A password that is changed while this proxy runs is no oversight.
        Settled if !default.is_open() => {}
        Differs => {}
        // The doctor knows whether this cluster is the origin.
        Pending | Settled if users.by_name.keys().any(|name| name.starts_with(STANDBY_USER_PREFIX)) => {
            *fate = Differs;
            tracing::info!(
                "the password in this proxy's configuration is not in force, which is right for a standby, because that \
                 has the users of its origin: see `miraft doctor`"
            );
        }
        Pending | Settled => {
            *fate = Differs;
            tracing::error!(
                "the password in this proxy's configuration is NOT in force, because the cluster has another \
                 or none: correct the configuration, or apply it with `miraft cluster reset-password`"
            );
        }
    }
    Cow::Borrowed(users)
}

fn warn_of_other_users(shared: &Shared, users: &Users) {
    let differs = |(name, user): &(&Bytes, &User)| {
        users.by_name.get(&acl::latin1(name)).is_none_or(|known| known.rules != acl::latin1(&user.stored()))
    };
    // The password alone has a message of its own.
    let is_defined =
        |(name, user): &(&Bytes, &User)| *name != DEFAULT || !user.enabled || !user.is_unrestricted();
    let mut names: Vec<_> = shared
        .users
        .configured()
        .filter(is_defined)
        .filter(differs)
        .map(|(name, _)| acl::latin1(name))
        .collect();
    let (source, remedy) = match shared.settings.acl_file {
        Some(_) => {
            let listed: BTreeSet<_> = shared.users.configured().map(|(name, _)| acl::latin1(name)).collect();
            names.extend(
                users
                    .by_name
                    .keys()
                    .filter(|name| name.as_bytes() != DEFAULT && !listed.contains(*name))
                    .filter(|name| !proto::is_link_user(name.as_bytes()))
                    .cloned(),
            );
            ("`aclfile`", "apply it with ACL LOAD, or overwrite it with ACL SAVE")
        }
        None => ("the configuration", "correct it, or change them with ACL SETUSER"),
    };
    if !names.is_empty() {
        tracing::warn!(users = ?&names[..names.len().min(NAMES_LOGGED)], "{source} differs from the cluster's users, which stay in force: {remedy}");
    }
}
