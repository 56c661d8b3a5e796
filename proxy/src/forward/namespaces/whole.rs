//! Runs commands on a whole namespace, such as HGETALL, group by group. Each group executes the command on its own shards. A
//! group that has lost some of them declines, and its shards are retried with a newer topology. So
//! each shard is processed exactly once. Under `strict`, a read of one namespace also sees one instant.

use std::{rc::Rc, sync::LazyLock, time::Duration};

use bytes::Bytes;
use commands::{
    CommandError, Spec,
    error::NamespaceError,
    namespace::{Join, TASK, encode_shards, join_replies},
    wire::{FLAG_TAGGED, Outcome},
};
use futures::future::LocalBoxFuture;
use resp::Reply;
use tokio::time::{Instant, sleep};
use topology::{GroupId, Namespaces, Slot, SlotSet, namespace::shards, slot_of};

use crate::{
    backend_api::{RouteError, Submit, Target},
    connection::ClientContext,
    requests::{
        args::copy_args,
        gather::partly_executed,
        instant::InstantReader,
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
    let mut requests: Vec<_> = match call.spec.key_positions(args).count() {
        // With several keys, each key is executed as a separate command.
        2.. => args.iter().map(|key| KeyRequest::new(ctx, rules, &[key], call.spec)).collect(),
        _ => vec![KeyRequest::new(ctx, rules, args, call.spec)],
    };
    let reader = ctx.instant_reader().filter(|_| !call.spec.is_write());
    let takes_turn = reader.is_some();
    // Commands that are sent at once stay in order with the client's earlier ones.
    requests.iter_mut().filter(|it| !takes_turn || it.ordinary_slot.is_some()).for_each(KeyRequest::begin);
    let work = async move {
        let mut by_key = Vec::with_capacity(requests.len());
        for pending in requests {
            by_key.push(match reader.as_ref().filter(|_| pending.ordinary_slot.is_none()) {
                Some(reader) => pending.read_at_instant(reader).await,
                None => pending.finish().await,
            });
        }
        if let Some(error) = failure(by_key.iter().flatten(), call.spec.is_write()) {
            return error;
        }
        let mut replies: Vec<Reply> = by_key.into_iter().map(|replies| join_replies(join, replies)).collect();
        // A single key's reply is returned as it is; the counts of several keys are summed.
        if replies.len() == 1 { replies.remove(0) } else { join_replies(Join::Sum, replies) }
    };
    let token = if takes_turn { ctx.reply_in_turn(call, work) } else { ctx.reply_async(call, work) };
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

/// A command on one key, with its requests to the groups that are in flight.
struct KeyRequest {
    backend: Rc<dyn Submit>,
    caller: Caller,
    spec: &'static Spec,
    args: Vec<Bytes>,
    /// The slot of the key, unless that is a namespace.
    ordinary_slot: Option<Slot>,
    in_flight: Vec<(Vec<Slot>, OutcomeFuture)>,
}

impl KeyRequest {
    fn new(ctx: &ClientContext, rules: &Namespaces, args: &[&[u8]], spec: &'static Spec) -> Self {
        let name = spec.key_positions(args).next().map_or(&[][..], |at| args[at]);
        let ordinary_slot = rules.phase_of(name).is_none().then(|| slot_of(name));
        let backend = ctx.worker.backend.clone();
        Self {
            backend,
            caller: ctx.caller(),
            spec,
            args: copy_args(args),
            ordinary_slot,
            in_flight: Vec::new(),
        }
    }

    fn begin(&mut self) {
        let Some(slot) = self.ordinary_slot else { return self.send(shards().collect()) };
        let request = Request::new(self.caller, Target::Slot(slot), self.spec, self.args.clone());
        self.in_flight.push((Vec::new(), Box::pin(try_request(&*self.backend, &request, 0))));
    }

    /// Returns the request for shards of one group, of which there is at least one.
    fn on_shards(&self, slots: &[Slot]) -> Request {
        let mut args = vec![Bytes::from(encode_shards(slots)), super::id_of(self.spec)];
        args.extend_from_slice(&self.args);
        let request = Request::new(self.caller, Target::Slot(slots[0]), TASK.spec(), args);
        Request { writes: self.spec.is_write(), ..request }
    }

    fn parse(&self, reply: &Bytes) -> Reply {
        resp::parse(reply, self.caller.protocol)
            .ok()
            .flatten()
            .map_or_else(malformed_reply, |(reply, _)| reply)
    }

    /// Returns the reply or the error of each part, all of one instant.
    async fn read_at_instant(&self, reader: &InstantReader) -> Vec<Reply> {
        static SHARDS: LazyLock<SlotSet> = LazyLock::new(|| SlotSet::from_slots(shards()));
        let request = |part: &SlotSet| self.on_shards(&Vec::from_iter(part.iter()));
        let wait = async || {
            let (backend, args) = (self.backend.clone(), self.args.clone());
            let mut each = Self { backend, args, in_flight: Vec::new(), ..*self };
            each.begin();
            failure(each.finish().await.iter(), false).map_or(Ok(()), Err)
        };
        let flags = self.caller.flags | FLAG_TAGGED;
        let replies = reader.read((self.caller.client, &SHARDS), (request, flags), wait).await;
        replies.map_or_else(|error| vec![error], |replies| replies.iter().map(|it| self.parse(it)).collect())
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
        for (_, slots) in parts {
            let request = self.on_shards(&slots);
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
                    Ok(Outcome::Reply(bytes)) => replies.push(self.parse(&bytes)),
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
