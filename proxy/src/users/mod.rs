//! ACL users: this proxy's copy of the cluster's users, and the checks of what clients may do.
//!
//! ```text
//! meta's state ─► update ─► Table (swapped whole) ─► Access (of each connection) ─► execute
//! ACL SETUSER … ─► change ─► meta
//! ```
//!
//! All users are one value in the cluster state ([`topology::Users`]). The link to meta installs each new
//! value here before it acknowledges it. So when a change is confirmed to a client, every proxy that meta can
//! reach enforces it. A proxy that is cut off from meta keeps using the users that it last received.
//!
//! Until users are changed for the first time, the users of this proxy's configuration apply, and are
//! proposed to meta as the initial ones. Only meta knows whether users were ever changed, so no client can
//! log in before the first state has arrived from meta.
//!
//! While the users may be out of date, clients are still authenticated against them, and are marked as
//! doubtful. If newer users then remove a way to log in as that user, the connection is closed.

mod access;
mod change;
mod log;
mod start;
mod table;
#[cfg(test)]
pub mod tests;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use acl::User;
use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;

pub use self::{
    access::{Access, Gone, Refusal, denial_reply},
    change::{Edit, Editor},
    log::{AclLog, Context, Denied, Entry as LogEntry, Reason},
    start::{begin, initial_users},
    table::{Account, Table},
};
use crate::{clients::ClientInfo, pubsub::Kind, worker::Shared};

/// The current ACL users, the ACL log and the denial counters, shared by all workers.
pub struct Accounts {
    table: ArcSwap<Table>,
    /// A counter that is incremented each time the user table is replaced.
    generation: AtomicU64,
    /// Publishes the generation to tasks that wait for a new user table.
    news: watch::Sender<u64>,
    /// True once the first users from meta are installed (see [`Self::are_known`]).
    is_known: AtomicBool,
    pub log: Mutex<AclLog>,
    pub denied: Denied,
}

impl Default for Accounts {
    fn default() -> Self {
        Self {
            table: ArcSwap::from_pointee(Table::initial(BTreeMap::new())),
            generation: AtomicU64::new(0),
            news: watch::channel(0).0,
            is_known: AtomicBool::new(false),
            log: Mutex::default(),
            denied: Denied::default(),
        }
    }
}

impl Accounts {
    /// Installs the users of the proxy's configuration as the initial user table.
    pub fn begin_with(&self, users: BTreeMap<Bytes, User>) {
        self.put(Table::initial(users));
    }

    pub fn table(&self) -> Arc<Table> {
        self.table.load_full()
    }

    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Returns a receiver that is notified each time the user table is replaced.
    pub fn news(&self) -> watch::Receiver<u64> {
        self.news.subscribe()
    }

    /// Returns true if the default user needs no password.
    pub fn are_open(&self) -> bool {
        self.table.load().default().user.nopass
    }

    /// Returns true once the first users from meta are installed and the connections that they exclude are
    /// closed.
    pub fn are_known(&self) -> bool {
        self.is_known.load(Ordering::Acquire)
    }

    fn put(&self, table: Table) {
        self.table.store(Arc::new(table));
        let generation = self.generation.fetch_add(1, Ordering::AcqRel) + 1;
        self.news.send_replace(generation);
    }
}

/// Installs users received from meta. Closes the connections of deleted users, and of subscribers that have
/// lost the permission for one of their channels.
pub fn update(shared: &Shared, users: &topology::Users) {
    if users.revision > shared.accounts.table().revision {
        replace(shared, users);
    }
    // Set last, so that a reader that sees the flag also finds the excluded connections closed.
    shared.accounts.is_known.store(true, Ordering::Release);
}

fn replace(shared: &Shared, users: &topology::Users) {
    let accounts = &shared.accounts;
    let new = accounts.table().next(users);
    tracing::info!(revision = new.revision, users = new.len(), "installed new ACL users");
    accounts.put(new);
    let new = accounts.table();
    for client in shared.clients.all() {
        // A client that logs in after this line is marked as doubtful again, and checks the new users itself.
        let (before, is_doubtful) = client.take_doubt();
        let now = new.of_account(&before);
        let is_locked_out = is_doubtful && now.is_some_and(|now| has_lost_entrance(&before, now));
        let loses =
            |now: &Arc<Account>| !Arc::ptr_eq(&before, now) && is_overheard(shared, &client, &before, now);
        if is_locked_out {
            client.kill();
        } else if now.is_none_or(loses) {
            remove(&client);
        } else {
            client.wake();
        }
    }
}

/// Disconnects a client. A client that is itself changing users receives its reply first.
fn remove(client: &ClientInfo) {
    if client.edits_users() { client.dismiss() } else { client.kill() }
}

/// Returns true if a way to log in as the user was removed: a password, `nopass`, or the user was disabled.
pub fn has_lost_entrance(before: &Account, now: &Account) -> bool {
    let (before, now) = (&before.user, &now.user);
    let loses_password = || before.passwords().any(|old| !now.passwords().any(|new| new == old));
    before.enabled && !now.enabled || !now.nopass && (before.nopass || loses_password())
}

/// Returns true if the client subscribes to a channel or pattern that its user's new rules forbid.
pub fn is_overheard(shared: &Shared, client: &ClientInfo, before: &Account, now: &Account) -> bool {
    if !client.is_subscribed() || !now.user.hears_less_than(&before.user) {
        return false;
    }
    let denied = |kind: Kind| {
        let topics = shared.pubsub.topics_of(client.id, kind);
        topics.iter().any(|topic| !now.user.hears(&topic.name, kind == Kind::Pattern))
    };
    [Kind::Channel, Kind::Pattern, Kind::Shard].into_iter().any(denied)
}
