//! Runs a transaction: first the key commands as one unit, then the asynchronous commands, then the
//! proxy-local ones.

use bytes::Bytes;
use commands::{CommandError, Id, wire};
use resp::Reply;
use topology::GroupId;

use super::{Queued, Transaction, borrowed, own_args};
use crate::{
    backend_api::Target,
    command::Front,
    connection::{Call, Rest},
    local::{asynchronous::Later, immediate, watch},
    requests::internal::{Asker, Question, ask_this},
    stats::{error_of, slowlog::Words},
};

/// The approximate limit in bytes on the replies of a transaction's proxy-local commands, which are all
/// buffered. Commands beyond it get an error.
const REPLIES_BYTES_MAX: usize = 64 << 20;

pub(super) fn execute(front: &mut Front, transaction: Transaction, target: Option<Target>, call: Call) {
    let watched = front.session.watching.encode();
    let _ = watch::unwatch(front);
    let (has_later, has_messages) = (transaction.has_later(), transaction.has_messages());
    let asker = Asker { db: 0, ..front.asker() };
    let spec = Id::Transaction.spec();
    let commands = Bytes::from(transaction.commands);
    let args = vec![Bytes::from(watched), commands.clone()];
    let worker = front.conn.worker.clone();
    let needed = target.and_then(|target| missing(front, target, transaction.digests));
    if transaction.writes {
        transaction.slots.iter().for_each(|&slot| front.session.written.note(Target::Slot(slot)));
        if transaction.whole.is_some() {
            target.iter().for_each(|&target| front.session.written.note(target));
        }
    }
    let answer = target.map(|target| {
        let (writes, announced) = (transaction.writes, transaction.announced);
        let question = Question { writes, announced, ..Question::new(asker, target, spec, args) };
        // If no script has to be copied to the group first, send the transaction at once.
        let flags = asker.flags & wire::FLAG_TRACKED;
        let asked = needed.is_none().then(|| ask_this(&*front.conn.worker.backend, &question, flags));
        async move {
            if let Some(asked) = asked {
                return asked.await;
            }
            if let Some((group, digests)) = needed {
                worker.scripts.bring(&*worker.backend, asker, group, digests).await;
            }
            ask_this(&*worker.backend, &question, flags).await
        }
    });
    let token = front.open(call);
    let later = has_later.then(|| Later::of(front, has_messages));
    if has_messages {
        front.conn.hold_messages(token);
    }
    front.hold_changes(token);
    front.conn.run_then(token, async move {
        let bytes = match answer {
            None => Ok(None),
            Some(answer) => answer.await.map(Some),
        };
        let replies = match bytes {
            Ok(None) => Ok(Vec::new()),
            // A reply that is not an array means that a watched key changed or the whole transaction failed.
            Ok(Some(bytes)) => resp::items(&bytes).ok_or(Reply::Raw(bytes)),
            Err(error) => Err(error.into()),
        };
        let mut told = Vec::new();
        if let (Ok(_), Some(later)) = (&replies, later) {
            let mut bytes = 0;
            for queued in &transaction.queued {
                if let Queued::Later { spec, command, db, args } = queued {
                    let reply = match bytes < REPLIES_BYTES_MAX {
                        true => later.execute(spec, *command, *db, &borrowed(args)).await,
                        false => CommandError::TooMuchAtOnce.into(),
                    };
                    bytes += reply.weight();
                    told.push(reply);
                }
            }
        }
        let rest: Rest = Box::new(move |front| match replies {
            Ok(replies) => {
                let queued = transaction.queued;
                assemble(front, Executed { queued, commands, replies, told, exec: call })
            }
            Err(reply) => reply,
        });
        rest
    });
}

/// Returns the transaction's group and the digests of the scripts that it may lack, or `None` if it has them
/// all.
fn missing(front: &Front, target: Target, mut digests: Vec<Bytes>) -> Option<(GroupId, Vec<Bytes>)> {
    let worker = &front.conn.worker;
    let group = match target {
        Target::Slot(slot) => worker.backend.group_of(slot)?,
        Target::Group(group) => group,
    };
    digests.retain(|digest| !worker.scripts.has(group, digest));
    digests.sort_unstable();
    digests.dedup();
    (!digests.is_empty()).then_some((group, digests))
}

/// A transaction whose key commands and asynchronous commands have run, with their replies.
pub(super) struct Executed {
    pub queued: Vec<Queued>,
    /// The transaction's key commands, encoded as a batch.
    pub commands: Bytes,
    /// The encoded replies to the key commands, in order.
    pub replies: Vec<Bytes>,
    /// The replies to the asynchronous commands that [`Later`] executed, in order.
    pub told: Vec<Reply>,
    pub exec: Call,
}

/// Executes the transaction's proxy-local commands and merges all replies in queue order. The statistics
/// charge each command with the duration of the whole transaction.
pub(super) fn assemble(front: &mut Front, executed: Executed) -> Reply {
    let Executed { queued, commands, replies, told, exec } = executed;
    let (mut replies, mut told) = (replies.into_iter(), told.into_iter());
    let mut keyed = wire::commands(&commands);
    let worker = front.conn.worker.clone();
    let duration_us = worker.shared.now_us().saturating_sub(exec.started_us);
    let is_slow = worker.is_slow(duration_us);
    let mut all = Vec::with_capacity(queued.len());
    let mut bytes = 0;
    for queued in queued {
        let (spec, args, reply) = match &queued {
            Queued::Later { spec, args, .. } => (*spec, borrowed(args), told.next()),
            Queued::Local { spec, command, args } => {
                let args = borrowed(args);
                let reply = match bytes < REPLIES_BYTES_MAX {
                    true => immediate(front, *command, &args, spec).unwrap_or_else(|error| error),
                    false => CommandError::TooMuchAtOnce.into(),
                };
                bytes += reply.weight();
                (*spec, args, Some(reply))
            }
            Queued::Keyed(spec) => {
                let command = if is_slow { keyed.next() } else { None };
                (
                    *spec,
                    command.and_then(Result::ok).map(|c| own_args(&c).to_vec()).unwrap_or_default(),
                    replies.next().map(Reply::Raw),
                )
            }
            Queued::Answered(spec, reply) => (*spec, Vec::new(), Some(reply.clone())),
            // Topology changes never get here: `change_topology` executes them.
            Queued::Topology(..) => continue,
            Queued::Denied(reply) => {
                all.push(reply.clone());
                continue;
            }
        };
        let reply = reply.unwrap_or(Reply::Null);
        worker.executed(spec, duration_us, error_of(&reply));
        if is_slow {
            let call = Call { spec, ..exec };
            worker.note_slow(&front.conn.info, call, duration_us, || Some(Words::of(spec, &args)));
        }
        all.push(reply);
    }
    Reply::Array(all)
}
