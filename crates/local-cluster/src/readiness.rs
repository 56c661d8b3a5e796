//! Decides when a local cluster is ready: every member listens, every proxy has the newest topology and its
//! share of the slots, and every group has formed.
//!
//! Proxies are only pinged, because they may require a password. Their topology version is taken from meta.

use std::{collections::BTreeSet, io, time::Duration};

use tokio::{net::TcpStream, time::timeout};
use topology::{ClusterState, SlotSet};

use crate::{
    config::Bootstrap,
    layout::{Listener, Member},
    probe,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The progress of a local cluster's startup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Progress {
    /// The number of members that accept connections.
    pub ready: usize,
    pub members: usize,
    /// A description of what the startup is waiting for; empty when the cluster is ready.
    pub waiting_for: String,
}

impl Progress {
    pub(crate) fn is_complete(&self) -> bool {
        self.waiting_for.is_empty()
    }
}

/// The cluster state from meta, with the number of proxies that have it.
#[derive(Debug)]
pub(crate) struct Topology {
    pub state: ClusterState,
    /// The number of proxies that have acknowledged this version of the state.
    pub up_to_date: usize,
}

/// Probes every member once. Returns the progress, and true if a proxy refuses clients because of protected
/// mode.
pub(crate) async fn check_members(members: &[Member]) -> (Progress, bool) {
    let mut seen = Progress { members: members.len(), ..Progress::default() };
    let mut is_denied = false;
    for member in members {
        match probe_member(member).await {
            Ok(answers) => {
                seen.ready += 1;
                is_denied |= answers.iter().any(|answer| answer.starts_with("-DENIED"));
            }
            Err(error) if seen.waiting_for.is_empty() => {
                seen.waiting_for = format!("{}: {error}", member.id);
            }
            Err(_) => {}
        }
    }
    (seen, is_denied)
}

/// Checks that a member accepts connections. For a proxy, returns the reply to PING from each RESP listener.
async fn probe_member(member: &Member) -> io::Result<Vec<String>> {
    if let Some(address) = member.address(Listener::Rpc) {
        timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
    }
    let mut answers = Vec::new();
    for side in [Listener::Cluster, Listener::Plain] {
        if let Some(address) = member.address(side) {
            answers.push(probe::ping(&address).await?);
        }
    }
    Ok(answers)
}

impl Topology {
    /// Returns what is still missing before a cluster with `proxies` proxies is ready, or `None` if it is
    /// ready.
    pub fn pending(&self, proxies: usize, bootstrap: Bootstrap) -> Option<String> {
        let there = self.up_to_date.min(self.state.live_proxies().count());
        if there < proxies {
            return Some(format!("{there} of {proxies} proxies have the current topology"));
        }
        if self.state.groups.is_empty() {
            return Some("there are no groups yet".to_owned());
        }
        // Wait for every group to form: before that, losing a single store can delay its formation for a
        // while.
        if let Some((id, _)) = self.state.groups.iter().find(|(_, group)| !group.formed) {
            return Some(format!("group {id} has not formed"));
        }
        // In manual mode, do not wait for slots: the operator assigns them through these proxies once they
        // are ready.
        let is_even = bootstrap == Bootstrap::Manual || self.state.slots_by_hand || self.all_have_slots();
        (!is_even).then(|| "a proxy has no share of the slots yet".to_owned())
    }

    fn all_have_slots(&self) -> bool {
        let mut masters = self.state.live_proxies().filter(|(_, p)| p.realm == 0 && p.master_id.is_none());
        masters.all(|(id, _)| !self.state.announced_slots(id).is_empty())
    }

    /// Returns warnings about unassigned slots and proxies that do not know each other. In automatic mode,
    /// only CLUSTER commands cause these.
    pub fn missing(&self) -> Vec<String> {
        let realms: BTreeSet<u64> = self.state.live_proxies().map(|(_, proxy)| proxy.realm).collect();
        let assigned: Vec<SlotSet> = realms.iter().map(|&realm| self.state.realm_slots(realm)).collect();
        let unassigned = SlotSet::all().len() - SlotSet::union_of(&assigned).len();
        let slots = (unassigned > 0).then(|| format!("{unassigned} slots have no owner"));
        let strangers = (realms.len() > 1).then(|| "not all proxies know each other".to_owned());
        slots.into_iter().chain(strangers).collect()
    }
}

#[cfg(test)]
mod tests {
    use topology::{FORMAT, Group, GroupId, Proxy, ProxyId};

    use super::*;

    /// Returns a ready topology with two proxies and one group.
    fn ready_topology() -> Topology {
        let proxy = |index| {
            let proxy = Proxy { live: true, slots: SlotSet::share(index, 2), ..Proxy::default() };
            (ProxyId::of_address("h", index as u16), proxy)
        };
        let group = Group { slots: SlotSet::all(), formed: true, ..Group::default() };
        let state = ClusterState {
            groups: [(GroupId(1), group)].into(),
            proxies: [proxy(0), proxy(1)].into(),
            format: FORMAT,
            ..ClusterState::default()
        };
        Topology { state, up_to_date: 2 }
    }

    #[test]
    fn a_ready_cluster_has_nothing_pending() {
        let ready_topology = ready_topology();
        assert_eq!(
            (ready_topology.pending(2, Bootstrap::Auto), ready_topology.missing()),
            (None, Vec::new())
        );
        let lack = ready_topology.pending(3, Bootstrap::Manual);
        assert_eq!(lack.as_deref(), Some("2 of 3 proxies have the current topology"));
    }

    #[test]
    fn groups_are_waited_for() {
        let mut seen = ready_topology();
        seen.state.groups.values_mut().for_each(|group| group.formed = false);
        assert_eq!(seen.pending(2, Bootstrap::Auto).as_deref(), Some("group 1 has not formed"));
        seen.state.groups.clear();
        assert_eq!(seen.pending(2, Bootstrap::Auto).as_deref(), Some("there are no groups yet"));
        assert_eq!(seen.pending(2, Bootstrap::Manual).as_deref(), Some("there are no groups yet"));
    }

    #[test]
    fn every_proxy_must_have_slots_in_automatic_mode() {
        let mut seen = ready_topology();
        seen.state.proxies.values_mut().take(1).for_each(|proxy| proxy.slots = SlotSet::default());
        let lack = seen.pending(2, Bootstrap::Auto);
        assert_eq!(lack.as_deref(), Some("a proxy has no share of the slots yet"));
        assert_eq!(seen.pending(2, Bootstrap::Manual), None);
        seen.state.slots_by_hand = true;
        assert_eq!(seen.pending(2, Bootstrap::Auto), None, "somebody wants it so");
    }

    #[test]
    fn manual_changes_give_warnings_without_blocking() {
        let mut seen = ready_topology();
        seen.state.slots_by_hand = true;
        for proxy in seen.state.proxies.values_mut().take(1) {
            (proxy.realm, proxy.slots) = (7, SlotSet::default());
        }
        assert_eq!(seen.pending(2, Bootstrap::Auto), None);
        assert_eq!(seen.missing(), ["8192 slots have no owner", "not all proxies know each other"]);
    }
}
