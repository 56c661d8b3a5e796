//! Doctor checks of free disk space and clock skew.

use admin::{Health, ReplicaReport, StoreHealth, names};
use topology::{ClusterState, StoreId};

use super::processor;
use crate::{
    collect::Collected,
    finding::{CheckResult, Fault},
};

/// A disk with less than this percentage free gets a warning, unless it has `DISK_FREE_BYTES_PLENTY` free.
const DISK_FREE_PERCENT: u64 = 10;
const DISK_FREE_BYTES_PLENTY: u64 = 20 << 30;

/// The clock skew in milliseconds from which the doctor warns.
const SKEW_MS: u64 = 500;
/// The clock skew in milliseconds from which storage nodes distrust their own clock and use the majority's.
const SKEW_MAX_MS: u64 = 2_000;
/// The clock skew in milliseconds up to which the late heartbeat of a starved process explains it.
const STARVED_SKEW_MS: u64 = 5_000;

pub(super) fn disks(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    let health = seen.health()?;
    let stores = health.stores.iter().filter(|(_, store)| store.is_up() && store.disk_total_bytes > 0);
    Ok(stores.filter_map(|(&id, store)| full(state, health, id, store)).collect())
}

/// Reports a storage node's full or nearly full disk. It is an error only if the node still leads a group,
/// which means that no other replica had room to take over.
fn full(state: &ClusterState, health: &Health, id: StoreId, store: &StoreHealth) -> Option<Fault> {
    let free = store.disk_free_bytes;
    let total = store.disk_total_bytes;
    let name = names::store(state, id);
    let reserve = store.disk_reserve_bytes.unwrap_or(topology::DISK_RESERVE_BYTES);
    let what = format!("the disk of {name} has {} free of {}", names::bytes(free), names::bytes(total));
    let leads = |report: &&ReplicaReport| {
        health.leader_of(report.group).is_some_and(|leader| leader.replica == report.replica)
    };
    let led: Vec<_> = store.replicas.iter().filter(leads).map(|report| report.group).collect();
    let fault = match (free < reserve, led.is_empty()) {
        (true, false) => Fault::error(what).because(format!("writes to {} are refused", names::groups(&led))),
        (true, true) => Fault::warning(what).because("it leads no group, and its replicas may fall behind"),
        (false, _) if free < total / 100 * DISK_FREE_PERCENT && free < DISK_FREE_BYTES_PLENTY => {
            let why = "when it is full, its groups move their leaders elsewhere; when all replicas are full, \
                 writes are refused";
            Fault::warning(what).because(why)
        }
        _ => return None,
    };
    Some(fault.next(
        "free disk space, move the node to a larger disk, or add servers and run `miraft cluster grow`",
    ))
}

pub(super) fn clocks(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    let health = seen.health()?;
    let stores: Vec<_> = health.stores.iter().filter(|(_, store)| store.is_up()).collect();
    // Skews are measured against meta's leader, whose own clock may be wrong, so subtract the skew that most
    // nodes share.
    let common = common(&stores.iter().map(|(_, store)| store.clock_skew_ms).collect::<Vec<_>>());
    let is_corrected = stores.len() > 2;
    let mut faults = Vec::new();
    let is_starved = processor::is_any_starved(seen);
    let mut has_left_out = false;
    let mut skewed = |name: &str, skew_ms: i64| {
        let what = skewed(name, skew_ms)?;
        let is_explained = is_starved && skew_ms.unsigned_abs() < STARVED_SKEW_MS;
        has_left_out |= is_explained;
        (!is_explained).then_some(what)
    };
    if let Some(what) = skewed("meta's leader", -common) {
        let why = "the timestamps in its log are wrong by that much";
        faults.push(Fault::warning(what).because(why));
    }
    for (id, store) in stores {
        let Some(what) = skewed(&names::store(state, *id), store.clock_skew_ms - common) else { continue };
        let is_wrong = (store.clock_skew_ms - common).unsigned_abs() >= SKEW_MAX_MS;
        faults.push(match (is_corrected, is_wrong) {
            (true, _) => Fault::warning(what)
                .because("it becomes a leader only if no other node can, and then uses the majority's time"),
            (false, true) => Fault::error(what).because("keys expire too early or too late by that much"),
            (false, false) => Fault::warning(what).because("keys expire too early or too late by that much"),
        });
    }
    for (id, proxy) in health.proxies.iter().filter(|(_, proxy)| proxy.connected) {
        let what = skewed(&names::proxy(state, id), proxy.clock_skew_ms - common);
        faults.extend(
            what.map(|what| Fault::warning(what).because("the timestamps in its log are wrong by that much")),
        );
    }
    let next = "synchronise the clocks of all machines (chrony, systemd-timesyncd)";
    processor::unless_explained(faults.into_iter().map(|fault| fault.next(next)).collect(), has_left_out)
}

/// Returns the clock skew against meta's leader that a majority of storage nodes share, or 0 if there is
/// none.
fn common(skews: &[i64]) -> i64 {
    let agreeing = |skew: &&i64| skews.iter().filter(|other| other.abs_diff(**skew) < SKEW_MS).count();
    let usual = skews.iter().filter(|skew| skew.unsigned_abs() >= SKEW_MS).max_by_key(agreeing);
    usual.filter(|skew| agreeing(skew) > 1 && 2 * agreeing(skew) > skews.len()).copied().unwrap_or(0)
}

fn skewed(name: &str, skew_ms: i64) -> Option<String> {
    let off = skew_ms.unsigned_abs();
    let direction = if skew_ms > 0 { "ahead of" } else { "behind" };
    (off >= SKEW_MS)
        .then(|| format!("the clock of {name} is {} {direction} the others", names::duration(off)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{checks::sample, finding::Severity};

    #[test]
    fn full_disks_are_an_error_where_writes_are_refused() {
        let mut seen = sample::healthy();
        sample::store(&mut seen, 1).disk_free_bytes = 510 << 20;
        let severities = |seen: &Collected| -> Vec<Severity> {
            disks(seen).unwrap().iter().map(|fault| fault.severity).collect()
        };
        assert_eq!(severities(&seen), [Severity::Warning], "writes still work");
        sample::store(&mut seen, 1).disk_free_bytes = 100 << 20;
        assert_eq!(disks(&seen).unwrap()[0].why, "writes to group 1 are refused");
        for report in &mut sample::store(&mut seen, 1).replicas {
            report.leads = false;
        }
        assert_eq!(severities(&seen), [Severity::Warning], "another leads");
        sample::store(&mut seen, 1).disk_total_bytes = 0;
        assert_eq!(disks(&seen), Ok(Vec::new()), "it does not tell");
    }

    #[test]
    fn a_disk_is_full_below_the_reserve_of_its_own_node() {
        let mut seen = sample::healthy();
        sample::store(&mut seen, 1).disk_reserve_bytes = Some(70 << 30);
        assert_eq!(disks(&seen).unwrap()[0].severity, Severity::Error);
        sample::store(&mut seen, 1).disk_reserve_bytes = Some(0);
        sample::store(&mut seen, 1).disk_free_bytes = 100 << 20;
        assert_eq!(disks(&seen).unwrap()[0].severity, Severity::Warning);
    }

    #[test]
    fn skewed_clocks_are_reported() {
        let mut seen = sample::healthy();
        sample::store(&mut seen, 1).clock_skew_ms = -700;
        let proxy = sample::proxy_id(2);
        seen.health.as_mut().unwrap().proxies.get_mut(&proxy).unwrap().clock_skew_ms = 60_000;
        let faults = clocks(&seen).unwrap();
        assert_eq!(faults[0].what, "the clock of storage-1 is 700 ms behind the others");
        assert_eq!(faults[1].what, "the clock of 10.0.0.3:7002 is 60 s ahead of the others");
        assert!(faults.iter().all(|fault| fault.severity == Severity::Warning));
    }

    #[test]
    fn the_clock_of_metas_leader_may_be_the_wrong_one() {
        let mut seen = sample::healthy();
        for id in 1..=3 {
            sample::store(&mut seen, id).clock_skew_ms = -3_600_000;
        }
        seen.health.as_mut().unwrap().proxies.clear();
        let faults = clocks(&seen).unwrap();
        assert_eq!(faults.len(), 1);
        assert_eq!(faults[0].what, "the clock of meta's leader is 3600 s ahead of the others");
    }

    #[test]
    fn skew_between_only_two_nodes_is_an_error() {
        let mut seen = sample::healthy();
        seen.health.as_mut().unwrap().stores.remove(&StoreId(3));
        sample::store(&mut seen, 2).clock_skew_ms = 3_600_000;
        let faults = clocks(&seen).unwrap();
        assert_eq!((faults.len(), faults[0].severity), (1, Severity::Error));
    }
}
