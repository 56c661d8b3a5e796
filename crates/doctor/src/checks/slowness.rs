//! The doctor checks that name a machine and the cause for which it is slow. Most go by the figures of the last 20 seconds.

use std::collections::BTreeMap;

use admin::{
    activity::{Figures, Recent},
    names,
};
use topology::StoreId;

use super::processor;
use crate::{
    collect::Collected,
    finding::{CheckResult, Fault, Unknown},
};

/// The fewest syncs by which a disk is judged.
const SYNCS_MIN: u64 = 10;
/// The median sync from which on a disk is slow: always, and if another one is ten times as fast.
const SYNC_SLOW_US: u64 = 50_000;
const SYNC_BEHIND_US: u64 = 15_000;
/// The round trip from which on a server is far away.
const FAR_US: u64 = 25_000;
/// The load from which on a thread is nearly full, in percent of a core.
const BUSY_PERCENT: u64 = topology::moves::plan::BUSY_PERCENT as u64;
/// The share of the time, in percent, for which commands must have waited for something, added up.
const WAITED_PERCENT: u64 = 10;
/// The fewest lookups of which it counts that every fourth has read a file.
const LOOKUPS_MIN: u64 = 2000;
/// The mean wait for keys of other groups from which on it is named.
const LOAN_SLOW_US: u64 = 50_000;

pub(super) fn recent(seen: &Collected) -> Result<&Recent, Unknown> {
    seen.state()?;
    seen.recent.as_ref().ok_or(Unknown("the recent figures are not available from meta"))
}

/// Runs a check on the figures of each storage node, whose name it gets too.
pub(super) fn of_stores(seen: &Collected, check: impl Fn(String, &Figures) -> Option<Fault>) -> CheckResult {
    let state = seen.state()?;
    Ok(recent(seen)?
        .stores
        .iter()
        .filter_map(|(id, figures)| check(names::store(state, *id), figures))
        .collect())
}

pub(super) fn has_waited(figures: &Figures, waited_us: u64) -> bool {
    waited_us > 0 && waited_us / 10 >= figures.elapsed_ms * WAITED_PERCENT
}

pub(super) fn syncs(seen: &Collected) -> CheckResult {
    let median_us = |figures: &Figures| {
        let syncs = figures.syncs.as_ref().filter(|it| it.counts.iter().sum::<u64>() >= SYNCS_MIN)?;
        syncs.percentile_us(50.0)
    };
    let fastest_us = recent(seen)?.stores.values().filter_map(median_us).min().unwrap_or(0);
    of_stores(seen, |name, figures| {
        let own_us = median_us(figures)
            .filter(|us| *us >= SYNC_SLOW_US || *us >= SYNC_BEHIND_US.max(10 * fastest_us))?;
        let others = (2 * fastest_us < own_us)
            .then(|| format!(", and {} on the fastest disk", names::micros(fastest_us)));
        let what = format!(
            "the disk of {name} is slow: a sync takes {}{}",
            names::micros(own_us),
            others.unwrap_or_default()
        );
        Some(Fault::warning(what).because("each write waits until a majority of the disks has synced it").next(
            "look for other work on that disk and for a used-up limit of its operations, or move to a faster one",
        ))
    })
}

pub(super) fn distant(seen: &Collected) -> CheckResult {
    let (admin::Snapshot { state, leaders }, mut trips) = (seen.snapshot()?, BTreeMap::new());
    for (&from, store) in seen.health()?.stores.iter().filter(|(_, store)| store.is_up()) {
        for trip in &store.round_trips {
            // A busy node lengthens the measurement of its peer.
            for pair in [(from, StoreId(trip.store_id)), (StoreId(trip.store_id), from)] {
                trips
                    .entry(pair)
                    .and_modify(|us: &mut u64| *us = trip.duration_us.min(*us))
                    .or_insert(trip.duration_us);
            }
        }
    }
    let mut has_left_out = false;
    for (&(from, to), us) in &mut trips {
        if *us >= FAR_US && us.saturating_sub(processor::trip_delay_us(seen, [from, to])) < FAR_US {
            *us = 0;
            has_left_out = true;
        }
    }
    let from = |store: StoreId| {
        trips.iter().filter(move |((from, _), _)| *from == store).map(|((_, to), us)| (*to, *us))
    };
    let far = |trip_us: &dyn Fn(StoreId) -> Option<u64>| {
        Vec::from_iter(
            state.stores.keys().filter_map(|id| Some((*id, trip_us(*id).filter(|us| *us >= FAR_US)?))),
        )
    };
    let from_all = far(&|store| from(store).map(|(_, us)| us).min());
    let (far, whom) = match from_all.is_empty() {
        false => (from_all, "the nearest other one"),
        true => (
            far(&|store| {
                from(store).filter(|(to, _)| leaders.values().any(|it| it == to)).map(|it| it.1).max()
            }),
            "a leader",
        ),
    };
    let fault = |(store, trip_us): (StoreId, u64)| {
        let name = names::store(state, store);
        let trip = names::micros(trip_us);
        Fault::notice(format!("the server {name} is far away: a round trip to {whom} takes {trip}"))
            .because("each command of its clients goes to a leader, and each write to a second replica")
            .next("connect clients to a server near the leaders, or move those with `miraft cluster leaders`")
    };
    processor::unless_explained(far.into_iter().map(fault).collect(), has_left_out)
}

pub(super) fn proxy_threads(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    let busy = recent(seen)?.proxies.iter().filter(|(_, figures)| figures.thread_percent >= BUSY_PERCENT);
    let fault = |(id, figures): (_, &Figures)| {
        let name = names::proxy(state, id);
        let percent = figures.thread_percent;
        Fault::notice(format!("a thread of the proxy {name} is {percent} % busy"))
            .because("the commands of its clients queue up once it is full")
            .next("spread the clients over more connections and servers, or give this one more cores")
    };
    Ok(busy.map(fault).collect())
}

pub(super) fn pauses(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    let fault = |(id, figures): (_, &Figures)| {
        let name = names::proxy(state, id);
        let rest = names::lag(figures.paused_ms);
        let held = if figures.pauses_only_writes { "writes" } else { "commands" };
        Fault::warning(format!("the proxy {name} holds back all {held} for another {rest}"))
            .because("its clients were paused, and `miraft audit pause` shows by whom")
            .next("end the pause with `miraft clients unpause`")
    };
    Ok(recent(seen)?.proxies.iter().filter(|(_, figures)| figures.paused_ms > 0).map(fault).collect())
}

pub(super) fn cold_reads(seen: &Collected) -> CheckResult {
    of_stores(seen, |name, figures| {
        let lookups = figures.key_hits + figures.key_misses;
        let blocks = figures.block_misses;
        let is_cold = lookups >= LOOKUPS_MIN && blocks >= lookups / 4
            || blocks > 0 && has_waited(figures, figures.disk_wait_us);
        let per_s = names::amount(blocks as f64 * 1000.0 / figures.elapsed_ms.max(1) as f64);
        let percent = 100 * figures.block_hits / (figures.block_hits + blocks).max(1);
        let what = format!(
            "{name} has cold reads: {per_s} blocks a second come from its files, and {percent} % from its cache"
        );
        is_cold.then(|| {
            Fault::notice(what)
                .because("the keys in use do not fit into its memory, or it has just begun to lead")
                .next("if this lasts, give it more memory (docs/operating/sizing.md)")
        })
    })
}

pub(super) fn compaction(seen: &Collected) -> CheckResult {
    of_stores(seen, |name, figures| {
        let percent = (figures.write_delay_us / 10 / figures.elapsed_ms.max(1)).min(100);
        has_waited(figures, figures.write_delay_us).then(|| {
            Fault::warning(format!(
                "compaction on {name} is behind, and has held writes back for {percent} % of the time"
            ))
            .because("writes come faster than its disk and cores rewrite its files")
            .next("write more slowly, or give it a faster disk or more cores")
        })
    })
}

pub(super) fn loan_waits(seen: &Collected) -> CheckResult {
    of_stores(seen, |name, figures| {
        let mean_us = figures.line_us.checked_div(figures.line_runs).filter(|us| *us >= LOAN_SLOW_US)?;
        has_waited(figures, figures.line_us).then(|| {
            Fault::notice(format!("commands on {name} wait for other groups: {} on average", names::micros(mean_us)))
                .because("they borrow keys from a group that is busy or slow, or need keys that are lent")
                .next("look for long scripts in `miraft top`, and give keys that are used together a common hash tag")
        })
    })
}

#[cfg(test)]
mod tests {
    use admin::activity::Latencies;

    use super::{super::sample::healthy, *};

    /// Returns the findings about disks whose syncs have these counts and durations.
    fn of_syncs(disks: [(u64, u64); 3]) -> Vec<String> {
        let mut seen = healthy();
        let stores = Vec::from_iter(seen.state().unwrap().stores.keys().copied());
        for (store, (count, duration_us)) in stores.into_iter().zip(disks) {
            let mut durations = Latencies::default();
            durations.record(duration_us, count);
            seen.recent
                .as_mut()
                .unwrap()
                .stores
                .insert(store, Figures { syncs: Some(durations), ..Figures::default() });
        }
        syncs(&seen).unwrap().into_iter().map(|fault| fault.what).collect()
    }

    #[test]
    fn a_disk_is_slow_by_itself_or_beside_the_others_and_not_by_a_few_syncs() {
        assert_eq!(of_syncs([(99, 20_000); 3]), [""; 0]);
        assert_eq!(of_syncs([(99, 500), (99, 500), (3, 900_000)]), [""; 0]);
        assert_eq!(of_syncs([(99, 60_000); 3]).len(), 3);
        let [named] = &of_syncs([(99, 500), (99, 500), (99, 20_000)])[..] else { panic!("one disk is slow") };
        assert!(named.ends_with("on the fastest disk"), "{named}");
    }
}
