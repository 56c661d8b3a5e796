//! The queue of one group's commands: first batches that are being filled, then unanswered batches, in order.
//!
//! Invariants:
//! - The sequence numbers of the unanswered write batches ascend, up to `last_seq`.
//! - No new batch is sent while an earlier one must be resent, and resending starts only when every attempt
//!   in flight has been answered or abandoned. So a leader sees a session's batches in order, and at most one
//!   attempt of each at a time.
//! - After the target changes, nothing is sent to the new one until no attempt is in flight.

mod recovery;

use std::collections::VecDeque;

use bytes::Bytes;
use proto::v1::{Batch, SlotRanges};
use smallvec::SmallVec;
use topology::{GroupId, SlotSet, StoreId, Version};

use self::recovery::DRAIN_MS;
use super::{
    Limits, Origin,
    batch::{Entry, Flight, Payload, Room, Rooms, Unanswered, Window},
};
use crate::backend::routes::Routes;

/// The condition on which a queue's withdrawn commands are rerouted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Moving {
    /// Reroute as soon as the routing table has at least this version.
    pub version: Version,
    /// Reroute at this time, in milliseconds, even if no newer routing table has arrived.
    pub retry_at_ms: u64,
}

/// The pending commands for one group, with the state of sending and retrying them.
#[derive(Debug)]
pub(super) struct Queue<S> {
    pub group: GroupId,
    /// The stores that hold the group's replicas.
    pub replicas: SmallVec<[StoreId; 4]>,
    /// The store that is presumed to lead the group.
    pub target: Option<StoreId>,
    /// The Raft term of the newest leader that meta has reported.
    pub leader_term: u64,
    pub moving: Option<Moving>,
    pub unanswered: VecDeque<Unanswered<S>>,
    pub(super) windows: VecDeque<Window<S>>,
    rooms: Rooms,
    session: u64,
    last_seq: u64,
    /// The time since which batches have been waiting to be resent, in milliseconds.
    recovering_since_ms: Option<u64>,
    /// The number of consecutive failed attempts.
    attempts: u32,
    /// The number of times that the queue's commands were rerouted since the last successful batch.
    pub reroutes: u32,
    not_before_ms: u64,
    /// The time until which deadlines are suspended because the group runs a script, in milliseconds.
    pub busy_until_ms: u64,
    /// The time of the group's last successful reply, in milliseconds.
    pub answered_at_ms: Option<u64>,
    /// The time of the first command submitted since the group's last successful reply, in milliseconds.
    pub asked_since_ms: Option<u64>,
    /// True if the group has lost or expired the session, so that a new one must be started.
    session_lost: bool,
    /// True if the stream to the leader has been woken and has not collected batches yet.
    woken: bool,
    reads_in_flight: usize,
    writes_in_flight: usize,
    /// The weight, in bytes, of the batches dropped since the router last subtracted it from its total.
    pub freed_bytes: usize,
}

impl<S: Origin> Queue<S> {
    pub fn new(group: GroupId, session: u64) -> Self {
        Self {
            group,
            replicas: SmallVec::new(),
            target: None,
            leader_term: 0,
            moving: None,
            unanswered: VecDeque::new(),
            windows: VecDeque::new(),
            rooms: Rooms::default(),
            session,
            last_seq: 0,
            recovering_since_ms: None,
            attempts: 0,
            reroutes: 0,
            not_before_ms: 0,
            busy_until_ms: 0,
            answered_at_ms: None,
            asked_since_ms: None,
            session_lost: false,
            woken: false,
            reads_in_flight: 0,
            writes_in_flight: 0,
            freed_bytes: 0,
        }
    }

    pub fn is_idle(&self) -> bool {
        self.unanswered.is_empty() && self.windows.is_empty()
    }

    /// Appends a command, and returns the number of bytes by which the queue's weight grows.
    pub fn push(&mut self, entry: Entry<S>, payload: &Payload<'_>, limits: &Limits) -> usize {
        match self.windows.back_mut() {
            Some(window) if window.bytes_max() < limits.batch_bytes_max => {
                window.push(entry, payload, &self.rooms)
            }
            _ => {
                self.windows.push_back(Window::default());
                self.windows.back_mut().map_or(0, |w| w.push(entry, payload, &self.rooms))
            }
        }
    }

    /// Returns the store whose stream must be woken, if batches are ready and the stream has not been woken
    /// yet.
    pub fn take_wake(&mut self, now_ms: u64, limits: &Limits) -> Option<StoreId> {
        if self.woken || !self.can_send(now_ms, limits) {
            return None;
        }
        self.woken = self.target.is_some();
        self.target
    }

    pub fn can_send(&self, now_ms: u64, limits: &Limits) -> bool {
        if now_ms < self.not_before_ms {
            return false;
        }
        if self.recovering_since_ms.is_some() {
            return self.drained(now_ms) && (!self.is_withdrawn() || self.can_close(limits));
        }
        self.unanswered.iter().any(|b| b.flight == Flight::Ready) || self.can_close(limits)
    }

    /// Returns the time at which a delay ends that holds back sending or rerouting. It may be in the past.
    pub fn next_timer_ms(&self) -> Option<u64> {
        let hold = self.moving.map(|m| m.retry_at_ms).filter(|_| self.is_withdrawn());
        let drain = self.recovering_since_ms.map(|since| match self.any_in_flight() {
            true => since + DRAIN_MS,
            false => self.not_before_ms,
        });
        hold.into_iter().chain(drain).min()
    }

    fn can_close(&self, limits: &Limits) -> bool {
        let Some(window) = self.windows.front().filter(|_| self.moving.is_none()) else { return false };
        if window.reads.is_empty() {
            !window.writes.is_empty() && self.writes_in_flight < limits.write_batches_in_flight_max
        } else {
            self.reads_in_flight < limits.read_batches_in_flight_max
        }
    }

    fn any_in_flight(&self) -> bool {
        self.reads_in_flight + self.writes_in_flight > 0
    }

    /// Returns true if all unanswered batches are withdrawn, so that their commands may be rerouted.
    pub fn is_withdrawn(&self) -> bool {
        self.unanswered.iter().all(|b| b.flight == Flight::Withdrawn)
    }

    /// Appends the batches that can be sent now to `cx.out`, and marks them as in flight.
    pub fn collect(&mut self, cx: &mut Collect<'_>) {
        self.woken = false;
        if cx.now_ms < self.not_before_ms {
            return;
        }
        if self.recovering_since_ms.is_some() {
            if !self.finish_drain(cx.now_ms) {
                return;
            }
            self.recovering_since_ms = None;
        }
        let acked_seq = self.acked_seq();
        for at in 0..self.unanswered.len() {
            if self.unanswered[at].flight == Flight::Ready {
                self.send(at, acked_seq, cx);
            }
        }
        while self.can_close(cx.limits) && cx.bytes < cx.limits.message_bytes_max {
            self.close_next();
            self.send(self.unanswered.len() - 1, acked_seq, cx);
        }
    }

    fn send(&mut self, at: usize, acked_seq: u64, cx: &mut Collect<'_>) {
        let batch = &mut self.unanswered[at];
        let id = (cx.next_id)();
        batch.flight = Flight::Sent(id);
        batch.answered = 0;
        batch.reads = Bytes::new();
        batch.sent_at_ms = cx.now_ms;
        let commands = if batch.withdraw { Bytes::new() } else { batch.commands.bytes.clone() };
        let announced = batch.commands.has_announced.then(|| ranges(cx.routes.announced().here(false)));
        cx.bytes += commands.len();
        cx.out.push(Batch {
            group: self.group.0,
            topology_version: cx.routes.version.0,
            id,
            session: self.session,
            seq: batch.seq,
            acked_seq,
            commands,
            finished_sessions: Vec::new(),
            limits: Vec::new(),
            shows_calls: false,
            announced,
        });
        self.count_in_flight();
    }

    /// Closes the oldest batch that is being filled, gives it a sequence number if it writes, and appends it
    /// to the unanswered batches.
    fn close_next(&mut self) {
        let Some(window) = self.windows.front_mut() else { return };
        let (lane, room) = match window.reads.is_empty() {
            true => (&mut window.writes, &mut self.rooms.writes),
            false => (&mut window.reads, &mut self.rooms.reads),
        };
        let filled = std::mem::take(lane);
        *room = Room::after(&filled);
        if window.is_empty() {
            self.windows.pop_front();
        }
        let seq = if filled.has_write { self.last_seq + 1 } else { 0 };
        self.last_seq = self.last_seq.max(seq);
        self.unanswered.push_back(Unanswered::new(seq, filled.close(), Flight::Ready));
    }

    /// Returns the highest sequence number up to which all batches have been answered.
    fn acked_seq(&self) -> u64 {
        self.unanswered.iter().find(|b| b.seq > 0).map_or(self.last_seq, |b| b.seq - 1)
    }

    pub fn count_in_flight(&mut self) {
        let in_flight = |b: &&Unanswered<S>| b.in_flight();
        self.reads_in_flight = self.unanswered.iter().filter(in_flight).filter(|b| b.seq == 0).count();
        self.writes_in_flight = self.unanswered.iter().filter(in_flight).count() - self.reads_in_flight;
    }

    /// Returns the position of the batch that is in flight under `id`, or `None` if that attempt was
    /// abandoned.
    pub fn position(&self, id: u64) -> Option<usize> {
        self.unanswered.iter().position(|b| b.flight == Flight::Sent(id))
    }

    /// Returns true if a write batch before position `at` must be resent, so that the reads at `at` may have
    /// missed its writes.
    pub fn follows_refused_write(&self, at: usize) -> bool {
        self.unanswered.iter().take(at).any(|b| b.seq > 0 && b.flight == Flight::Ready)
    }

    /// Removes the answered batch at position `at`.
    pub fn take(&mut self, at: usize) -> Option<Unanswered<S>> {
        let batch = self.unanswered.remove(at);
        self.count_in_flight();
        batch
    }

    /// Updates the group's replicas from a new topology, and picks a new target if the old one is no longer a
    /// replica.
    pub fn set_replicas(&mut self, replicas: &[StoreId]) {
        self.replicas = SmallVec::from_slice(replicas);
        let stays = self.target.is_some_and(|t| replicas.contains(&t));
        if !stays && !self.any_in_flight() {
            self.target = replicas.first().copied();
            self.woken = false;
        }
    }

    /// Removes and returns all batches, in order, so that their commands can be rerouted.
    pub fn take_all(&mut self) -> impl Iterator<Item = Unanswered<S>> + use<S> {
        self.moving = None;
        self.recovering_since_ms = None;
        self.woken = false;
        let unanswered = std::mem::take(&mut self.unanswered);
        let windows = std::mem::take(&mut self.windows);
        self.count_in_flight();
        let fresh = windows.into_iter().flat_map(|w| [w.reads, w.writes]).filter(|f| !f.is_empty());
        unanswered.into_iter().chain(fresh.map(|f| Unanswered::new(0, f.close(), Flight::Withdrawn)))
    }
}

/// The inputs and the output buffer that the router passes to `Queue::collect`.
pub(super) struct Collect<'a> {
    pub now_ms: u64,
    pub routes: &'a Routes,
    pub limits: &'a Limits,
    pub next_id: &'a mut dyn FnMut() -> u64,
    pub out: &'a mut Vec<Batch>,
    /// The total size in bytes of the commands in `out`.
    pub bytes: usize,
}

fn ranges(slots: &SlotSet) -> SlotRanges {
    SlotRanges {
        bounds: slots.ranges().iter().flat_map(|&(first, last)| [first.into(), last.into()]).collect(),
    }
}
