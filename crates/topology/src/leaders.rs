//! The preferences by which a group's leader hands over to another replica (ADR 70). They never affect an election.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{ClusterState, Refused, Replica, ReplicaId, StoreId};

/// The places where leaders should be, the strongest preference first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaderPlaces {
    pub hand_over: Option<HandOver>,
    /// The zone that an operator has named; empty if there is none.
    pub zone: String,
    /// The replicas that are much further from a majority than another of their group.
    pub distant: BTreeSet<ReplicaId>,
}

/// An operator's request that a storage node leads all its groups, or none, for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandOver {
    pub store: StoreId,
    pub should_lead: bool,
    /// The time of the request, in Unix milliseconds.
    pub time_ms: u64,
}

/// The time for which a request holds, in milliseconds.
const HAND_OVER_MS: u64 = 5 * 60_000;

impl LeaderPlaces {
    pub fn is_unused(&self) -> bool {
        *self == Self::default()
    }
}

impl ClusterState {
    /// Returns a value that is lower for a replica that should rather lead at this Unix time.
    pub fn leader_rank(&self, replica: &Replica, now_ms: u64) -> [bool; 3] {
        let LeaderPlaces { hand_over, zone, distant } = &self.leader_places;
        let request = hand_over.filter(|request| request.time_ms.abs_diff(now_ms) < HAND_OVER_MS);
        [
            request.is_some_and(|request| (request.store == replica.store) != request.should_lead),
            !zone.is_empty() && self.stores.get(&replica.store).is_none_or(|node| node.zone != *zone),
            distant.contains(&replica.id),
        ]
    }

    pub(crate) fn set_leader_zone(&mut self, zone: &str) -> Result<(), Refused> {
        let named =
            self.present_stores().map(|id| self.stores[&id].zone.as_str()).filter(|zone| !zone.is_empty());
        let zones: BTreeSet<&str> = named.collect();
        if !zone.is_empty() && !zones.contains(zone) {
            return Err(if zones.is_empty() {
                Refused::NoZones
            } else {
                Refused::UnknownZone(Vec::from_iter(zones).join(", "))
            });
        }
        (self.leader_places.zone, self.leader_places.hand_over) = (zone.to_owned(), None);
        Ok(())
    }
}
