//! Summarises the cluster's state.

use std::collections::BTreeMap;

use serde::Serialize;
use topology::{ClusterState, Group, Replica, SlotSet};

use super::nodes::MetaNode;
use crate::{Health, Overview, Snapshot, announcements, names, processes, regions::RegionRow};

/// The build of one process. It is null if the process is down.
#[derive(Debug, Serialize)]
pub struct Process {
    pub role: &'static str,
    pub name: String,
    pub version: Option<String>,
    pub commit: Option<String>,
}

/// The cluster's status, as `--json` prints it. `state` is meta's complete `topology::ClusterState`.
#[derive(Debug, Serialize)]
pub struct Report<'a> {
    pub summary: Summary,
    pub meta: Vec<MetaNode>,
    /// The store id of each group's leader, by group id.
    pub leaders: BTreeMap<String, String>,
    pub processes: Vec<Process>,
    pub state: &'a ClusterState,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Summary {
    pub cluster_id: String,
    pub version: u64,
    /// `ok` if every key can currently be read and written, or else `fail`.
    pub cluster_state: &'static str,
    pub slots: Slots,
    pub meta: Meta,
    pub storage: Storage,
    pub groups: Groups,
    pub proxies: Proxies,
    pub size: Size,
    /// The number of groups that each storage node leads, by node name.
    pub leads: BTreeMap<String, usize>,
    /// The cluster's place as a standby; left out if it is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub standby: Option<Standby>,
    /// The standbys and earlier origins that the cluster remembers; left out if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub regions: Vec<RegionRow>,
    /// An obsolete list that is always empty, kept so that the JSON does not change.
    pub moving: [(); 0],
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Standby {
    pub origin: String,
    /// The age of its copy; null while it has no complete one.
    pub lag_ms: Option<u64>,
    pub follows: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Slots {
    /// The number of slots that have a proxy as their master.
    pub assigned: usize,
    pub unassigned: usize,
    /// The number of slots whose master is live and whose group has a leader with a majority.
    pub served: usize,
    /// An obsolete slot count that is always 0, kept so that the JSON does not change.
    #[serde(rename = "parked")]
    pub detached: usize,
    /// An obsolete slot count that is always 0, kept so that the JSON does not change.
    pub moving: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Meta {
    pub leader: Option<u64>,
    pub term: u64,
    pub voters: usize,
    pub learners: usize,
    /// The number of meta's voters that replied to a direct query.
    pub reachable: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Storage {
    pub present: usize,
    /// The number of storage nodes that were removed or whose data was given up.
    pub gone: usize,
    /// The number of storage nodes that started with a different data directory and wait to replace the old
    /// one.
    pub waiting: usize,
    /// The number of storage nodes that are up; `None` if meta reports no health.
    pub connected: Option<usize>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Groups {
    pub total: usize,
    /// The number of groups that have a leader and a working majority.
    pub led: usize,
    /// The number of groups that have all their replicas on storage nodes that are up.
    pub complete: usize,
    /// The number of groups that refuse clients because a restore has not finished.
    pub loading: usize,
    pub replication: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Proxies {
    pub total: usize,
    pub live: usize,
    /// The number of live proxies that own slots.
    pub masters: usize,
    pub replicas: usize,
    /// The number of realms: separate sets of live proxies that know each other. A healthy cluster has one.
    pub realms: usize,
}

/// The sizes of the data and of the disks. A figure is null unless every group or every node that is up reports it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Size {
    pub keys: Option<u64>,
    /// The stored bytes of the keys, each counted once.
    pub data_bytes: Option<u64>,
    /// The bytes of all databases and logs.
    pub disk_used_bytes: Option<u64>,
    /// The free and the total bytes of the disk with the least room.
    pub disk_free_bytes: Option<u64>,
    pub disk_total_bytes: Option<u64>,
}

impl Summary {
    /// Returns true if every key can currently be read and written.
    pub fn is_ok(&self) -> bool {
        self.cluster_state == "ok"
    }

    /// Returns true if every key can be used, and no process and no replica is missing.
    pub fn is_whole(&self) -> bool {
        let Self { meta, storage, groups, proxies, .. } = self;
        let has_meta = meta.leader.is_some() && meta.reachable == meta.voters;
        let has_stores = storage.connected == Some(storage.present) && groups.led == groups.total;
        self.is_ok() && has_meta && has_stores && proxies.live == proxies.total
    }

    /// Returns the cluster's part among the regions, in words.
    pub fn role(&self) -> String {
        let urls = |relation: &str| {
            names::list(self.regions.iter().filter(|it| it.relation == relation).map(|it| it.url.clone()))
        };
        let has = |relation: &str| self.regions.iter().any(|it| it.relation == relation);
        match &self.standby {
            Some(standby) => format!("standby of {}", standby.origin),
            None if has("successor") => format!("fenced by {}", urls("successor")),
            None if has("standby") => format!("origin of the standby {}", urls("standby")),
            None => "takes writes, without a standby".to_owned(),
        }
    }

    /// Returns true if a standby does not follow, or if the regions need an operator for another reason.
    pub fn has_region_problem(&self) -> bool {
        self.standby.as_ref().is_some_and(|standby| !standby.follows) || self.regions.iter().any(|it| !it.ok)
    }

    pub fn of(seen: &Overview) -> Self {
        let state = &seen.snapshot.state;
        let slots = slots(seen);
        let proxies = proxies(state);
        let groups = groups(seen);
        let whole = slots.served == SlotSet::all().len() && proxies.realms == 1 && groups.loading == 0;
        Self {
            cluster_id: state.cluster_id.clone(),
            version: state.version.0,
            cluster_state: if whole { "ok" } else { "fail" },
            slots,
            meta: meta(seen),
            storage: storage(seen),
            groups,
            proxies,
            size: size(seen),
            leads: leads(&seen.snapshot),
            standby: standby(seen),
            regions: seen.health.iter().flat_map(|health| health.regions(state)).map(RegionRow::of).collect(),
            moving: [],
        }
    }
}

fn standby(seen: &Overview) -> Option<Standby> {
    let report = seen.health.as_ref()?.import(&seen.snapshot.state).filter(|report| report.is_standby)?;
    Some(Standby { origin: report.origin.clone(), lag_ms: report.lag_ms, follows: !report.has_problem() })
}

fn size(seen: &Overview) -> Size {
    let Some(health) = &seen.health else { return Size::default() };
    let leaders = || seen.snapshot.state.groups.keys().map(|&group| health.leader_of(group));
    let disks = || health.stores.values().filter(|store| store.is_up() && store.disk_total_bytes > 0);
    let fullest = disks().min_by_key(|store| store.disk_free_bytes);
    Size {
        keys: leaders().map(|leader| Some(leader?.keys)).sum(),
        data_bytes: leaders().map(|leader| leader?.data_bytes).sum(),
        disk_used_bytes: disks().map(|store| Some(store.disk_used_bytes).filter(|&bytes| bytes > 0)).sum(),
        disk_free_bytes: fullest.map(|store| store.disk_free_bytes),
        disk_total_bytes: fullest.map(|store| store.disk_total_bytes),
    }
}

fn slots(seen: &Overview) -> Slots {
    let state = &seen.snapshot.state;
    let led = state.groups.iter().filter(|(id, _)| seen.is_served(**id));
    let led = SlotSet::union_of(led.map(|(_, group)| &group.slots));
    let assigned = announcements::assigned(state);
    Slots {
        assigned: assigned.len(),
        unassigned: SlotSet::all().len() - assigned.len(),
        served: announcements::reachable(state).intersection(&led).len(),
        detached: 0,
        moving: 0,
    }
}

fn meta(seen: &Overview) -> Meta {
    let members = &seen.members;
    let voters = members.voters().count();
    Meta {
        leader: members.leader,
        term: members.term,
        voters,
        learners: members.members.len() - voters,
        reachable: members.voters().filter(|voter| seen.reached(&voter.address)).count(),
    }
}

fn storage(seen: &Overview) -> Storage {
    let state = &seen.snapshot.state;
    let present = state.present_stores().count();
    let connected = |health: &Health| state.present_stores().filter(|id| health.is_up(*id)).count();
    Storage {
        present,
        gone: state.stores.values().filter(|node| node.gone).count(),
        waiting: state.stores.values().filter(|node| node.waits_for.is_some()).count(),
        connected: seen.health.as_ref().map(connected),
    }
}

fn groups(seen: &Overview) -> Groups {
    let state = &seen.snapshot.state;
    let is_there = |replica: &&Replica| {
        let is_gone = state.stores.get(&replica.store).is_none_or(|node| node.gone);
        !is_gone && seen.is_up(replica.store) != Some(false)
    };
    let complete =
        |group: &&Group| group.replicas.iter().filter(is_there).count() >= state.replication as usize;
    Groups {
        total: state.groups.len(),
        led: state.groups.keys().filter(|id| seen.is_served(**id)).count(),
        complete: state.groups.values().filter(complete).count(),
        loading: seen.health.as_ref().map_or(0, |health| health.loading().len()),
        replication: state.replication,
    }
}

fn proxies(state: &ClusterState) -> Proxies {
    let announcements = announcements::all(state);
    let live = || state.live_proxies();
    let mut realms: Vec<u64> = live().map(|(_, proxy)| proxy.realm).collect();
    realms.sort_unstable();
    realms.dedup();
    Proxies {
        total: state.proxies.len(),
        live: live().count(),
        masters: live().filter(|(id, _)| !announcements[*id].slots.is_empty()).count(),
        replicas: live().filter(|(id, _)| announcements[*id].master.is_some()).count(),
        realms: realms.len(),
    }
}

fn leads(snapshot: &Snapshot) -> BTreeMap<String, usize> {
    let mut leads = BTreeMap::new();
    for &store in snapshot.leaders.values() {
        *leads.entry(names::store(&snapshot.state, store)).or_default() += 1;
    }
    leads
}

impl<'a> Report<'a> {
    pub fn of(seen: &'a Overview) -> Self {
        let leaders = seen.snapshot.leaders.iter();
        let processes = processes::all(&seen.metas, Some(&seen.snapshot.state), seen.health.as_ref());
        let processes = processes.into_iter().map(|process| Process {
            role: process.role,
            name: process.name,
            version: process.info.map(|info| info.version.clone()),
            commit: process.info.map(|info| info.commit.clone()),
        });
        Self {
            processes: processes.collect(),
            summary: Summary::of(seen),
            meta: MetaNode::all(seen),
            leaders: leaders.map(|(group, store)| (group.to_string(), store.to_string())).collect(),
            state: &seen.snapshot.state,
        }
    }
}
