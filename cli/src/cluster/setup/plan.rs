//! Plans the topology changes that a cluster still needs in order to be set up.
//!
//! Planning is a pure function of the cluster state, so after an interrupted run the plan contains exactly
//! the changes that are still missing.
//!
//! - Every live proxy meets the first one, in the order slot owners first, then by address.
//! - A proxy that owns slots keeps them; setup never moves a slot.
//! - Unassigned slots are distributed so that the masters end up as even as possible.
//! - Every other proxy becomes a replica of the master that has the fewest replicas.

use std::collections::{BTreeMap, BTreeSet};

use admin::{announcements, names};
use topology::{Announced, Change, ClusterState, Command, Proxy, ProxyId, SlotSet};

use super::share::{Load, share_out};

/// The numbers of masters and replicas that the operator requested.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Desired {
    /// The number of masters; `None` means as many as the proxies allow with `replicas` each.
    pub masters: Option<usize>,
    /// The number of replicas for each master.
    pub replicas: usize,
}

/// The reason why the requested setup is impossible.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Problem {
    #[error("no proxy is live: start one with these meta nodes in its option `meta`")]
    NoProxy,
    #[error("no storage node has registered: start one with these meta nodes in its option `meta`")]
    NoStorage,
    #[error(
        "{masters} masters with {replicas} replicas each need {} proxies, and {live} are live: start more, \
         or lower --masters and --replicas",
        masters * (replicas + 1)
    )]
    TooFewProxies { masters: usize, replicas: usize, live: usize },
    #[error(
        "all slots are owned by {owners} masters, and --masters asks for {wanted}: setup never moves a \
         slot, `redis-cli --cluster rebalance --cluster-use-empty-masters` does"
    )]
    SlotsTaken { owners: usize, wanted: usize },
    #[error(
        "only {free} proxies may own slots, and --masters asks for {wanted}: the others are replicas; \
         CLUSTER RESET turns a replica into an empty master"
    )]
    Replicas { free: usize, wanted: usize },
    #[error(
        "{address} owns slots {slots} but is dead: start it again, or let another proxy take them over with \
         CLUSTER FORGET {id} there"
    )]
    OwnerDead { address: String, slots: String, id: String },
}

impl Problem {
    /// Returns true if the problem can go away when more processes start.
    pub fn is_temporary(&self) -> bool {
        matches!(self, Self::NoProxy | Self::NoStorage | Self::TooFewProxies { .. })
    }
}

/// Returns the commands that complete the cluster's setup, in the order in which to apply them.
pub(crate) fn plan(state: &ClusterState, desired: Desired) -> Result<Vec<Command>, Problem> {
    let announcements = announcements::all(state);
    let proxies = by_rank(state, &announcements);
    let Some(&(first, _)) = proxies.first() else { return Err(Problem::NoProxy) };
    owners_live(state, &announcements)?;
    let mut commands: Vec<Command> = meet(&proxies, first).into_iter().collect();
    let free = SlotSet::all().difference(&announcements::assigned(state));
    let may_own: Vec<&ProxyId> =
        proxies.iter().map(|(id, _)| *id).filter(|id| announcements[*id].master.is_none()).collect();
    let owners = may_own.iter().filter(|id| !announcements[**id].slots.is_empty()).count();
    if is_automatic(state) {
        // In automatic mode meta assigns the slots itself, but not those that a CLUSTER command has
        // unassigned.
        if state.slots_by_hand {
            let masters = if owners == 0 { &may_own[..] } else { &may_own[..owners] };
            commands.extend(assign(state, &announcements, masters, &free)?);
        }
        return Ok(commands);
    }
    let masters = count_masters(proxies.len(), may_own.len(), owners, free.is_empty(), desired)?;
    let masters = &may_own[..masters];
    commands.extend(assign(state, &announcements, masters, &free)?);
    commands.extend(replicate(state, &announcements, &proxies, masters, desired.replicas));
    Ok(commands)
}

/// Returns true if meta assigns slots automatically, which is the only mode in which proxies start in realm
/// 0.
fn is_automatic(state: &ClusterState) -> bool {
    state.live_proxies().any(|(_, proxy)| proxy.realm == 0)
}

type Announcements = BTreeMap<ProxyId, Announced>;
type Ranked<'a> = Vec<(&'a ProxyId, &'a Proxy)>;

/// Returns the live proxies in planning order: slot owners first, then other non-replicas, then replicas,
/// each by address.
fn by_rank<'a>(state: &'a ClusterState, announcements: &Announcements) -> Ranked<'a> {
    let mut proxies: Ranked<'_> = state.live_proxies().collect();
    proxies.sort_by_cached_key(|(id, proxy)| {
        let address = (proxy.announce_host.clone(), proxy.announce_port);
        (announcements[*id].slots.is_empty(), announcements[*id].master.is_some(), address)
    });
    proxies
}

/// Fails if a dead proxy still owns slots, which happens when no live proxy knows it and so none took over.
fn owners_live(state: &ClusterState, announcements: &Announcements) -> Result<(), Problem> {
    let mut dead =
        state.proxies.iter().filter(|(id, proxy)| !proxy.live && !announcements[*id].slots.is_empty());
    match dead.next() {
        None => Ok(()),
        Some((id, proxy)) => Err(Problem::OwnerDead {
            address: names::address(proxy),
            slots: names::slots(&announcements[id].slots),
            id: names::shown(id, proxy).to_string(),
        }),
    }
}

/// Returns the number of masters to set up. Of the `live` proxies, `free` are not replicas, and `owners` of
/// those own slots.
fn count_masters(
    live: usize,
    free: usize,
    owners: usize,
    all_taken: bool,
    desired: Desired,
) -> Result<usize, Problem> {
    let replicas = desired.replicas;
    let wanted = desired.masters.unwrap_or_else(|| live / (replicas + 1)).max(owners).max(1);
    if wanted * (replicas + 1) > live {
        return Err(Problem::TooFewProxies { masters: wanted, replicas, live });
    }
    match desired.masters {
        Some(_) if all_taken && wanted > owners => Err(Problem::SlotsTaken { owners, wanted }),
        Some(_) if wanted > free => Err(Problem::Replicas { free, wanted }),
        _ => Ok(if all_taken { owners } else { wanted.min(free) }),
    }
}

/// Returns the command by which `first` meets one proxy of every other realm, which merges those realms.
fn meet(proxies: &Ranked<'_>, first: &ProxyId) -> Option<Command> {
    let mut known: BTreeSet<u64> = BTreeSet::new();
    let mut changes = Vec::new();
    for &(id, proxy) in proxies {
        if known.insert(proxy.realm) && id != first {
            changes.push(Change::Meet { node: id.clone() });
        }
    }
    (!changes.is_empty()).then(|| Command::Cluster { at: first.clone(), changes })
}

/// Distributes the `free` slots among `masters`, and returns one command for each master that gets any.
fn assign(
    state: &ClusterState,
    announcements: &Announcements,
    masters: &[&ProxyId],
    free: &SlotSet,
) -> Result<Vec<Command>, Problem> {
    if free.is_empty() {
        return Ok(Vec::new());
    }
    if state.present_stores().next().is_none() {
        return Err(Problem::NoStorage);
    }
    let load = |id: &&ProxyId| Load { had: announcements[*id].slots.clone(), gets: SlotSet::default() };
    let mut loads: Vec<Load> = masters.iter().map(load).collect();
    share_out(free, &mut loads);
    let with_slots = masters.iter().zip(loads).filter(|(_, load)| !load.gets.is_empty());
    Ok(with_slots.map(|(&id, load)| add_slots(state, id, load.gets)).collect())
}

/// Returns the command that gives slots to a proxy. A proxy without a config epoch also gets one, as by
/// CLUSTER BUMPEPOCH.
fn add_slots(state: &ClusterState, id: &ProxyId, slots: SlotSet) -> Command {
    let mut changes = vec![Change::AddSlots { slots }];
    if state.proxies.get(id).is_some_and(|proxy| proxy.config_epoch == 0) {
        changes.push(Change::BumpEpoch);
    }
    Command::Cluster { at: id.clone(), changes }
}

/// Plans replicas: each proxy without a role replicates the master with the fewest. Then masters with fewer
/// than `wanted` take one from a master with more.
fn replicate(
    state: &ClusterState,
    announcements: &Announcements,
    proxies: &Ranked<'_>,
    masters: &[&ProxyId],
    wanted: usize,
) -> Vec<Command> {
    let mut followers: Followers<'_> = masters.iter().map(|&id| (id, Vec::new())).collect();
    let mut moves: BTreeMap<&ProxyId, &ProxyId> = BTreeMap::new();
    let mut idle = Vec::new();
    for &(id, _) in proxies.iter().filter(|(id, _)| !masters.contains(id)) {
        match announcements[id].master.as_ref().and_then(|master| followers.get_mut(master)) {
            Some(followers) => followers.push(id),
            None => idle.push(id),
        }
    }
    for id in idle {
        if let Some(master) = master_with_fewest(masters, &followers) {
            followers.entry(master).or_default().push(id);
            moves.insert(id, master);
        }
    }
    while let Some((id, master)) = move_spare_replica(masters, &mut followers, wanted) {
        moves.insert(id, master);
    }
    moves.into_iter().map(|(id, master)| follow(state, id, master)).collect()
}

type Followers<'a> = BTreeMap<&'a ProxyId, Vec<&'a ProxyId>>;

/// Returns the master with the fewest replicas; on a tie, the first in `masters`.
fn master_with_fewest<'a>(masters: &[&'a ProxyId], followers: &Followers<'a>) -> Option<&'a ProxyId> {
    masters.iter().copied().min_by_key(|master| followers.get(master).map_or(0, Vec::len))
}

/// Moves one replica from a master with more than `wanted` to one with fewer. Returns the replica and its new
/// master.
fn move_spare_replica<'a>(
    masters: &[&'a ProxyId],
    followers: &mut Followers<'a>,
    wanted: usize,
) -> Option<(&'a ProxyId, &'a ProxyId)> {
    let poor = master_with_fewest(masters, followers)?;
    if followers.get(poor).is_some_and(|own| own.len() >= wanted) {
        return None;
    }
    let rich = followers.values_mut().filter(|own| own.len() > wanted).max_by_key(|own| own.len())?;
    let id = rich.pop()?;
    followers.entry(poor).or_default().push(id);
    Some((id, poor))
}

fn follow(state: &ClusterState, id: &ProxyId, master: &ProxyId) -> Command {
    let shown = state.proxies.get(master).map_or(master, |proxy| names::shown(master, proxy));
    Command::Cluster { at: id.clone(), changes: vec![Change::Replicate { master: shown.to_string() }] }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
