//! Ends a standby without a switch, and shows or forgets the clusters that a cluster remembers (ADR 103).
//!
//! The proxies fence the earlier origin, so nothing here connects to it.

use std::time::Duration;

use anyhow::{bail, ensure};
use prost::Message as _;
use proto::{
    Parting,
    v1::{
        ImportPhase::NoImport, MarkerRequest, MarkerState, Region, RegionChange, marker_request::Step,
        region_change::Change,
    },
};
use tokio::time::{Instant, sleep, timeout};

use super::settings;
use crate::live::{
    Cluster, Status,
    cluster::{IMPORT, RETRY_PAUSE},
    link::{Refused, bytes},
    phase_change,
};

/// The longest wait for the writes that have arrived and have not taken effect.
const DRAIN: Duration = Duration::from_secs(30);
/// The number of times that the end of a standby is asked for, which another proxy may take over in between.
const ATTEMPTS: usize = 5;
/// The time after which a silent origin counts as lost.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

impl Cluster {
    /// Returns the clusters in other regions that this one remembers, without their logins.
    pub async fn regions(&mut self) -> anyhow::Result<Vec<Region>> {
        Ok(MarkerState::decode(bytes(&self.call(&[IMPORT, b"MARK", b""]).await?))?.regions)
    }

    /// Makes this cluster part from another. Its proxies then tell that one, and delete the user of their link.
    pub async fn forget(&mut self, region: &Region) -> anyhow::Result<()> {
        let change = RegionChange { change: Some(Change::Forget(region.cluster_id.clone())) };
        self.mark(MarkerRequest { step: Some(Step::Region(change)), ..MarkerRequest::default() })
            .await
            .map(drop)
    }
}

/// Returns true if the origin of the standby that `seen` shows answers now.
pub async fn origin_answers(cluster: &Cluster, seen: &Status) -> bool {
    matches!(timeout(PROBE_TIMEOUT, cluster.clone().probe(&seen.notes)).await, Ok(Ok(())))
}

/// Promotes the standby that `seen` shows. Returns its last state, whose `current_at` says how old its data is.
pub async fn promote(cluster: &mut Cluster, seen: &Status) -> anyhow::Result<Status> {
    let deadline = Instant::now() + DRAIN;
    let is_draining = |now: Status| now.is_copied() && now.is_alive() && now.notes.behind > 0;
    while Instant::now() < deadline && is_draining(cluster.status().await?) {
        sleep(RETRY_PAUSE).await;
    }
    settings::check_room(cluster).await?;
    end_by(cluster, seen, Parting::Promoted).await
}

/// Makes the standby that `seen` shows a cluster of its own, and fences nobody. A part of a full copy is deleted.
pub async fn detach(cluster: &mut Cluster, seen: &Status) -> anyhow::Result<()> {
    end_by(cluster, seen, Parting::Detached).await.map(drop)
}

/// Ends the standby that `seen` shows as the last step of a switch. Returns its last state.
pub(super) async fn end(cluster: &mut Cluster, seen: &Status) -> anyhow::Result<Status> {
    end_by(cluster, seen, Parting::Switched).await
}

/// Ends the standby that `seen` shows, and no later one, unless it has lost its full copy since. Returns its last state.
async fn end_by(cluster: &mut Cluster, seen: &Status, parting: Parting) -> anyhow::Result<Status> {
    for _ in 0..ATTEMPTS {
        let now = cluster.status().await?;
        ensure!(
            now.is_standby() && now.notes.first_attempt == seen.notes.first_attempt,
            "another command has changed the standby meanwhile: see `miraft standby status`"
        );
        ensure!(
            now.has_whole_copy() || parting == Parting::Detached && !seen.has_whole_copy(),
            "the standby has begun a new full copy: see `miraft standby status`"
        );
        match cluster.mark(phase_change(now.attempt, now.access, NoImport, None).with_parting(parting)).await
        {
            Err(error) if Refused::is_replaced(&error) => {}
            ended => return ended.map(|_| now),
        }
    }
    bail!("the standby's proxies take its work from each other: repeat the command")
}
