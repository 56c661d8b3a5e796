//! The reconciler: a pure function from the replicated state and the heartbeats to the next commands. Meta's
//! leader calls it after each change and each heartbeat, and proposes the result.
//!
//! Each command is idempotent and safe on its own, so no state is kept between calls, and a new leader
//! resumes where the last one stopped.

mod distances;
mod integrity;
mod moves;
mod placement;
mod spread;

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    ClusterState, Command, FORMAT, Group, GroupId, Proxy, ProxyId, Replica, ReplicaId, StoreId, Version,
    moves::MoveReport, namespace,
};

/// The maximum number of dead proxies without slots or other settings that stay in the state; the rest are
/// removed.
const ABSENT_PROXIES_MAX: usize = 64;
/// The least change of a group's load that is recorded, in percent of a core.
const LOAD_STEP: u32 = 10;

/// The configured goals towards which the reconciler works.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    /// The number of healthy storage nodes that must exist before groups are created.
    pub expected_stores: u32,
    /// The number of groups to create; 0 means one for each storage node.
    pub groups: u32,
    /// The number of replicas for each group.
    pub replication: u32,
    /// True if a new cluster announces one master.
    pub one_master: bool,
}

/// The facts that meta's leader knows from heartbeats, beyond the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Observed {
    /// A random id to give the cluster if it has none yet.
    pub fresh_cluster_id: String,
    /// The stores whose heartbeats are current.
    pub healthy_stores: BTreeSet<StoreId>,
    /// The latest report of each group's leader, at most a few heartbeats old.
    pub leaders: BTreeMap<GroupId, LeaderReport>,
    /// The stores that have sent no recent heartbeat, although they have had time to.
    pub silent_stores: BTreeSet<StoreId>,
    /// The healthy stores that have acknowledged the current version of the state.
    pub informed_stores: BTreeSet<StoreId>,
    /// The replicas that the stores in `informed_stores` report hosting.
    pub hosted: BTreeSet<ReplicaId>,
    /// The hosted replicas that hold no data of their group yet.
    pub blank: BTreeSet<ReplicaId>,
    /// The stores that have been silent for so long that their replicas should be rebuilt elsewhere.
    pub long_silent: BTreeSet<StoreId>,
    /// The newest data format that every process can read; 0 while some process has not reported one.
    pub format: u32,
    /// The proxies, with their incarnation, whose lease has expired although the state lists them as live.
    pub expired_proxies: Vec<(ProxyId, u64)>,
    /// The proxies, with their incarnation, that send heartbeats although the state lists them as dead.
    pub returned_proxies: Vec<(ProxyId, u64)>,
    /// The oldest version of the state that a proxy with a lease may use; `None` if no proxy has a lease.
    pub proxies_version: Option<Version>,
    /// The groups that have been retired for so long that no proxy resends a batch to them.
    pub long_retired: BTreeSet<GroupId>,
    /// The zones that the healthy stores name.
    pub zones: BTreeMap<StoreId, String>,
    /// The load of each group in percent of a core. It is given only when it is time to record it.
    pub loads: BTreeMap<GroupId, u32>,
    /// The load of the thread that leads each group of `loads`, in percent of a core.
    pub thread_loads: BTreeMap<GroupId, u32>,
    /// The damage that the healthy stores have found in their replica of a group.
    pub damage: BTreeMap<(GroupId, StoreId), (ReplicaId, String)>,
    /// The digest of each replica that has finished the latest check.
    pub digests: BTreeMap<ReplicaId, u64>,
    /// The round trip from each healthy store to those with which it shares a group, in microseconds.
    pub round_trips_us: BTreeMap<(StoreId, StoreId), u64>,
}

impl Observed {
    fn is_healthy(&self, group: GroupId, replica: &Replica) -> bool {
        self.healthy_stores.contains(&replica.store) && !self.damage.contains_key(&(group, replica.store))
    }

    /// Returns true if the store of a departed replica knows of its departure, and no longer hosts it.
    fn has_deleted(&self, replica: &Replica) -> bool {
        self.informed_stores.contains(&replica.store) && !self.hosted.contains(&replica.id)
    }
}

/// The state of a group as its leader reports it in a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderReport {
    pub store: StoreId,
    pub replica: ReplicaId,
    pub term: u64,
    /// The voters of the group's committed Raft membership.
    pub voters: BTreeSet<ReplicaId>,
    /// The learners (non-voting members) of the group's committed Raft membership.
    pub learners: BTreeSet<ReplicaId>,
    /// The replicas that `miraft recover` excluded from the group. Their data must not be used again.
    pub cut_off: BTreeSet<ReplicaId>,
    /// The result of the leader's check for keys that conflict with pending namespace rule changes.
    pub namespaces: namespace::ConflictCheck,
    pub moved: MoveReport,
}

/// Returns the commands that meta should propose now, in order; none if the cluster has reached its goal.
pub fn next_step(state: &ClusterState, observed: &Observed, policy: &Policy) -> Vec<Command> {
    if state.cluster_id.is_empty() {
        let cluster_id = observed.fresh_cluster_id.clone();
        return vec![Command::Init { cluster_id, replication: policy.replication, format: FORMAT }];
    }
    let next_format = observed.format.min(FORMAT);
    if state.format < next_format {
        return vec![Command::RaiseFormat { format: next_format }];
    } else if state.is_too_old() {
        return Vec::new();
    }
    let liveness = proxy_liveness(state, observed);
    if !liveness.is_empty() {
        return liveness;
    }
    let renewed = renewed(state, observed);
    if !renewed.is_empty() {
        return renewed;
    }
    let mut steps: Vec<Command> = Vec::new();
    steps.extend(announcement(state, observed, policy));
    steps.extend(bootstrap(state, observed, policy));
    steps.extend(formed(state, observed));
    steps.extend(give_up_steps(state, observed));
    steps.extend(integrity::next_steps(state, observed));
    let facts = facts(state, observed);
    // Replicas are placed only by zones that are recorded.
    steps.extend(if facts.is_empty() { placement::next_steps(state, observed) } else { facts });
    steps.extend(departures(state, observed));
    steps.extend(namespaces(state, observed));
    steps.extend(moves::next_steps(state, observed));
    steps.extend(stale_proxy_steps(state));
    steps.extend(moved_proxy_steps(state));
    steps.extend(distances::next_step(state, observed));
    steps.extend(spread::next_step(state, observed));
    steps.extend(hand_over_steps(state));
    steps
}

fn proxy_liveness(state: &ClusterState, observed: &Observed) -> Vec<Command> {
    let is = |proxy: &ProxyId, incarnation: u64, live: bool| {
        state.proxies.get(proxy).is_some_and(|p| p.incarnation == incarnation && p.live == live)
    };
    let expired = observed.expired_proxies.iter().filter(|(id, incarnation)| is(id, *incarnation, true));
    let returned = observed.returned_proxies.iter().filter(|(id, incarnation)| is(id, *incarnation, false));
    expired
        .map(|(id, incarnation)| Command::ProxyLeaseExpired { proxy: id.clone(), incarnation: *incarnation })
        .chain(
            returned.map(|(id, incarnation)| Command::ProxyAlive {
                proxy: id.clone(),
                incarnation: *incarnation,
            }),
        )
        .collect()
}

/// Returns the command that makes a new cluster announce one master, or that moves this master next to the leader
/// of the first group.
fn announcement(state: &ClusterState, observed: &Observed, policy: &Policy) -> Option<Command> {
    if state.slots_by_hand {
        return None;
    }
    if !state.one_master {
        return (policy.one_master && state.groups.is_empty())
            .then_some(Command::Announce { one_master: true });
    }
    let leader = observed.leaders.get(state.groups.keys().next()?)?;
    let (best, is_master) = state.best_master(Some(leader.store))?;
    (!is_master).then(|| Command::MoveMaster { proxy: best.clone() })
}

/// Returns the number of healthy storage nodes while it is too small to create the groups, or else `None`.
pub fn too_few_stores(state: &ClusterState, observed: &Observed, policy: &Policy) -> Option<u32> {
    let ready = ready_stores(state, observed);
    (state.groups.is_empty() && ready < policy.expected_stores.max(1)).then_some(ready)
}

fn ready_stores(state: &ClusterState, observed: &Observed) -> u32 {
    state.present_stores().filter(|store| observed.healthy_stores.contains(store)).count() as u32
}

fn bootstrap(state: &ClusterState, observed: &Observed, policy: &Policy) -> Option<Command> {
    if !state.groups.is_empty() || too_few_stores(state, observed, policy).is_some() {
        return None;
    }
    let groups = if policy.groups == 0 { ready_stores(state, observed) } else { policy.groups };
    Some(Command::Bootstrap { groups })
}

fn formed<'a>(state: &'a ClusterState, observed: &'a Observed) -> impl Iterator<Item = Command> + 'a {
    let unformed = state.groups.iter().filter(|(_, group)| !group.formed);
    unformed
        .filter(|(id, _)| observed.leaders.get(id).is_some_and(|leader| !leader.voters.is_empty()))
        .map(|(&group, _)| Command::GroupFormed { group })
}

/// Returns commands that recreate leaderless groups that can never form. The remaining replicas must be known
/// to be blank, because a group may have formed and lost its majority before meta heard of it.
fn renewed(state: &ClusterState, observed: &Observed) -> Vec<Command> {
    if ready_stores(state, observed) == 0 {
        return Vec::new();
    }
    let unled = state.groups.iter().filter(|(id, _)| !observed.leaders.contains_key(id));
    let is_blank = |group: &Group| {
        let mut left = group.replicas.iter().filter(|replica| !state.is_gone(replica));
        left.all(|replica| observed.blank.contains(&replica.id))
    };
    let lost = unled.filter(|(_, group)| state.can_never_form(group) && is_blank(group));
    lost.map(|(&group, _)| Command::RenewGroup { group }).collect()
}

/// Returns commands that give up silent stores for which a replacement waits, if no group needs their data,
/// and that drop the replicas excluded by `miraft recover`.
fn give_up_steps(state: &ClusterState, observed: &Observed) -> Vec<Command> {
    let awaited = state.stores.values().filter_map(|node| node.waits_for);
    let missing: BTreeSet<StoreId> = awaited.filter(|store| observed.silent_stores.contains(store)).collect();
    let dispensable = missing.iter().filter(|store| {
        let mut groups =
            state.groups.iter().filter(|(_, group)| group.replicas.iter().any(|r| r.store == **store));
        groups.all(|(id, group)| can_lose_stores(state, observed, (*id, group), &missing))
    });
    let mut steps: Vec<Command> = dispensable.map(|&store| Command::GiveUpStore { store }).collect();
    for (&id, group) in &state.groups {
        let Some(leader) = observed.leaders.get(&id) else { continue };
        let cut_off = group.replicas.iter().filter(|replica| leader.cut_off.contains(&replica.id));
        steps.extend(cut_off.filter(|replica| !state.is_gone(replica)).map(|replica| {
            match observed.healthy_stores.contains(&replica.store) {
                true => Command::RemoveReplica { group: id, replica: replica.id },
                false => Command::GiveUpStore { store: replica.store },
            }
        }));
    }
    steps
}

/// Returns true if the group can lose the `missing` stores safely: it has a leader and a healthy majority
/// without them, or it has not formed and its other replicas are blank.
fn can_lose_stores(
    state: &ClusterState,
    observed: &Observed,
    (id, group): (GroupId, &Group),
    missing: &BTreeSet<StoreId>,
) -> bool {
    let mut others = group.replicas.iter().filter(|r| !missing.contains(&r.store) && !state.is_gone(r));
    let Some(leader) = observed.leaders.get(&id) else {
        return !group.formed && others.all(|replica| observed.blank.contains(&replica.id));
    };
    let healthy = others.filter(|replica| observed.is_healthy(id, replica));
    let healthy: BTreeSet<ReplicaId> = healthy.map(|replica| replica.id).collect();
    !missing.contains(&leader.store) && leader.voters.intersection(&healthy).count() > leader.voters.len() / 2
}

/// Returns commands that record new zones, and the loads that have clearly changed.
fn facts(state: &ClusterState, observed: &Observed) -> Vec<Command> {
    let zones =
        observed.zones.iter().filter(|(id, zone)| state.stores.get(id).is_some_and(|it| it.zone != **zone));
    let has_changed = |(id, load): &(GroupId, u32)| {
        state.groups.len() > 1
            && state.groups.get(id).is_some_and(|it| it.load_percent.abs_diff(*load) >= LOAD_STEP)
    };
    let loads: Vec<_> = observed.loads.iter().map(|(&id, &load)| (id, load)).filter(has_changed).collect();
    let zones = zones.map(|(&store, zone)| Command::SetZone { store, zone: zone.clone() });
    zones.chain((!loads.is_empty()).then_some(Command::SetLoads { loads })).collect()
}

/// Returns commands that record when a replaced or removed replica has left the Raft membership, and when its
/// store has deleted it.
fn departures(state: &ClusterState, observed: &Observed) -> Vec<Command> {
    let mut steps = Vec::new();
    for (&group, members) in &state.groups {
        if let Some(leader) = observed.leaders.get(&group) {
            let is_out = |r: &&Replica| !leader.voters.contains(&r.id) && !leader.learners.contains(&r.id);
            // Wait until the new membership is committed, because the leader may still need the old replicas
            // before that.
            let is_complete = placement::is_settled(state, leader, members);
            let out = members.leaving.iter().filter(|_| is_complete).filter(is_out);
            steps.extend(out.map(|replica| Command::ReplicaLeft { group, replica: replica.id }));
        }
        let deleted = members.left.iter().filter(|replica| observed.has_deleted(replica));
        steps.extend(deleted.map(|replica| Command::ReplicaDeleted { group, replica: replica.id }));
    }
    steps
}

/// Returns commands that settle each pending namespace rule change that all groups have checked.
fn namespaces<'a>(state: &'a ClusterState, observed: &'a Observed) -> impl Iterator<Item = Command> + 'a {
    state.namespaces.changing().filter_map(|(text, rule)| {
        let mut in_use = false;
        for group in state.groups.keys() {
            let found = &observed.leaders.get(group)?.namespaces;
            if found.version < rule.since {
                return None;
            }
            in_use |= found.in_use.contains(text);
        }
        let awaits_converter = in_use && rule.is_converting && rule.phase == crate::namespace::Phase::Adding;
        (!awaits_converter).then(|| Command::SettleNamespace {
            rule: text.to_owned(),
            since: rule.since,
            in_use,
        })
    })
}

/// Returns commands that pass dead proxies' slots to live ones. This is needed only in format 0, whose
/// proxies do not stand in for each other.
fn hand_over_steps(state: &ClusterState) -> Vec<Command> {
    if !state.is_first_format() {
        return Vec::new();
    }
    let takes_over = |realm: u64| state.live_proxies().any(|(_, other)| other.realm == realm);
    let dead = state.proxies.iter().filter(|(id, p)| state.needs_successor(id) && takes_over(p.realm));
    dead.map(|(id, _)| Command::HandOver { proxy: id.clone() }).collect()
}

/// Returns commands that remove surplus dead proxies without a role. They pile up when a proxy's address
/// changes at each start; one that does return simply registers again.
fn stale_proxy_steps(state: &ClusterState) -> impl Iterator<Item = Command> {
    let has_role = |p: &Proxy| {
        p.live || !p.fronts.is_empty() || !p.slots.is_empty() || p.realm != 0 || p.pinned || p.alias.is_some()
    };
    let absent = state.proxies.iter().filter(move |(_, proxy)| !has_role(proxy));
    absent.skip(ABSENT_PROXIES_MAX).map(|(id, _)| Command::ForgetProxy { proxy: id.clone() })
}

/// Returns commands that remove the dead proxies of servers that now run at another address, or with their ports exchanged.
fn moved_proxy_steps(state: &ClusterState) -> impl Iterator<Item = Command> {
    let has_moved = |old: &Proxy| {
        let storage = &old.details.local_storage;
        let has_its_port = |new: &Proxy| {
            new.details.local_storage == *storage && new.details.plain_port == old.announce_port
        };
        !storage.is_empty()
            && (state.stores.values().all(|node| node.rpc_addr != *storage)
                || state.live_proxies().any(|(_, new)| has_its_port(new)))
    };
    let moved = state
        .proxies
        .iter()
        .filter(move |(_, proxy)| !proxy.live && !state.slots_by_hand && has_moved(proxy));
    moved.map(|(id, _)| Command::ForgetProxy { proxy: id.clone() })
}
