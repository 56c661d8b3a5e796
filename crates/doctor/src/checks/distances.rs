//! Doctor checks of the round trips between machines, and of the zone of the leaders.

use std::{collections::BTreeMap, time::Duration};

use admin::names;
use topology::{GroupId, StoreId};

use super::processor;
use crate::{
    collect::Collected,
    finding::{CheckResult, Fault, Severity},
};

/// The longest round trip that the default election timeouts allow.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(270);
const SHOWN_MAX: usize = 3;

/// Shows the longest round trips between storage nodes, and warns if their timeouts do not allow for them.
pub(super) fn round_trips(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    let mut pairs = BTreeMap::new();
    for (&from, store) in seen.health()?.stores.iter().filter(|(_, store)| store.is_up()) {
        for trip in &store.round_trips {
            let to = StoreId(trip.store_id);
            let measured = (trip.is_too_long, trip.duration_us);
            // A busy node lengthens the measurement of its peer.
            let shorter = pairs.entry((from.min(to), from.max(to))).or_insert(measured);
            *shorter = measured.min(*shorter);
        }
    }
    let mut pairs = Vec::from_iter(pairs);
    let mut has_left_out = false;
    pairs.retain(|&((one, other), (is_too_long, us))| {
        let is_explained = is_too_long && 2 * processor::trip_delay_us(seen, [one, other]) >= us.max(1);
        has_left_out |= is_explained;
        !is_explained
    });
    if has_left_out && !pairs.iter().any(|(_, (is_too_long, _))| *is_too_long) {
        return processor::unless_explained(Vec::new(), true);
    }
    pairs.sort_by_key(|(_, trip)| std::cmp::Reverse(*trip));
    let Some(&(_, (is_too_long, longest_us))) = pairs.first() else { return Ok(Vec::new()) };
    let shown = pairs.iter().filter(|(_, trip)| trip.0 == is_too_long).take(SHOWN_MAX);
    let shown = names::list(shown.map(|((one, other), (_, us))| {
        format!(
            "{} from {} to {}",
            names::micros(*us),
            names::store(state, *one),
            names::store(state, *other)
        )
    }));
    Ok(vec![match is_too_long {
        true => Fault::warning(format!("round trips are too long: {shown}"))
            .because("a leader that needs these links refuses writes, or is replaced")
            .next(advice(longest_us / 1000)),
        false => {
            Fault { severity: Severity::Ok, ..Fault::notice(format!("the longest round trips are {shown}")) }
        }
    }])
}

/// Returns the finding for a meta without a leader whose nodes all run, if most of them are too far away.
pub(super) fn of_meta(seen: &Collected) -> Option<Fault> {
    let trips = &seen.meta_round_trips;
    let far = trips.iter().filter(|(_, trip)| *trip > ROUND_TRIP_MAX).count();
    let (address, trip) = trips
        .iter()
        .max_by_key(|(_, trip)| trip)
        .filter(|_| trips.len() == seen.metas.len() && 2 * far > trips.len())?;
    let trip_ms = trip.as_millis() as u64;
    Some(
        Fault::error(format!(
            "meta has no leader, and round trips are too long: {trip_ms} ms from here to {address}"
        ))
        .next(advice(trip_ms)),
    )
}

fn advice(trip_ms: u64) -> String {
    let [min, max] = [2, 3].map(|factor| (factor * trip_ms).next_multiple_of(100));
    format!(
        "raise `election_min_ms` to {min} and `election_max_ms` to {max} on all meta and storage nodes (docs/operating/distances.md)"
    )
}

pub(super) fn leader_zone(seen: &Collected) -> CheckResult {
    let admin::Snapshot { state, leaders } = seen.snapshot()?;
    let zone = &state.leader_places.zone;
    let is_outside =
        |store| !zone.is_empty() && state.stores.get(store).is_some_and(|node| node.zone != *zone);
    let outside: Vec<GroupId> =
        leaders.iter().filter(|(_, leader)| is_outside(leader)).map(|(id, _)| *id).collect();
    let fault = Fault::notice(format!("the zone {zone} has no leader of {}", names::groups(&outside)))
        .because("commands from that zone take another round trip")
        .next(
            "wait for a hand-over to end, start a server in that zone, or: miraft cluster leaders --any-zone",
        );
    Ok(Vec::from_iter((!outside.is_empty()).then_some(fault)))
}
