//! The doctor's check of processes that lack processor time, and the delays in other checks' measurements that this explains.

use std::collections::BTreeSet;

use admin::{activity::Figures, names};
use topology::StoreId;

use super::slowness::{has_waited, recent};
use crate::{
    collect::Collected,
    finding::{CheckResult, Fault, Unknown},
};

/// The mean wait for a core from which on a thread is starved.
const WAIT_LONG_US: u64 = 1000;
/// The number of times that a process waits for a core during a round trip between storage nodes.
const WAITS_PER_TRIP: u64 = 3;
/// The time for which a CPU limit stops a process at most, with the kernel's usual period.
const THROTTLED_US_MAX: u64 = 100_000;

fn is_throttled(figures: &Figures) -> bool {
    has_waited(figures, figures.throttled_us)
}

/// Returns the mean wait of the main thread for a core, if that is long and takes much of the time.
fn long_wait_us(figures: &Figures) -> Option<u64> {
    let mean_us = figures.run_queue_us.checked_div(figures.time_slices)?;
    (mean_us >= WAIT_LONG_US && has_waited(figures, figures.run_queue_us)).then_some(mean_us)
}

pub(super) fn starved(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    let recent = recent(seen)?;
    let stores = recent.stores.iter().map(|(id, figures)| (names::store(state, *id), figures));
    let proxies = recent.proxies.iter().map(|(id, figures)| (names::proxy(state, id), figures));
    let mut named = BTreeSet::new();
    let faults = stores.chain(proxies).filter_map(|(name, figures)| {
        let percent = |waited_us: u64| (waited_us / 10 / figures.elapsed_ms.max(1)).min(100);
        let fault = if is_throttled(figures) {
            let percent = percent(figures.throttled_us);
            Fault::notice(format!("a CPU limit stops {name} for {percent} % of the time"))
                .next("raise or remove the CPU limit of its container or service")
        } else {
            let wait = names::micros(long_wait_us(figures)?);
            let percent = percent(figures.run_queue_us);
            Fault::notice(format!(
                "{name} waits for a core for {percent} % of the time, and {wait} at a time"
            ))
            .next("stop other work on its machine, or give that more cores")
        };
        // The parts of a server share a process.
        named
            .insert(figures.process)
            .then(|| fault.because("its commands and its replies to other servers wait meanwhile"))
    });
    Ok(faults.collect())
}

/// Returns the microseconds by which a lack of processor time may have lengthened a round trip between two storage nodes.
pub(super) fn trip_delay_us(seen: &Collected, ends: [StoreId; 2]) -> u64 {
    let figures = ends.iter().filter_map(|id| seen.recent.as_ref()?.stores.get(id));
    let delay_us = |figures: &Figures| match is_throttled(figures) {
        true => THROTTLED_US_MAX,
        false => long_wait_us(figures).unwrap_or(0).saturating_mul(WAITS_PER_TRIP),
    };
    figures.map(delay_us).fold(0, u64::saturating_add)
}

/// Returns true if a process lacks processor time, so that the times in its messages are old when they are read.
pub(super) fn is_any_starved(seen: &Collected) -> bool {
    starved(seen).is_ok_and(|faults| !faults.is_empty())
}

/// Returns the faults of a check. If it has left out some because a process is starved, and none remains, it is unknown.
pub(super) fn unless_explained(faults: Vec<Fault>, has_left_out: bool) -> CheckResult {
    match has_left_out && faults.is_empty() {
        true => Err(Unknown("a lack of processor time delays the measurement")),
        false => Ok(faults),
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{run, sample},
        *,
    };
    use crate::finding::Severity;

    /// Returns the checks that blame something, for a storage node with these figures, slow round trips and a late clock.
    fn blamed(figures: Figures, trip_us: u64) -> Vec<&'static str> {
        let mut seen = sample::healthy();
        seen.recent.as_mut().unwrap().stores.insert(StoreId(1), Figures { elapsed_ms: 20_000, ..figures });
        let store = sample::store(&mut seen, 1);
        store.clock_skew_ms = -700;
        store.round_trips = vec![Default::default(); 2];
        for (trip, store_id) in store.round_trips.iter_mut().zip(2..) {
            trip.store_id = store_id;
            trip.duration_us = trip_us;
            trip.is_too_long = trip_us > 270_000;
        }
        let findings = run(&seen).into_iter().filter(|it| it.check != "backups");
        let faults = findings.filter(|it| !matches!(it.severity, Severity::Ok | Severity::Unknown));
        let mut checks = Vec::from_iter(faults.map(|it| it.check));
        checks.dedup();
        checks
    }

    #[test]
    fn a_lack_of_processor_time_is_blamed_instead_of_distance_and_clocks() {
        assert_eq!(blamed(Figures::default(), 60_000), ["distant-servers", "clocks"]);
        let throttled = Figures { throttled_us: 9_000_000, ..Figures::default() };
        assert_eq!(blamed(throttled, 60_000), ["processor"]);
        let starved = Figures { run_queue_us: 15_000_000, time_slices: 150, ..Figures::default() };
        assert_eq!(blamed(starved.clone(), 300_000), ["processor"]);
        assert_eq!(blamed(starved, 900_000), ["processor", "round-trips", "distant-servers"]);
    }

    #[test]
    fn many_short_waits_for_a_core_are_normal() {
        let busy = Figures { run_queue_us: 4_000_000, time_slices: 90_000, ..Figures::default() };
        assert_eq!(blamed(busy, 300), ["clocks"]);
    }
}
