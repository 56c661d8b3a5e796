//! Chooses the queue for each command, and reroutes queued commands when the topology changes.

use std::{collections::HashSet, sync::Arc};

use commands::{GroupCommand, Id, wire};
use smallvec::SmallVec;
use topology::{GroupId, Slot, SlotSet, slot_of};

use super::{
    BatchRouter, Recipient, UNROUTED,
    batch::{Entry, Mark, OpenBatch, Payload},
    queue::Queue,
};
use crate::{
    backend_api::{ClientId, Target},
    routing::{RouteError, Routes},
};

/// The commands that a client has submitted since the routes changed. They wait until its earlier commands are answered
/// or rerouted, because they might overtake those in another queue.
#[derive(Debug)]
pub(super) struct Held<S> {
    /// The indexes of the queues that have the earlier commands.
    queues: Vec<usize>,
    pub commands: OpenBatch<S>,
}

type Slots = SmallVec<Slot, 8>;

impl<S: Recipient> BatchRouter<S> {
    /// Returns the index of the queue that a command must join, or the error with which it fails.
    #[inline]
    pub(super) fn place(&self, target: Target, payload: &Payload<'_>) -> Result<usize, RouteError> {
        self.queue_for(target, &slots_to_check(payload))
    }

    pub(super) fn queue_of_slot(&self, slot: Slot) -> Result<usize, RouteError> {
        self.queue_for(Target::Slot(slot), &[])
    }

    /// Returns the index of the queue of `target`, if all these slots have that queue.
    #[inline]
    pub(super) fn queue_for(&self, target: Target, slots: &[Slot]) -> Result<usize, RouteError> {
        let index = match (target, slots.first()) {
            // A command that names its slots follows them.
            (Target::Slot(slot), _) | (Target::Group(_), Some(&slot)) => self.routes.index_of(slot),
            (Target::Group(group), None) => self.routes.position(group),
        };
        let Some(index) = index else {
            return match target {
                _ if !self.routes.is_known() => Ok(UNROUTED),
                Target::Slot(_) => Err(RouteError::SLOT_NOT_SERVED),
                Target::Group(_) => {
                    Err(RouteError::ClusterDown("The group is not part of the cluster any more"))
                }
            };
        };
        let mut others = slots.iter().map(|&slot| self.routes.index_of(slot));
        match others.find(|&other| other != Some(index)) {
            None => Ok(self.by_route[index]),
            Some(None) => Err(RouteError::SLOT_NOT_SERVED),
            Some(Some(_)) => Err(RouteError::Scattered),
        }
    }

    /// Returns true if `group` serves every key of the encoded commands.
    pub fn has_keys(&self, group: GroupId, commands: &[u8]) -> bool {
        let mut slots = Slots::new();
        add_slots_of_all(commands, &mut slots);
        slots.iter().all(|&slot| self.routes.group_of(slot) == Some(group))
    }

    /// Switches to a newer routing table, and reroutes the commands that it affects.
    pub fn routes_changed(&mut self, now_ms: u64, routes: Arc<Routes>) {
        if routes.version <= self.routes.version {
            return;
        }
        let old = std::mem::replace(&mut self.routes, routes);
        self.index_groups();
        let state = &self.routes.state;
        // The tests of the router alone have no sequencer, and so use a format without runs.
        let across_groups = state.across_groups().filter(|_| state.allows(topology::Feature::Loans));
        let had_runs = self.has_runs();
        self.across_groups = across_groups;
        self.hold_clients(&old, !had_runs && self.across_groups.is_some());
        for at in 0..self.queues.len() {
            self.queues[at].fit_to(&self.routes, &self.limits);
            self.advance(now_ms, at);
        }
        self.reroute_removed_groups(now_ms);
    }

    /// Creates the queues of new routes in the places of ended ones, updates the replicas of all, and rebuilds `by_route`.
    fn index_groups(&mut self) {
        let routes = self.routes.clone();
        let queues = &self.queues;
        let current: HashSet<GroupId> = routes.groups().iter().map(|group| group.id).collect();
        self.by_group.retain(|route, at| current.contains(route) || !queues[*at].is_idle());
        self.carriers.retain(|group| current.contains(&group));
        let used: HashSet<usize> = self.by_group.values().copied().chain(self.carriers.all()).collect();
        self.moving.retain(|at| used.contains(at));
        let mut free = (UNROUTED + 1..).filter(|at| !used.contains(at));
        self.by_route.clear();
        for route in routes.groups() {
            if !self.by_group.contains_key(&route.id) {
                let at = free.next().expect("it has no end");
                let mut queue = Queue::new(route.id, self.rng.next_u64(), &self.limits);
                if let Some(listed) = routes.move_of(route.id) {
                    queue.switch_to(&self.queues[self.by_group[&listed.source]], self.rng.next_u64());
                    self.moving.push(at);
                }
                match self.queues.get_mut(at) {
                    Some(ended) => self.queued_bytes -= std::mem::replace(ended, queue).take_freed_bytes(),
                    None => self.queues.push(queue),
                }
                self.by_group.insert(route.id, at);
            }
            self.by_route.push(self.by_group[&route.id]);
        }
        for group in routes.groups().iter().filter(|route| routes.move_of(route.id).is_none()) {
            self.queues_to(group.id).into_iter().for_each(|at| self.queues[at].set_replicas(&group.replicas));
        }
    }

    /// Holds back the further commands of each client that has commands on a route that has lost slots, or on any route
    /// if runs begin.
    pub(super) fn hold_clients(&mut self, old: &Routes, runs_begin: bool) {
        let lost = old.moved_slots(&self.routes);

        for (at, queue) in self.queues.iter_mut().enumerate().filter(|(_, q)| !q.is_idle()) {
            let slots = SlotSet::from_slots(lost.iter().filter(|(g, _)| *g == queue.route).map(|&(_, s)| s));
            if !slots.is_empty() {
                queue.mark_outdated();
            } else if !runs_begin {
                continue;
            }
            // If a move has only divided the group's slots into two routes, the group still executes these commands.
            if slots.iter().any(|slot| self.routes.group_of(slot) != Some(queue.route)) {
                queue.slots_moved();
            }
            for client in queue.backlog.clients() {
                let nothing = || Held { queues: Vec::new(), commands: OpenBatch::default() };
                self.held.entry(client).or_insert_with(nothing).queues.push(at);
            }
        }
    }

    /// Stops holding clients back for queue `at`, unless they `must_wait` for it. Their commands get a new deadline.
    pub(super) fn release_held(
        &mut self,
        now_ms: u64,
        at: usize,
        must_wait: fn(&Queue<S>, ClientId) -> bool,
    ) {
        let mut released = Vec::new();
        self.held.retain(|&client, held| {
            held.queues.retain(|&queue| queue != at || must_wait(&self.queues[at], client));
            if held.queues.is_empty() {
                released.push(std::mem::take(&mut held.commands));
            }
            !held.queues.is_empty()
        });
        self.has_released |= !released.is_empty();
        for mut commands in released {
            self.queued_bytes -= commands.weight();
            commands.extend_deadlines(now_ms + self.limits.deadline_ms);
            commands.each(|entry, encoded| self.dispatch(now_ms, entry, &Payload::Encoded(encoded)));
        }
    }

    /// Reroutes the pending commands of groups that have left the topology, since they will never reply.
    fn reroute_removed_groups(&mut self, now_ms: u64) {
        for at in UNROUTED + 1..self.queues.len() {
            let queue = &mut self.queues[at];
            if self.routes.state.groups.contains_key(&queue.group)
                || queue.is_idle() && !self.moving.contains(&at)
            {
                continue;
            }
            queue.group_removed();
            self.reroute(now_ms, at);
            self.release_carrier(at);
        }
    }

    /// Makes the emptied queue of a move try the move's other group.
    fn switch_group(&mut self, at: usize) {
        let Some(listed) = self.routes.move_of(self.queues[at].route) else { return };
        let other = if self.queues[at].group == listed.source { listed.target } else { listed.source };
        if let Some(Ok([queue, other])) =
            self.by_group.get(&other).map(|&other| self.queues.get_disjoint_mut([at, other]))
        {
            queue.switch_to(other, self.rng.next_u64());
        }
    }

    /// Routes all commands of a queue again, in order, by the current topology. Write batches that may already
    /// have been executed fail instead.
    pub(super) fn reroute(&mut self, now_ms: u64, at: usize) {
        let queue = &mut self.queues[at];
        let must_change_group = queue.was_refused() || !self.routes.state.groups.contains_key(&queue.group);
        let deadline_ms = queue.activity.deadline_min_ms();
        let batches = queue.take_all();
        if must_change_group {
            self.switch_group(at);
        }
        for batch in batches {
            self.queued_bytes -= batch.weight();
            let is_in_doubt = batch.seq > 0 && batch.may_be_executed();
            batch.into_message().commands.each(|mut entry, bytes| {
                if is_in_doubt {
                    self.effects.replies.extend(entry.fail_in_doubt());
                } else if entry.mark != Mark::None {
                    // The sequencer plans the command again.
                    self.effects.replies.extend(entry.sink.map(|sink| (sink, Err(RouteError::Scattered))));
                } else if let Some(sink) = &entry.sink {
                    // A later deadline hides the time that the command has waited.
                    if self.is_slow(now_ms, entry.deadline_ms) {
                        sink.report_slow(bytes);
                    }
                    let entry = Entry {
                        is_outdated: false,
                        deadline_ms: deadline_ms.max(entry.deadline_ms),
                        ..entry
                    };
                    self.dispatch(now_ms, entry, &Payload::Encoded(bytes));
                }
            });
        }
        self.release_held(now_ms, at, |_, _| false);
    }
}

/// Returns the slots of a command's keys if they may have been split across groups since the command was built.
/// Otherwise returns no slots.
#[inline]
fn slots_to_check(payload: &Payload<'_>) -> Slots {
    let mut slots = Slots::new();
    match payload {
        // A transaction may have been delayed while its scripts were loaded.
        Payload::Command(command) if command.id == Id::Transaction as u16 => {
            add_slots(command.id, command.args, &mut slots);
            slots.extend(command.slots.iter().flat_map(|named| named.iter()));
        }
        Payload::Command(_) => {}
        Payload::Encoded(bytes) => add_slots_of_all(bytes, &mut slots),
    }
    slots
}

fn add_slots_of_all(commands: &[u8], slots: &mut Slots) {
    for command in wire::commands(commands).filter_map(Result::ok) {
        add_slots(command.id, &command.args, slots);
        slots.extend(SlotSet::from_bytes(command.slots).iter());
    }
}

/// Adds the slot of every key of a command to `slots`. For a transaction these are the watched keys and the
/// keys of its commands.
fn add_slots(id: u16, args: &[&[u8]], slots: &mut Slots) {
    let Some(spec) = commands::by_id(id) else { return };
    slots.extend(spec.key_positions(args).map(|at| slot_of(args[at])));
    if let (Some(GroupCommand::Transaction), [watched, commands]) = (spec.group_command(), args) {
        let watched = wire::watched(watched).filter_map(Result::ok);
        slots.extend(watched.map(|watched| slot_of(watched.key)));
        add_slots_of_all(commands, slots);
    }
}
