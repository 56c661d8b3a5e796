//! The doctor checks that say what waits at a leader, and which queues have used up their memory. They go by the last reports.

use admin::{activity::Figures, names};
use daemon::memory::Purpose;

use super::slowness::{of_stores, recent};
use crate::{
    collect::Collected,
    finding::{CheckResult, Fault},
};

/// The wait of a batch from which on its group is named, in milliseconds.
const LONG_MS: u64 = 1000;
/// The use of a share from which on it counts as full, in percent.
const FULL_PERCENT: u64 = 90;
/// The tables that fill up in normal use, and then forget old keys.
const CACHES: [Purpose; 3] = [Purpose::TrackedKeys, Purpose::WatchedKeys, Purpose::ClientCaches];

/// Returns the words for a kind of wait. A newer storage node may name one that is unknown here.
fn awaited(wait: &str) -> &str {
    match wait {
        "slice" => "its next time slice",
        "disk" => "the disk",
        "order" => "earlier batches",
        "stream" => "a proxy that reads slowly",
        "barrier" => "a read of all groups",
        "keys" => "keys of other groups",
        "verdict" => "the verdict on a bundle",
        "write" => "a write",
        unknown => unknown,
    }
}

pub(super) fn waits(seen: &Collected) -> CheckResult {
    of_stores(seen, |name, figures| {
        let waits = figures.longest_waits.as_ref().filter(|waits| waits.longest_ms >= LONG_MS)?;
        let kinds = Vec::from_iter(
            waits.batches.iter().map(|(wait, count)| format!("{count} for {}", awaited(wait))),
        );
        let what = format!(
            "batches of group {} have waited on {name} for up to {}: {}",
            waits.group,
            names::lag(waits.longest_ms),
            kinds.join(", ")
        );
        Some(
            Fault::notice(what)
                .because("one thread executes all commands of a group, in the order of their arrival")
                .next("look for slow commands in `miraft top`"),
        )
    })
}

pub(super) fn buffers(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    let recent = recent(seen)?;
    let stores = recent.stores.iter().map(|(id, figures)| (names::store(state, *id), figures));
    let proxies = recent
        .proxies
        .iter()
        .map(|(id, figures)| (format!("the proxy {}", names::proxy(state, id)), figures));
    Ok(stores.chain(proxies).filter_map(|(name, figures)| full_buffers(&name, figures)).collect())
}

fn full_buffers(name: &str, figures: &Figures) -> Option<Fault> {
    let full = figures.buffers.iter().filter(|it| {
        it.bytes > it.share_bytes / 100 * FULL_PERCENT
            && !CACHES.iter().any(|cache| cache.name() == it.purpose)
    });
    let full = Vec::from_iter(full.map(|it| {
        format!("`{}` has {} of {}", it.purpose, names::bytes(it.bytes), names::bytes(it.share_bytes))
    }));
    (!full.is_empty()).then(|| {
        Fault::notice(format!("{name} has full buffers: {}", full.join(", ")))
            .because("further work of these kinds is delayed or refused")
            .next("if this lasts, give it more memory (docs/operating/sizing.md)")
    })
}

#[cfg(test)]
mod tests {
    use super::{super::sample::healthy, *};

    /// Returns the findings of a check if one storage node has these figures.
    fn found(check: fn(&Collected) -> CheckResult, figures: Figures) -> Vec<String> {
        let mut seen = healthy();
        let store = *seen.state().unwrap().stores.keys().next().unwrap();
        seen.recent.as_mut().unwrap().stores.insert(store, figures);
        check(&seen).unwrap().into_iter().map(|fault| fault.what).collect()
    }

    #[test]
    fn a_long_wait_is_named_with_all_that_waits_in_its_group() {
        let after = |longest_ms| {
            let mut figures = Figures::default();
            let longest = figures.longest_waits.get_or_insert_default();
            longest.longest_ms = longest_ms;
            longest.batches.extend([("order".to_owned(), 12), ("new".to_owned(), 1)]);
            found(waits, figures)
        };
        assert_eq!(after(LONG_MS - 1), [""; 0]);
        assert!(after(LONG_MS)[0].ends_with(": 1 for new, 12 for earlier batches"));
    }

    #[test]
    fn a_full_queue_is_named_but_not_a_full_cache() {
        let with = |purpose: Purpose, bytes| {
            let mut figures = Figures { buffers: vec![Default::default()], ..Figures::default() };
            figures.buffers[0].purpose = purpose.name().to_owned();
            figures.buffers[0].bytes = bytes;
            figures.buffers[0].share_bytes = 1000;
            found(buffers, figures)
        };
        assert!(with(Purpose::Replies, 950)[0].contains("full buffers: `replies` has"));
        assert!(with(Purpose::Replies, 500).is_empty() && with(Purpose::TrackedKeys, 1000).is_empty());
    }
}
