//! The ACL user of a client, as other connections and threads see it.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use parking_lot::Mutex;

use crate::users::Account;

/// The ACL user that a client is logged in as, and the marks that decide how a change of users affects it.
pub struct Login {
    account: Mutex<Arc<Account>>,
    /// True if the client logged in while this proxy was cut off from meta, so against possibly outdated
    /// users.
    unverified: AtomicBool,
    /// True while the client runs a command that changes users; it must get the reply even if the change
    /// disconnects it.
    edits_users: AtomicBool,
}

impl Default for Login {
    fn default() -> Self {
        Self {
            account: Mutex::new(Account::anyone()),
            unverified: AtomicBool::new(false),
            edits_users: AtomicBool::new(false),
        }
    }
}

impl Login {
    pub fn account(&self) -> Arc<Account> {
        self.account.lock().clone()
    }

    pub fn set_account(&self, account: Arc<Account>) {
        *self.account.lock() = account;
    }

    pub fn is_unverified(&self) -> bool {
        self.unverified.load(Relaxed)
    }

    pub fn set_unverified(&self, unverified: bool) {
        self.unverified.store(unverified, Relaxed);
    }

    /// Returns the client's user and whether its login was unverified, and clears that mark. Both are read
    /// under one lock, because the connection's task checks the mark before it replaces the user.
    pub fn take_unverified(&self) -> (Arc<Account>, bool) {
        let account = self.account.lock();
        (account.clone(), self.unverified.swap(false, Relaxed))
    }

    pub fn edits_users(&self) -> bool {
        self.edits_users.load(Relaxed)
    }

    pub fn set_edits_users(&self, edits: bool) {
        self.edits_users.store(edits, Relaxed);
    }
}
