//! Runs commands on a whole namespace, such as HGETALL, group by group. Each group executes the command on its own shards. A
//! group that has lost some of them declines, and its shards are retried with a newer topology. So
//! each shard is processed exactly once, but the command is not atomic across groups.

use std::{rc::Rc, time::Duration};

use bytes::Bytes;
use commands::{
    CommandError, Spec,
    error::NamespaceError,
    namespace::{Join, TASK, encode_shards, join_replies},
    wire::Outcome,
};
use futures::future::LocalBoxFuture;
use resp::Reply;
use tokio::time::{Instant, sleep};
use topology::{GroupId, Namespaces, Slot, namespace::shards, slot_of};

use crate::{
    backend_api::{RouteError, Submit, Target},
    connection::ClientContext,
    requests::{
        args::{borrow_args, copy_args},
        gather::partly_executed,
        internal::{Caller, Request, malformed_reply, try_request},
    },
    worker::Call,
};

/// The time for which shards are retried while the proxy and a group disagree about the topology.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(20);

pub fn run(ctx: &mut ClientContext, rules: &Namespaces, args: &[&[u8]], call: Call, join: Join) {
    if call.spec.is_write() {
        shards().for_each(|shard| ctx.session.written.record(Target::Slot(shard)));
    }
    let requests: Vec<_> = match call.spec.key_positions(args).count() {
        // With several keys, each key is executed as a separate command.
        2.. => args.iter().map(|key| KeyRequest::new(ctx, rules, &[key], call.spec)).collect(),
        _ => vec![KeyRequest::new(ctx, rules, args, call.spec)],
    };
    let token = ctx.reply_async(call, async move {
        let mut by_key = Vec::with_capacity(requests.len());
        for pending in requests {
            by_key.push(pending.finish().await);
        }
        if let Some(error) = failure(by_key.iter().flatten(), call.spec.is_write()) {
            return error;
        }
        let mut replies: Vec<Reply> = by_key.into_iter().map(|replies| join_replies(join, replies)).collect();
        // A single key's reply is returned as it is; the counts of several keys are summed.
        if replies.len() == 1 { replies.remove(0) } else { join_replies(Join::Sum, replies) }
    });
    ctx.hold_invalidations(token);
}

/// Returns the command's error if any of its parts has failed.
fn failure<'a>(mut replies: impl Iterator<Item = &'a Reply> + Clone, writes: bool) -> Option<Reply> {
    let errors =
        replies.clone().filter_map(|reply| if let Reply::Error(text) = reply { Some(text) } else { None });
    let error = errors.min_by_key(|text| !text.starts_with(b"UNKNOWN "))?;
    let has_written = writes && replies.any(|reply| !matches!(reply, Reply::Error(_)));
    Some(Reply::Error(if has_written { partly_executed(error) } else { error.clone() }))
}

type OutcomeFuture = LocalBoxFuture<'static, Result<Outcome, RouteError>>;

/// A command on one key whose requests to the groups are in flight.
struct KeyRequest {
    backend: Rc<dyn Submit>,
    caller: Caller,
    spec: &'static Spec,
    args: Vec<Bytes>,
    in_flight: Vec<(Vec<Slot>, OutcomeFuture)>,
}

impl KeyRequest {
    /// Sends the command immediately, so that it stays in order with the client's earlier commands.
    fn new(ctx: &ClientContext, rules: &Namespaces, args: &[&[u8]], spec: &'static Spec) -> Self {
        let backend = ctx.worker.backend.clone();
        let args = copy_args(args);
        let mut pending = Self { backend, caller: ctx.caller(), spec, args, in_flight: Vec::new() };
        let name = spec.key_positions(&borrow_args(&pending.args)).next().map(|at| pending.args[at].clone());
        let name = name.unwrap_or_default();
        match rules.phase_of(&name) {
            Some(_) => pending.send(shards().collect()),
            None => {
                let target = Target::Slot(slot_of(&name));
                let args = pending.args.clone();
                let request = Request::new(pending.caller, target, spec, args);
                let answer = try_request(&*pending.backend, &request, 0);
                pending.in_flight.push((Vec::new(), Box::pin(answer)));
            }
        }
        pending
    }

    /// Sends one request per group, naming that group's shards. Shards that no group serves share one more
    /// request.
    fn send(&mut self, shards: Vec<Slot>) {
        let mut parts: Vec<(Option<GroupId>, Vec<Slot>)> = Vec::new();
        for slot in shards {
            let group = self.backend.group_of(slot);
            match parts.iter_mut().find(|(known, _)| *known == group) {
                Some((_, slots)) => slots.push(slot),
                None => parts.push((group, vec![slot])),
            }
        }
        let spec = TASK.spec();
        for (_, slots) in parts {
            let mut args = vec![Bytes::from(encode_shards(&slots)), super::id_of(self.spec)];
            args.extend_from_slice(&self.args);
            let target = Target::Slot(slots[0]);
            let writes = self.spec.is_write();
            let request = Request { writes, ..Request::new(self.caller, target, spec, args) };
            self.in_flight.push((slots, Box::pin(try_request(&*self.backend, &request, self.caller.flags))));
        }
    }

    /// Returns the reply or the error of each part.
    async fn finish(mut self) -> Vec<Reply> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        let mut replies = Vec::new();
        loop {
            let mut left = Vec::new();
            for (slots, answer) in std::mem::take(&mut self.in_flight) {
                match answer.await {
                    Ok(Outcome::Reply(bytes)) => {
                        let reply = resp::parse(&bytes, self.caller.protocol).ok().flatten();
                        replies.push(reply.map_or_else(malformed_reply, |(reply, _)| reply));
                    }
                    Ok(Outcome::Moved) => left.extend(slots),
                    Ok(other) => replies.push(other.into_reply()),
                    Err(error) => replies.push(error.into()),
                }
            }
            if left.is_empty() {
                return replies;
            }
            if Instant::now() >= deadline {
                replies.push(CommandError::from(NamespaceError::Changing).into());
                return replies;
            }
            sleep(RETRY_DELAY).await;
            left.sort_unstable();
            self.send(left);
        }
    }
}
