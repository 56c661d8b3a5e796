//! Doctor checks of slots: each has a master, is stored in only one group, and is not left migrating or
//! importing.

use admin::{announcements, names};
use topology::{Proxy, Slot, SlotSet};

use crate::{
    collect::Collected,
    finding::{CheckResult, Fault, Unknown},
};

pub(super) fn assigned(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    if state.groups.is_empty() {
        return Err(Unknown("there is no group yet"));
    }
    if state.live_proxies().next().is_none() {
        return Err(Unknown("no proxy is live"));
    }
    let free = SlotSet::all().difference(&announcements::assigned(state));
    if free.is_empty() {
        return Ok(Vec::new());
    }
    let what = format!("{} unassigned: {}", names::count(free.len(), "slot"), names::slots(&free));
    let fault = Fault::error(what).because(
        "cluster_state is fail, and cluster clients get CLUSTERDOWN Hash slot not served for these slots; \
         no keys are lost",
    );
    Ok(vec![fault.next("miraft cluster setup")])
}

pub(super) fn owned_once(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    let groups: Vec<_> = state.groups.iter().collect();
    let mut faults = Vec::new();
    for (at, (one, first)) in groups.iter().enumerate() {
        for (other, second) in &groups[at + 1..] {
            let both = first.slots.intersection(&second.slots);
            if !both.is_empty() {
                let what =
                    format!("groups {one} and {other} both have the keys of slots {}", names::slots(&both));
                let fault = Fault::error(what).because("meta's invariants are broken; writes may be lost");
                faults.push(
                    fault.next(
                        "stop writing to them, keep the logs of the meta nodes, and report this as a bug",
                    ),
                );
            }
        }
    }
    Ok(faults)
}

pub(super) fn open(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    let is_open = |proxy: &&Proxy| !proxy.migrating.is_empty() || !proxy.importing.is_empty();
    let fault = |proxy: &Proxy| {
        let numbers = proxy.migrating.keys().chain(proxy.importing.keys());
        let slots = SlotSet::from_slots(numbers.filter_map(|&number| Slot::new(number)));
        let address = names::address(proxy);
        let what = format!("{address} has slots marked as migrating or importing: {}", names::slots(&slots));
        let why = "redis-cli refuses to reshard, rebalance and add nodes while a slot is open";
        Fault::warning(what).because(why).next(format!("redis-cli --cluster fix {address}"))
    };
    Ok(state.proxies.values().filter(is_open).map(fault).collect())
}

#[cfg(test)]
mod tests {
    use topology::GroupId;

    use super::*;
    use crate::checks::sample;

    #[test]
    fn unassigned_slots_are_an_error() {
        let mut seen = sample::healthy();
        let proxy = sample::proxy(&mut seen, 0);
        proxy.slots = proxy.slots.difference(&SlotSet::from_slots((5..=8).filter_map(Slot::new)));
        let faults = assigned(&seen).unwrap();
        assert_eq!(faults[0].what, "4 slots unassigned: 5-8");
        assert_eq!(faults[0].next, "miraft cluster setup");
    }

    #[test]
    fn two_owners_are_an_error() {
        let mut seen = sample::healthy();
        sample::state(&mut seen).groups.get_mut(&GroupId(2)).unwrap().slots = SlotSet::all();
        let faults = owned_once(&seen).unwrap();
        assert_eq!(faults.len(), 2);
        assert!(
            faults[0].what.starts_with("groups 1 and 2 both have the keys of slots 0-"),
            "{:?}",
            faults[0]
        );
    }

    #[test]
    fn open_slots_are_a_warning() {
        let mut seen = sample::healthy();
        let target = sample::proxy_id(1);
        sample::proxy(&mut seen, 0).migrating.insert(9, target);
        assert!(open(&seen).unwrap()[0].what.ends_with("importing: 9"));
    }
}
