//! The check before a second group or a namespace, either of which drops the Redis replicas and the standbys of the cluster.

use anyhow::ensure;
use topology::SlotSet;

use crate::{Admin, names, regions, stores::Stores};

/// The words after the address of a standby.
const STANDBY: &str = " (a standby)";

/// Returns the addresses of the Redis replicas that follow the cluster, and of its standbys, whether those are connected or not.
pub fn following(stores @ Stores { state, health }: &Stores) -> Vec<String> {
    // A Redis replica that is dropped already keeps asking, and its proxy reports it for a moment.
    if state.groups_of(&SlotSet::all()).len() > 1 || state.namespaces.rules().next().is_some() {
        return Vec::new();
    }
    let live = health.proxies.iter().filter(|(id, _)| state.proxies.get(id).is_some_and(|proxy| proxy.live));
    let remembered = regions::standbys(stores);
    let connected = live.flat_map(|(_, proxy)| &proxy.redis_replicas);
    let others = connected.filter(|address| remembered.is_empty() || !address.ends_with(STANDBY)).cloned();
    others.chain(remembered.iter().map(|name| format!("{name}{STANDBY}"))).collect()
}

/// Returns the sentence that says what these Redis replicas would lose.
pub fn loss(replicas: &[String]) -> String {
    format!(
        "the Redis {} at {} would never get another write, because only a cluster of one group and without namespaces can have Redis replicas",
        if replicas.len() == 1 { "replica" } else { "replicas" },
        names::list(replicas.iter().cloned())
    )
}

/// Fails if a change would drop these Redis replicas without the operator's consent.
pub fn check(replicas: &[String], may_drop: bool) -> anyhow::Result<()> {
    let has_standby = replicas.iter().any(|address| address.ends_with(STANDBY));
    let first = if has_standby { "run `miraft standby forget`" } else { "stop the replication" };
    ensure!(
        may_drop || replicas.is_empty(),
        "nothing was changed: {}; {first} first, or add --drop-replicas",
        loss(replicas)
    );
    Ok(())
}

impl Admin {
    /// Asks meta for the addresses of the Redis replicas and standbys that a namespace would drop. Fails if the cluster is fenced.
    pub async fn redis_replicas(&self) -> anyhow::Result<Vec<String>> {
        let state = self.settled().await?.state;
        let stores = Stores { state, health: self.health().await? };
        regions::check_unfenced(&stores)?;
        Ok(following(&stores))
    }
}
