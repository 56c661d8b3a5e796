//! Sees to it that the settings of a standby lose none of its origin's keys.
//!
//! The number of databases is copied, because it only grows and costs nothing. `maxmemory` depends on a region's machines, so
//! it is only compared.

use anyhow::{Context as _, ensure};
use proto::v1::{StandbyPage, StandbySettings};

use crate::live::{Cluster, work::Work};

/// The time by which a standby's clock may be ahead of its origin's at a switch.
const AHEAD_MS_MAX: u64 = 5000;
/// The share by which an origin's last writes may exceed its `maxmemory`, and so that of a standby with the same.
const EXCESS_PERCENT: u64 = 2;

/// Gives the standby at least as many databases as the `origin` has.
pub(super) async fn raise_databases(work: &Work, origin: &StandbyPage) -> anyhow::Result<()> {
    let wanted = origin.settings.as_ref().map_or(0, |settings| settings.databases.into());
    if wanted <= work.databases.get() {
        return Ok(());
    }
    let mut cluster = work.cluster.clone();
    if cluster.setting("databases").await? < wanted {
        let raised = cluster.call(&[b"CONFIG", b"SET", b"databases", wanted.to_string().as_bytes()]).await;
        raised.with_context(|| format!("cannot raise `databases` to the origin's {wanted}"))?;
    }
    work.databases.set(wanted);
    Ok(())
}

/// Fails if the standby could evict keys that the origin keeps, once it takes the writes.
pub(super) fn check(standby: &StandbyPage, origin: &StandbyPage) -> anyhow::Result<()> {
    let (own, theirs) = standby.settings.as_ref().zip(origin.settings.as_ref()).context(
        "a cluster before Miraft 0.14.0 cannot prove that both have the same keys: finish the upgrade of both",
    )?;
    check_memory(own, theirs)
}

/// Fails if the standby would evict keys as soon as it is promoted. It ignores its `maxmemory` while it follows.
pub(super) async fn check_room(standby: &mut Cluster) -> anyhow::Result<()> {
    let memory = standby.link().await?.info("memory").await?.memory();
    let used = memory.used;
    let bound = memory.bound;
    ensure!(
        !memory.with_margin(EXCESS_PERCENT).would_evict(),
        "the standby stores {used} bytes, and would evict keys down to its `maxmemory` of {bound}: raise that with CONFIG SET, and \
         repeat the command"
    );
    Ok(())
}

/// Fails if the standby's clock is so far ahead that it would delete keys before their time.
pub(super) async fn check_clock(standby: &mut Cluster, origin: &mut Cluster) -> anyhow::Result<()> {
    // The standby is asked first, so that a slow answer cannot make it seem ahead.
    let ahead_ms = standby.status().await?.time_ms.saturating_sub(origin.status().await?.time_ms);
    ensure!(
        ahead_ms <= AHEAD_MS_MAX,
        "the standby's clock is {} s ahead of the origin's, so keys would expire early: set the clocks of both clusters right",
        ahead_ms / 1000
    );
    Ok(())
}

fn check_memory(own: &StandbySettings, theirs: &StandbySettings) -> anyhow::Result<()> {
    // A policy evicts no keys, those with an expiry time, or all.
    let reach = |it: &StandbySettings| {
        ["volatile", "allkeys"].iter().position(|kind| it.maxmemory_policy.starts_with(kind))
    };
    let has_room = (1..=own.maxmemory).contains(&theirs.maxmemory);
    let harm = if reach(own).is_some() {
        "evict keys that the origin keeps"
    } else {
        "refuse writes that the origin takes"
    };
    ensure!(
        own.maxmemory == 0 || has_room && reach(own) <= reach(theirs),
        "with maxmemory {} and {}, the standby could {harm}: send it `CONFIG SET maxmemory {} \
         maxmemory-policy {}`, or give the origin the same settings",
        own.maxmemory,
        own.maxmemory_policy,
        theirs.maxmemory,
        theirs.maxmemory_policy
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_may_only_keep_more_than_its_origin() {
        let settings = |(maxmemory, policy): (u64, &str)| StandbySettings {
            databases: 16,
            maxmemory,
            maxmemory_policy: policy.to_owned(),
        };
        for (own, theirs, is_fit) in [
            ((0, "allkeys-lru"), (0, "noeviction"), true),
            ((5, "allkeys-lru"), (5, "allkeys-lfu"), true),
            ((9, "volatile-ttl"), (5, "allkeys-lru"), true),
            ((4, "allkeys-lru"), (5, "allkeys-lru"), false),
            ((9, "noeviction"), (0, "noeviction"), false),
            ((9, "allkeys-lru"), (5, "volatile-lru"), false),
            ((5, "volatile-lru"), (5, "noeviction"), false),
        ] {
            assert_eq!(check_memory(&settings(own), &settings(theirs)).is_ok(), is_fit, "{own:?} {theirs:?}");
        }
    }
}
