//! ACL users: this proxy's copy of the cluster's users, and the checks of what clients may do.
//!
//! ```text
//! meta's state ─► update ─► UserTable (swapped whole) ─► Access (of each connection) ─► execute
//! ACL SETUSER … ─► UserEditor ─► meta
//! ```
//!
//! All users are one value in the cluster state ([`topology::Users`]). The link to meta installs each new
//! value here before it acknowledges it. So when a change is confirmed to a client, every proxy that meta can
//! reach enforces it. A proxy that is cut off from meta keeps using the users that it last received.
//!
//! Until users are changed for the first time, the users of this proxy's configuration apply, and are
//! proposed to meta as the initial ones. Only meta knows whether users were ever changed, so no client can
//! log in before the first state has arrived from meta.

mod access;
mod log;
mod table;
#[cfg(test)]
pub mod tests;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use acl::{DEFAULT, User};
use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;

pub use self::{
    access::{Access, Refusal, UserDeleted, denial_reply},
    log::{AclLog, Context, Denied, Entry as LogEntry, Reason},
    table::{Account, UserTable},
};

/// The fate of the default user's password in this proxy's configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfiguredPassword {
    /// The cluster has shown no password since this proxy started, so this one applies and is to be stored.
    Pending,
    /// The configuration has no password, or the cluster has had it since this proxy started.
    Settled,
    /// The cluster has another password, or has lost its password while this proxy ran.
    Differs,
}

/// The current ACL users, the ACL log and the denial counters, shared by all workers.
pub struct UserStore {
    table: ArcSwap<UserTable>,
    /// A counter that is incremented each time the user table is replaced.
    generation: AtomicU64,
    /// Publishes the generation to tasks that wait for a new user table.
    changes: watch::Sender<u64>,
    /// True once the first users from meta are installed (see [`Self::are_known`]).
    is_known: AtomicBool,
    /// The users of this proxy's configuration.
    configured: OnceLock<BTreeMap<Bytes, User>>,
    pub configured_password: Mutex<ConfiguredPassword>,
    pub log: Mutex<AclLog>,
    pub denied: Denied,
}

impl Default for UserStore {
    fn default() -> Self {
        Self {
            table: ArcSwap::from_pointee(UserTable::initial(BTreeMap::new())),
            generation: AtomicU64::new(0),
            changes: watch::channel(0).0,
            is_known: AtomicBool::new(false),
            configured: OnceLock::new(),
            configured_password: Mutex::new(ConfiguredPassword::Settled),
            log: Mutex::default(),
            denied: Denied::default(),
        }
    }
}

impl UserStore {
    /// Installs the users of the proxy's configuration as the initial user table.
    pub fn install_initial(&self, users: BTreeMap<Bytes, User>) {
        self.configured.get_or_init(|| users.clone());
        if !self.configured_passwords().is_empty() {
            *self.configured_password.lock() = ConfiguredPassword::Pending;
        }
        self.install(UserTable::initial(users));
    }

    /// Returns the users of this proxy's configuration.
    pub fn configured(&self) -> impl Iterator<Item = (&Bytes, &User)> {
        self.configured.get().into_iter().flatten()
    }

    /// Returns the hashes of the default user's passwords in this proxy's configuration.
    pub fn configured_passwords(&self) -> Vec<String> {
        let default = self.configured.get().and_then(|users| users.get(DEFAULT));
        default.into_iter().flat_map(User::passwords).collect()
    }

    pub fn table(&self) -> Arc<UserTable> {
        self.table.load_full()
    }

    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Returns a receiver that is notified each time the user table is replaced.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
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

    /// Records that the first users from meta are installed and enforced.
    pub fn mark_known(&self) {
        self.is_known.store(true, Ordering::Release);
    }

    /// Replaces the user table and notifies the tasks that wait for a new one.
    pub fn install(&self, table: UserTable) {
        self.table.store(Arc::new(table));
        let generation = self.generation.fetch_add(1, Ordering::AcqRel) + 1;
        self.changes.send_replace(generation);
    }
}
