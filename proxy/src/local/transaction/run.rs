//! Runs a transaction: first the key commands as one unit, then the asynchronous commands, then the
//! proxy-local ones.

use std::cell::LazyCell;

use bytes::Bytes;
use commands::{CommandError, Id, wire};
use daemon::memory::Purpose;
use resp::Reply;
use topology::GroupId;

use super::{messages, piped};
use crate::{
    backend_api::Target,
    connection::{ClientContext, Queued, Transaction},
    local::{asynchronous::AsyncContext, immediate, watch},
    requests::{
        args::{borrow_args, client_args},
        internal::{Caller, Request, send_request},
    },
    stats::error_of,
    worker::Call,
};

/// The approximate limit in bytes on the replies of a transaction's proxy-local commands, which are all
/// buffered. Once the buffer is full, further commands get an error.
const REPLIES_BYTES_MAX: usize = 64 << 20;

pub(super) fn execute(ctx: &mut ClientContext, transaction: Transaction, target: Option<Target>, call: Call) {
    let watched = ctx.session.watched.encode();
    let _ = watch::unwatch(ctx);
    let has_async = transaction.has_async();
    let has_messages = transaction.has_messages();
    let caller = Caller { db: 0, ..ctx.caller() };
    let spec = Id::Transaction.spec();
    let with_messages = target.and_then(|_| messages::with_messages(&transaction));
    let shared = with_messages.is_some().then(|| ctx.worker.shared.clone());
    let commands = Bytes::from(transaction.commands);
    let args = vec![Bytes::from(watched), with_messages.unwrap_or_else(|| commands.clone())];
    let worker = ctx.worker.clone();
    let needed = target.and_then(|target| missing_scripts(ctx, target, transaction.digests));
    if transaction.writes {
        transaction.slots.iter().for_each(|&slot| ctx.session.written.record(Target::Slot(slot)));
        if transaction.whole_db.is_some() {
            target.iter().for_each(|&target| ctx.session.written.record(target));
        }
    }
    let writes = transaction.writes;
    let announced = transaction.announced;
    let request = target.map(|target| Request {
        writes,
        is_only_write: true,
        announced,
        ..Request::new(caller, target, spec, args)
    });
    let spec_of = |queued: &Queued| if let Queued::Keyed(spec) = queued { Some(*spec) } else { None };
    if needed.is_none()
        && transaction.whole_db.is_none()
        && ctx.session.tracking.is_none()
        && let Some((request, specs)) = request.as_ref().zip(transaction.queued.iter().map(spec_of).collect())
    {
        return piped::send(ctx, request, specs, commands, call);
    }
    let answer = request.map(|request| {
        // If no script has to be copied to the group first, send the transaction at once.
        let flags = caller.flags & wire::FLAG_TRACKED;
        let sent = needed.is_none().then(|| send_request(&*ctx.worker.backend, &request, flags));
        async move {
            if let Some(sent) = sent {
                return sent.await;
            }
            if let Some((group, digests)) = needed {
                worker.scripts.copy_to(&*worker.backend, caller, group, digests).await?;
            }
            send_request(&*worker.backend, &request, flags).await
        }
    });
    let mut queued = transaction.queued;
    let context = has_async.then(|| {
        let memory = ctx.worker.shared.env.quota.holder(Purpose::Transactions, REPLIES_BYTES_MAX);
        (AsyncContext::of(ctx, has_messages), memory)
    });
    let work = async move {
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
        let replies = match (replies, shared) {
            (Ok(replies), Some(shared)) => Ok(messages::settle(&shared, &mut queued, replies).await),
            (replies, _) => replies,
        };
        let mut async_replies = Vec::new();
        if let (Ok(_), Some((context, memory))) = (&replies, context) {
            for queued in &queued {
                if let Queued::Async { spec, db, args } = queued {
                    let reply = match !memory.is_full() {
                        true => context.execute(spec, *db, &borrow_args(args)).await,
                        false => CommandError::TooMuchAtOnce.into(),
                    };
                    memory.grow(reply.weight());
                    async_replies.push(reply);
                }
            }
        }
        replies.map(|replies| Executed { queued, commands, replies, async_replies, exec: call })
    };
    let token = ctx.reply_after(call, work, |ctx, executed| match executed {
        Ok(executed) => assemble(ctx, executed),
        Err(reply) => reply,
    });
    if has_messages {
        ctx.conn.hold_messages(token);
    }
    ctx.hold_invalidations(token);
}

/// Returns the transaction's group and the digests of the scripts that it may lack, or `None` if it has them
/// all.
fn missing_scripts(
    ctx: &ClientContext,
    target: Target,
    mut digests: Vec<Bytes>,
) -> Option<(GroupId, Vec<Bytes>)> {
    let worker = &ctx.worker;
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
    /// The replies to the asynchronous commands that [`AsyncContext`] executed, in order.
    pub async_replies: Vec<Reply>,
    pub exec: Call,
}

/// Executes the transaction's proxy-local commands and merges all replies in queue order. The statistics
/// charge each command with the duration of the whole transaction.
pub(super) fn assemble(ctx: &mut ClientContext, executed: Executed) -> Reply {
    let Executed { queued, commands, replies, async_replies, exec } = executed;
    let mut replies = replies.into_iter();
    let mut async_replies = async_replies.into_iter();
    let mut keyed = wire::commands(&commands);
    let worker = ctx.worker.clone();
    let duration_us = worker.shared.now_us().saturating_sub(exec.started_us);
    let is_slow = worker.recorder.is_slow(duration_us);
    let tracks_keys = worker.shared.stats.hot_keys.may_be_active();
    let mut all = Vec::with_capacity(queued.len());
    let memory = LazyCell::new(|| worker.shared.env.quota.holder(Purpose::Transactions, REPLIES_BYTES_MAX));
    for queued in queued {
        let (spec, args, reply) = match &queued {
            Queued::Async { spec, args, .. } => (*spec, borrow_args(args), async_replies.next()),
            Queued::Local { spec, args } => {
                let args = borrow_args(args);
                let reply = match !memory.is_full() {
                    true => immediate(ctx, &args, spec),
                    false => CommandError::TooMuchAtOnce.into(),
                };
                memory.grow(reply.weight());
                (*spec, args, Some(reply))
            }
            Queued::Keyed(spec) => {
                let command = if is_slow || tracks_keys { keyed.next() } else { None };
                (
                    *spec,
                    command.and_then(Result::ok).map(|c| client_args(&c).to_vec()).unwrap_or_default(),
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
        piped::record(
            &ctx.conn,
            Call { spec, ..exec },
            &args,
            duration_us,
            (reply.weight(), error_of(&reply)),
        );
        all.push(reply);
    }
    Reply::Array(all)
}
