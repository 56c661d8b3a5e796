//! `ClusterState`: the state that meta's Raft group replicates and every other process caches.
//!
//! It holds only durable facts: which nodes exist, which group stores a slot's keys ([`Group::slots`]), and
//! which proxy is announced as its master ([`Proxy::slots`]). These two slot maps are independent: CLUSTER
//! commands change the second, and no key moves. Leaders, lag and load are not replicated and are sent
//! separately.
//!
//! The state is serialised as JSON so that neighbouring versions understand each other: unknown fields are
//! ignored, and new ones have defaults. Anything that an older version would misread is gated by
//! [`ClusterState::format`].

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    Backups, Classes, FORMAT, Feature, Format, GroupId, LeaderPlaces, Namespaces, ProxyDetails, ProxyId,
    ReplicaId, Settings, Slot, SlotSet, Spread, StoreId, Users, Version, first_format::DetachedSlots,
    integrity::Integrity, moves::Moves, proxies::Configuration,
};

/// The replicated state of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterState {
    /// The state's version, incremented by each command that changes it.
    pub version: Version,
    /// The cluster's random id; empty until the cluster is initialised.
    pub cluster_id: String,
    /// The data format that the cluster writes. It is raised once every process reports that it can read a
    /// newer one.
    #[serde(default)]
    pub format: u32,
    /// The stored value of [`Self::earlier_format`], once the format allows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgraded_from: Option<u32>,
    /// The format in which the cluster was created, if that records it. Defaults that are only for new clusters follow it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_in: Option<u32>,
    /// The next id to allocate. Groups, replicas, moves and realms share this counter, and ids are never reused.
    #[serde(default)]
    pub next_id: u64,
    /// The desired number of replicas for each group.
    #[serde(default)]
    pub replication: u32,
    #[serde(default)]
    pub stores: BTreeMap<StoreId, StorageNode>,
    #[serde(default)]
    pub groups: BTreeMap<GroupId, Group>,
    #[serde(default)]
    pub proxies: BTreeMap<ProxyId, Proxy>,
    /// The cluster epoch that CLUSTER INFO reports as `cluster_current_epoch`.
    #[serde(default)]
    pub current_epoch: u64,
    /// True once a command has assigned slots to proxies, which turns automatic slot balancing off.
    #[serde(default)]
    pub slots_by_hand: bool,
    /// True if automatic assignment gives all slots to one proxy, instead of sharing them evenly.
    #[serde(default, skip_serializing_if = "is_false")]
    pub one_master: bool,
    /// The facts by which automatic assignment puts slots near their keys; `None` unless an operator has chosen that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spread: Option<Spread>,
    /// The target proxy of each slot that is moving between groups. Used in format 0 only.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub moving: BTreeMap<u16, ProxyId>,
    /// The rules that say which keys are namespaces.
    #[serde(default)]
    pub namespaces: Namespaces,
    /// A bounded set of the node ids that CLUSTER FORGET or RESET removed and that were not met again.
    #[serde(default)]
    pub forgotten: BTreeSet<ProxyId>,
    /// The cluster's ACL users.
    #[serde(default)]
    pub users: Users,
    /// The enabled classes of keyspace notifications.
    #[serde(default)]
    pub notifications: Classes,
    /// The backup policy, and the copy that is running.
    #[serde(default, skip_serializing_if = "Backups::is_unused")]
    pub backups: Backups,
    #[serde(default, skip_serializing_if = "Settings::is_default")]
    pub settings: Settings,
    #[serde(default, skip_serializing_if = "Moves::is_unused")]
    pub moves: Moves,
    #[serde(default, skip_serializing_if = "Integrity::is_unused")]
    pub integrity: Integrity,
    /// The newest configuration of the proxies that share one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_configuration: Option<Configuration>,
    /// The values that CONFIG SET has given to the parameters of all proxies, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "LeaderPlaces::is_unused")]
    pub leader_places: LeaderPlaces,
}

impl Default for ClusterState {
    /// Returns an empty state in the newest format.
    fn default() -> Self {
        Self {
            integrity: Integrity::default(),
            shared_configuration: None,
            parameters: BTreeMap::new(),
            leader_places: LeaderPlaces::default(),
            version: Version::default(),
            cluster_id: String::new(),
            format: FORMAT,
            upgraded_from: None,
            created_in: None,
            next_id: 0,
            replication: 0,
            stores: BTreeMap::new(),
            groups: BTreeMap::new(),
            proxies: BTreeMap::new(),
            current_epoch: 0,
            slots_by_hand: false,
            one_master: false,
            spread: None,
            moving: BTreeMap::new(),
            namespaces: Namespaces::default(),
            forgotten: BTreeSet::new(),
            users: Users::default(),
            notifications: Classes::default(),
            backups: Backups::default(),
            settings: Settings::default(),
            moves: Moves::default(),
        }
    }
}

/// A registered storage node (one data directory).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StorageNode {
    /// The node's stable name. The same name with a new `StoreId` means that the data directory was replaced.
    pub name: String,
    /// The host:port of the node's gRPC listener.
    pub rpc_addr: String,
    /// True if the node's data was given up or the node was removed, so that its replicas must be replaced.
    #[serde(default)]
    pub gone: bool,
    /// True if an operator removed the node, which then cannot rejoin with this data directory.
    #[serde(default, skip_serializing_if = "is_false")]
    pub removed: bool,
    /// True while the node's replicas are being moved to other nodes so that it can be removed.
    #[serde(default, skip_serializing_if = "is_false")]
    pub draining: bool,
    /// The earlier store with the same name, whose data groups may still need. Until that store is gone, this
    /// one holds no replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<StoreId>,
    /// The node's last recorded start, by which meta recognises an older copy of the data directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<Start>,
    /// The rack, room or availability zone that the node is in; empty if it names none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub zone: String,
}

/// The lifecycle phase of a storage node. It is derived from the flags of [`StorageNode`], which are the
/// serialised form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StorePhase {
    /// The node started with a new data directory, and waits until the given store is back or given up.
    Waiting(StoreId),
    /// The node holds replicas or may get some.
    Active,
    /// The node's replicas are being moved to other nodes.
    Draining,
    /// The node's data was declared lost. The node can rejoin as a new store.
    GivenUp,
    /// An operator removed the node, which cannot rejoin with this data directory.
    Removed,
}

impl StorageNode {
    /// Returns the node's lifecycle phase.
    pub fn phase(&self) -> StorePhase {
        match self {
            Self { gone: true, removed: true, .. } => StorePhase::Removed,
            Self { gone: true, .. } => StorePhase::GivenUp,
            Self { waits_for: Some(other), .. } => StorePhase::Waiting(*other),
            Self { draining: true, .. } => StorePhase::Draining,
            _ => StorePhase::Active,
        }
    }

    /// Returns true if the node may hold replicas: it is active or draining.
    pub fn is_member(&self) -> bool {
        matches!(self.phase(), StorePhase::Active | StorePhase::Draining)
    }
}

/// A record of one start of a storage node, kept both in its data directory and in meta.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Start {
    /// The number of times that the node has started from this directory.
    pub number: u64,
    /// A random id that distinguishes the starts of two copies of a directory. In meta, 0 means that any next
    /// start is accepted.
    pub id: u64,
    /// The random id of the previous start.
    #[serde(default)]
    pub previous: u64,
}

/// A Raft group, with the slots whose keys it stores.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Group {
    pub slots: SlotSet,
    /// The desired replicas. The group's leader changes its Raft membership to match this list.
    pub replicas: Vec<Replica>,
    /// True once the group has had a leader. Before that, the first replica's store initialises the Raft
    /// membership from `replicas`; afterwards, a replica without data waits to be added.
    #[serde(default)]
    pub formed: bool,
    /// The replicas that were replaced or removed but may still be members of the Raft group.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leaving: Vec<Replica>,
    /// The replicas that have left the Raft group and that their stores have yet to delete.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left: Vec<Replica>,
    /// True once a move has left the group without slots. It only answers resent batches, and is then removed.
    #[serde(default, skip_serializing_if = "is_false")]
    pub retired: bool,
    /// The rough load of the group's leader in percent of a core, by which leaders are balanced.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub load_percent: u32,
    /// The slots that the group no longer serves but may hold keys of. Used in format 0 only.
    #[serde(flatten)]
    pub detached: DetachedSlots,
}

fn is_zero(value: &u32) -> bool {
    *value == 0
}

fn is_false(value: &bool) -> bool {
    !value
}

impl Group {
    /// Returns a group that stores `slots` and has no replicas yet.
    pub fn of(slots: SlotSet) -> Self {
        Self { slots, ..Self::default() }
    }

    /// Returns the desired voters among `replicas`, which are in the order they were added. While a group is
    /// below its replication factor with an even count, the newest non-voter stays a learner: an even number
    /// of voters tolerates no more failures but needs a larger quorum. No current voter is demoted.
    pub fn voters(
        replicas: &[ReplicaId],
        replication: usize,
        voting: &BTreeSet<ReplicaId>,
    ) -> BTreeSet<ReplicaId> {
        let mut voters: BTreeSet<ReplicaId> = replicas.iter().copied().collect();
        if replicas.len().is_multiple_of(2)
            && replicas.len() < replication
            && let Some(last) = replicas.iter().rev().find(|id| !voting.contains(id))
        {
            voters.remove(last);
        }
        voters
    }

    /// Returns true if the store holds a replica of the group, including one that is leaving or not yet
    /// deleted.
    pub fn is_on(&self, store: StoreId) -> bool {
        self.replicas.iter().chain(&self.leaving).chain(&self.left).any(|replica| replica.store == store)
    }
}

/// A desired member of a group: a replica id and the store that hosts it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    pub id: ReplicaId,
    pub store: StoreId,
}

/// A proxy, which clients see as one node of a Redis Cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Proxy {
    pub announce_host: String,
    pub announce_port: u16,
    /// The host name announced to clients; empty if there is none.
    #[serde(default)]
    pub announce_hostname: String,
    /// The slots assigned to this proxy. While it is dead, another proxy is announced for them.
    #[serde(default)]
    pub slots: SlotSet,
    /// The groups whose slots the proxy is the master of. Used in format 0 only.
    #[serde(default)]
    pub fronts: Vec<GroupId>,
    /// The master of which this proxy is announced as a replica; `None` if it is a master itself.
    #[serde(default)]
    pub master_id: Option<ProxyId>,
    #[serde(default)]
    pub config_epoch: u64,
    /// True while the proxy holds a lease from meta.
    #[serde(default)]
    pub live: bool,
    /// The random id of the proxy process that registered last. Heartbeats from older processes are ignored.
    #[serde(default)]
    pub incarnation: u64,
    /// The proxy's realm: proxies with the same number know each other. Proxies start in realm 0 unless slots
    /// are set up manually.
    #[serde(default)]
    pub realm: u64,
    /// The node id that clients see since the proxy's last CLUSTER RESET HARD.
    #[serde(default)]
    pub alias: Option<ProxyId>,
    /// True if the proxy's master was chosen with CLUSTER REPLICATE.
    #[serde(default)]
    pub pinned: bool,
    /// The target node of each slot marked with CLUSTER SETSLOT … MIGRATING.
    #[serde(default)]
    pub migrating: BTreeMap<u16, ProxyId>,
    /// The source node of each slot marked with CLUSTER SETSLOT … IMPORTING.
    #[serde(default)]
    pub importing: BTreeMap<u16, ProxyId>,
    #[serde(default, skip_serializing_if = "has_no_details")]
    pub details: ProxyDetails,
    /// The configuration at the proxy's last start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub configuration: Option<Configuration>,
    /// True once the process has begun to stop, so that clients are sent elsewhere.
    #[serde(default, skip_serializing_if = "is_false")]
    pub stopping: bool,
}

fn has_no_details(details: &ProxyDetails) -> bool {
    *details == ProxyDetails::default()
}

impl ClusterState {
    /// Returns true if every process of the cluster can read what the feature needs.
    pub fn allows(&self, feature: Feature) -> bool {
        Format(self.format).allows(feature)
    }

    /// Returns true if the cluster was stored in a format in which it cannot serve clients, and has not been raised yet.
    pub fn is_too_old(&self) -> bool {
        self.format < crate::OLDEST_FORMAT
    }

    /// Returns the cluster's last format without [`Feature::UpgradedFrom`], or `None` if it never had one. Defaults that
    /// differ between the releases of those formats follow it.
    pub fn earlier_format(&self) -> Option<u32> {
        if self.allows(Feature::UpgradedFrom) { self.upgraded_from } else { Some(self.format) }
    }

    /// Returns the group that stores the keys of `slot`.
    pub fn owner(&self, slot: Slot) -> Option<GroupId> {
        self.groups.iter().find(|(_, g)| g.slots.contains(slot)).map(|(&id, _)| id)
    }

    /// Returns the groups that store any of `slots`, sorted by id.
    pub fn groups_of(&self, slots: &SlotSet) -> Vec<GroupId> {
        self.groups.iter().filter(|(_, group)| group.slots.intersects(slots)).map(|(&id, _)| id).collect()
    }
}
