//! Transactions: MULTI, EXEC and DISCARD. Commands are checked and encoded when they are queued. EXEC sends
//! the key commands to their group as one unit, and merges the replies of proxy-local commands in between.
//! Topology changes go to meta in one step, and cannot share a transaction with other commands.

mod exec;
mod queue;
mod run;

use std::{collections::BTreeSet, sync::atomic::Ordering::Relaxed};

use bytes::Bytes;
use commands::{
    LaterCommand, ProxyCommand, Spec,
    wire::{self, ArgVec, WireCommand},
};
use resp::Reply;
use topology::{Slot, namespace::name_of};

pub use self::{
    exec::{abort, exec},
    queue::queue,
};
use super::{Outcome, watch};
use crate::{cluster::Wish, command::Front};

/// The maximum number of commands queued in one transaction.
const QUEUED_MAX: usize = 1 << 20;
/// The maximum size in bytes of the commands queued in one transaction.
const QUEUED_BYTES_MAX: usize = 512 << 20;

/// The state of a client's transaction between MULTI and EXEC.
#[derive(Debug, Default)]
pub struct Transaction {
    queued: Vec<Queued>,
    /// The number of queued commands, as CLIENT LIST shows it.
    count: usize,
    /// The queued key commands, encoded as a batch for a storage node.
    commands: Vec<u8>,
    /// The slots of all keys in the queued commands.
    slots: BTreeSet<Slot>,
    writes: bool,
    /// True if CLIENT PAUSE WRITE would delay one of the queued commands.
    replicates: bool,
    /// The first queued whole-database command, such as KEYS. It requires that one group stores all affected
    /// keys.
    whole: Option<&'static Spec>,
    /// True if a queued command, or a script it runs, may act on a whole database, limited to the slots
    /// announced for this proxy.
    announced: bool,
    /// The memory in bytes that the queued commands take.
    bytes: usize,
    /// The database selected after the commands queued so far.
    db: u8,
    /// The SHA1 digests of the scripts that queued EVALSHA commands call.
    digests: Vec<Bytes>,
    /// True once a command was refused while queueing. EXEC then aborts, so later commands are not stored.
    dirty: bool,
    /// The generation of the user table at MULTI. If it has changed by EXEC, permissions are checked again.
    generation: u64,
}

#[derive(Debug)]
enum Queued {
    /// A key command; its arguments are encoded in `Transaction::commands`.
    Keyed(&'static Spec),
    Local {
        spec: &'static Spec,
        command: ProxyCommand,
        args: Vec<Bytes>,
    },
    /// An asynchronous command that [`Later`](super::asynchronous::Later) executes in database `db`. `command` is
    /// `None` for a whole-database command.
    Later {
        spec: &'static Spec,
        command: Option<LaterCommand>,
        db: u8,
        args: Vec<Bytes>,
    },
    Topology(&'static Spec, Wish),
    /// A command whose reply is already known: CLIENT CACHING, or a whole-database command that affects no
    /// group.
    Answered(&'static Spec, Reply),
    /// A command whose permission the user lost between queueing and EXEC, with its error reply.
    Denied(Reply),
}

impl Transaction {
    pub fn replicates(&self) -> bool {
        self.replicates
    }

    /// Marks the transaction as failed after a refused command, and frees the queued commands.
    pub fn refuse(&mut self) {
        let Self { count, replicates, db, .. } = *self;
        *self = Self { count, replicates, db, dirty: true, ..Self::default() };
    }

    fn push_later(&mut self, spec: &'static Spec, command: Option<LaterCommand>, args: &[&[u8]]) -> Outcome {
        let db = self.db;
        self.push(copied_bytes(args), |_| Queued::Later { spec, command, db, args: copied(args) })
    }

    /// Returns true if an asynchronous command for [`Later`](super::asynchronous::Later) is queued.
    fn has_later(&self) -> bool {
        self.queued.iter().any(|queued| matches!(queued, Queued::Later { .. }))
    }

    /// Returns true if a Pub/Sub command is queued.
    fn has_messages(&self) -> bool {
        let is_message =
            |queued: &Queued| matches!(queued, Queued::Later { command: Some(LaterCommand::Message), .. });
        self.queued.iter().any(is_message)
    }

    /// Queues the item that `keep` builds for a command of size `bytes`, unless a limit is exceeded. A failed
    /// transaction replies QUEUED but stores nothing.
    fn push(&mut self, bytes: usize, keep: impl FnOnce(&mut Self) -> Queued) -> Outcome {
        let answer = Reply::Simple("QUEUED");
        if self.dirty {
            return Ok(answer);
        }
        if self.queued.len() >= QUEUED_MAX || self.bytes + bytes > QUEUED_BYTES_MAX {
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

pub fn multi(front: &mut Front) -> Outcome {
    if front.session.transaction.is_some() {
        return Err(Reply::error("ERR MULTI calls can not be nested"));
    }
    let generation = front.session.access.generation();
    front.session.transaction =
        Some(Transaction { db: front.session.db, generation, ..Transaction::default() });
    front.conn.info.queued.store(0, Relaxed);
    Ok(Reply::OK)
}

pub fn discard(front: &mut Front) -> Outcome {
    match take(front) {
        Some(_) => watch::unwatch(front),
        None => Err(Reply::error("ERR DISCARD without MULTI")),
    }
}

fn take(front: &mut Front) -> Option<Transaction> {
    front.conn.info.queued.store(-1, Relaxed);
    front.session.transaction.take()
}

/// Returns an encoded command's arguments as the client sent them, without the appended user and the
/// namespace's shard key.
pub fn own_args<'a>(command: &WireCommand<'a>) -> ArgVec<'a> {
    let mut args = ArgVec::from_slice(without_user(command));
    if command.flags & wire::FLAG_SHARD != 0
        && let Some(key) = args.first_mut()
    {
        *key = name_of(key).unwrap_or(key);
    }
    args
}

/// Returns an encoded command's arguments without the ACL user that is appended to a script call.
fn without_user<'a, 'b>(command: &'b WireCommand<'a>) -> &'b [&'a [u8]] {
    let with_user = usize::from(command.flags & wire::FLAG_USER != 0);
    &command.args[..command.args.len().saturating_sub(with_user)]
}

fn copied(args: &[&[u8]]) -> Vec<Bytes> {
    args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect()
}

/// Returns the memory in bytes that a queued command takes when each argument is copied separately.
fn copied_bytes(args: &[&[u8]]) -> usize {
    args.iter().map(|arg| arg.len() + size_of::<Bytes>()).sum::<usize>() + size_of::<Queued>()
}

fn borrowed(args: &[Bytes]) -> Vec<&[u8]> {
    args.iter().map(|arg| &arg[..]).collect()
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
        transaction.refuse();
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
