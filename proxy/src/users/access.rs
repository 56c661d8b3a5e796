//! The authentication state and ACL permissions of one client connection.
//!
//! Invariant: `is_restricted` is false only for a user who may do everything, so that a command of such a
//! user costs one branch.

use std::sync::Arc;

use acl::{Denial, User};
use bytes::Bytes;
use commands::{Spec, flags::flag};
use resp::Reply;

use super::{Account, UserStore};

/// Error: the ACL user that the client is logged in as was deleted.
#[derive(Debug)]
pub struct UserDeleted;

/// The authentication state of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Login {
    /// The client has authenticated, or connected while the default user needed no password.
    Done,
    /// The client must authenticate before it may run other commands.
    Required,
    /// The client has not authenticated, but the default user currently needs no password.
    Waived,
}

/// The ACL user of one connection, and whether the client has authenticated.
pub struct Access {
    account: Arc<Account>,
    login: Login,
    /// True if the client's commands need an ACL check.
    pub is_restricted: bool,
    /// The generation of the user table that `account` was taken from.
    generation: u64,
}

/// The reason why the ACL check refuses a command.
pub enum Refusal {
    NoAuth,
    Denied(Denial),
}

impl Access {
    /// Returns the access of a newly connected client, which starts as the default user.
    pub fn new(users: &UserStore) -> Self {
        // Read the generation before the table: if the table is replaced in between, that only causes one
        // more refresh.
        let generation = users.generation();
        let account = users.table().default().clone();
        let login = if account.user.is_open() { Login::Done } else { Login::Required };
        let is_restricted = login == Login::Required || !account.is_unrestricted;
        Self { account, login, is_restricted, generation }
    }

    pub fn account(&self) -> &Arc<Account> {
        &self.account
    }

    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Switches to the current user table. Returns the client's previous account if the account has changed,
    /// and `UserDeleted` if the user was deleted.
    pub fn refresh(&mut self, users: &UserStore) -> Result<Option<Arc<Account>>, UserDeleted> {
        let generation = users.generation();
        if generation == self.generation {
            return Ok(None);
        }
        let table = users.table();
        let now = table.of_account(&self.account).ok_or(UserDeleted)?.clone();
        let before = std::mem::replace(&mut self.account, now);
        // As in Redis, an authenticated client stays authenticated even if its user is disabled later.
        if self.login != Login::Done {
            self.login = if table.default().user.is_open() { Login::Waived } else { Login::Required };
        }
        self.is_restricted = self.needs_login() || !self.account.is_unrestricted;
        self.generation = generation;
        Ok((!Arc::ptr_eq(&before, &self.account)).then_some(before))
    }

    /// Authenticates the client as user `name`. Returns false if the user is unknown or disabled, or the
    /// password is wrong.
    pub fn log_in(&mut self, users: &UserStore, name: &[u8], password: &[u8]) -> bool {
        self.log_in_if(users, name, |user| user.accepts_password(password))
    }

    /// Authenticates the client as the user that its verified certificate names. Returns false if the user is
    /// unknown or disabled.
    pub fn log_in_by_certificate(&mut self, users: &UserStore, name: &[u8]) -> bool {
        self.log_in_if(users, name, |user| user.enabled)
    }

    /// Makes the client the standby's own work.
    pub fn log_in_as_standby(&mut self) {
        (self.account, self.login, self.is_restricted) = (Account::of_standby().clone(), Login::Done, false);
    }

    /// Returns true if the client is the process's own work, and acts for no user.
    pub fn is_of_process(&self) -> bool {
        Arc::ptr_eq(&self.account, Account::of_standby())
    }

    fn log_in_if(&mut self, users: &UserStore, name: &[u8], admits: impl Fn(&User) -> bool) -> bool {
        let generation = users.generation();
        let table = users.table();
        let Some(account) = table.get(name).filter(|account| admits(&account.user)) else {
            return false;
        };
        self.account = account.clone();
        self.login = Login::Done;
        self.is_restricted = !account.is_unrestricted;
        self.generation = generation;
        true
    }

    pub fn needs_login(&self) -> bool {
        self.login == Login::Required
    }

    /// Checks that the client may run the command; `args` exclude the command's name.
    pub fn check(&self, db: u8, spec: &Spec, args: &[&[u8]]) -> Result<(), Refusal> {
        if self.needs_login() && !spec.flags.has(flag::NO_AUTH) {
            return Err(Refusal::NoAuth);
        }
        self.account.user.check(db, spec, args).map_err(Refusal::Denied)
    }

    /// Checks a command of a transaction.
    pub fn check_queued(&self, db: u8, spec: &Spec, args: &[&[u8]]) -> Result<(), Refusal> {
        self.check(db, spec, args)?;
        if spec.is_search() {
            self.account.user.check_atomic(db, spec, args).map_err(Refusal::Denied)
        } else {
            Ok(())
        }
    }
}

/// Returns the error reply for a command that the user's ACL rules deny.
pub fn denial_reply(account: &Account, denial: Denial, spec: &Spec) -> Reply {
    // User names contain no line breaks, so the text is a valid RESP error.
    Reply::Error(Bytes::from(denial.text(&account.name, spec)))
}
