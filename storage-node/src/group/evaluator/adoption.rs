//! Adopts meta's assignment as leader, and refuses or invalidates whatever relied on the previous one.

use std::sync::Arc;

use bytes::Bytes;
use datatypes::key;
use proto::v1::Refusal;
use tonic::Status;
use topology::SlotSet;

use super::{Evaluator, Leadership};
use crate::group::{
    EntrySeq,
    assignment::{Desired, Facts},
    move_record,
    queues::LoadTarget,
    store::state::GroupState,
};

impl Evaluator {
    /// Makes the next commands use the newest facts, and adds those to the pending entry unless the log has them.
    pub(super) fn follow_facts(&mut self) {
        let Leadership::Serving(leader, used) = &self.leadership else { return };
        let known = self.shared.meta.facts();
        let Some(facts) = &*known else { return };
        let is_newest = |other: &Arc<Facts>| Arc::ptr_eq(other, facts);
        if is_newest(used) && self.logged_facts.as_ref().is_some_and(is_newest) || !self.state().has_room() {
            return;
        }
        self.leadership = Leadership::Serving(*leader, facts.clone());
        let logged = self.logged_facts.as_deref();
        if !logged.is_some_and(|logged| logged.stand_for(facts)) {
            // The last room of the logs is for reads and deletions.
            if logged.is_some_and(|logged| logged.format == facts.format) && self.measure_room().is_last {
                return;
            }
            facts.log(self.pending.effects());
        }
        self.logged_facts = Some(facts.clone());
    }

    /// Adds meta's latest facts, libraries, slots and namespace rules to the pending entry. Does nothing on a follower or
    /// while a batch is suspended; the next tick tries again.
    pub(super) fn adopt(&mut self) {
        if !self.is_serving() || self.suspended.is_some() {
            return;
        }
        self.follow_facts();
        let shared = self.shared.clone();
        let Some(desired) = shared.meta.desired() else { return };
        if self.assignment.has_moved && self.assignment.is_repair_due(&desired, &shared.state.lock().applied)
        {
            let repair = |group: &mut LoadTarget<'_>| {
                let repaired = move_record::repair(group.kv, &mut group.slots, &desired.slots);
                repaired.map_err(|error| Status::internal(error.to_string()))
            };
            if let Err(error) = self.run_step(repair) {
                return tracing::error!(
                    group = shared.group.0,
                    error = error.message(),
                    "cannot adopt the repaired slots; retrying"
                );
            }
        }
        self.begin_own_writes();
        let state = shared.state.lock();
        // Adopt the libraries first, so that no slot is served without the libraries that were loaded before
        // it was assigned.
        match self.assignment.adopt_libraries(&desired.libraries, &state, &mut self.pending) {
            Ok(true) => {}
            // The libraries do not fit into the pending entry; the next tick tries again.
            Ok(false) => return,
            Err(error) => {
                tracing::error!(group = shared.group.0, %error, "cannot store the function libraries; retrying");
                return;
            }
        }
        if self.assignment.adopt_slots(&desired, &state.applied, &mut self.pending) {
            self.leave_other_slots(&desired.slots, desired.version());
        }
        if self.assignment.adopt_namespaces(&desired, &state.applied, &mut self.pending) {
            // Refuse commands blocked on names that a rule covers: when served, they would write without
            // being checked against the rules.
            let is_covered = |head: &Bytes| {
                key::parse_head(head).is_some_and(|at| desired.namespaces.of(at.key).is_some())
            };
            self.reroute_blocked(desired.version(), is_covered);
            self.pending.loans().retry_all();
        }
        self.search_conflicts(&desired, &state);
    }

    /// Invalidates all tracked keys and reroutes blocked commands, because the group serves only `slots` from now on.
    pub(super) fn leave_other_slots(&mut self, slots: &SlotSet, topology_version: u64) {
        self.observers.tracking.invalidate_all(&mut self.pending.notifications().invalidations);
        self.pending.read_stamps().note_all();
        self.pending.loans().retry_all();
        let stays = |head: &Bytes| key::parse_head(head).is_some_and(|at| slots.contains(at.slot));
        self.reroute_blocked(topology_version, |head| !stays(head));
    }

    /// Refuses the commands that are blocked on an affected key, so that their proxies route them again.
    fn reroute_blocked(&mut self, topology_version: u64, is_affected: impl Fn(&Bytes) -> bool) {
        let refusal = self.as_leader(Refusal::WrongGroup);
        for blocked in self.observers.blocked.remove_where(is_affected, &mut self.table) {
            blocked.refuse(refusal, 0, topology_version);
        }
    }

    /// Continues the adoption of whatever the entries up to `settled` have applied.
    pub(super) fn on_assignment_settled(&mut self, settled: EntrySeq) {
        // Report new libraries at once, because a client's FUNCTION command waits for that.
        if self.assignment.take_settled_libraries(settled) {
            self.shared.meta.request_report();
        }
        if !self.assignment.has_proposed() {
            return;
        }
        let shared = self.shared.clone();
        let state = shared.state.lock();
        if self.assignment.forget_applied(settled, &state.applied)
            && self.suspended.is_none()
            && let Some(desired) = shared.meta.desired()
        {
            self.search_conflicts(&desired, &state);
        }
    }

    fn search_conflicts(&mut self, desired: &Desired, state: &GroupState) {
        let meta = &self.shared.meta;
        let now_ms = self.time.now_ms();
        if let Err(error) = self.assignment.search_conflicts(meta, desired, state, &mut self.pending, now_ms)
        {
            let group = self.shared.group;
            tracing::error!(group = group.0, %error, "cannot search for keys that conflict with a namespace rule; retrying");
        }
    }
}
