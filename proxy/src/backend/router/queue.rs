//! The queue of one group's commands: first batches that are being filled, then unanswered batches, in order.
//!
//! Invariants:
//! - The sequence numbers of the unanswered write batches ascend, up to `last_seq`.
//! - No new batch is sent while an earlier one must be resent, and resending starts only when every attempt
//!   in flight has been answered or abandoned. So a leader sees a session's batches in order, and at most one
//!   attempt of each at a time.
//! - After the target changes, nothing is sent to the new one until no attempt is in flight.

mod recovery;

use bytes::Bytes;
use proto::v1::{Batch, Leg, SlotRanges};
use topology::{GroupId, SlotSet, StoreId, Version};

use self::recovery::DRAIN_MS;
use super::{
    BatchId, Limits, Recipient, Seq, SessionId,
    activity::Activity,
    backlog::{Backlog, BatchKind},
    batch::{Attempt, ClosedBatch, Mark, OpenBatch, Pace, Withdrawal},
    limits::write_bytes_max,
};
use crate::{
    backend_api::ClientId,
    routing::Routes,
    transport::{Backoff, DelayRange, LeaderTracker, Pending, Window},
};

/// The number of low bits of a batch id that hold the index of the batch's queue.
const QUEUE_BITS: u32 = 16;
/// The delays before a batch is resent, and before commands that a group refused are rerouted.
const RETRY_DELAYS: DelayRange = DelayRange { first_ms: 2, max_ms: 100 };

/// The route of a carrier, and of the commands that wait for the first topology.
const NO_ROUTE: GroupId = GroupId(u64::MAX);
/// The divisor of the deadline that gives the time which a run in a wait queue leaves for its error to arrive.
const WAIT_QUEUE_MARGIN_DIVISOR: u64 = 10;

/// The phase of sending that a queue is in.
///
/// ```text
/// Open ── refusal, timeout, broken stream ──► Recovering ── drained and backed off: resend ──► Open
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Batches are sent as soon as the limits allow.
    Open,
    /// An attempt failed at `since_ms`. Nothing is sent until the other attempts in flight have been answered
    /// or abandoned (draining), and the backoff delay has passed.
    Recovering { since_ms: u64 },
}

/// The reason why a queue's commands must be routed again, which also determines when.
///
/// While a reroute is pending no new batch is sent, and batches that fail are withdrawn instead of resent.
/// It is independent of the [`Phase`]: withdrawing may itself fail and need recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reroute {
    /// No topology is known yet. The commands are routed when the first one arrives.
    NoTopology,
    /// A new topology moved slots away from the group, or the group has cut a batch. The commands are rerouted as soon as all
    /// batches sent have been answered or withdrawn.
    AtOnce,
    /// The group refused a batch with WRONG_GROUP. The commands are rerouted when the routing table reaches
    /// `version`, or at `retry_at_ms` at the latest.
    Refused { version: Version, retry_at_ms: u64 },
}

impl Reroute {
    /// Returns the time in milliseconds from which the reroute is due even without a new topology.
    fn due_at_ms(self) -> u64 {
        match self {
            Self::NoTopology => u64::MAX,
            Self::AtOnce => 0,
            Self::Refused { retry_at_ms, .. } => retry_at_ms,
        }
    }

    fn is_due(self, now_ms: u64, routes: &Routes) -> bool {
        match self {
            Self::NoTopology => routes.is_known(),
            Self::AtOnce => true,
            Self::Refused { version, retry_at_ms } => routes.version >= version || now_ms >= retry_at_ms,
        }
    }
}

/// The session under which one worker's write batches for one group are numbered, so that the group executes
/// each exactly once.
#[derive(Debug)]
struct WriteSession {
    id: SessionId,
    /// The sequence number of the newest write batch, or 0 before the first.
    last_seq: Seq,
    /// True if the group has lost or expired the session, so that a new one must be started.
    is_lost: bool,
}

impl WriteSession {
    fn new(id: SessionId) -> Self {
        Self { id, last_seq: 0, is_lost: false }
    }

    fn next_seq(&mut self) -> Seq {
        self.last_seq += 1;
        self.last_seq
    }
}

/// The pending commands for one route, with the state of sending and retrying them.
#[derive(Debug)]
pub(super) struct Queue<S> {
    pub route: GroupId,
    /// The group to which the batches go: the route itself, or one of the two groups of its move.
    pub group: GroupId,
    pub backlog: Backlog<S>,
    pub unanswered: Window<ClosedBatch<S>>,
    pub activity: Activity,
    /// True while new commands are refused, because no leader is within reach.
    pub is_cut_off: bool,
    /// True while the leader is alive and does not answer.
    pub is_busy: bool,
    /// True if the group's last reply said that it reads from its disk.
    pub uses_disk: bool,
    /// The part in a bundle that the batch of a carrier has.
    pub leg: Option<Box<Leg>>,
    /// The bytes of write batches in flight from which on no further one is sent, if there is such a limit.
    pub write_bytes_max: Option<usize>,
    session: WriteSession,
    /// The session with the other group of the route's move.
    other_session: Option<(GroupId, WriteSession)>,
    leader: LeaderTracker,
    /// The Raft term of the newest leader that meta has reported.
    leader_term: u64,
    phase: Phase,
    reroute: Option<Reroute>,
    /// The backoff between reroutes after WRONG_GROUP; reset when a batch is executed.
    reroute_backoff: Backoff,
    /// True if the stream to the leader has been woken and has not collected batches yet.
    stream_woken: bool,
    /// The weight, in bytes, of the batches dropped since the router last subtracted it from its total.
    freed_bytes: usize,
}

impl<S: Recipient> Queue<S> {
    pub fn new(group: GroupId, session: SessionId, limits: &Limits) -> Self {
        Self {
            route: group,
            group,
            other_session: None,
            backlog: Backlog::new(limits.batch_bytes_max),
            unanswered: Window::default(),
            activity: Activity::default(),
            is_cut_off: false,
            is_busy: false,
            uses_disk: false,
            leg: None,
            write_bytes_max: None,
            session: WriteSession::new(session),
            leader: LeaderTracker::new(RETRY_DELAYS),
            leader_term: 0,
            phase: Phase::Open,
            reroute: None,
            reroute_backoff: Backoff::new(RETRY_DELAYS),
            stream_woken: false,
            freed_bytes: 0,
        }
    }

    /// Creates the queue for commands that are submitted before the first topology arrives.
    pub fn unrouted(limits: &Limits) -> Self {
        Self { reroute: Some(Reroute::NoTopology), ..Self::new(NO_ROUTE, 0, limits) }
    }

    pub fn carrier(group: GroupId, session: SessionId, limits: &Limits) -> Self {
        Self { route: NO_ROUTE, ..Self::new(group, session, limits) }
    }

    pub fn is_carrier(&self) -> bool {
        self.route != self.group && self.route == NO_ROUTE
    }

    /// Takes over what another queue knows of the same group.
    pub fn learn_from(&mut self, other: &Self) {
        (self.leader, self.leader_term) = (other.leader.clone(), other.leader_term);
        (self.is_cut_off, self.is_busy) = (other.is_cut_off, other.is_busy);
        self.activity = other.activity.without_progress();
    }

    /// Makes an idle carrier send nowhere. The `own` queue of its group, if that is idle, turns to the leader that has answered.
    pub fn park(&mut self, own: Option<&mut Self>) {
        if let Some((own, leader)) =
            own.filter(|own| own.is_idle()).zip(self.target().filter(|_| self.leader.failures() == 0))
        {
            own.leader_answered(0, leader);
        }
        (self.phase, self.reroute, self.stream_woken) = (Phase::Open, None, false);
        self.leader.set_target(None);
    }

    pub fn is_idle(&self) -> bool {
        self.unanswered.is_empty() && self.backlog.is_empty()
    }

    /// Returns true if commands wait for a further attempt.
    pub fn is_recovering(&self) -> bool {
        self.phase != Phase::Open && !self.is_idle()
    }

    pub fn has_commands_of(&self, client: ClientId) -> bool {
        self.backlog.has_commands_of(client)
    }

    /// Returns the store that is presumed to lead the group.
    pub fn target(&self) -> Option<StoreId> {
        self.leader.target()
    }

    /// Returns the store whose stream must be woken, if batches are ready and the stream has not been woken
    /// yet.
    pub fn take_wake(&mut self, now_ms: u64, limits: &Limits) -> Option<StoreId> {
        if self.stream_woken || !self.can_send(now_ms, limits) {
            return None;
        }
        self.stream_woken = self.target().is_some();
        self.target()
    }

    /// Returns the weight, in bytes, of the batches that were dropped since the last call.
    pub fn take_freed_bytes(&mut self) -> usize {
        std::mem::take(&mut self.freed_bytes)
    }

    /// Returns true if a batch can be sent or resent now.
    pub fn can_send(&self, now_ms: u64, limits: &Limits) -> bool {
        if self.leader.is_backing_off(now_ms) {
            return false;
        }
        match self.phase {
            Phase::Open => {
                let must_resend =
                    self.unanswered.has_unsent() && self.unanswered.iter().any(|b| b.needs_sending());
                must_resend || self.can_send_new(limits)
            }
            Phase::Recovering { .. } => {
                self.is_drained(now_ms) && (!self.is_all_withdrawn() || self.can_send_new(limits))
            }
        }
    }

    /// Returns true if the backlog has a batch, and the limits on batches in flight allow sending it.
    fn can_send_new(&self, limits: &Limits) -> bool {
        let Some(kind) = self.backlog.next_kind().filter(|_| self.reroute.is_none()) else { return false };
        let (max, are_writes) = match kind {
            BatchKind::Reads if self.uses_disk => (limits.disk_batches_in_flight_max, false),
            BatchKind::Reads => (limits.read_batches_in_flight_max, false),
            BatchKind::Writes => (limits.write_batches_in_flight_max, true),
        };
        let occupies_leader = |b: &&Pending<ClosedBatch<S>>| b.is_in_flight() && !b.attempt.awaits_commit;
        let same_kind =
            || self.unanswered.iter().filter(occupies_leader).filter(|b| (b.seq > 0) == are_writes);
        let has_room = |bytes_max| !are_writes || same_kind().map(|b| b.weight()).sum::<usize>() < bytes_max;
        (self.unanswered.in_flight() < max || same_kind().count() < max)
            && self.write_bytes_max.is_none_or(has_room)
    }

    /// Adapts the sizes of batches to the `maxmemory` of a topology.
    pub fn fit_to(&mut self, routes: &Routes, limits: &Limits) {
        self.write_bytes_max = write_bytes_max(routes);
        self.backlog.batch_bytes_max = limits.batch_bytes_max_for(routes);
    }

    /// Returns the time at which a delay ends that holds back sending or rerouting. It may be in the past.
    pub fn next_timer_ms(&self) -> Option<u64> {
        let reroute_ms = self.reroute.map(Reroute::due_at_ms).filter(|_| self.is_all_withdrawn());
        let resend_ms = match self.phase {
            Phase::Open => None,
            Phase::Recovering { since_ms } if self.unanswered.in_flight() > 0 => Some(since_ms + DRAIN_MS),
            Phase::Recovering { .. } => Some(self.leader.not_before_ms()),
        };
        reroute_ms.into_iter().chain(resend_ms).min()
    }

    fn is_all_withdrawn(&self) -> bool {
        self.unanswered.iter().all(|b| b.is_withdrawn())
    }

    /// Appends the batches that can be sent now to `message`, and marks them as in flight.
    pub fn collect(&mut self, message: &mut MessageBuilder<'_>) {
        self.stream_woken = false;
        if self.leader.is_backing_off(message.now_ms) {
            return;
        }
        if self.phase != Phase::Open && !self.finish_draining(message.now_ms) {
            return;
        }
        self.activity.sending(message.now_ms, self.leader.target(), self.phase != Phase::Open);
        self.phase = Phase::Open;
        self.assert_numbers_ascend();
        let acked_seq = self.acked_seq();
        for at in 0..self.unanswered.len() {
            if self.unanswered[at].needs_sending() {
                self.send(at, acked_seq, message);
            }
        }
        if self.uses_disk {
            let free = message.limits.disk_batches_in_flight_max.saturating_sub(self.unanswered.in_flight());
            self.backlog.divide_reads(free);
        }
        while self.can_send_new(message.limits)
            && !message.is_full()
            && let Some((kind, commands)) = self.backlog.pop()
        {
            let seq = if kind == BatchKind::Writes { self.session.next_seq() } else { 0 };
            self.unanswered.push_back(Pending::new(ClosedBatch::new(seq, commands)));
            self.send(self.unanswered.len() - 1, acked_seq, message);
        }
    }

    /// Panics unless the sequence numbers of the unanswered write batches ascend, up to the last one given out.
    fn assert_numbers_ascend(&self) {
        let mut previous = 0;
        for seq in self.unanswered.iter().map(|batch| batch.seq).filter(|&seq| seq > 0) {
            assert!(previous < seq, "group {}: batch {seq} is queued behind batch {previous}", self.group);
            previous = seq;
        }
        let last = self.session.last_seq;
        assert!(
            previous <= last,
            "group {}: batch {previous} is beyond the session's last, {last}",
            self.group
        );
    }

    /// Starts a new attempt for the batch at position `at`, and appends it to `message`.
    fn send(&mut self, at: usize, acked_seq: Seq, message: &mut MessageBuilder<'_>) {
        let is_in_doubt = self.unanswered[at].is_in_doubt();
        let is_carrier = self.is_carrier();
        // A client that got UNKNOWN has gone on, so the later deadlines of the others must not let its bundle commit.
        if self.leg.is_some() && self.unanswered[at].commands.entries.iter().any(|entry| entry.sink.is_none())
        {
            self.unanswered[at].request_withdrawal();
        }
        let withdraws_rest =
            (at..self.unanswered.len()).all(|at| self.unanswered[at].withdrawal != Withdrawal::None);
        let batch = self.unanswered.mark_sent(at);
        let age_ms = message.now_ms.saturating_sub(*batch.first_sent_ms.get_or_insert(message.now_ms));
        // The leader forgets the replies up to `acked_seq`, and could not answer such a batch again.
        assert!(
            batch.seq == 0 || batch.seq > acked_seq,
            "batch {} is sent after its acknowledgement",
            batch.seq
        );
        let id = message.next_id();
        let is_withdrawal = batch.withdrawal != Withdrawal::None;
        batch.attempt = Attempt { id, active_at_ms: message.now_ms, is_withdrawal, ..Attempt::default() };
        let commands = if is_withdrawal { Bytes::new() } else { batch.commands.bytes.clone() };
        let announced =
            batch.commands.has_announced.then(|| ranges(message.routes.announced().visible_slots(false)));
        let follows = match batch.commands.has_runs() && !commands.is_empty() {
            true => {
                batch.commands.entries.iter().map(|entry| u8::from(entry.mark == Mark::Follows)).collect()
            }
            false => Bytes::new(),
        };
        let is_shared_read = self.uses_disk && batch.seq == 0 && batch.commands.entries.len() > 1;
        let are_independent = is_shared_read && !batch.commands.singles().contains(&false);
        let margin_ms = message.limits.deadline_ms / WAIT_QUEUE_MARGIN_DIVISOR;
        let deadline_ms = batch.commands.deadline_min_ms.max(self.activity.deadline_min_ms());
        let wait_ms = deadline_ms.saturating_sub(message.now_ms + margin_ms).max(1);
        let takes_busy = !is_in_doubt && !batch.outwaits_script && !commands.is_empty() && self.leg.is_none();
        let pace = batch.commands.pace();
        message.bytes += commands.len();
        message.batches.push(Batch {
            group: self.group.0,
            // Version 0 makes the group check the slots of a batch that was routed by an older topology.
            topology_version: if batch.commands.has_outdated { 0 } else { message.routes.version.0 },
            id,
            session: self.session.id,
            seq: batch.seq,
            acked_seq,
            announced,
            withdraws_through: if withdraws_rest { self.session.last_seq } else { 0 },
            in_doubt_ms: if is_in_doubt { age_ms } else { 0 },
            is_only_attempt: !is_in_doubt,
            follows,
            takes_early_replies: true,
            are_independent,
            busy_after_ms: if takes_busy { message.busy_after_ms } else { 0 },
            defers_long: pace == Pace::Usual && self.leg.is_none(),
            is_job: matches!(pace, Pace::Job { .. }),
            takes_pieces: pace == Pace::Job { takes_pieces: true },
            leg: self.leg.clone(),
            queue_wait_ms: if is_carrier && !commands.is_empty() { wait_ms } else { 0 },
            commands,
            ..Batch::default()
        });
    }

    /// Returns the highest sequence number up to which all batches have been answered.
    fn acked_seq(&self) -> Seq {
        self.unanswered.iter().find(|b| b.seq > 0).map_or(self.session.last_seq, |b| b.seq - 1)
    }

    /// Returns true if a write batch before the position `at` is unanswered.
    pub fn follows_write(&self, at: usize) -> bool {
        self.unanswered.iter().take(at).any(|batch| batch.seq > 0)
    }

    /// Returns the position of the batch that is in flight under `id`, or `None` if that attempt was
    /// abandoned.
    pub fn position(&self, id: BatchId) -> Option<usize> {
        self.unanswered.iter().position(|b| b.is_in_flight() && b.attempt.id == id)
    }

    /// Returns true if a write batch before the position `at` must be resent. A client that got UNKNOWN for it may be reading
    /// to learn its outcome.
    pub fn follows_open_write(&self, at: usize) -> bool {
        self.unanswered.iter().take(at).any(|batch| batch.seq > 0 && batch.needs_sending())
    }

    /// Handles a successful reply to the batch at position `at`. Returns true if the reply contains the
    /// results for the batch's clients; otherwise the batch stays queued, to be resent or rerouted.
    pub fn accept_reply(&mut self, now_ms: u64, at: usize, is_empty: bool) -> bool {
        let batch = &self.unanswered[at];
        if batch.seq == 0 && self.follows_open_write(at) {
            self.unanswered.mark_refused(at);
            return false;
        }
        self.leader.succeeded();
        self.activity.replied(now_ms);
        if batch.withdrawal == Withdrawal::Requested && is_empty && batch.is_awaited() {
            self.unanswered.mark_refused(at);
            self.unanswered[at].withdrawal = Withdrawal::Confirmed;
            return false;
        }
        self.reroute_backoff.reset();
        true
    }

    /// Updates the group's replicas from a new topology, and picks a new target if the old one is no longer a
    /// replica.
    pub fn set_replicas(&mut self, replicas: &[StoreId]) {
        self.leader.set_replicas(replicas);
        if !self.leader.targets_replica() && self.unanswered.in_flight() == 0 {
            self.leader.set_target(replicas.first().copied());
            self.stream_woken = false;
        }
    }

    /// Schedules a reroute because the group has lost slots, unless one is pending already.
    pub fn slots_moved(&mut self) {
        self.reroute.get_or_insert(Reroute::AtOnce);
    }

    /// Makes the group check the keys of all commands that are queued now, because the route has lost slots.
    pub fn mark_outdated(&mut self) {
        self.unanswered.iter_mut().for_each(|batch| batch.commands.mark_outdated());
        self.backlog.edit_batches(OpenBatch::mark_outdated);
        self.backlog.edit_postponed(OpenBatch::mark_outdated);
    }

    pub fn was_refused(&self) -> bool {
        matches!(self.reroute, Some(Reroute::Refused { .. }))
    }

    /// Makes the empty queue of a move send to the group of `other`, which is that group's own queue. `session` is used
    /// unless the queue has sent there before.
    pub fn switch_to(&mut self, other: &Self, session: SessionId) {
        let known = self.other_session.take().filter(|(group, _)| *group == other.group);
        let session = known.map_or_else(|| WriteSession::new(session), |(_, session)| session);
        self.other_session = Some((self.group, std::mem::replace(&mut self.session, session)));
        (self.group, self.leader, self.leader_term) = (other.group, other.leader.clone(), other.leader_term);
        self.is_cut_off = other.is_cut_off;
    }

    /// Returns true if a reroute is due, and no batch of this queue can be executed any more.
    pub fn can_reroute(&self, now_ms: u64, routes: &Routes) -> bool {
        self.reroute.is_some_and(|reroute| reroute.is_due(now_ms, routes)) && self.is_all_withdrawn()
    }

    /// Removes and returns all batches, in order, so that their commands can be rerouted.
    pub fn take_all(&mut self) -> Vec<Pending<ClosedBatch<S>>> {
        self.reroute = None;
        self.phase = Phase::Open;
        self.stream_woken = false;
        let unsent = self.backlog.take_all().map(|commands| Pending::new(ClosedBatch::new(0, commands)));
        self.unanswered.take_all().into_iter().chain(unsent).collect()
    }
}

/// Collects the batches of several queues into one message for a storage node.
pub(super) struct MessageBuilder<'a> {
    pub now_ms: u64,
    pub routes: &'a Routes,
    pub limits: &'a Limits,
    pub busy_after_ms: u64,
    /// The router's count of the batches that it has sent, from which their ids are derived.
    pub batch_count: &'a mut u64,
    /// The index of the queue whose batches are being added.
    pub queue: usize,
    pub batches: Vec<Batch>,
    /// The total size in bytes of the commands in `batches`.
    pub bytes: usize,
}

impl MessageBuilder<'_> {
    pub fn is_full(&self) -> bool {
        self.bytes >= self.limits.message_bytes_max
    }

    fn next_id(&mut self) -> BatchId {
        *self.batch_count += 1;
        (*self.batch_count << QUEUE_BITS) | self.queue as u64
    }
}

/// Returns the index of the queue that sent the batch with this id.
pub(super) fn queue_of(id: BatchId) -> usize {
    (id & ((1 << QUEUE_BITS) - 1)) as usize
}

fn ranges(slots: &SlotSet) -> SlotRanges {
    SlotRanges {
        bounds: slots.ranges().iter().flat_map(|&(first, last)| [first.into(), last.into()]).collect(),
    }
}
