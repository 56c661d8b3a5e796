//! The commands that a client has queued between MULTI and EXEC.

use std::collections::BTreeSet;

use bytes::Bytes;
use commands::{Spec, flags::flag};
use daemon::memory::Budget;
use resp::Reply;
use topology::Slot;

use crate::{cluster::TopologyRequest, requests::args::copy_args};

/// The maximum number of commands queued in one transaction.
const QUEUED_MAX: usize = 1 << 20;

/// The maximum size in bytes of the commands queued in one transaction, unless the memory budget allows less.
const QUEUED_BYTES_MAX: usize = 512 << 20;

/// The state of a client's transaction between MULTI and EXEC.
#[derive(Debug, Default)]
pub struct Transaction {
    pub queued: Vec<Queued>,
    /// The number of queued commands, as CLIENT LIST shows it.
    pub count: usize,
    /// The queued key commands, encoded as a batch for a storage node.
    pub commands: Vec<u8>,
    /// The slots of all keys in the queued commands.
    pub slots: BTreeSet<Slot>,
    pub writes: bool,
    /// True if CLIENT PAUSE WRITE would delay one of the queued commands.
    pub replicates: bool,
    /// The first queued whole-database command, such as KEYS. It requires that one group stores all affected
    /// keys.
    pub whole_db: Option<&'static Spec>,
    /// True if a queued command, or a script it runs, may act on a whole database, limited to the slots
    /// announced for this proxy.
    pub announced: bool,
    /// The memory in bytes that the queued commands take.
    pub bytes: usize,
    /// The database selected after the commands queued so far.
    pub db: u8,
    /// The SHA1 digests of the scripts that queued EVALSHA commands call.
    pub digests: Vec<Bytes>,
    /// True once a command was refused while queueing. EXEC then aborts, so later commands are not stored.
    pub dirty: bool,
    /// The generation of the user table at MULTI. If it has changed by EXEC, permissions are checked again.
    pub generation: u64,
}

/// One command of a transaction, in the form in which EXEC runs it.
#[derive(Debug)]
pub enum Queued {
    /// A key command; its arguments are encoded in `Transaction::commands`.
    Keyed(&'static Spec),
    Local {
        spec: &'static Spec,
        args: Vec<Bytes>,
    },
    /// An asynchronous or whole-database command that runs after the key commands, in database `db`.
    Async {
        spec: &'static Spec,
        db: u8,
        args: Vec<Bytes>,
    },
    Topology(&'static Spec, TopologyRequest),
    /// A command whose reply is already known: CLIENT CACHING, a whole-database command that affects no
    /// group, or a message that has been published.
    Answered(&'static Spec, Reply),
    /// A command whose permission the user lost between queueing and EXEC, with its error reply.
    Denied(Reply),
}

impl Transaction {
    /// Starts a transaction in database `db`, under the given generation of the user table.
    pub fn new(db: u8, generation: u64) -> Self {
        Self { db, generation, ..Self::default() }
    }

    /// Marks the transaction as failed after a refused command, and frees the queued commands.
    pub fn mark_failed(&mut self) {
        let Self { count, replicates, db, .. } = *self;
        *self = Self { count, replicates, db, dirty: true, ..Self::default() };
    }

    pub fn push_async(&mut self, spec: &'static Spec, args: &[&[u8]]) -> Result<Reply, Reply> {
        let db = self.db;
        self.push(copied_bytes(args), |_| Queued::Async { spec, db, args: copy_args(args) })
    }

    /// Returns true if an asynchronous command is queued.
    pub fn has_async(&self) -> bool {
        self.queued.iter().any(|queued| matches!(queued, Queued::Async { .. }))
    }

    /// Returns true if a Pub/Sub command is queued.
    pub fn has_messages(&self) -> bool {
        let is_message =
            |queued: &Queued| matches!(queued, Queued::Async { spec, .. } if spec.flags.has(flag::PUBSUB));
        self.queued.iter().any(is_message)
    }

    /// Queues the item that `keep` builds for a command of size `bytes`, unless a limit is exceeded. A failed
    /// transaction replies QUEUED but stores nothing.
    pub fn push(&mut self, bytes: usize, keep: impl FnOnce(&mut Self) -> Queued) -> Result<Reply, Reply> {
        let answer = Reply::Simple("QUEUED");
        if self.dirty {
            return Ok(answer);
        }
        if self.queued.len() >= QUEUED_MAX
            || self.bytes + bytes > QUEUED_BYTES_MAX.min(Budget::of_process().request)
        {
            return Err(Reply::error("ERR too many commands inside MULTI"));
        }
        let encoded = self.commands.len();
        let queued = keep(self);
        self.queued.push(queued);
        self.count += 1;
        // The encoded form may be larger than `bytes`, because a script is sent with its user's ACL rules.
        self.bytes += bytes.max(self.commands.len() - encoded);
        Ok(answer)
    }
}

/// Returns the memory in bytes that a queued command takes when each argument is copied separately.
pub fn copied_bytes(args: &[&[u8]]) -> usize {
    args.iter().map(|arg| arg.len() + size_of::<Bytes>()).sum::<usize>() + size_of::<Queued>()
}

#[cfg(test)]
mod tests {
    use commands::Id;

    use super::*;

    /// Queues a dummy command of size `bytes`, and returns true if the reply is QUEUED.
    fn queues(transaction: &mut Transaction, bytes: usize) -> bool {
        let keep = |transaction: &mut Transaction| {
            transaction.commands.push(0);
            transaction.digests.push(Bytes::new());
            Queued::Keyed(Id::Get.spec())
        };
        transaction.push(bytes, keep) == Ok(Reply::Simple("QUEUED"))
    }

    #[test]
    fn past_its_limit_a_transaction_keeps_nothing() {
        let mut transaction = Transaction::default();
        assert!(queues(&mut transaction, QUEUED_BYTES_MAX - 1));
        assert!(queues(&mut transaction, 1));
        assert!(!queues(&mut transaction, 1));
        assert_eq!((transaction.queued.len(), transaction.commands.len(), transaction.count), (2, 2, 2));
        transaction.mark_failed();
        assert!(queues(&mut transaction, 1), "as Redis says");
        let Transaction { queued, commands, digests, bytes, count, .. } = transaction;
        assert!(queued.is_empty() && commands.capacity() == 0 && digests.is_empty());
        assert_eq!((bytes, count), (0, 2));
    }

    #[test]
    fn users_that_go_with_scripts_count() {
        let mut transaction = Transaction::default();
        let with_user = |transaction: &mut Transaction| {
            transaction.commands.extend([0; 100]);
            Queued::Keyed(Id::Eval.spec())
        };
        assert!(transaction.push(10, with_user).is_ok());
        assert_eq!(transaction.bytes, 100);
    }
}
