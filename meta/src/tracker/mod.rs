//! The leader's record of heartbeats: which nodes are alive, which topology version each proxy uses, when
//! each lease ends, and which store leads each group. This state is not replicated and is reset whenever this
//! node becomes the leader. The current time is passed in as a parameter.
//!
//! Proxy leases are safe for these reasons:
//! - A proxy counts its lease from when it *sent* a heartbeat. Meta counts from when that heartbeat *arrived*
//!   and adds a margin for clock drift, so the lease never ends earlier for meta than for the proxy.
//! - A lease is granted only if leadership was confirmed after that arrival. The next leader is therefore
//!   elected later, and it assumes that every live proxy holds a full lease from the start of its leadership.
//! - Only proxies that the cluster state lists as live get a lease, and none whose expiry is being proposed.
//!   Every valid lease therefore belongs to a proxy that the next leader finds live.

mod formats;
mod health;
mod integrity;
mod loads;
mod moves;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    time::Duration,
};

use health::HealthSample;
use proto::v1::{Heartbeat, LeaderHint, ReplicaReport, heartbeat::Node};
use tokio::time::Instant;
use topology::{
    ClusterState, GroupId, ProxyId, ReplicaId, StoreId, Version, namespace,
    reconcile::{LeaderReport, Observed},
};

use self::{loads::Loads, moves::Retired};

/// The sender of heartbeats: a store, or one process (incarnation) of a proxy.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Peer {
    Store(StoreId),
    Proxy(ProxyId, u64),
}

impl Peer {
    /// Returns the sender of a heartbeat, or `None` if the heartbeat has no valid node id.
    pub fn of(heartbeat: &Heartbeat) -> Option<Self> {
        match heartbeat.node.as_ref()? {
            Node::StoreId(id) => Some(Self::Store(StoreId(*id))),
            Node::ProxyId(id) => Some(Self::Proxy(ProxyId::parse(id)?, heartbeat.incarnation)),
        }
    }

    /// Returns true if this store or proxy process is registered and has not been replaced since.
    pub fn is_known(&self, state: &ClusterState) -> bool {
        match self {
            Self::Store(id) => state.stores.get(id).is_some_and(|node| !node.gone),
            Self::Proxy(id, incarnation) => {
                state.proxies.get(id).is_some_and(|p| p.incarnation == *incarnation)
            }
        }
    }
}

/// The changes that a heartbeat revealed, which decide the waiting tasks to wake.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct HeartbeatChanges {
    /// True if a node acknowledged a newer cluster state, or a group applied newer function libraries.
    pub acked: bool,
    /// True if the node was not known to be alive before, so that the reconciler may have work.
    pub liveness: bool,
    /// True if the leader or the membership of a group has changed.
    pub leaders: bool,
}

/// The time for which a storage node counts as running after it registers, even without heartbeats. It is
/// about to connect, or is waiting to replace another store and will register again.
const REGISTERED_FOR: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
struct TrackedStore {
    registered: Option<Instant>,
    heard: Option<Instant>,
    streams: usize,
    acked: Version,
    /// The newest data format that the storage node can read.
    format: u32,
    /// The ids of the replicas that run on this store.
    hosted: BTreeSet<ReplicaId>,
    /// The ids of this store's replicas that hold no data of their group yet.
    blank: BTreeSet<ReplicaId>,
    health: HealthSample,
    clone: Option<health::SeenClone>,
}

#[derive(Debug)]
struct TrackedProxy {
    heard: Option<Instant>,
    streams: usize,
    health: HealthSample,
    acked: Version,
    /// The newest data format that the proxy can read.
    format: u32,
    /// The latest time until which the proxy could believe that it holds a lease.
    lease_end: Instant,
    liveness: Liveness,
}

/// The state of a proxy process as the leader tracks it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Liveness {
    /// The cluster state did not list the proxy as live at the last check.
    Dead,
    /// The cluster state listed the proxy as live at the last check.
    Live,
    /// The expiry of the proxy's lease has been proposed and may commit at any time. The proxy gets no lease
    /// until the cluster state shows the expiry.
    Expiring,
}

pub(crate) struct Tracker {
    lease: Duration,
    silence: Duration,
    /// The time without a heartbeat after which a store's replicas are rebuilt on other stores.
    rebuild_after: Duration,
    /// The time at which this node's current leadership began.
    begun: Option<Instant>,
    stores: HashMap<StoreId, TrackedStore>,
    proxies: BTreeMap<(ProxyId, u64), TrackedProxy>,
    leaders: BTreeMap<GroupId, (LeaderReport, Instant)>,
    /// The newest version of the function libraries that any replica of each group has applied. That version
    /// is committed in the group, so no later command sees an older one.
    libraries: BTreeMap<GroupId, u64>,
    /// The newest data format that each meta node reads, by node id. Nodes that did not reply are missing.
    meta_formats: BTreeMap<u64, u32>,
    retired: Retired,
    loads: Loads,
}

impl Tracker {
    /// Creates an empty tracker. `lease` is the length of proxy leases; `silence` is the time without a
    /// heartbeat after which a store counts as unhealthy.
    pub fn new(lease: Duration, silence: Duration) -> Self {
        let (stores, proxies, leaders, libraries, meta_formats) = Default::default();
        let rebuild_after = Duration::MAX;
        let begun = None;
        Self {
            lease,
            silence,
            rebuild_after,
            begun,
            stores,
            proxies,
            leaders,
            libraries,
            meta_formats,
            retired: Retired::default(),
            loads: Loads::default(),
        }
    }

    /// Sets the time without a heartbeat after which a store's replicas are rebuilt elsewhere. The default is
    /// never.
    pub fn rebuilding_after(self, rebuild_after: Duration) -> Self {
        Self { rebuild_after, ..self }
    }

    pub fn lease(&self) -> Duration {
        self.lease
    }

    pub fn silence(&self) -> Duration {
        self.silence
    }

    /// Resets the tracker when this node becomes the leader. Assumes that every live proxy holds a lease from
    /// the previous leader.
    pub fn begin(&mut self, state: &ClusterState, now: Instant) {
        self.begun = Some(now);
        self.stores.clear();
        self.proxies.clear();
        self.leaders.clear();
        self.libraries.clear();
        self.meta_formats.clear();
        self.loads = Loads::default();
        self.sync(state, now);
    }

    /// Updates the tracked proxies from the cluster state. A proxy that has just become live gets one lease
    /// period to send a heartbeat.
    pub fn sync(&mut self, state: &ClusterState, now: Instant) {
        for (id, proxy) in state.live_proxies() {
            self.proxies.entry((id.clone(), proxy.incarnation)).or_insert_with(|| TrackedProxy::new(now));
        }
        let grace_end = now + with_margin(self.lease);
        for ((id, incarnation), track) in &mut self.proxies {
            if !is_live(state, id, *incarnation) {
                track.liveness = Liveness::Dead;
            } else if track.liveness == Liveness::Dead {
                track.liveness = Liveness::Live;
                track.lease_end = track.lease_end.max(grace_end);
            }
        }
        self.proxies.retain(|(id, incarnation), track| {
            let known = state.proxies.get(id).is_some_and(|p| p.incarnation == *incarnation);
            known || track.streams > 0 || track.lease_end > now
        });
    }

    pub fn connected(&mut self, peer: &Peer, now: Instant) {
        match peer {
            Peer::Store(id) => {
                self.stores.entry(*id).or_default().streams += 1;
            }
            Peer::Proxy(id, incarnation) => {
                let track =
                    self.proxies.entry((id.clone(), *incarnation)).or_insert_with(|| TrackedProxy::new(now));
                track.streams += 1;
            }
        }
    }

    pub fn disconnected(&mut self, peer: &Peer) {
        match peer {
            Peer::Store(id) => {
                if let Some(track) = self.stores.get_mut(id) {
                    track.streams = track.streams.saturating_sub(1);
                }
            }
            Peer::Proxy(id, incarnation) => {
                if let Some(track) = self.proxies.get_mut(&(id.clone(), *incarnation)) {
                    track.streams = track.streams.saturating_sub(1);
                }
            }
        }
    }

    /// Records that a store's process has just registered.
    pub fn registered(&mut self, store: StoreId, now: Instant) {
        self.stores.entry(store).or_default().registered = Some(now);
    }

    /// Returns true if the store has an open watch stream and a recent heartbeat.
    pub fn is_connected(&self, store: StoreId, now: Instant) -> bool {
        self.stores.get(&store).is_some_and(|track| track.streams > 0 && track.is_fresh(now, self.silence))
    }

    /// Returns true if the store's process is connected, or registered within the last few seconds.
    pub fn is_running(&self, store: StoreId, now: Instant) -> bool {
        let registered = self.stores.get(&store).and_then(|track| track.registered);
        registered.is_some_and(|at| now - at < REGISTERED_FOR) || self.is_connected(store, now)
    }

    /// Returns the stores without a recent heartbeat. A store that this leader has never heard from is timed
    /// from the start of the leadership.
    pub fn silent_stores(&self, state: &ClusterState, now: Instant) -> BTreeSet<StoreId> {
        self.unheard_for(self.silence, state, now)
    }

    fn unheard_for(&self, silence: Duration, state: &ClusterState, now: Instant) -> BTreeSet<StoreId> {
        let heard = |store: &StoreId| self.stores.get(store).and_then(|track| track.heard).or(self.begun);
        let is_silent = |store: &StoreId| heard(store).is_none_or(|heard| now - heard >= silence);
        state.present_stores().filter(is_silent).collect()
    }

    /// Returns the stores that have been silent for so long that their replicas should be rebuilt elsewhere.
    /// Returns none if more than a third of all stores are silent, which suggests a network fault or
    /// maintenance.
    fn long_silent_stores(&self, state: &ClusterState, now: Instant) -> BTreeSet<StoreId> {
        let silent = self.silent_stores(state, now).len();
        match 3 * silent > state.present_stores().count() {
            true => BTreeSet::new(),
            false => self.unheard_for(self.rebuild_after, state, now),
        }
    }

    /// Returns true if a process of this proxy other than `incarnation` is currently connected.
    pub fn is_taken(&self, proxy: &ProxyId, incarnation: u64, now: Instant) -> bool {
        let is_running = |track: &TrackedProxy| {
            track.streams > 0 && track.heard.is_some_and(|heard| now - heard < self.silence)
        };
        self.proxies
            .iter()
            .any(|((id, other), track)| id == proxy && *other != incarnation && is_running(track))
    }

    pub fn record_heartbeat(&mut self, peer: &Peer, heartbeat: &Heartbeat, now: Instant) -> HeartbeatChanges {
        match peer {
            Peer::Store(id) => self.record_store(*id, heartbeat, now),
            Peer::Proxy(id, incarnation) => self.record_proxy((id.clone(), *incarnation), heartbeat, now),
        }
    }

    fn record_store(&mut self, store: StoreId, heartbeat: &Heartbeat, now: Instant) -> HeartbeatChanges {
        let acked = Version(heartbeat.acked_version);
        let reports = &heartbeat.replicas;
        let track = self.stores.entry(store).or_default();
        track.format = heartbeat.format;
        let liveness = !track.is_fresh(now, self.silence);
        track.heard = Some(now);
        // Overwrite the acknowledged version even with a lower one, because a restarted process starts from
        // zero.
        let mut newer = acked > track.acked;
        track.acked = acked;
        track.hosted = reports.iter().map(|r| ReplicaId(r.replica)).collect();
        track.blank = reports.iter().filter(|r| r.blank).map(|r| ReplicaId(r.replica)).collect();
        let mut leaders = false;
        for report in reports {
            leaders |= self.report(store, report, now);
            let known = self.libraries.entry(GroupId(report.group)).or_default();
            newer |= report.libraries_version > *known;
            *known = report.libraries_version.max(*known);
        }
        HeartbeatChanges { liveness, leaders, acked: newer }
    }

    /// Returns true if every group that serves slots, or is about to, has this version of the function libraries, or a newer
    /// one, in its log.
    pub fn have_libraries(&self, version: u64, state: &ClusterState) -> bool {
        let serves = |id: &&GroupId| state.may_serve(**id);
        let has = |id| self.libraries.get(id).is_some_and(|known| *known >= version);
        version == 0 || state.groups.keys().filter(serves).all(has)
    }

    fn record_proxy(&mut self, key: (ProxyId, u64), heartbeat: &Heartbeat, now: Instant) -> HeartbeatChanges {
        let acked = Version(heartbeat.acked_version);
        let track = self.proxies.entry(key).or_insert_with(|| TrackedProxy::new(now));
        track.format = heartbeat.format;
        let liveness = track.heard.is_none();
        track.heard = Some(now);
        let newer = acked > track.acked;
        track.acked = track.acked.max(acked);
        HeartbeatChanges { acked: newer, liveness, leaders: false }
    }

    /// Updates the known leader of a group from one replica's report. Returns true if anything but the
    /// timestamp changed.
    fn report(&mut self, store: StoreId, report: &ReplicaReport, now: Instant) -> bool {
        let group = GroupId(report.group);
        let known = self.leaders.get(&group).map(|(leader, _)| leader);
        // A replica's word about itself counts in any term, because an accepted older copy sets its term back.
        let is_known = known.is_some_and(|leader| leader.replica.0 == report.replica);
        if !report.is_leader {
            return is_known && self.leaders.remove(&group).is_some();
        }
        // A silent leader's term does not count, because the others may have gone on from older copies.
        let is_heard = self.leaders.get(&group).is_some_and(|(_, heard)| now - *heard < self.silence);
        if !is_known && is_heard && known.is_some_and(|leader| leader.term > report.term) {
            return false;
        }
        let ids = |ids: &[u64]| ids.iter().copied().map(ReplicaId).collect();
        let leader = LeaderReport {
            store,
            replica: ReplicaId(report.replica),
            term: report.term,
            voters: ids(&report.voters),
            learners: ids(&report.learners),
            cut_off: ids(&report.cut_off),
            namespaces: namespace::ConflictCheck {
                version: Version(report.namespaces_version),
                in_use: report.namespaces_in_use.iter().cloned().collect(),
            },
            moved: report.slots.as_ref().map(moves::report_of).unwrap_or_default(),
        };
        let changed = known != Some(&leader);
        self.leaders.insert(group, (leader, now));
        changed
    }

    /// Returns the last reported leader of every group, as hints for proxies. A stale hint is harmless,
    /// because the proxy is redirected.
    pub fn hints(&self) -> Vec<LeaderHint> {
        self.leaders.iter().map(|(group, (leader, _))| hint(*group, leader)).collect()
    }

    /// Returns the leaders of the groups for which a leader has reported recently.
    pub fn present_leaders(&self, now: Instant) -> Vec<LeaderHint> {
        let present = self.leaders.iter().filter(|(_, (_, heard))| now - *heard < self.silence);
        present.map(|(group, (leader, _))| hint(*group, leader)).collect()
    }

    /// Grants a proxy a lease that counts from `arrived`, the arrival time of its heartbeat. The caller must
    /// have confirmed leadership after that time. Returns false if the peer may not have a lease.
    pub fn grant(&mut self, peer: &Peer, arrived: Instant, state: &ClusterState) -> bool {
        let Peer::Proxy(id, incarnation) = peer else { return false };
        let live = is_live(state, id, *incarnation);
        let lease = with_margin(self.lease);
        match self.proxies.get_mut(&(id.clone(), *incarnation)) {
            Some(track) if live && track.liveness != Liveness::Expiring => {
                track.lease_end = track.lease_end.max(arrived + lease);
                true
            }
            _ => false,
        }
    }

    /// Returns the observations that the reconciler needs. Proxies reported as expired get no lease until
    /// their expiry is applied. `store_version` is the newest version that storage nodes are sent.
    pub fn observe(&mut self, state: &ClusterState, store_version: Version, now: Instant) -> Observed {
        self.sync(state, now);
        let mut seen = Observed::default();
        let healthy = self.stores.iter().filter(|(_, track)| track.is_fresh(now, self.silence));
        seen.healthy_stores.extend(healthy.map(|(&id, _)| id));
        let leaders = self.leaders.iter().filter(|(_, (_, heard))| now - *heard < self.silence);
        seen.leaders.extend(leaders.map(|(&group, (leader, _))| (group, leader.clone())));
        let healthy = self.stores.iter().filter(|(_, track)| track.is_fresh(now, self.silence));
        seen.zones.extend(healthy.map(|(&id, track)| (id, track.health.zone.clone())));
        self.observe_integrity(state, now, &mut seen);
        for store in &seen.healthy_stores {
            let trips = self.stores[store].health.round_trips.iter();
            seen.round_trips_us
                .extend(trips.map(|trip| ((*store, StoreId(trip.store_id)), trip.duration_us)));
        }
        seen.loads = self.observe_loads(now);
        let thread_load = |&group: &GroupId| Some((group, self.leader_report(group, now)?.thread_percent));
        seen.thread_loads = seen.loads.keys().filter_map(thread_load).collect();
        seen.long_retired = self.retired.observe(state, now);
        seen.proxies_version =
            self.proxies.values().filter(|track| track.lease_end > now).map(|track| track.acked).min();
        seen.silent_stores = self.silent_stores(state, now);
        seen.long_silent = self.long_silent_stores(state, now);
        // Only use reports from stores that know the current state: until a store knows which stores are
        // lost, its replicas may still receive data from them.
        let informed = self.stores.iter().filter(|(_, track)| track.acked >= store_version);
        for (&store, track) in informed.filter(|(_, track)| track.is_fresh(now, self.silence)) {
            seen.informed_stores.insert(store);
            seen.hosted.extend(&track.hosted);
            seen.blank.extend(&track.blank);
        }
        for ((id, incarnation), track) in &mut self.proxies {
            let heard = track.streams > 0 && track.heard.is_some_and(|heard| now - heard < self.lease);
            if track.liveness == Liveness::Live && track.lease_end <= now {
                track.liveness = Liveness::Expiring;
            }
            match track.liveness {
                Liveness::Expiring => seen.expired_proxies.push((id.clone(), *incarnation)),
                Liveness::Dead if heard => seen.returned_proxies.push((id.clone(), *incarnation)),
                Liveness::Dead | Liveness::Live => {}
            }
        }
        seen
    }

    /// Returns the earliest lease end among the proxies that may still answer from a state older than
    /// `version`. Returns `None` if there is no such proxy, so that the topology change is complete.
    pub fn outdated_until(&self, version: Version, now: Instant) -> Option<Instant> {
        self.proxies.values().filter(|t| t.acked < version && t.lease_end > now).map(|t| t.lease_end).min()
    }

    /// Returns the time at which to check again if a connected storage node has not acknowledged `version`,
    /// and `None` if all have. Disconnected nodes receive the version when they reconnect.
    pub fn stores_outdated_until(&self, version: Version, now: Instant) -> Option<Instant> {
        let on_the_line = self.stores.values().filter(|t| t.streams > 0 && t.is_fresh(now, self.silence));
        let outdated = on_the_line.filter(|track| track.acked < version);
        outdated.filter_map(|track| track.heard).min().map(|heard| heard + self.silence)
    }

    pub fn counts(&self) -> (usize, usize) {
        let stores = self.stores.values().filter(|t| t.streams > 0).count();
        (stores, self.proxies.values().filter(|t| t.streams > 0).count())
    }
}

impl TrackedProxy {
    fn new(lease_end: Instant) -> Self {
        Self {
            heard: None,
            streams: 0,
            health: HealthSample::default(),
            acked: Version(0),
            format: 0,
            lease_end,
            liveness: Liveness::Dead,
        }
    }
}

impl TrackedStore {
    fn is_fresh(&self, now: Instant, silence: Duration) -> bool {
        self.heard.is_some_and(|heard| now - heard < silence)
    }
}

fn hint(group: GroupId, leader: &LeaderReport) -> LeaderHint {
    LeaderHint { group: group.0, store_id: leader.store.0, term: leader.term }
}

fn is_live(state: &ClusterState, proxy: &ProxyId, incarnation: u64) -> bool {
    state.proxies.get(proxy).is_some_and(|p| p.live && p.incarnation == incarnation)
}

/// Returns the lease length plus a margin for 2 % clock drift and for timers that fire slightly early.
fn with_margin(lease: Duration) -> Duration {
    lease + lease / 50 + Duration::from_millis(5)
}

#[cfg(test)]
mod tests {
    use topology::{Command, FORMAT};

    use super::*;

    const LEASE: Duration = Duration::from_secs(3);
    const LONG: Duration = Duration::from_secs(4);

    fn proxy() -> ProxyId {
        ProxyId::of_address("h", 1)
    }

    fn register(incarnation: u64) -> Command {
        Command::RegisterProxy {
            proxy: proxy(),
            announce_host: "h".into(),
            announce_port: 1,
            announce_hostname: String::new(),
            incarnation,
            apart: false,
        }
    }

    fn state_with_proxy() -> ClusterState {
        let mut state = ClusterState::default();
        state.apply(&Command::Init { cluster_id: "c".into(), replication: 3, format: FORMAT }).unwrap();
        state.apply(&register(1)).unwrap();
        state
    }

    fn acking(version: u64) -> Heartbeat {
        Heartbeat { acked_version: version, ..Heartbeat::default() }
    }

    #[test]
    fn a_new_leader_waits_for_every_live_proxy() {
        let (state, start) = (state_with_proxy(), Instant::now());
        let mut tracker = Tracker::new(LEASE, LEASE);
        tracker.begin(&state, start);
        assert!(tracker.outdated_until(Version(2), start).is_some());
        assert!(tracker.observe(&state, state.version, start + LEASE).expired_proxies.is_empty());
        assert_eq!(tracker.outdated_until(Version(2), start + LONG), None);
        assert_eq!(tracker.observe(&state, state.version, start + LONG).expired_proxies, [(proxy(), 1)]);
    }

    #[test]
    fn an_acknowledgement_or_the_end_of_the_lease_lifts_the_barrier() {
        let (state, start) = (state_with_proxy(), Instant::now());
        let peer = Peer::Proxy(proxy(), 1);
        let mut tracker = Tracker::new(LEASE, LEASE);
        tracker.begin(&state, start);
        tracker.connected(&peer, start);
        assert!(tracker.record_heartbeat(&peer, &acking(2), start).acked);
        assert_eq!(tracker.outdated_until(Version(2), start), None);
        assert!(tracker.outdated_until(Version(3), start).is_some());
        assert!(tracker.grant(&peer, start + LEASE, &state));
        assert!(tracker.outdated_until(Version(3), start + LONG).is_some(), "the lease was renewed");
        assert_eq!(tracker.outdated_until(Version(3), start + 2 * LONG), None);
    }

    #[test]
    fn a_store_is_silent_when_it_had_time_to_speak() {
        let (mut state, start) = (state_with_proxy(), Instant::now());
        for id in [1, 2] {
            let (name, rpc_addr) = (format!("s{id}"), format!("s{id}:1"));
            state.apply(&Command::RegisterStore { store: StoreId(id), name, rpc_addr }).unwrap();
        }
        let mut tracker = Tracker::new(LEASE, LEASE);
        tracker.begin(&state, start);
        assert_eq!(tracker.silent_stores(&state, start + LEASE / 2), BTreeSet::new());
        tracker.record_heartbeat(&Peer::Store(StoreId(1)), &acking(0), start + LEASE / 2);
        assert_eq!(tracker.silent_stores(&state, start + LEASE), [StoreId(2)].into());
        assert_eq!(tracker.silent_stores(&state, start + 2 * LEASE), [StoreId(1), StoreId(2)].into());
    }

    #[test]
    fn a_store_that_has_registered_is_there_before_it_connects() {
        let (state, start, store) = (state_with_proxy(), Instant::now(), StoreId(1));
        let mut tracker = Tracker::new(LEASE, LEASE);
        tracker.begin(&state, start);
        assert!(!tracker.is_running(store, start));
        tracker.registered(store, start);
        assert!(tracker.is_running(store, start) && !tracker.is_connected(store, start));
        let later = start + REGISTERED_FOR;
        assert!(!tracker.is_running(store, later));
        tracker.connected(&Peer::Store(store), later);
        tracker.record_heartbeat(&Peer::Store(store), &acking(0), later);
        assert!(tracker.is_running(store, later));
    }

    /// Tests with three stores, of which one may be silent for its replicas to be rebuilt.
    #[test]
    fn a_store_is_rebuilt_when_it_alone_is_silent_for_long() {
        let (mut state, start) = (state_with_proxy(), Instant::now());
        for id in 1..=3 {
            let (name, rpc_addr) = (format!("s{id}"), format!("s{id}:1"));
            state.apply(&Command::RegisterStore { store: StoreId(id), name, rpc_addr }).unwrap();
        }
        let rebuild_after = 10 * LEASE;
        let mut tracker = Tracker::new(LEASE, LEASE).rebuilding_after(rebuild_after);
        tracker.begin(&state, start);
        let mut long_silent = |heard: &[u64], now| {
            for id in heard {
                tracker.record_heartbeat(&Peer::Store(StoreId(*id)), &acking(0), now);
            }
            tracker.observe(&state, state.version, now).long_silent
        };
        assert_eq!(long_silent(&[1, 2], start + rebuild_after / 2), BTreeSet::new());
        assert_eq!(long_silent(&[1, 2], start + rebuild_after), [StoreId(3)].into());
        assert_eq!(long_silent(&[1], start + 2 * rebuild_after), BTreeSet::new(), "that is no broken disk");
    }

    #[test]
    fn a_replica_is_blank_when_its_store_says_so_of_the_present_state() {
        let (state, start) = (state_with_proxy(), Instant::now());
        let mut tracker = Tracker::new(LEASE, LEASE);
        tracker.begin(&state, start);
        let mut told = |acked_version, blank| {
            let report = ReplicaReport { replica: 5, blank, ..ReplicaReport::default() };
            let heartbeat = Heartbeat { acked_version, replicas: vec![report], ..Heartbeat::default() };
            tracker.record_heartbeat(&Peer::Store(StoreId(1)), &heartbeat, start);
            [start, start + LEASE].map(|now| tracker.observe(&state, state.version, now).blank.len())
        };
        let version = state.version.0;
        assert_eq!(told(version - 1, true), [0, 0], "it may not know yet who is lost");
        assert_eq!(told(version, true), [1, 0], "later that is old");
        assert_eq!(told(version, false), [0, 0]);
    }

    #[test]
    fn libraries_are_in_force_once_every_group_has_them() {
        let (mut state, now) = (state_with_proxy(), Instant::now());
        let (store, name, rpc_addr) = (StoreId(1), "s".to_owned(), "s:1".to_owned());
        state.apply(&Command::RegisterStore { store, name, rpc_addr }).unwrap();
        state.apply(&Command::Bootstrap { groups: 2 }).unwrap();
        let groups: Vec<u64> = state.groups.keys().map(|id| id.0).collect();
        let mut tracker = Tracker::new(LEASE, LEASE);
        let report = |tracker: &mut Tracker, group, libraries_version| {
            let report = ReplicaReport { group, libraries_version, ..ReplicaReport::default() };
            let heartbeat = Heartbeat { replicas: vec![report], ..Heartbeat::default() };
            tracker.record_heartbeat(&Peer::Store(store), &heartbeat, now).acked
        };
        assert!(tracker.have_libraries(0, &state) && !tracker.have_libraries(1, &state));
        assert!(report(&mut tracker, groups[0], 2));
        assert!(!tracker.have_libraries(1, &state));
        assert!(report(&mut tracker, groups[1], 1));
        assert!(tracker.have_libraries(1, &state) && !tracker.have_libraries(2, &state));
        assert!(!report(&mut tracker, groups[0], 1), "a follower that lags says nothing new");
        tracker.begin(&state, now);
        assert!(!tracker.have_libraries(1, &state), "nobody has told this leader");
    }

    #[test]
    fn no_lease_while_an_expiry_may_commit() {
        let (mut state, start) = (state_with_proxy(), Instant::now());
        let peer = Peer::Proxy(proxy(), 1);
        let mut tracker = Tracker::new(LEASE, LEASE);
        tracker.begin(&state, start);
        tracker.connected(&peer, start);
        let late = start + LONG;
        assert_eq!(tracker.observe(&state, state.version, late).expired_proxies.len(), 1);
        tracker.record_heartbeat(&peer, &acking(2), late);
        assert!(!tracker.grant(&peer, late, &state));
        assert_eq!(tracker.observe(&state, state.version, late).expired_proxies.len(), 1, "settled first");

        state.apply(&Command::ProxyLeaseExpired { proxy: proxy(), incarnation: 1 }).unwrap();
        let seen = tracker.observe(&state, state.version, late);
        assert_eq!((seen.expired_proxies.len(), seen.returned_proxies), (0, vec![(proxy(), 1)]));
        assert!(!tracker.grant(&peer, late, &state), "not live");

        state.apply(&Command::ProxyAlive { proxy: proxy(), incarnation: 1 }).unwrap();
        assert!(
            tracker.observe(&state, state.version, late).expired_proxies.is_empty(),
            "has a lease's time"
        );
        assert!(tracker.grant(&peer, late, &state));
    }

    #[test]
    fn a_restarted_proxy_does_not_speak_for_its_old_process() {
        let (mut state, start) = (state_with_proxy(), Instant::now());
        let mut tracker = Tracker::new(LEASE, LEASE);
        tracker.begin(&state, start);
        state.apply(&register(2)).unwrap();
        tracker.sync(&state, start);
        let new = Peer::Proxy(proxy(), 2);
        tracker.connected(&new, start);
        tracker.record_heartbeat(&new, &acking(9), start);
        assert!(tracker.outdated_until(Version(9), start).is_some(), "the old one may hold a lease");
        assert_eq!(tracker.outdated_until(Version(9), start + LONG), None);
        assert!(!tracker.grant(&Peer::Proxy(proxy(), 1), start, &state));
    }

    #[test]
    fn the_leader_of_the_highest_term_counts() {
        let mut tracker = Tracker::new(LEASE, LEASE);
        let now = Instant::now();
        let report = |replica: u64, term: u64, is_leader: bool| Heartbeat {
            replicas: vec![ReplicaReport {
                group: 1,
                replica,
                term,
                is_leader,
                voters: vec![1, 2],
                ..Default::default()
            }],
            ..Heartbeat::default()
        };
        let (one, two) = (Peer::Store(StoreId(1)), Peer::Store(StoreId(2)));
        assert!(tracker.record_heartbeat(&one, &report(1, 5, true), now).leaders);
        assert!(!tracker.record_heartbeat(&one, &report(1, 5, true), now).leaders, "nothing new");
        assert!(!tracker.record_heartbeat(&two, &report(2, 4, true), now).leaders, "deposed");
        assert!(tracker.record_heartbeat(&two, &report(2, 6, true), now).leaders);
        assert_eq!(tracker.hints()[0].store_id, 2);
        assert!(!tracker.record_heartbeat(&one, &report(1, 6, false), now).leaders, "not the one we know");
        assert!(tracker.record_heartbeat(&two, &report(2, 6, false), now).leaders);
        assert!(tracker.hints().is_empty());
        for (peer, replica, term, leads) in
            [(&two, 2, 7, true), (&two, 2, 5, true), (&two, 2, 3, false), (&one, 1, 4, true)]
        {
            assert!(
                tracker.record_heartbeat(peer, &report(replica, term, leads), now).leaders,
                "an older copy at {term}"
            );
        }
    }
}
