//! The authentication state and ACL permissions of one client connection.
//!
//! Invariant: `is_restricted` is false only for a user who may do everything, so that a command of such a
//! user costs one branch.

use std::sync::Arc;

use acl::Denial;
use bytes::Bytes;
use commands::{Spec, flags::flag};
use resp::Reply;

use super::{Account, Accounts};

/// Error: the ACL user that the client is logged in as was deleted.
#[derive(Debug)]
pub struct Gone;

/// The ACL user of one connection, and whether the client has authenticated.
pub struct Access {
    account: Arc<Account>,
    /// True if the client has authenticated, or connected while the default user needed no password.
    authenticated: bool,
    /// True while the client must authenticate before it may run other commands.
    needs_login: bool,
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
    pub fn new(accounts: &Accounts) -> Self {
        // Read the generation before the table: if the table is replaced in between, that only causes one
        // more refresh.
        let generation = accounts.generation();
        let account = accounts.table().default().clone();
        let authenticated = account.user.is_open();
        let is_restricted = !authenticated || !account.is_unrestricted;
        Self { account, authenticated, needs_login: !authenticated, is_restricted, generation }
    }

    pub fn account(&self) -> &Arc<Account> {
        &self.account
    }

    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Switches to the current user table. Returns the client's previous account if the account has changed,
    /// and `Gone` if the user was deleted.
    pub fn refresh(&mut self, accounts: &Accounts) -> Result<Option<Arc<Account>>, Gone> {
        let generation = accounts.generation();
        if generation == self.generation {
            return Ok(None);
        }
        let table = accounts.table();
        let now = table.of_account(&self.account).ok_or(Gone)?.clone();
        let before = std::mem::replace(&mut self.account, now);
        // As in Redis, an authenticated client stays authenticated even if its user is disabled later.
        self.needs_login = !self.authenticated && !table.default().user.is_open();
        self.is_restricted = self.needs_login || !self.account.is_unrestricted;
        self.generation = generation;
        Ok((!Arc::ptr_eq(&before, &self.account)).then_some(before))
    }

    /// Authenticates the client as user `name`. Returns false if the user is unknown or disabled, or the
    /// password is wrong.
    pub fn log_in(&mut self, accounts: &Accounts, name: &[u8], password: &[u8]) -> bool {
        let generation = accounts.generation();
        let table = accounts.table();
        let Some(account) = table.get(name).filter(|account| account.user.admits(password)) else {
            return false;
        };
        self.account = account.clone();
        (self.authenticated, self.needs_login) = (true, false);
        self.is_restricted = !account.is_unrestricted;
        self.generation = generation;
        true
    }

    pub fn needs_login(&self) -> bool {
        self.needs_login
    }

    /// Checks that the client may run the command; `args` exclude the command's name.
    pub fn check(&self, spec: &Spec, args: &[&[u8]]) -> Result<(), Refusal> {
        if self.needs_login && !spec.flags.has(flag::NO_AUTH) {
            return Err(Refusal::NoAuth);
        }
        self.account.user.check(spec, args).map_err(Refusal::Denied)
    }
}

/// Returns the error reply for a command that the user's ACL rules deny.
pub fn denial_reply(account: &Account, denial: Denial, spec: &Spec) -> Reply {
    // User names contain no line breaks, so the text is a valid RESP error.
    Reply::Error(Bytes::from(denial.text(&account.name, spec)))
}
