//! Periodic work of the leader: deleting expired keys and idle sessions, and refusing batches that are stuck
//! without a quorum.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use datatypes::{expiry::Round, kv::Savepoints as _};
use proto::v1::{Batch, Refusal};
use tokio::time::Instant;

use super::{Evaluator, IDLE_TICK, Role, TICK};
use crate::group::{inbox::Incoming, state::GroupState, tracking, view::View};

/// The most expired keys that one entry deletes. An entry that writes more keys may delete as many as it
/// writes, so that expiry keeps up with any write rate.
const EXPIRE_PER_ENTRY: usize = 1000;
/// The most idle sessions that one tick drops.
const SESSIONS_PER_TICK: usize = 1000;

impl Evaluator {
    pub(super) fn on_tick(&mut self) {
        self.follow_leadership();
        if !matches!(self.role, Role::Serving(_)) {
            self.serve_if_caught_up();
            return;
        }
        self.doubt_readers();
        if !self.is_at_rest() && !self.lease_holds() {
            self.release_stuck();
            return;
        }
        if self.suspended.is_some() {
            return;
        }
        self.advance_time();
        self.adopt();
        self.clients.waiters.forget_closed();
        self.expire_keys();
        self.expire_sessions();
    }

    /// Returns the time until the next tick.
    pub(super) fn pause(&self) -> Duration {
        let is_idle = self.is_at_rest() && self.nothing_expires() && !self.clients.observe();
        match self.role {
            Role::Follower => IDLE_TICK,
            Role::Serving(_) if is_idle => {
                let (_, expires_ms) = self.no_expiry;
                Duration::from_millis(expires_ms - self.time_ms).min(IDLE_TICK)
            }
            _ => TICK,
        }
    }

    /// Returns true if no entry is in flight, no batch is suspended and no command is blocked.
    fn is_at_rest(&self) -> bool {
        self.in_flight.is_empty() && self.suspended.is_none() && self.clients.waiters.is_empty()
    }

    /// Refuses all waiting batches after the quorum was lost, so that proxies look for another leader. The
    /// entries in flight and the pending entry stay, and a retried write batch can still receive its reply
    /// from them.
    fn release_stuck(&mut self) {
        self.clients.waiters.refuse_where(|_| Some(Refusal::NotLeader), 0, 0);
        for waiting in self.all_waiting() {
            waiting.iter_mut().for_each(|waiting| waiting.refuse(Refusal::UnknownOutcome, 0));
            waiting.retain(|waiting| waiting.seq > 0);
        }
        for incoming in self.backlog.drain(..).chain(self.shared.inbox.take()) {
            incoming.refuse(Refusal::NotLeader, 0, 0);
        }
    }

    /// Returns true if no key can have expired: nothing was written since the last check, and the next expiry
    /// is in the future.
    fn nothing_expires(&self) -> bool {
        let (eid, until_ms) = self.no_expiry;
        self.effects.is_empty() && eid == self.eid && self.time_ms < until_ms
    }

    /// Continues deleting expired keys in the next entry if the previous entry reached its limit of
    /// deletions.
    pub(super) fn expire_overdue(&mut self) {
        let is_next = (1..self.eid).contains(&self.overdue);
        if is_next && self.in_flight.is_empty() && self.may_evaluate() {
            self.expire_keys();
        }
    }

    fn expire_keys(&mut self) {
        let shared = self.shared.clone();
        self.expire(&shared.state.lock());
    }

    /// Adds the deletion of expired keys to the pending entry.
    pub(super) fn expire(&mut self, state: &GroupState) {
        self.overdue = 0;
        if self.nothing_expires() {
            return;
        }
        let shared = self.shared.clone();
        let before = self.written.keys.len();
        let limit = before.max(EXPIRE_PER_ENTRY);
        let broadcasts = shared.events.broadcasts();
        let is_observed = broadcasts || self.clients.observe();
        self.overlay.announced = shared.desired.load().notifications;
        self.overlay.observed = is_observed;
        // Start a new batch, so that the previous batch's replies do not count against the entry's size
        // limit.
        self.effects.begin_batch();
        let mut view = View::new(state, &mut self.overlay, &mut self.effects, &mut self.written, self.eid);
        match datatypes::active_expire(&mut view, self.time_ms, limit) {
            // The deletions do not fit into this entry; the next entry will take them.
            _ if view.is_overfull() => {
                view.discard();
            }
            Ok(Round { expired, is_full }) => {
                if is_full {
                    self.overdue = self.eid;
                }
                shared.stats.expired_keys.fetch_add(expired as u64, Ordering::Relaxed);
                if expired == 0
                    && self.in_flight.is_empty()
                    && let Ok(next) = datatypes::next_expiry(&mut view)
                {
                    self.no_expiry = (self.eid, next.unwrap_or(u64::MAX));
                }
                view.commit();
                if is_observed {
                    let changes = self.written.changes_since(before);
                    tracking::note(&mut self.clients.tracking, &mut self.written, &changes, 0, broadcasts);
                    changes.heads.iter().for_each(|head| self.clients.watches.expired(head));
                    self.tell_waiters(state, changes.heads);
                }
            }
            Err(error) => {
                tracing::error!(group = shared.group, %error, "cannot delete expired keys; retrying");
                view.discard();
            }
        }
    }

    /// Retries the commands blocked on expired keys, so that XREADGROUP fails when its stream has expired.
    fn tell_waiters(&mut self, state: &GroupState, expired: Vec<Bytes>) {
        let awaited = |head: &Bytes| self.clients.waiters.waits_for(head);
        let expired: VecDeque<_> = expired.into_iter().filter(awaited).collect();
        if !expired.is_empty() {
            let nobody = Incoming::new(Batch::default(), Arc::default());
            self.execution(state, &nobody).serve(expired);
            self.answer_served();
        }
    }

    /// Drops sessions that have been idle for too long. If a session is dropped too early, a retried batch
    /// may be executed twice.
    fn expire_sessions(&mut self) {
        let horizon = self.past.pass(Instant::now(), self.time_ms);
        let Some(horizon) = horizon.filter(|&horizon| horizon > self.past.cleared_ms) else { return };
        let state = self.shared.state.lock();
        let idle: Vec<u64> = state.sessions.idle_since(horizon).take(SESSIONS_PER_TICK).collect();
        if idle.len() < SESSIONS_PER_TICK {
            self.past.cleared_ms = horizon;
        }
        for id in idle {
            if !self.evaluated_seq.contains_key(&id) {
                self.effects.drop_session(id);
            }
        }
    }
}
