//! Computes what is announced of each proxy: the slots it is the master of, or the master it replicates.

use std::collections::{BTreeMap, BTreeSet};

use topology::{Announced, ClusterState, ProxyId, SlotSet};

/// Returns what is announced of every proxy. A dead proxy has no slots if live proxies of its realm have
/// taken them over, and otherwise keeps them.
pub fn all(state: &ClusterState) -> BTreeMap<ProxyId, Announced> {
    let realms: BTreeSet<u64> = state.live_proxies().map(|(_, proxy)| proxy.realm).collect();
    let mut announcements: BTreeMap<ProxyId, Announced> =
        realms.iter().flat_map(|&realm| state.announced(realm, None)).collect();
    for (id, away) in state.proxies.iter().filter(|(_, proxy)| !proxy.live) {
        let slots = if realms.contains(&away.realm) { SlotSet::default() } else { away.slots.clone() };
        announcements.insert(id.clone(), Announced { slots, master: away.master_id.clone() });
    }
    announcements
}

/// Returns the slots that have a master, live or not.
pub fn assigned(state: &ClusterState) -> SlotSet {
    let announcements = all(state);
    SlotSet::union_of(announcements.values().map(|announced| &announced.slots))
}

/// Returns the slots whose master is a live proxy.
pub fn reachable(state: &ClusterState) -> SlotSet {
    let announcements = all(state);
    SlotSet::union_of(state.live_proxies().map(|(id, _)| &announcements[id].slots))
}

#[cfg(test)]
mod tests {
    use topology::{FORMAT, Proxy, Slot};

    use super::*;

    #[test]
    fn slots_of_a_proxy_that_is_away_are_shown_where_clients_find_them() {
        let [one, two] = [7000, 7001].map(|port| ProxyId::of_address("h", port));
        let some = |first: u16, last: u16| SlotSet::from_slots((first..=last).filter_map(Slot::new));
        let proxy = |slots, live| Proxy { slots, live, ..Proxy::default() };
        let mut state = ClusterState {
            format: FORMAT,
            proxies: [(one.clone(), proxy(some(0, 9), true)), (two.clone(), proxy(some(10, 19), false))]
                .into(),
            ..ClusterState::default()
        };
        let slots = |state: &ClusterState| [&one, &two].map(|id| all(state)[id].slots.len());
        assert_eq!(slots(&state), [20, 0]);
        state.proxies.get_mut(&two).unwrap().realm = 5;
        assert_eq!(slots(&state), [10, 10], "nobody knows it");
        assert_eq!(assigned(&state), some(0, 19));
    }
}
