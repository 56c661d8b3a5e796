//! Lets a standby take writes without asking its origin.

use std::time::Duration;

use anyhow::{bail, ensure};
use proto::v1::ImportPhase::{ImportFollowing, NoImport};
use tokio::time::{Instant, sleep};

use crate::live::{Cluster, Status, cluster::RETRY_PAUSE, link::Refused};

/// The longest wait for the writes that have arrived and have not taken effect.
const DRAIN: Duration = Duration::from_secs(30);
/// The number of times that the end of a standby is asked for, which another proxy may take over in between.
const ATTEMPTS: usize = 5;

/// Promotes the standby that `seen` shows. Returns its last state, whose `current_at` says how old its data is.
pub async fn promote(cluster: &mut Cluster, seen: &Status) -> anyhow::Result<Status> {
    let deadline = Instant::now() + DRAIN;
    let is_draining = |now: Status| now.is_copied() && now.is_alive() && now.notes.behind > 0;
    while Instant::now() < deadline && is_draining(cluster.status().await?) {
        sleep(RETRY_PAUSE).await;
    }
    let last = end(cluster, seen).await?;
    let _it_can_only_read = cluster.call(&[b"ACL", b"DELUSER", seen.notes.user.as_bytes()]).await;
    Ok(last)
}

/// Ends the standby that `seen` shows, and no later one, if it has a complete copy. Returns its last state.
pub(super) async fn end(cluster: &mut Cluster, seen: &Status) -> anyhow::Result<Status> {
    for _ in 0..ATTEMPTS {
        let now = cluster.status().await?;
        ensure!(
            now.is_standby() && now.notes.first_attempt == seen.notes.first_attempt,
            "another command has changed the standby meanwhile: see `miraft standby status`"
        );
        ensure!(now.has_whole_copy(), "the standby has begun a new copy: see `miraft standby status`");
        match cluster.change_phase(now.attempt, ImportFollowing, NoImport).await {
            Err(error) if error.downcast_ref().is_some_and(|it: &Refused| it.code() == "REPLACED") => {}
            ended => return ended.map(|_| now),
        }
    }
    bail!("the standby's proxies take its work from each other: repeat the command")
}
