//! Moves of slots between groups, as meta lists them (ADR 58).
//!
//! ```text
//! Requested ─► Started ─► Recorded ─► ended
//!     └───────────┴───── cancelled ───► ended
//! ```
//!
//! The groups' logs decide who serves a slot: meta requests a move and records its result. Invariants: a slot is in at
//! most one listed move, and a group is in at most one that has started.

pub mod gather;
pub mod plan;

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use crate::{
    ClusterState, Feature, Group, GroupId, MoveId, Refused, Replica, SlotSet, StoreId, Version, version_for,
};

/// The number of ended moves that the state remembers.
const ENDED_MAX: usize = 128;
/// The reason that a move gets when an operator cancels it.
const BY_OPERATOR: &str = "an operator cancelled it";

/// The moves of a cluster, and what they leave behind.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Moves {
    pub listed: BTreeMap<MoveId, Move>,
    /// The most recently ended moves, oldest first.
    pub ended: VecDeque<EndedMove>,
    /// The replicas of removed groups that their stores have yet to delete.
    pub removed: BTreeMap<GroupId, Vec<Replica>>,
    /// The version at which an operator last assigned slots by hand. Every group then adopts meta's slots.
    pub repaired_at: Version,
}

/// One listed move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    pub source: GroupId,
    pub target: GroupId,
    pub slots: SlotSet,
    pub phase: MovePhase,
    /// The version at which the move entered its phase.
    pub since: Version,
    /// The version at which the move started, or 0. The groups know the move by it, because it ascends.
    pub started: Version,
    /// The reason why the move is to be cancelled.
    pub cancel: Option<String>,
}

/// The progress of a move, as far as meta has recorded it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MovePhase {
    /// The move waits for its groups, and until every proxy knows it.
    Requested,
    Started,
    /// The target has taken the slots, and the source deletes its records.
    Recorded,
}

/// A move that is no longer listed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedMove {
    pub id: MoveId,
    pub source: GroupId,
    pub target: GroupId,
    pub slot_count: usize,
    /// The reason why the slots have stayed at the source; `None` if they have moved.
    pub failure: Option<String>,
}

/// The part that a group has committed of its latest move. The numbers are sent in heartbeats.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveStage {
    #[default]
    None = 0,
    /// The target stores a growing copy of the slots.
    Receiving = 1,
    /// The target serves the slots.
    Taken = 2,
    /// The target has dropped its copy, and will never take the slots.
    Aborted = 3,
    /// The source no longer serves the slots, and still has their records.
    Given = 4,
    /// The source has deleted the records.
    Cleared = 5,
    /// The source serves the slots, and will never give them.
    Cancelled = 6,
}

impl MoveStage {
    pub fn from_number(number: u32) -> Self {
        let known =
            [Self::Receiving, Self::Taken, Self::Aborted, Self::Given, Self::Cleared, Self::Cancelled];
        known.into_iter().find(|stage| *stage as u32 == number).unwrap_or_default()
    }
}

/// A leader's report of its group's latest move.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MoveReport {
    pub started: Version,
    pub stage: MoveStage,
    /// The reason why the move was aborted or cancelled.
    pub reason: String,
}

/// A request for moves, and for the new groups that some of them fill.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovesRequest {
    /// The stores of each new group. The first is to lead it.
    pub groups: Vec<Vec<StoreId>>,
    pub moves: Vec<RequestedMove>,
}

/// One move of a [`MovesRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestedMove {
    pub source: GroupId,
    pub target: Destination,
    pub slots: SlotSet,
}

/// The target of a requested move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Destination {
    Group(GroupId),
    /// The new group at this position of the request.
    New(usize),
}

/// The reason why a move is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MoveRefused {
    #[error("slots can move once every process runs {}; `miraft doctor` names the others", version_for(Feature::Moves.format().0))]
    Upgrading,
    #[error("a restore is under way; wait for it, or end it with `miraft backup restore --abort`")]
    Restoring,
    #[error(
        "the cluster is a standby, an import is under way, or its way back is open; see `miraft import status`, and end it with `miraft import close`"
    )]
    Importing,
    #[error(
        "a rule for namespaces is being changed; wait until `miraft cluster namespaces list` shows it in force"
    )]
    RuleChanging,
    #[error("slots are moving; wait until `miraft cluster moves` shows no move")]
    Moving,
    #[error(
        "slot {slot} is already in move {other}; wait for that, or end it with `miraft cluster moves cancel {other}`"
    )]
    SlotMoving { slot: u16, other: MoveId },
    #[error("group {0} does not have these slots; `miraft cluster groups` shows its slots")]
    NotItsSlots(GroupId),
    #[error("there is no group {0}; `miraft cluster groups` lists them")]
    NoSuchGroup(GroupId),
    #[error("group {0} cannot move slots to itself; name another group")]
    SameGroup(GroupId),
    #[error("group {0} has no slots any more and is about to be removed; name another group")]
    Retired(GroupId),
    #[error("group {0} has no leader; see `miraft doctor`")]
    NoLeader(GroupId),
    #[error("group {0} has fewer than two slots, so it cannot be split; give its keys different hash tags")]
    TooFewSlots(GroupId),
    #[error(
        "storage node {store} would get about {} MiB and has room for {} MiB; free some space, or add a server",
        needed.div_ceil(1 << 20),
        room >> 20
    )]
    DiskTooSmall { store: String, needed: u64, room: u64 },
    #[error("a new group needs {needed} storage nodes that are up, and there are {up}; see `miraft doctor`")]
    TooFewStores { needed: usize, up: usize },
    #[error("there can be at most {0} groups; name fewer")]
    TooManyGroups(usize),
    #[error("there is no move {0}; `miraft cluster moves` lists them")]
    NoSuchMove(MoveId),
    #[error("move {0} has passed its slots on already; to undo it, move them back")]
    TooLate(MoveId),
}

type Done = Result<(), Refused>;

impl Move {
    pub fn involves(&self, group: GroupId) -> bool {
        self.source == group || self.target == group
    }

    pub fn has_started(&self) -> bool {
        self.phase != MovePhase::Requested
    }
}

impl Moves {
    pub(crate) fn is_unused(&self) -> bool {
        *self == Self::default()
    }

    /// Returns true if any listed move has the group as its source or target.
    pub fn involve(&self, group: GroupId) -> bool {
        self.listed.values().any(|listed| listed.involves(group))
    }

    pub fn started(&self) -> impl Iterator<Item = &Move> {
        self.listed.values().filter(|listed| listed.has_started())
    }

    /// Returns the move of a group that has started.
    pub fn started_of(&self, group: GroupId) -> Option<&Move> {
        self.started().find(|listed| listed.involves(group))
    }

    /// Refuses slots that are in a listed move.
    fn check_free(&self, slots: &SlotSet) -> Result<(), MoveRefused> {
        let taken = |(&other, listed): (&MoveId, &Move)| {
            let slot = listed.slots.intersection(slots).ranges().first()?.0;
            Some(MoveRefused::SlotMoving { slot, other })
        };
        self.listed.iter().find_map(taken).map_or(Ok(()), Err)
    }

    pub(crate) fn check_none(&self) -> Result<(), MoveRefused> {
        if self.listed.is_empty() { Ok(()) } else { Err(MoveRefused::Moving) }
    }

    /// Cancels the moves of a group that has lost its data, and has the group `new` answer for it.
    pub(crate) fn renew_group(&mut self, old: GroupId, new: GroupId) {
        for listed in self.listed.values_mut().filter(|listed| listed.involves(old)) {
            *(if listed.source == old { &mut listed.source } else { &mut listed.target }) = new;
            listed.cancel.get_or_insert_with(|| format!("group {old} has lost its replicas"));
        }
    }

    /// Forgets the replicas of removed groups that match the predicate.
    pub(crate) fn forget_removed(&mut self, is_gone: impl Fn(&Replica) -> bool) {
        self.removed.retain(|_, replicas| {
            replicas.retain(|replica| !is_gone(replica));
            !replicas.is_empty()
        });
    }
}

impl ClusterState {
    /// Returns true if a group has slots, or may get some from a move that has started.
    pub fn may_serve(&self, id: GroupId) -> bool {
        self.groups.get(&id).is_some_and(|group| !group.slots.is_empty())
            || self.moves.started_of(id).is_some()
    }

    /// Refuses moves while the cluster does something that excludes them.
    fn check_movable(&self) -> Result<(), MoveRefused> {
        match () {
            () if !self.allows(Feature::Moves) => Err(MoveRefused::Upgrading),
            () if self.namespaces.changing().next().is_some() => Err(MoveRefused::RuleChanging),
            () => Ok(()),
        }
    }

    /// Returns a group that may take part in a new move.
    fn movable(&self, id: GroupId) -> Result<&Group, MoveRefused> {
        match self.groups.get(&id) {
            None => Err(MoveRefused::NoSuchGroup(id)),
            Some(group) if group.retired => Err(MoveRefused::Retired(id)),
            Some(group) => Ok(group),
        }
    }

    pub(crate) fn request_moves(&mut self, request: &MovesRequest) -> Done {
        self.check_movable()?;
        let mut new_groups = BTreeMap::new();
        for RequestedMove { source, target, slots } in &request.moves {
            let is_same = |listed: &Move| {
                (listed.source, &listed.slots) == (*source, slots)
                    && (matches!(target, Destination::New(_)) || *target == Destination::Group(listed.target))
            };
            if self.moves.listed.values().any(is_same) {
                continue;
            }
            if slots.is_empty() {
                self.retire_if_empty(*source);
                continue;
            }
            self.moves.check_free(slots)?;
            if !slots.is_subset(&self.movable(*source)?.slots) {
                return Err(MoveRefused::NotItsSlots(*source).into());
            }
            let target = match *target {
                Destination::Group(id) if id == *source => return Err(MoveRefused::SameGroup(id).into()),
                Destination::Group(id) => self.movable(id).map(|_| id)?,
                Destination::New(at) => match new_groups.get(&at) {
                    Some(&id) => id,
                    None => {
                        let id = self.group_on(request.groups.get(at).ok_or(Refused::NoStores)?)?;
                        *new_groups.entry(at).or_insert(id)
                    }
                },
            };
            let id = MoveId(self.allocate_id());
            let since = self.next_version();
            let phase = MovePhase::Requested;
            let started = Version(0);
            let listed =
                Move { source: *source, target, slots: slots.clone(), phase, since, started, cancel: None };
            self.moves.listed.insert(id, listed);
        }
        Ok(())
    }

    /// Creates a group without slots.
    fn group_on(&mut self, stores: &[StoreId]) -> Result<GroupId, Refused> {
        if let Some(&gone) =
            stores.iter().find(|store| !self.stores.get(store).is_some_and(|node| node.is_member()))
        {
            return Err(Refused::StoreGone(gone));
        }
        let id = GroupId(self.allocate_id());
        let replicas = stores.iter().map(|&store| self.new_replica(store)).collect();
        self.groups.insert(id, Group { replicas, ..Group::default() });
        Ok(id)
    }

    pub(crate) fn start_move(&mut self, id: MoveId) {
        let version = self.next_version();
        let moves = &mut self.moves;
        let is_free =
            |listed: &Move| [listed.source, listed.target].iter().all(|&it| moves.started_of(it).is_none());
        if moves.listed.get(&id).is_some_and(|listed| listed.cancel.is_none() && is_free(listed)) {
            moves.listed.entry(id).and_modify(|listed| {
                (listed.phase, listed.since, listed.started) = (MovePhase::Started, version, version);
            });
        }
    }

    /// Records that the target has taken the slots.
    pub(crate) fn record_move(&mut self, id: MoveId) -> Done {
        let version = self.next_version();
        let Some(listed) = self.moves.listed.get_mut(&id).filter(|listed| listed.phase == MovePhase::Started)
        else {
            return Ok(());
        };
        (listed.phase, listed.since, listed.cancel) = (MovePhase::Recorded, version, None);
        let Move { source, target, slots, .. } = listed.clone();
        let source = self.group_mut(source)?;
        source.slots = source.slots.difference(&slots);
        let target = self.group_mut(target)?;
        target.slots = target.slots.union(&slots);
        Ok(())
    }

    pub(crate) fn cancel_move(&mut self, id: MoveId) -> Done {
        let has_failed =
            self.moves.ended.iter().find(|ended| ended.id == id).map(|ended| ended.failure.is_some());
        match (self.moves.listed.get_mut(&id), has_failed) {
            (Some(listed), _) if listed.phase != MovePhase::Recorded => {
                listed.cancel.get_or_insert_with(|| BY_OPERATOR.to_owned());
                Ok(())
            }
            (None, Some(true)) => Ok(()),
            (None, None) => Err(MoveRefused::NoSuchMove(id).into()),
            _ => Err(MoveRefused::TooLate(id).into()),
        }
    }

    /// Takes a move off the list, if it is still in `phase`.
    pub(crate) fn end_move(&mut self, id: MoveId, phase: MovePhase, failure: Option<&str>) {
        let Some((_, Move { source, target, slots, .. })) =
            self.moves.listed.extract_if(id..=id, |_, listed| listed.phase == phase).next()
        else {
            return;
        };
        if self.moves.ended.len() >= ENDED_MAX {
            self.moves.ended.pop_front();
        }
        let failure = failure.map(str::to_owned);
        self.moves.ended.push_back(EndedMove { id, source, target, slot_count: slots.len(), failure });
        self.retire_if_empty(source);
        self.retire_if_empty(target);
    }

    fn retire_if_empty(&mut self, id: GroupId) {
        if let Some(group) = self.groups.get_mut(&id) {
            group.retired |= group.slots.is_empty() && !self.moves.involve(id);
        }
    }

    /// Removes a retired group, and has its stores delete its replicas.
    pub(crate) fn remove_group(&mut self, id: GroupId) {
        let Some((_, group)) = self.groups.extract_if(id..=id, |_, group| group.retired).next() else {
            return;
        };
        let all = [group.replicas, group.leaving, group.left].concat();
        let replicas: Vec<Replica> = all.into_iter().filter(|replica| !self.is_gone(replica)).collect();
        if !replicas.is_empty() {
            self.moves.removed.insert(id, replicas);
        }
    }

    /// Gives slots to a group without moving any key.
    pub(crate) fn repair_slots(&mut self, id: GroupId, slots: &SlotSet) -> Done {
        self.check_movable()?;
        self.moves.check_none()?;
        self.movable(id)?;
        for (other, group) in &mut self.groups {
            group.slots = if *other == id { group.slots.union(slots) } else { group.slots.difference(slots) };
        }
        self.moves.repaired_at = self.next_version();
        Ok(())
    }
}
