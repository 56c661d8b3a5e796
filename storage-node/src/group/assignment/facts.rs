//! The facts about the cluster by which a leader executes commands (ADR 79). They come from meta or from the group's
//! log, and have no default.
//!
//! ```text
//! FF 13  →  `Facts` as JSON
//! ```

use std::collections::BTreeMap;

use datatypes::System;
use serde::{Deserialize, Serialize};
use topology::{Classes, ClusterState, Format, GroupId, SLOT_COUNT, Settings, SlotSet, moves::Move};

use crate::group::{
    loans::Directory,
    store::{effects::EffectsBuilder, state::GroupState},
    view::ClusterFacts,
};

const KEY: &[u8] = &System::Facts.prefix();

/// The part of one version of the cluster state that a group's leader needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Facts {
    pub version: u64,
    pub cluster_id: String,
    /// The format in which the cluster writes logs and state.
    pub format: Format,
    pub settings: Settings,
    /// The classes of keyspace events to publish.
    pub notifications: Classes,
    pub directory: Directory,
    pub addresses: Addresses,
    /// True if a listed move has the group as its source or target.
    pub has_moves: bool,
    /// The group's move that meta has started.
    pub started_move: Option<Move>,
}

/// The places at which the storage nodes and the groups are reached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    /// The address of each store that is not gone, by its id.
    pub stores: BTreeMap<u64, String>,
    /// The store ids and addresses of each group's replicas.
    pub groups: BTreeMap<GroupId, Vec<(u64, String)>>,
}

/// A move that meta has started, with the way to its target.
#[derive(Debug, Clone)]
pub struct StartedMove {
    pub listed: Move,
    /// The store ids and addresses of the target's replicas.
    pub target_nodes: Vec<(u64, String)>,
}

impl StartedMove {
    pub fn of(facts: &Facts) -> Option<Self> {
        let listed = facts.started_move.clone()?;
        Some(Self { target_nodes: facts.addresses.groups.get(&listed.target)?.clone(), listed })
    }
}

impl Addresses {
    pub fn of(state: &ClusterState) -> Self {
        let present = state.stores.iter().filter(|(_, node)| !node.gone);
        let place = |replica: &topology::Replica| {
            Some((replica.store.0, state.stores.get(&replica.store)?.rpc_addr.clone()))
        };
        let places = |group: &topology::Group| {
            Vec::from_iter(group.replicas.iter().chain(&group.leaving).filter_map(place))
        };
        Self {
            stores: present.map(|(id, node)| (id.0, node.rpc_addr.clone())).collect(),
            groups: state.groups.iter().map(|(id, group)| (*id, places(group))).collect(),
        }
    }
}

impl Facts {
    pub fn of(state: &ClusterState, group: GroupId) -> Self {
        Self {
            version: state.version.0,
            cluster_id: state.cluster_id.clone(),
            format: Format(state.format),
            settings: state.settings,
            notifications: state.notifications,
            directory: Directory {
                groups: state.groups.iter().map(|(id, group)| (*id, group.slots.clone())).collect(),
                started_moves: state.moves.started().cloned().collect(),
                next_id: state.next_id,
            },
            addresses: Addresses::of(state),
            has_moves: state.moves.involve(group),
            started_move: state.moves.started_of(group).cloned(),
        }
    }

    #[inline]
    pub fn for_views(&self) -> ClusterFacts {
        ClusterFacts {
            format: self.format,
            event_classes: self.notifications,
            is_bounded: self.settings.maxmemory > 0,
            has_started_move: self.started_move.is_some(),
        }
    }

    /// Returns the facts in the applied state, or `None` if it has no readable ones, which meta must then replace.
    pub fn applied(state: &GroupState) -> anyhow::Result<Option<Self>> {
        Ok(state.get(KEY)?.and_then(|stored| serde_json::from_slice(&stored).ok()))
    }

    /// Adds the facts to an entry.
    pub(in crate::group) fn log(&self, effects: &mut EffectsBuilder) {
        effects.put(KEY, &serde_json::to_vec(self).expect("facts serialize to JSON"));
    }

    /// Returns true if `other` differs at most by a later version, and so need not be logged.
    pub fn stand_for(&self, other: &Self) -> bool {
        self.version <= other.version && *self == Self { version: self.version, ..other.clone() }
    }

    /// Returns the bytes of `maxmemory` that fall to these slots if all are equally full, or `None` without a bound.
    pub fn even_share(&self, slots: &SlotSet) -> Option<u64> {
        let share = || u128::from(self.settings.maxmemory) * slots.len() as u128 / u128::from(SLOT_COUNT);
        (self.settings.maxmemory > 0).then(|| share() as u64)
    }
}
