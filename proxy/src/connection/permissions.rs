//! Checks a client's commands against the ACL rules of its user.

use acl::Denial;
use bytes::Bytes;
use commands::{CommandError, GroupCommand, Id, Spec};
use resp::Reply;

use super::ClientContext;
use crate::{
    authorization,
    users::{Context, Reason, Refusal, UserDeleted},
};

impl ClientContext {
    /// Logs a new client in as the user that its certificate names. As in Redis, the client stays the default
    /// user if there is no such enabled user, and the ACL log records that.
    pub(super) fn log_in_by_certificate(&mut self, name: &str) {
        let shared = &self.worker.shared;
        let info = &self.conn.info;
        // Check for a stale user table before the login, in the same order as `Worker::initial_access`.
        let is_unverified = self.worker.cluster.is_cut_off();
        let has_succeeded = self.session.access.log_in_by_certificate(&shared.users, name.as_bytes());
        crate::auditing::login(shared, info, b"certificate", name.as_bytes(), has_succeeded);
        if has_succeeded {
            info.login.set_account(self.session.access.account().clone());
            info.login.set_unverified(is_unverified);
            self.update_promise();
        } else {
            let name = Bytes::copy_from_slice(name.as_bytes());
            authorization::log_denial(shared, info, Reason::TlsCert, Context::Toplevel, b"", name);
        }
    }

    pub(super) fn log_in_as_standby(&mut self) {
        self.session.access.log_in_as_standby();
        self.conn.info.login.set_account(self.session.access.account().clone());
        self.conn.info.login.set_unverified(false);
    }

    /// Applies changes of the ACL users to this client. Closes the connection if its user was deleted or its
    /// access revoked.
    pub(super) fn refresh_user(&mut self) {
        self.follow_fast_users();
        let shared = &self.worker.shared;
        let info = &self.conn.info;
        // Check the link before refreshing the users: if the proxy is in contact with meta now, the users
        // read next are current.
        let can_verify = info.login.is_unverified() && !self.worker.cluster.is_cut_off();
        let before = match self.session.access.refresh(&shared.users) {
            Ok(None) if can_verify => return info.login.set_unverified(false),
            Ok(None) => return,
            Ok(Some(before)) => before,
            Err(UserDeleted) => {
                self.session.closing = true;
                return;
            }
        };
        let now = self.session.access.account().clone();
        // The client may have logged in or subscribed while the user update was checking all clients, so
        // repeat those checks here.
        self.session.closing |= info.login.is_unverified() && authorization::has_lost_login(&before, &now)
            || authorization::has_forbidden_subscription(shared, info, &before, &now);
        info.login.set_account(now);
    }

    /// Returns NOAUTH or NOPERM if the client's user may not run the command. Needed only for restricted
    /// clients.
    pub fn check_permissions(&self, spec: &Spec, args: &[&[u8]]) -> Result<(), Reply> {
        let checked = match &self.session.transaction {
            Some(transaction) => self.session.access.check_queued(transaction.db, spec, args),
            None => self.session.access.check(self.session.db, spec, args),
        };
        let denial = match checked {
            Ok(()) => return Ok(()),
            Err(Refusal::NoAuth) => return Err(Reply::error(authorization::NOAUTH)),
            // Libraries try this at each connection. Redis lacks it, and so logs no denial.
            Err(_) if spec.id == Id::ClientMaintNotifications => {
                return Err(CommandError::Subcommand { container: "client", name: args[0].to_vec() }.into());
            }
            Err(Refusal::Denied(denial)) => denial,
        };
        let context = if self.session.transaction.is_some() { Context::Multi } else { Context::Toplevel };
        *self.conn.info.last_command.lock() = spec.full_name;
        Err(self.deny(denial, context, spec, args))
    }

    /// Checks a queued command again at EXEC; returns its NOPERM error if the user has lost the permission
    /// since.
    pub fn recheck_permissions(&self, db: u8, spec: &Spec, args: &[&[u8]]) -> Option<Reply> {
        let Err(Refusal::Denied(denial)) = self.session.access.check_queued(db, spec, args) else {
            return None;
        };
        self.deny(denial, Context::Multi, spec, args);
        let reason = match denial {
            Denial::Command => "no permission to execute the command or subcommand",
            Denial::Key(_) => "no permission to touch the specified keys",
            Denial::Channel(_) => {
                "no permission to access one of the channels used as arguments to the command"
            }
            Denial::Database(_) => "no permission to access database",
            Denial::SortOption(_) => "insufficient permissions for an option of SORT",
        };
        Some(Reply::error(format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This \
             command is no longer allowed for the following reason: {reason}"
        )))
    }

    /// Returns the encoded ACL rules that a storage node needs to run a script as this user; `None` if the
    /// user is unrestricted or the command is no script.
    pub fn script_user(&self, spec: &Spec) -> Option<Bytes> {
        let is_script = matches!(spec.group_command(), Some(GroupCommand::Script(_)));
        let access = &self.session.access;
        let renames = &self.worker.shared.settings.renames;
        (is_script && (access.is_restricted || !renames.is_empty()))
            .then(|| access.account().for_scripts(renames))
    }

    fn deny(&self, denial: Denial, context: Context, spec: &Spec, args: &[&[u8]]) -> Reply {
        let account = self.session.access.account();
        authorization::deny(&self.worker.shared, &self.conn.info, account, denial, context, spec, args)
    }
}
