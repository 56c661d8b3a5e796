//! Suspension of a batch that runs longer than one time slice, or whose script waits for records of other groups.
//!
//! Until the batch ends, the group evaluates no other batch and proposes only the effects collected before
//! it. The node's other tasks run between slices. Proxies whose batches wait behind a script are notified
//! that it is running, and may kill it. So are those that probe the leader, and batches are refused once their clients are due BUSY.
//! A long command is suspended only if it cannot be a job.

use std::{collections::VecDeque, sync::Arc};

use commands::{
    Id,
    wire::{self, FLAG_RESP3},
};
use proto::v1::{BatchReply, OwnScript, Refusal, RunningScript};
use resp::{Protocol, Reply};
use tokio::time::{Duration, Instant};
use topology::GroupId;

use super::{Evaluator, Leadership};
use crate::group::{
    EntrySeq,
    execution::{Executed, SuspendedBatch, scripts::Scripts},
    queues::{Incoming, ReplyQueue, add_sink},
    schedule::Wait,
    view::BatchStart,
};

/// The number of times that the evaluator yields between two slices: about the number of task hops that a
/// request takes in this node.
const YIELDS: usize = 8;
/// The time that a script runs before waiting proxies are first notified of it.
const NOTIFY_AFTER: Duration = Duration::from_millis(10);
/// The interval between notifications that a script is still running.
const NOTIFY_EVERY: Duration = Duration::from_millis(250);
/// The time after a long script in which the batches that have waited for it are answered.
const HELD_UP_FOR: Duration = Duration::from_millis(50);
/// The age from which a script counts as running although it is between two attempts.
const RUNNING_AFTER: Duration = Duration::from_millis(250);
/// The time within which a script that has proved to be long is expected back as a job.
const RETURNS_WITHIN: Duration = Duration::from_millis(500);
const BETWEEN_ATTEMPTS: &str = "TRYAGAIN A script is waiting for its next attempt, such as for keys of other groups: kill it again once it runs";

/// The progress of the batch that is suspended between two time slices, with the streams that wait behind it.
pub(super) struct Suspended {
    batch: SuspendedBatch,
    /// The streams that are notified of the running script.
    sinks: Vec<Arc<ReplyQueue>>,
    notify_at: Instant,
    /// True if the client tracking table was cleared while the batch was suspended, so its reads are no
    /// longer tracked.
    lost_tracking: bool,
}

impl Suspended {
    pub fn settle(&mut self, entry_seq: EntrySeq) {
        self.batch.settle(entry_seq);
    }

    pub fn runs_script(&self) -> bool {
        self.batch.script().is_some()
    }

    /// Records that the client tracking table was cleared, including the keys that this batch has read.
    pub fn lose_tracking(&mut self) {
        self.lost_tracking = true;
    }

    /// Notifies the waiting streams that the script of the batch `running` goes on, or without a batch that it is over.
    pub fn notify(&self, group: GroupId, running: Option<&Incoming>) {
        let Some(script) = self.batch.script() else { return };
        for sink in &self.sinks {
            let own = running.filter(|incoming| Arc::ptr_eq(&incoming.sink, sink)).map(|incoming| {
                OwnScript { batch: incoming.batch.id, command: self.batch.command(), name: script.name() }
            });
            sink.push_running(RunningScript {
                group: group.0,
                ran_ms: script.ran_alone().as_millis() as u64,
                function: script.is_function,
                over: running.is_none(),
                own,
                is_job: false,
            });
        }
    }

    /// Answers SCRIPT KILL, FUNCTION KILL or FUNCTION STATS for the running script.
    fn answer(&self, incoming: &Incoming, scripts: &Scripts) {
        let Some(Ok(command)) = wire::commands(&incoming.batch.commands).next() else { return };
        let Some(script) = self.batch.script() else { return };
        let reply = match command.args.first() {
            Some(kind) if command.id == Id::StopScript as u16 => script.kill(*kind == b"function"),
            _ => scripts.stats(script.shown()),
        };
        respond_to_urgent(incoming, &reply);
    }
}

pub(super) fn respond_to_urgent(incoming: &Incoming, reply: &Reply) {
    let command = wire::commands(&incoming.batch.commands).next().and_then(Result::ok);
    let protocol =
        if command.is_some_and(|it| it.flags & FLAG_RESP3 != 0) { Protocol::Resp3 } else { Protocol::Resp2 };
    let mut encoded = Vec::new();
    let mut replies = Vec::new();
    resp::encode(reply, protocol, &mut encoded);
    wire::put_bytes(&mut replies, &encoded);
    let id = incoming.batch.id;
    incoming.sink.push(BatchReply { id, replies: replies.into(), ..BatchReply::default() });
}

/// Yields several times, so that the node's other tasks can run.
pub(super) async fn yield_between_slices() {
    for _ in 0..YIELDS {
        tokio::task::yield_now().await;
    }
}

impl Evaluator {
    /// Suspends a batch, and proposes the effects collected before it as an entry of their own.
    pub(super) fn suspend(&mut self, incoming: Incoming, mut batch: SuspendedBatch, start: &BatchStart) {
        if let Leadership::Serving(leader, _) = self.leadership
            && start.follows_effects
        {
            let header = self.next_header(leader);
            self.proposals.push(self.pending.seal_before(start, &header), &self.shared, &self.raft, leader);
            batch.shift(&start.extent);
        }
        let sinks = Vec::new();
        let notify_at = Instant::now() + NOTIFY_AFTER;
        self.table.put(Wait::Slice, 0, incoming);
        self.suspended = Some(Suspended { batch, sinks, notify_at, lost_tracking: false });
    }

    /// Runs the next time slice of the suspended batch.
    pub(super) async fn resume(&mut self) {
        let Some(mut suspended) = self.suspended.take() else { return };
        if suspended.batch.script().is_some() {
            self.answer_urgent(&mut suspended);
            self.notify_running(&mut suspended);
        }
        if self.pending.awaits_records() && !self.receive_records() {
            self.suspended = Some(suspended);
            return;
        }
        let Suspended { batch, sinks, notify_at, lost_tracking } = suspended;
        let incoming = self.table.take(Wait::Slice, 0).expect("a suspended batch is in the table");
        let is_function = batch.script().is_some_and(|script| script.is_function);
        if batch.script().is_some_and(|script| script.ran() >= NOTIFY_AFTER) {
            self.pending.loans().note_script_delay(HELD_UP_FOR);
        }
        let shared = self.shared.clone();
        let begun_at = Instant::now();
        let mut executed = self.execution(&shared.state.lock(), &incoming).resume(batch);
        self.progress.executed(begun_at.elapsed(), executed.advances());
        if let Executed::Suspended(batch) = executed {
            if let Some(script) = batch.script() {
                self.announce_script(script);
            }
            self.table.put(Wait::Slice, 0, incoming);
            self.suspended = Some(Suspended { batch: *batch, sinks, notify_at, lost_tracking });
            return;
        }
        if let Executed::Done { reads, .. } = &mut executed {
            reads.take_if(|_| lost_tracking);
        }
        let over = RunningScript {
            group: shared.group.0,
            function: is_function,
            over: true,
            ..RunningScript::default()
        };
        sinks.iter().for_each(|sink| sink.push_running(over.clone()));
        self.announce_end_of_script();
        // The lease may have expired while the batch was suspended.
        if incoming.batch.seq == 0 && !self.leads_now().await {
            self.pending.loans().forget_misses();
            incoming.refuse(Refusal::NotLeader, 0, 0);
        } else {
            self.finish_batch(&shared.state.lock(), incoming, executed, false);
        }
        self.pending.loans().end_turn();
        self.send_read_notifications();
    }

    /// Answers the queued SCRIPT KILL, FUNCTION KILL and FUNCTION STATS commands while a script is running.
    fn answer_urgent(&mut self, suspended: &mut Suspended) {
        let urgent: VecDeque<Incoming>;
        (urgent, self.table.backlog) = self.table.backlog.drain(..).partition(Incoming::is_urgent);
        for incoming in urgent.into_iter().chain(self.shared.inbox.take_urgent()) {
            suspended.answer(&incoming, self.executor.scripts());
            // Every proxy probes the leader with such a command, and so hears of the script.
            add_sink(&mut suspended.sinks, &incoming.sink);
        }
    }

    /// Asks the proxy to repeat a kill while a script is between two attempts, and returns true in that case. Such a script is
    /// not killed, because it may only be waiting for the endless one in another group.
    pub(super) fn postpones_kill(&mut self, incoming: &Incoming) -> bool {
        if wire::first_id(&incoming.batch.commands) != Some(Id::StopScript as u16) {
            return false;
        }
        let postpones = self.executor.scripts().deferred_at.is_some_and(|at| at.elapsed() < RETURNS_WITHIN)
            || self.pending.loans().wait_queue().runs().any(|(_, run)| {
                run.waste > 0 && run.begins_with_script() && run.entered_at.elapsed() >= RUNNING_AFTER
            });
        if postpones {
            respond_to_urgent(incoming, &Reply::error(BETWEEN_ATTEMPTS));
        }
        postpones
    }

    fn notify_running(&mut self, suspended: &mut Suspended) {
        let now = Instant::now();
        if now < suspended.notify_at {
            return;
        }
        suspended.notify_at = now + NOTIFY_EVERY;
        let sinks = &mut suspended.sinks;
        sinks.retain(|sink| !sink.is_closed());
        self.table.add_sinks(&Wait::BEHIND_SCRIPT, sinks);
        self.shared.inbox.each(|incoming| add_sink(sinks, &incoming.sink));
        suspended.notify(self.shared.group, self.table.get(Wait::Slice, 0));
        if let Some(script) = suspended.batch.script() {
            self.refuse_behind_script(script.ran_alone(), script.is_function);
        }
    }

    /// Refuses the batches whose clients are due BUSY, oldest first.
    fn refuse_behind_script(&mut self, ran: Duration, is_function: bool) {
        let busy: VecDeque<Incoming>;
        (busy, self.table.backlog) = self.table.backlog.drain(..).partition(|it| it.gets_busy(ran));
        for incoming in busy.into_iter().chain(self.shared.inbox.take_busy(ran)) {
            incoming.refuse_as_busy(is_function);
        }
        let runs = Vec::from_iter(self.table.all(&[Wait::Keys]).map(|run| run.batch.session));
        self.refuse_runs_behind_script(runs, ran, is_function);
    }

    /// Refuses the runs of these sessions whose clients are due BUSY.
    pub(super) fn refuse_runs_behind_script(&mut self, sessions: Vec<u64>, ran: Duration, is_function: bool) {
        for session in sessions {
            if self.table.get(Wait::Keys, session).is_some_and(|run| run.gets_busy(ran))
                && let Some(run) = self.table.take(Wait::Keys, session)
            {
                self.pending.loans().withdraw(session);
                run.refuse_as_busy(is_function);
            }
        }
    }
}
