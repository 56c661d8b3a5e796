//! Suspension of a batch that runs longer than one time slice.
//!
//! Until the batch ends, the group evaluates no other batch and proposes only the effects collected before
//! it. The node's other tasks run between slices. Proxies whose batches wait behind a script are notified
//! that it is running, and may kill it.

use std::{collections::VecDeque, sync::Arc};

use commands::{
    Id,
    wire::{self, FLAG_RESP3},
};
use proto::v1::{BatchReply, Refusal, RunningScript};
use resp::{Protocol, Reply};
use tokio::time::{Duration, Instant};

use super::{Evaluator, Role};
use crate::group::{
    execute::{self, Executed},
    inbox::{Incoming, ReplyQueue, add_sink},
    view::{EntryId, Extent},
};

/// The number of times that the evaluator yields between two slices: about the number of task hops that a
/// request takes in this node.
const TURNS: usize = 8;
/// The time that a script runs before waiting proxies are first notified of it.
const TELL_AFTER: Duration = Duration::from_millis(10);
/// The interval between notifications that a script is still running.
const TELL_EVERY: Duration = Duration::from_millis(250);

/// A batch that is suspended between two time slices, with the streams that wait behind it.
pub(super) struct Suspended {
    incoming: Incoming,
    batch: execute::Suspended,
    /// The streams that are notified of the running script.
    sinks: Vec<Arc<ReplyQueue>>,
    tell_at: Instant,
    /// True if the client tracking table was cleared while the batch was suspended, so its reads are no
    /// longer tracked.
    pub lost_readers: bool,
}

impl Suspended {
    pub fn settle(&mut self, eid: EntryId) {
        self.batch.settle(eid);
    }

    fn tell(&self, group: u64, over: bool) {
        let Some(script) = self.batch.script() else { return };
        let running = RunningScript {
            group,
            ran_ms: script.ran().as_millis() as u64,
            function: script.is_function,
            over,
        };
        self.sinks.iter().for_each(|sink| sink.tell(running));
    }

    fn answer(&self, incoming: &Incoming, scripts: &execute::scripts::Scripts) {
        let Some(Ok(command)) = wire::commands(&incoming.batch.commands).next() else { return };
        let Some(script) = self.batch.script() else { return };
        let reply = match command.args.first() {
            Some(kind) if command.id == Id::StopScript as u16 => script.kill(*kind == b"function"),
            _ => scripts.stats(script),
        };
        let is_resp3 = command.flags & FLAG_RESP3 != 0;
        respond(incoming, &reply, if is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 });
    }
}

fn respond(incoming: &Incoming, reply: &Reply, protocol: Protocol) {
    let (mut encoded, mut replies) = (Vec::new(), Vec::new());
    resp::encode(reply, protocol, &mut encoded);
    wire::put_bytes(&mut replies, &encoded);
    let id = incoming.batch.id;
    incoming.sink.push(BatchReply { id, replies: replies.into(), ..BatchReply::default() });
}

/// The size of the pending entry just before a batch began.
pub(super) struct Front {
    eid: EntryId,
    extent: Extent,
    is_empty: bool,
}

/// Yields several times, so that the node's other tasks can run.
pub(super) async fn breathe() {
    for _ in 0..TURNS {
        tokio::task::yield_now().await;
    }
}

impl Evaluator {
    /// Marks the start of a batch in the pending entry. The batch's writes get a new entry number, so that
    /// the effects before them can be proposed without the batch.
    pub(super) fn front(&mut self) -> Front {
        let extent = Extent {
            effects: self.effects.mark(),
            keys: self.written.keys.len(),
            events: self.written.events.len(),
            told: self.written.told.len(),
        };
        let front = Front { eid: self.eid, extent, is_empty: self.effects.is_empty() };
        self.eid += u64::from(!front.is_empty);
        front
    }

    pub(super) fn suspend(&mut self, incoming: Incoming, mut batch: execute::Suspended, front: &Front) {
        if let Role::Serving(leader) = self.role
            && !front.is_empty
        {
            let mut effects = self.effects.split(&front.extent.effects);
            let written = self.written.split(&front.extent);
            self.send(leader, front.eid, &mut effects, written);
            batch.shift(&front.extent);
        }
        let (sinks, tell_at) = (Vec::new(), Instant::now() + TELL_AFTER);
        self.suspended = Some(Suspended { incoming, batch, sinks, tell_at, lost_readers: false });
    }

    /// Runs the next time slice of the suspended batch.
    pub(super) async fn go_on(&mut self) {
        let Some(mut suspended) = self.suspended.take() else { return };
        if suspended.batch.script().is_some() {
            self.answer_urgent(&suspended);
            self.tell_running(&mut suspended);
        }
        let Suspended { incoming, batch, sinks, tell_at, lost_readers } = suspended;
        let is_function = batch.script().is_some_and(|script| script.is_function);
        let shared = self.shared.clone();
        let mut executed = self.execute(&shared.state.lock(), &incoming, Some(batch));
        if let Executed::Suspended(batch) = executed {
            self.suspended = Some(Suspended { incoming, batch: *batch, sinks, tell_at, lost_readers });
            return;
        }
        if let Executed::Done { reads, .. } = &mut executed
            && lost_readers
        {
            *reads = None;
        }
        let over = RunningScript { group: shared.group, function: is_function, over: true, ran_ms: 0 };
        sinks.iter().for_each(|sink| sink.tell(over));
        // The lease may have expired while the batch was suspended.
        if incoming.batch.seq == 0 && !self.leads_now().await {
            return incoming.refuse(Refusal::NotLeader, 0, 0);
        }
        self.conclude(&shared.state.lock(), incoming, executed);
        self.tell_what_reads_did();
    }

    /// Answers the queued SCRIPT KILL, FUNCTION KILL and FUNCTION STATS commands while a script is running.
    fn answer_urgent(&mut self, suspended: &Suspended) {
        let urgent: VecDeque<Incoming>;
        (urgent, self.backlog) = self.backlog.drain(..).partition(Incoming::is_urgent);
        let incoming = urgent.into_iter().chain(self.shared.inbox.take_urgent());
        incoming.for_each(|incoming| suspended.answer(&incoming, &self.clients.scripts));
    }

    fn tell_running(&self, suspended: &mut Suspended) {
        let now = Instant::now();
        if now < suspended.tell_at {
            return;
        }
        suspended.tell_at = now + TELL_EVERY;
        let sinks = &mut suspended.sinks;
        sinks.retain(|sink| !sink.is_closed());
        add_sink(sinks, &suspended.incoming.sink);
        self.backlog.iter().for_each(|incoming| add_sink(sinks, &incoming.sink));
        self.shared.inbox.add_sinks(sinks);
        suspended.tell(self.shared.group, false);
    }

    /// Discards the suspended batch and refuses it. None of its effects were proposed.
    pub(super) fn drop_suspended(&mut self, leader_hint: u64) {
        if let Some(suspended) = self.suspended.take() {
            suspended.tell(self.shared.group, true);
            suspended.incoming.refuse(Refusal::NotLeader, leader_hint, 0);
        }
    }
}
