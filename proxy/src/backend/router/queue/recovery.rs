//! The recovery of a queue from refused batches, lost attempts, leader changes and lost sessions.

use commands::Random;
use proto::v1::{BatchReply, Refusal};
use topology::{StoreId, Version};

use super::{Phase, Queue, Reroute, WriteSession};
use crate::{
    backend::router::{
        Recipient, Replies, SessionId,
        batch::{ClosedBatch, Entry, Withdrawal},
    },
    routing::Routes,
    transport::hinted_leader,
};

/// The time in milliseconds that a queue waits, after a refusal, for the replies to its other batches in
/// flight. Then they count as lost.
pub(super) const DRAIN_MS: u64 = 500;
/// A leader that replied within this many milliseconds is kept even if meta or a probe names another one.
const KEEP_LEADER_MS: u64 = 300;
/// The number of consecutive failed attempts after which an OUT_OF_ORDER refusal of the oldest batch makes
/// the router start a new session.
const OUT_OF_ORDER_MAX: u32 = 8;

impl<S: Recipient> Queue<S> {
    /// Handles a storage node's refusal of the batch at position `at`, which is then resent or withdrawn.
    pub fn refused(&mut self, now_ms: u64, at: usize, reply: &BatchReply, routes: &Routes, rng: &mut Random) {
        let refusal = Refusal::try_from(reply.refusal).unwrap_or(Refusal::UnknownOutcome);
        match refusal {
            Refusal::UnknownOutcome => self.unanswered.mark_lost(at),
            _ => self.unanswered.mark_refused(at),
        }
        let is_first_failure = self.phase == Phase::Open;
        if is_first_failure {
            self.start_recovery(now_ms, rng);
        }
        match refusal {
            Refusal::None | Refusal::Overloaded | Refusal::BusyScript | Refusal::BusyFunction => {}
            Refusal::NotLeader | Refusal::UnknownGroup | Refusal::UnknownOutcome => {
                if is_first_failure {
                    let hint = hinted_leader(reply.leader_hint);
                    self.leader.redirect(hint.filter(|&store| routes.address(store).is_some()));
                }
            }
            Refusal::OutOfOrder => {
                self.session.is_lost |= at == 0 && self.leader.failures() > OUT_OF_ORDER_MAX;
                self.leader.skip_first_delay();
            }
            // The batch cannot use up its number, so the others need a new session.
            Refusal::DiskFull | Refusal::SessionExpired => {
                self.session.is_lost = true;
                self.leader.skip_first_delay();
            }
            Refusal::WrongGroup => {
                // Neither this batch nor those after it were executed, so they are withdrawn. They are
                // rerouted after a delay even without a new topology: a slot may be closed only briefly.
                self.leader.skip_first_delay();
                self.activity.refused(now_ms);
                if matches!(self.reroute, None | Some(Reroute::AtOnce)) {
                    let version = Version(reply.topology_version.max(routes.version.0 + 1));
                    let retry_at_ms = now_ms + self.reroute_backoff.next_jittered_ms(rng.next_u64());
                    self.reroute = Some(Reroute::Refused { version, retry_at_ms });
                }
            }
        }
    }

    /// Handles the cut of the batch at position `at`, whose executed commands have their replies. The others are
    /// queued again, once the later batches are withdrawn.
    ///
    /// The batch stays unacknowledged until then, so that every leader refuses the later ones.
    pub fn was_cut(&mut self, at: usize) {
        self.unanswered.mark_refused(at);
        self.unanswered[at].withdrawal = Withdrawal::Confirmed;
        self.unanswered
            .iter_mut()
            .skip(at)
            .filter(|batch| batch.seq > 0)
            .for_each(|batch| batch.request_withdrawal());
        self.reroute.get_or_insert(Reroute::AtOnce);
    }

    /// Ignores the unlogged reply to the batch at position `at`. The same leader logs the batch when it is resent.
    pub fn resend_to_be_logged(&mut self, now_ms: u64, at: usize, rng: &mut Random) {
        self.unanswered.mark_lost(at);
        if self.phase == Phase::Open {
            self.start_recovery(now_ms, rng);
        }
        self.leader.skip_first_delay();
    }

    /// Handles a broken stream to the target. Returns true if commands are pending, which are then sent to
    /// the next replica after a delay.
    pub fn disconnected(&mut self, now_ms: u64, rng: &mut Random) -> bool {
        self.abandon_all();
        if self.is_idle() {
            return false;
        }
        // Restart a recovery that is in progress: if no replica accepts connections, every attempt ends here,
        // and each must lengthen the backoff.
        self.start_recovery(now_ms, rng);
        self.leader.redirect(None);
        true
    }

    /// Abandons the attempts that have been in flight for `timeout_ms` or longer, so that they are resent.
    pub fn abandon_stale(&mut self, now_ms: u64, timeout_ms: u64, rng: &mut Random) {
        for at in 0..self.unanswered.len() {
            let batch = &self.unanswered[at];
            if batch.is_in_flight() && now_ms >= batch.attempt.active_at_ms + timeout_ms {
                self.unanswered.mark_lost(at);
                if self.phase == Phase::Open {
                    self.start_recovery(now_ms, rng);
                }
            }
        }
    }

    /// Switches to the leader that meta reports, and treats the attempts in flight at the old one as lost.
    /// The report is ignored as outdated if the current target has just replied.
    pub fn leader_reported(&mut self, now_ms: u64, leader: StoreId, term: u64) {
        if term > self.leader_term && self.may_follow(now_ms, leader) {
            self.leader_term = term;
            if self.target() != Some(leader) {
                self.follow(leader);
            }
        }
    }

    /// Switches to the leader that has just answered a probe, like [`Self::leader_reported`], and ends the
    /// backoff delay.
    pub fn leader_answered(&mut self, now_ms: u64, leader: StoreId) {
        if self.target() == Some(leader) {
            self.leader.switch_to(leader);
        } else if self.may_follow(now_ms, leader) {
            self.follow(leader);
        }
    }

    /// Returns true if `leader` holds a replica, and the current target is not busy answering.
    fn may_follow(&self, now_ms: u64, leader: StoreId) -> bool {
        let is_alive =
            self.unanswered.in_flight() > 0 && self.activity.replied_within(now_ms, KEEP_LEADER_MS);
        self.leader.is_replica(leader) && !is_alive
    }

    fn follow(&mut self, leader: StoreId) {
        self.leader.switch_to(leader);
        self.abandon_all();
    }

    /// Stops sending to a group that has left the topology, and treats the attempts in flight as lost.
    pub fn group_removed(&mut self) {
        self.abandon_all();
        self.leader.set_target(None);
    }

    /// Enters the recovery phase and starts a backoff delay.
    fn start_recovery(&mut self, now_ms: u64, rng: &mut Random) {
        self.phase = Phase::Recovering { since_ms: now_ms };
        self.leader.failed(now_ms, Some(rng.next_u64()));
        self.stream_woken = false;
    }

    /// Returns true if the queue is recovering, and need not wait for any more replies.
    pub(super) fn is_drained(&self, now_ms: u64) -> bool {
        let Phase::Recovering { since_ms } = self.phase else { return false };
        self.unanswered.in_flight() == 0 || now_ms >= since_ms + DRAIN_MS
    }

    /// Ends the wait for batches in flight if all have been answered or the wait has timed out, and prepares
    /// them for resending. Returns true if the wait is over.
    pub fn finish_draining(&mut self, now_ms: u64) -> bool {
        let is_drained = self.is_drained(now_ms);
        if is_drained {
            self.abandon_all();
        }
        is_drained
    }

    /// Treats every attempt in flight as lost, and prepares the batches for resending: withdraws those that
    /// no client waits for, and all of them if a reroute is pending.
    fn abandon_all(&mut self) {
        // The stream that was woken may be gone.
        self.stream_woken = false;
        self.unanswered.mark_all_lost();
        // A read batch that no client waits for can be dropped; a write batch must still consume its sequence
        // number.
        self.freed_bytes +=
            self.unanswered.drop_unsent(|b| b.seq == 0 && !b.is_awaited(), ClosedBatch::weight);
        let withdraws = self.reroute.is_some();
        for batch in self.unanswered.iter_mut() {
            if withdraws && batch.seq == 0 {
                batch.withdrawal = Withdrawal::Confirmed;
            } else if withdraws || !batch.is_awaited() {
                batch.request_withdrawal();
            }
        }
    }

    /// Returns true if the session is lost and no attempt is in flight, so that it can be replaced.
    pub fn needs_new_session(&self) -> bool {
        self.session.is_lost && self.unanswered.in_flight() == 0
    }

    /// Starts a new session. Batches that may have been executed in the old one fail, and their errors are
    /// added to `replies`; the other batches get new sequence numbers.
    pub fn start_session(&mut self, id: SessionId, replies: &mut Replies<S>) {
        assert_eq!(self.unanswered.in_flight(), 0, "a session is replaced while it has batches in flight");
        self.session = WriteSession::new(id);
        let earlier = replies.len();
        for mut batch in self.unanswered.take_all() {
            if batch.seq == 0 || batch.is_withdrawn() {
                batch.seq = 0;
            } else if batch.is_in_doubt() {
                self.freed_bytes += batch.weight();
                replies.extend(batch.commands.entries.iter_mut().filter_map(Entry::fail_in_doubt));
                continue;
            } else if !batch.is_awaited() {
                self.freed_bytes += batch.weight();
                continue;
            } else if batch.withdrawal == Withdrawal::Requested {
                batch.seq = 0;
                batch.withdrawal = Withdrawal::Confirmed;
            } else {
                batch.seq = self.session.next_seq();
            }
            self.unanswered.push_back(batch);
        }
        self.backlog.answered(&replies[earlier..]);
    }
}
