//! Chooses the queue for each command, and reroutes queued commands when the topology changes.

use std::sync::Arc;

use commands::{GroupCommand, Id, wire};
use smallvec::SmallVec;
use topology::{GroupId, Slot, SlotSet, slot_of};

use super::{
    NOWHERE, Origin, Session,
    batch::{Flight, Payload},
    queue::{Moving, Queue},
};
use crate::{
    backend::routes::Routes,
    backend_api::{RouteError, Target},
};

/// A set of slots that moved to another group while the old group still had commands pending. New commands
/// for these slots queue behind the pending ones, to keep their order.
#[derive(Debug)]
pub(super) struct Barrier {
    /// The index of the old group's queue.
    queue: usize,
    slots: SlotSet,
}

pub(super) enum Place {
    Queue(usize),
    Nobody(RouteError),
}

type Slots = SmallVec<[Slot; 8]>;

impl<S: Origin> Session<S> {
    pub(super) fn place(&self, target: Target, payload: &Payload<'_>) -> Place {
        let slots = self.slots_in_doubt(payload);
        let (index, own) = match target {
            Target::Slot(slot) => (self.routes.index_of(slot), Some(slot)),
            Target::Group(group) => (self.routes.groups().iter().position(|g| g.id == group), None),
        };
        let barrier = |slot| self.barriers.iter().find(|b| b.slots.contains(slot)).map(|b| b.queue);
        if let Some(at) = own.into_iter().chain(slots.iter().copied()).find_map(barrier) {
            return Place::Queue(at);
        }
        let not_served = RouteError::ClusterDown("Hash slot not served");
        let Some(index) = index else {
            return match target {
                _ if !self.routes.is_known() => Place::Queue(NOWHERE),
                Target::Slot(_) => Place::Nobody(not_served),
                Target::Group(_) => {
                    Place::Nobody(RouteError::ClusterDown("The group is not part of the cluster any more"))
                }
            };
        };
        let mut others = slots.iter().map(|&slot| self.routes.index_of(slot));
        match others.find(|&other| other != Some(index)) {
            None => Place::Queue(self.by_route[index]),
            Some(None) => Place::Nobody(not_served),
            Some(Some(_)) => Place::Nobody(RouteError::Scattered),
        }
    }

    /// Returns the slots of a command's keys if they must be checked: because the keys may have been split
    /// across groups since the command was built, or because one may be behind a barrier. Otherwise returns
    /// no slots.
    fn slots_in_doubt(&self, payload: &Payload<'_>) -> Slots {
        let mut slots = Slots::new();
        match payload {
            // A transaction may have been delayed while its scripts were loaded, so its slots may have moved.
            Payload::Command(command)
                if !self.barriers.is_empty() || command.id == Id::Transaction as u16 =>
            {
                add_slots(command.id, command.args, &mut slots);
            }
            Payload::Command(_) => {}
            Payload::Encoded(bytes) => add_slots_of_all(bytes, &mut slots),
        }
        slots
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
        self.raise_barriers(&old);
        for at in 0..self.queues.len() {
            self.settle(now_ms, at);
        }
        self.drop_vanished(now_ms);
    }

    fn index_groups(&mut self) {
        let routes = self.routes.clone();
        self.by_route.clear();
        for group in routes.groups() {
            let next = self.queues.len();
            let at = *self.by_group.entry(group.id).or_insert(next);
            if at == next {
                self.queues.push(Queue::new(group.id, self.rng.next_u64()));
            }
            self.queues[at].set_replicas(&group.replicas);
            self.by_route.push(at);
        }
    }

    /// Adds a barrier for the slots that each busy group has lost, so that new commands for them wait for the
    /// old group's pending commands.
    fn raise_barriers(&mut self, old: &Routes) {
        let lost = old.lost_to(&self.routes);
        let version = self.routes.version;
        for (at, queue) in self.queues.iter_mut().enumerate().filter(|(_, q)| !q.is_idle()) {
            let slots = SlotSet::from_slots(lost.iter().filter(|(g, _)| *g == queue.group).map(|&(_, s)| s));
            if slots.is_empty() {
                continue;
            }
            queue.moving.get_or_insert(Moving { version, retry_at_ms: 0 });
            self.barriers.push(Barrier { queue: at, slots });
        }
    }

    /// Reroutes the pending commands of groups that have left the topology, since they will never reply.
    fn drop_vanished(&mut self, now_ms: u64) {
        for at in NOWHERE + 1..self.queues.len() {
            if self.by_route.contains(&at) || self.queues[at].is_idle() {
                continue;
            }
            self.queues[at].lose_all();
            self.queues[at].target = None;
            self.reroute(now_ms, at);
        }
    }

    /// Routes all commands of a queue again, in order, by the current topology. Writes that may already have
    /// been executed fail instead.
    pub(super) fn reroute(&mut self, now_ms: u64, at: usize) {
        self.barriers.retain(|b| b.queue != at);
        let batches: Vec<_> = self.queues[at].take_all().collect();
        for batch in batches {
            self.waiting_bytes -= batch.commands.weight();
            let unknown = batch.unknown;
            batch.commands.each(|mut entry, bytes| {
                if unknown && entry.write && batch.flight != Flight::Withdrawn {
                    let answer = entry.sink.take().map(|sink| (sink, Err(RouteError::Unknown)));
                    self.effects.replies.extend(answer);
                } else if entry.sink.is_some() {
                    self.dispatch(now_ms, entry, &Payload::Encoded(bytes));
                }
            });
        }
    }
}

fn add_slots_of_all(commands: &[u8], slots: &mut Slots) {
    wire::commands(commands)
        .filter_map(Result::ok)
        .for_each(|command| add_slots(command.id, &command.args, slots));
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
