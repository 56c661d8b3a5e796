//! Determines which slots a client's whole-database commands (DBSIZE, KEYS, FLUSHDB …) cover.
//!
//! They cover all slots, or those that this proxy announces ([`Keyspace`]), which may be only part of a group.
//! SCAN and KEYS pass their slots as arguments; for other
//! commands the batch carries them ([`Outgoing::announced`](crate::backend_api::Outgoing)).

use std::sync::Arc;

use commands::{GroupCommand, Id, Kind, ScriptCommand, Spec, wire};
use topology::{GroupId, Slot, SlotSet};

use super::args::ArgVec;
use crate::{backend_api::Submit, clients::Keyspace};

/// The maximum number of slots that one KEYS request scans, so that other commands can run between the
/// requests.
const KEYS_SLOTS_MAX: u16 = 256;

/// The set of slots that a whole-database command covers.
#[derive(Debug, Clone)]
pub struct Scope(Arc<SlotSet>);

/// A range of consecutive slots that are served by the same group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SlotRange {
    pub group: GroupId,
    pub first: Slot,
    /// The end of the range: one past its last slot.
    pub end: u16,
}

/// One request of a broadcast command: the target group, its slots, and extra arguments to append to the client's.
#[derive(Debug, PartialEq, Eq)]
pub struct BroadcastPart {
    pub group: GroupId,
    pub slots: SlotSet,
    pub extra_args: Vec<String>,
}

impl SlotRange {
    pub fn slots(self) -> SlotSet {
        SlotSet::from_ranges([(self.first.number(), self.end - 1)])
    }
}

impl BroadcastPart {
    pub fn args<'a>(&'a self, args: &[&'a [u8]]) -> ArgVec<'a> {
        args.iter().copied().chain(self.extra_args.iter().map(String::as_bytes)).collect()
    }
}

/// Returns the wire flag that allows keys of different slots in one command if the client sees the whole
/// keyspace; otherwise 0.
pub fn flags(keyspace: Keyspace, spec: &Spec) -> wire::Flags {
    if keyspace == Keyspace::Whole { wire::any_slots(spec) } else { 0 }
}

/// Returns true if a command must be limited to the slots that this proxy announces: on the cluster listener,
/// a whole-database command or a script that could call one.
pub fn is_limited_to_announced(keyspace: Keyspace, spec: &Spec) -> bool {
    use ScriptCommand::{Call, Eval, EvalSha};
    keyspace == Keyspace::Announced
        && match spec.kind {
            Kind::Broadcast { .. } => true,
            Kind::Group { command, .. } => {
                matches!(command, GroupCommand::Stats | GroupCommand::Script(Eval | EvalSha | Call))
            }
            _ => false,
        }
}

impl Scope {
    pub fn everything() -> Self {
        Self(Arc::new(SlotSet::all()))
    }

    /// Returns the slots that a client's whole-database commands cover. In the announced keyspace, a write covers only
    /// the slots whose master is this proxy.
    pub fn seen_in(keyspace: Keyspace, backend: &dyn Submit, writes: bool) -> Self {
        match keyspace {
            Keyspace::Announced => Self::of(backend.visible_slots(writes)),
            Keyspace::Whole => Self::everything(),
        }
    }

    pub fn of(slots: Arc<SlotSet>) -> Self {
        Self(slots)
    }

    pub fn slots(&self) -> &SlotSet {
        &self.0
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the groups that serve any slot of the scope, ordered by their first slot.
    pub fn groups(&self, backend: &dyn Submit) -> Vec<GroupId> {
        if *self.0 == SlotSet::all() {
            return backend.groups();
        }
        let mut groups = Vec::new();
        for range in self.slot_ranges(backend, 0) {
            if !groups.contains(&range.group) {
                groups.push(range.group);
            }
        }
        groups
    }

    /// Returns the scope's slots from `from` on, as ascending ranges that each belong to one group.
    pub fn slot_ranges(
        &self,
        backend: &dyn Submit,
        mut from: u16,
    ) -> impl Iterator<Item = SlotRange> + use<'_> {
        let shares = backend.shares();
        std::iter::from_fn(move || {
            loop {
                let (wanted, wanted_last) = self.0.range_from(from)?;
                let served =
                    shares.iter().filter_map(|(group, slots)| Some((slots.range_from(wanted)?, *group)));
                let ((first, last), group) = served.min()?;
                if first <= wanted_last {
                    from = last.min(wanted_last) + 1;
                    return Some(SlotRange { group, first: Slot::new(first)?, end: from });
                }
                from = first;
            }
        })
    }

    /// Splits a broadcast command into requests: one per group, or for KEYS one per chunk of slots while it cannot be a job.
    pub fn parts(&self, command: Id, backend: &dyn Submit) -> Vec<BroadcastPart> {
        if command != Id::Keys || backend.format().allows(topology::Feature::Jobs) {
            let part = |(group, slots): &(GroupId, SlotSet)| BroadcastPart {
                group: *group,
                slots: slots.intersection(&self.0),
                extra_args: Vec::new(),
            };
            return backend.shares().iter().map(part).filter(|part| !part.slots.is_empty()).collect();
        }
        let cut = |range: SlotRange| {
            let part = move |first: u16| {
                let end = range.end.min(first + KEYS_SLOTS_MAX);
                BroadcastPart {
                    group: range.group,
                    slots: SlotSet::from_ranges([(first, end - 1)]),
                    extra_args: vec![first.to_string(), end.to_string()],
                }
            };
            (range.first.number()..range.end).step_by(usize::from(KEYS_SLOTS_MAX)).map(part)
        };
        self.slot_ranges(backend, 0).flat_map(cut).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend_api::{Outgoing, Sink};

    /// A fake backend in which group 2 serves slots 300 to 399 and group 1 all others.
    struct Two;

    impl Submit for Two {
        fn submit(&self, _: Outgoing<'_>, _: Sink) {}

        fn group_of(&self, slot: Slot) -> Option<GroupId> {
            Some(GroupId(if slot.number() / 100 == 3 { 2 } else { 1 }))
        }

        fn groups(&self) -> Vec<GroupId> {
            vec![GroupId(1), GroupId(2)]
        }
    }

    fn scope(ranges: &[(u16, u16)]) -> Scope {
        let slots = ranges.iter().flat_map(|&(first, last)| first..=last);
        Scope::of(Arc::new(SlotSet::from_slots(slots.filter_map(Slot::new))))
    }

    fn parts(command: Id, ranges: &[(u16, u16)]) -> Vec<(u64, String)> {
        let parts = scope(ranges).parts(command, &Two);
        parts.iter().map(|part| (part.group.0, part.extra_args.join(" "))).collect()
    }

    #[test]
    fn keys_is_split_into_slot_ranges() {
        let part = |group, slots: &str| (group, slots.to_owned());
        let expected = [part(1, "10 266"), part(1, "266 300"), part(2, "300 306"), part(1, "16383 16384")];
        assert_eq!(parts(Id::Keys, &[(10, 305), (16383, 16383)]), expected);
        assert_eq!(parts(Id::Keys, &[]), []);
    }

    #[test]
    fn a_broadcast_has_one_part_per_group() {
        let whole = |group| (group, String::new());
        assert_eq!(parts(Id::Dbsize, &[(310, 405), (390, 399)]), [whole(1), whole(2)]);
        assert_eq!(parts(Id::Dbsize, &[(0, 5), (500, 600)]), [whole(1)]);
        assert_eq!(parts(Id::Dbsize, &[(0, 16383)]), [whole(1), whole(2)]);
        assert!(scope(&[]).is_empty() && scope(&[]).groups(&Two).is_empty());
    }
}
