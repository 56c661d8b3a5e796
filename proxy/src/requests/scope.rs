//! Determines which slots a client's whole-database commands (DBSIZE, KEYS, FLUSHDB …) cover.
//!
//! On the plain listener they cover all slots. On the cluster listener they cover the slots that this proxy
//! announces, which may be only part of a group. SCAN and KEYS pass their slots as arguments; for other
//! commands the batch carries them ([`Outgoing::announced`](crate::backend_api::Outgoing)).

use std::sync::Arc;

use commands::{GroupCommand, Id, Kind, ScriptCommand, Spec, wire};
use topology::{GroupId, Slot, SlotSet};

use crate::{backend_api::Submit, clients::Side, command::ArgVec};

/// The maximum number of slots that one KEYS request scans, so that other commands can run between the
/// requests.
const PIECE_SLOTS: u16 = 256;

/// The set of slots that a whole-database command covers.
#[derive(Debug, Clone)]
pub struct Scope(Arc<SlotSet>);

/// A range of consecutive slots that are served by the same group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Run {
    pub group: GroupId,
    pub first: Slot,
    /// The end of the range: one past its last slot.
    pub end: u16,
}

/// One request of a broadcast command: the target group, and extra arguments to append to the client's.
#[derive(Debug, PartialEq, Eq)]
pub struct Piece {
    pub group: GroupId,
    pub more: Vec<String>,
}

impl Piece {
    pub fn args<'a>(&'a self, args: &[&'a [u8]]) -> ArgVec<'a> {
        args.iter().copied().chain(self.more.iter().map(String::as_bytes)).collect()
    }
}

/// Returns the wire flag that allows keys of different slots in one command if the client uses the plain
/// listener; otherwise 0.
pub fn flags(side: Side, spec: &Spec) -> u8 {
    // For a blocking command the same bit means FLAG_WAIT.
    if side == Side::Plain && spec.timeout.is_none() { wire::FLAG_ANY_SLOTS } else { 0 }
}

/// Returns true if a command must be limited to the slots that this proxy announces: on the cluster listener,
/// a whole-database command or a script that could call one.
pub fn is_of_announced(side: Side, spec: &Spec) -> bool {
    use ScriptCommand::{Call, Eval, EvalSha};
    side == Side::Cluster
        && match spec.kind {
            Kind::Broadcast { .. } => true,
            Kind::Group { command, .. } => {
                matches!(command, GroupCommand::Figures | GroupCommand::Script(Eval | EvalSha | Call))
            }
            _ => false,
        }
}

impl Scope {
    pub fn everything() -> Self {
        Self(Arc::new(SlotSet::all()))
    }

    pub fn of(slots: Arc<SlotSet>) -> Self {
        Self(slots)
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
        for run in self.runs(backend, 0) {
            if !groups.contains(&run.group) {
                groups.push(run.group);
            }
        }
        groups
    }

    /// Returns the scope's slots from `from` on, as ascending ranges that each belong to one group.
    pub fn runs<'a>(&'a self, backend: &'a dyn Submit, from: u16) -> impl Iterator<Item = Run> + 'a {
        let ranges = self.0.ranges().iter().filter(move |(_, last)| *last >= from);
        ranges.flat_map(move |&(first, last)| {
            let mut next = first.max(from);
            std::iter::from_fn(move || {
                let group = |n: u16| backend.group_of(Slot::new(n)?);
                let first = (next..=last).find(|&n| group(n).is_some())?;
                let owner = group(first);
                next = (first..=last).find(|&n| group(n) != owner).unwrap_or(last + 1);
                Some(Run { group: owner?, first: Slot::new(first)?, end: next })
            })
        })
    }

    /// Splits a broadcast command into requests: one per group, or for KEYS one per chunk of slots.
    pub fn pieces(&self, command: Id, backend: &dyn Submit) -> Vec<Piece> {
        if command != Id::Keys {
            let groups = self.groups(backend).into_iter();
            return groups.map(|group| Piece { group, more: Vec::new() }).collect();
        }
        let cut = |run: Run| {
            let piece = move |first: u16| {
                let end = run.end.min(first + PIECE_SLOTS);
                Piece { group: run.group, more: vec![first.to_string(), end.to_string()] }
            };
            (run.first.number()..run.end).step_by(usize::from(PIECE_SLOTS)).map(piece)
        };
        self.runs(backend, 0).flat_map(cut).collect()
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

    fn pieces(command: Id, ranges: &[(u16, u16)]) -> Vec<(u64, String)> {
        let pieces = scope(ranges).pieces(command, &Two);
        pieces.iter().map(|piece| (piece.group.0, piece.more.join(" "))).collect()
    }

    #[test]
    fn keys_are_asked_for_by_runs_of_slots() {
        let piece = |group, slots: &str| (group, slots.to_owned());
        let expected =
            [piece(1, "10 266"), piece(1, "266 300"), piece(2, "300 306"), piece(1, "16383 16384")];
        assert_eq!(pieces(Id::Keys, &[(10, 305), (16383, 16383)]), expected);
        assert_eq!(pieces(Id::Keys, &[]), []);
    }

    #[test]
    fn each_group_is_asked_once_for_what_it_has() {
        let whole = |group| (group, String::new());
        assert_eq!(pieces(Id::Dbsize, &[(310, 405), (390, 399)]), [whole(2), whole(1)]);
        assert_eq!(pieces(Id::Dbsize, &[(0, 5), (500, 600)]), [whole(1)]);
        assert_eq!(pieces(Id::Dbsize, &[(0, 16383)]), [whole(1), whole(2)]);
        assert!(scope(&[]).is_empty() && scope(&[]).groups(&Two).is_empty());
    }
}
