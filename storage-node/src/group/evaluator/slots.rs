//! Writes the slots and function libraries that meta assigned to the group into the replicated state.

use bytes::Bytes;
use datatypes::{key, kv::Savepoints as _};
use proto::v1::Refusal;

use super::Evaluator;
use crate::group::{
    Desired,
    execute::scripts,
    view::{EntryId, View},
};

/// A value and its version that this leader has proposed and that is not applied yet. Commands evaluated
/// afterwards already use the value, because they follow it in the log.
pub(super) type Proposed<T> = Option<(u64, T)>;

/// Returns the version and value that commands must use: the proposed ones if there are any, or else the
/// applied ones.
pub(super) fn in_force<'a, T>(proposed: &'a Proposed<T>, applied: (u64, &'a T)) -> (u64, &'a T) {
    proposed.as_ref().map_or(applied, |(version, value)| (*version, value))
}

impl Evaluator {
    /// Adds meta's latest libraries, slots and namespace rules to the pending entry. Commands evaluated
    /// afterwards use them, because they follow in the log.
    pub(super) fn adopt(&mut self) {
        // The next tick tries again once the suspended batch has ended.
        if self.suspended.is_some() {
            return;
        }
        let desired = self.shared.desired.load_full();
        // Adopt the libraries first, so that no slot is served without the libraries that were loaded before
        // it was assigned.
        self.adopt_libraries(&desired);
        // The libraries did not fit into the pending entry; the next tick tries again.
        if self.libraries.0 < desired.libraries.version {
            return;
        }
        self.adopt_slots(&desired);
        self.adopt_namespaces(&desired);
        self.look_for_keys_in_the_way(&desired);
    }

    /// Forgets proposed slots and namespace rules once they are applied, and then searches for keys that
    /// conflict with the new rules.
    pub(super) fn shed_proposed(&mut self) {
        if self.slots_proposed.is_none() && self.namespaces_proposed.is_none() {
            return;
        }
        let is_applied = {
            let applied = &self.shared.state.lock().applied;
            let slots = self.slots_proposed.take_if(|(version, _)| *version <= applied.slots_version);
            let namespaces =
                self.namespaces_proposed.take_if(|(version, _)| *version <= applied.namespaces_version);
            slots.is_some() || namespaces.is_some()
        };
        if is_applied && self.suspended.is_none() {
            self.look_for_keys_in_the_way(&self.shared.desired.load_full());
        }
    }

    fn adopt_libraries(&mut self, desired: &Desired) {
        let assigned = &desired.libraries;
        if assigned.version <= self.libraries.0 {
            return;
        }
        let shared = self.shared.clone();
        let state = shared.state.lock();
        // Start a new batch, so that the previous batch's replies do not count against the entry's size
        // limit.
        self.effects.begin_batch();
        let mut view = View::new(&state, &mut self.overlay, &mut self.effects, &mut self.written, self.eid);
        match scripts::adopt_libraries(&mut view, assigned) {
            // The libraries do not fit into this entry; the next entry will take them.
            _ if view.is_overfull() => {
                view.discard();
            }
            Ok(true) => {
                view.commit();
                self.libraries = (assigned.version, Some(self.eid));
            }
            Ok(false) => {
                view.discard();
                self.libraries.0 = assigned.version;
            }
            Err(error) => {
                view.discard();
                tracing::error!(group = shared.group, %error, "cannot store the function libraries; retrying");
            }
        }
    }

    /// Triggers a report to meta as soon as the new libraries are applied, because a client's FUNCTION
    /// command waits for that.
    pub(super) fn report_libraries(&mut self, settled: EntryId) {
        if self.libraries.1.is_some_and(|eid| eid <= settled) {
            self.libraries.1 = None;
            self.shared.report.notify_one();
        }
    }

    fn adopt_slots(&mut self, desired: &Desired) {
        let (is_new, changes, is_settled) = {
            let applied = &self.shared.state.lock().applied;
            let (version, slots) = in_force(&self.slots_proposed, (applied.slots_version, &applied.slots));
            let is_settled = desired.is_settled(applied.membership.membership());
            (desired.version > version, desired.slots != *slots, is_settled)
        };
        // Log the topology version even if only the members change. A later leader may have an older
        // topology, and the logged version keeps it from undoing changes of slots or members.
        if is_new && (changes || !is_settled) {
            self.effects.slots(desired.version, desired.slots.ranges());
            self.slots_proposed = Some((desired.version, desired.slots.clone()));
        }
        if is_new && changes {
            // Invalidate all tracked keys, because this group will not see changes in the slots that it
            // loses.
            self.clients.tracking.forget_all(&mut self.written.told);
            let stays =
                |head: &Bytes| key::parse_head(head).is_some_and(|at| desired.slots.contains(at.slot));
            let refusal = self.as_leader(Refusal::WrongGroup);
            let lost = |heads: &[Bytes]| (!heads.iter().all(stays)).then_some(refusal);
            self.clients.waiters.refuse_where(lost, 0, desired.version);
        }
    }
}
