//! The checks in which replicas are compared, and the replicas that were renewed because of damage (ADR 66).

use serde::{Deserialize, Serialize};

use crate::{ClusterState, Feature, GroupId, Refused, Replica, ReplicaId, StoreId};

/// The reason for which a replica is renewed after a check.
pub const DIFFERS: &str = "its data differs from that of the other replicas";

/// The damage of a replica whose files are the last copy of some writes. Only an operator has it rebuilt.
pub const HAS_LOST_WRITES: &str = "it has committed writes that its leader lacks";

/// One comparison of all replicas.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// The number of the check, counted from 1.
    pub number: u64,
    /// The time of its beginning, in Unix milliseconds.
    pub time_ms: u64,
    /// True if an operator waits for it, so that no rate limits it.
    pub is_urgent: bool,
}

/// The renewal of a damaged replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repair {
    pub group: GroupId,
    pub old: Replica,
    pub reason: String,
    /// The number of the latest check at that time.
    pub check: u64,
}

/// The cluster's record of checks and repairs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Integrity {
    /// The latest check, and the latest in which all replicas were equal.
    pub check: Check,
    pub passed: Check,
    /// The last repair of each group on each store. It allows that store to set the old files aside.
    pub repairs: Vec<Repair>,
    /// The number of all repairs.
    pub repair_count: u64,
}

impl Integrity {
    pub fn is_unused(&self) -> bool {
        *self == Self::default()
    }

    pub fn repair_of(&self, group: GroupId, store: StoreId) -> Option<&Repair> {
        self.repairs.iter().find(|repair| (repair.group, repair.old.store) == (group, store))
    }

    /// Returns the check that would begin at `time_ms`.
    pub fn next_check(&self, time_ms: u64, is_urgent: bool) -> Check {
        Check { number: self.check.number + 1, time_ms, is_urgent }
    }
}

/// Returns the digest that more than half of `members` have, given the known ones.
pub fn majority<D: PartialEq>(digests: &[D], members: usize) -> Option<&D> {
    digests.iter().find(|digest| 2 * digests.iter().filter(|other| other == digest).count() > members)
}

impl ClusterState {
    pub(crate) fn begin_check(&mut self, check: Check) -> Result<(), Refused> {
        if !self.allows(Feature::Integrity) {
            return Err(Refused::EarlierFormat);
        }
        if check.number > self.integrity.check.number {
            self.integrity.check = check;
        }
        Ok(())
    }

    pub(crate) fn renew_replica(
        &mut self,
        group: GroupId,
        old: ReplicaId,
        reason: &str,
    ) -> Result<(), Refused> {
        if !self.allows(Feature::Integrity) {
            return Err(Refused::EarlierFormat);
        }
        let mut replicas = self.groups.get_mut(&group).into_iter().flat_map(|group| &mut group.replicas);
        let Some(replica) = replicas.find(|replica| replica.id == old) else { return Ok(()) };
        let old = *replica;
        replica.id = ReplicaId(self.next_id);
        self.next_id += 1;
        let Integrity { check, repairs, repair_count, .. } = &mut self.integrity;
        repairs.retain(|it| {
            (it.group, it.old.store) != (group, old.store)
                && self.stores.get(&it.old.store).is_some_and(|node| !node.gone)
        });
        repairs.push(Repair { group, old, reason: reason.to_owned(), check: check.number });
        *repair_count += 1;
        Ok(())
    }
}
