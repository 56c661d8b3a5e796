//! Lists each slot range's master proxy and storage group.

use serde::Serialize;
use topology::{ClusterState, GroupId, SlotSet};

use crate::{Snapshot, announcements, names};

/// The list of slot ranges, as `--json` prints it.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Report {
    /// Ranges of slots with the same owner, in ascending order and covering all slots.
    pub ranges: Vec<Range>,
    pub assigned: usize,
    pub unassigned: usize,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Range {
    pub first: u16,
    pub last: u16,
    #[serde(flatten)]
    pub owner: Owner,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Owner {
    pub state: State,
    /// The group that stores the keys of the slots.
    pub group: Option<GroupId>,
    /// The name of the storage node that leads the group.
    pub leader: Option<String>,
    /// The address of the proxy that is announced as the master of the slots.
    pub proxy: Option<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    Served,
    /// The slots have a master, but their group has no leader.
    Unled,
    /// No proxy is announced as the master of the slots.
    #[default]
    Unassigned,
}

impl Report {
    pub fn of(snapshot: &Snapshot) -> Self {
        let mut ranges: Vec<Range> = Vec::new();
        for (number, owner) in (0..).zip(owners(snapshot)) {
            match ranges.last_mut() {
                Some(range) if range.owner == owner => range.last = number,
                _ => ranges.push(Range { first: number, last: number, owner }),
            }
        }
        let unassigned = ranges.iter().filter(|range| range.owner.state == State::Unassigned);
        let unassigned = unassigned.map(Range::slot_count).sum();
        Self { ranges, assigned: SlotSet::all().len() - unassigned, unassigned }
    }
}

impl Range {
    pub fn slot_count(&self) -> usize {
        usize::from(self.last - self.first) + 1
    }
}

/// Returns the proxy, group and state of every slot, indexed by slot number.
fn owners(snapshot: &Snapshot) -> Vec<Owner> {
    let state = &snapshot.state;
    let mut owners = vec![Owner::default(); SlotSet::all().len()];
    for (&id, group) in &state.groups {
        let leader = snapshot.leaders.get(&id).map(|&store| names::store(state, store));
        for slot in group.slots.iter() {
            let owner = &mut owners[usize::from(slot.number())];
            (owner.group, owner.leader) = (Some(id), leader.clone());
        }
    }
    for (id, announced) in announcements::all(state) {
        let address = names::proxy(state, &id);
        for slot in announced.slots.iter() {
            let owner = &mut owners[usize::from(slot.number())];
            owner.state = if owner.leader.is_some() { State::Served } else { State::Unled };
            owner.proxy = Some(address.clone());
        }
    }
    owners
}

/// Returns the address of the proxy that is announced as the master of most of a group's slots.
pub(super) fn front(state: &ClusterState, group: GroupId) -> Option<String> {
    let slots = &state.groups.get(&group)?.slots;
    let announcements = announcements::all(state);
    let shares = announcements.iter().map(|(id, announced)| (announced.slots.intersection(slots).len(), id));
    let (_, id) =
        shares.filter(|(share, _)| *share > 0).max_by_key(|(share, id)| (*share, std::cmp::Reverse(*id)))?;
    Some(names::proxy(state, id))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use topology::{FORMAT, Group, Proxy, ProxyId, Slot, StoreId};

    use super::*;

    #[test]
    fn ranges_are_maximal_and_cover_all_slots() {
        let some = |first: u16, last: u16| SlotSet::from_slots((first..=last).filter_map(Slot::new));
        let proxy = Proxy {
            announce_host: "h".to_owned(),
            announce_port: 7000,
            slots: some(0, 119),
            live: true,
            ..Proxy::default()
        };
        let state = ClusterState {
            format: FORMAT,
            groups: BTreeMap::from([
                (GroupId(1), Group::of(some(0, 99))),
                (GroupId(2), Group::of(some(100, 16383))),
            ]),
            proxies: BTreeMap::from([(ProxyId::of_address("h", 7000), proxy)]),
            ..ClusterState::default()
        };
        let report = Report::of(&Snapshot { state, leaders: BTreeMap::from([(GroupId(1), StoreId(4))]) });
        let seen: Vec<_> = report.ranges.iter().map(|r| (r.first, r.last, r.owner.state)).collect();
        let expected = [(0, 99, State::Served), (100, 119, State::Unled), (120, 16383, State::Unassigned)];
        assert_eq!(seen, expected);
        assert_eq!((report.assigned, report.unassigned), (120, 16264));
        let owner = &report.ranges[0].owner;
        assert_eq!((owner.leader.as_deref(), owner.proxy.as_deref()), (Some("4"), Some("h:7000")));
        assert_eq!(report.ranges[2].owner.group, Some(GroupId(2)), "its keys are kept");
    }
}
