//! The doctor checks whose advice is a move of slots.

use admin::names;
use topology::moves::plan::BUSY_PERCENT;

use crate::{
    collect::Collected,
    finding::{CheckResult, Fault},
};

/// Finds the leaders whose threads are nearly full.
pub(super) fn load(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    let health = seen.health()?;
    let fault = |&id: &topology::GroupId| {
        let percent =
            Some(health.leader_of(id)?.thread_percent).filter(|percent| *percent >= BUSY_PERCENT)?;
        let leader = seen
            .snapshot()
            .ok()?
            .leaders
            .get(&id)
            .map(|store| format!(" on {}", names::store(state, *store)));
        let fault = Fault::notice(format!(
            "the thread that leads group {id} is {percent} % busy{}",
            leader.unwrap_or_default()
        ));
        Some(fault.because("commands queue up once it is full").next(
            "see what `miraft cluster grow --dry-run` would do; add servers first if each has a replica",
        ))
    };
    Ok(state.groups.keys().filter(|id| !super::scripts::keeps_busy(seen, **id)).filter_map(fault).collect())
}

/// Finds the slots on which meta and a group's log disagree, as after `miraft recover` has set one back.
pub(super) fn served(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    let health = seen.health()?;
    let settled = state.groups.iter().filter(|(id, _)| !state.moves.involve(**id));
    let fault = |(&id, group): (_, &topology::Group)| {
        let closed = group.slots.difference(health.leader_of(id)?.moved_slots.as_ref()?);
        let ranges: Vec<_> = closed.ranges().iter().map(|(first, last)| format!("{first}-{last}")).collect();
        (!closed.is_empty()).then(|| {
            Fault::error(format!("group {id} does not serve {}, which meta gives it", names::slots(&closed)))
                .because("commands on their keys time out, and no record of them is deleted")
                .next(format!(
                    "choose the group that has their keys: `miraft cluster move {} GROUP --repair`",
                    ranges.join(",")
                ))
        })
    };
    Ok(settled.filter_map(fault).collect())
}

#[cfg(test)]
mod tests {
    use topology::SlotSet;

    use super::{super::sample, *};

    #[test]
    fn slots_that_a_log_lacks_are_named() {
        let mut seen = sample::healthy();
        assert_eq!(served(&seen), Ok(Vec::new()));
        let stores = &mut seen.health.as_mut().unwrap().stores;
        stores
            .values_mut()
            .flat_map(|store| &mut store.replicas)
            .for_each(|it| it.moved_slots = Some(SlotSet::default()));
        assert!(served(&seen).unwrap()[0].next.ends_with("GROUP --repair`"));
    }

    #[test]
    fn a_busy_leader_gets_the_advice_to_grow() {
        let mut seen = sample::healthy();
        assert!(load(&seen).unwrap().is_empty());
        sample::store(&mut seen, 1).replicas.iter_mut().for_each(|replica| replica.thread_percent = 85);
        let said = format!("{:?}", load(&seen).unwrap());
        assert!(said.contains("is 85 % busy") && said.contains("miraft cluster grow"), "{said}");
    }
}
