//! The steps that fill an empty cluster from a backup (ADR 40).
//!
//! Invariants:
//! - Everything that can be checked without reading all data is checked before the first write.
//! - No group opens before all groups have their keys and meta has the settings. So once one group of an attempt
//!   is open, the others only have to be opened too.
//! - Groups begin, finish and abort in the order of their ids, so the first group decides between two commands.

mod cluster;
mod load;
mod settings;

use std::{path::PathBuf, sync::Arc};

use admin::names;
use anyhow::{bail, ensure};
use archive::MomentId;
use daemon::process::CancellationToken;
use proto::v1::{RestoreBegin, RestoreMarker, RestorePhase, RestoreSignal, restore_request::Step};
use serde::Serialize;
use storage_node::rebuild::Plan;
use topology::GroupId;

pub use self::cluster::{Cluster, GroupStatus, StepError};
use self::load::Loader;

/// A moment of one cluster's backups. Groups keep it in their markers as `cluster/moment`.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct RestorePoint {
    pub from: String,
    pub moment: MomentId,
}

impl RestorePoint {
    fn of(marker: &RestoreMarker) -> Option<Self> {
        let (from, moment) = marker.source.split_once('/')?;
        Some(Self { from: from.to_owned(), moment: moment.parse().ok()? })
    }

    fn source(&self) -> String {
        format!("{}/{}", self.from, self.moment)
    }

    pub fn text(&self) -> String {
        format!("cluster {} as of {} (moment {})", self.from, names::time(self.moment.time_ms), self.moment)
    }
}

/// A report on a running restore.
#[derive(Debug, Clone, Copy)]
pub enum Progress {
    /// All groups have begun to load, and refuse clients.
    Begun,
    /// The bytes that have been read and sent, and a new estimate of all bytes.
    Bytes { done: u64, total: u64 },
}

/// One attempt to restore a backup.
pub struct Restore {
    pub cluster: Cluster,
    pub plan: Arc<Plan>,
    /// The directory in which groups are decrypted and rebuilt.
    pub scratch: PathBuf,
    /// The token that ends the work of other threads. Cancel it when dropping the future of [`Self::run`].
    pub stop: CancellationToken,
    /// The receiver of reports, which is called from several threads.
    pub progress: Arc<dyn Fn(Progress) + Send + Sync>,
}

impl Restore {
    /// Restores all keys and settings, and returns the users that were kept. Updates `is_loading` when groups start or
    /// stop to refuse clients.
    pub async fn run(self, point: &RestorePoint, is_loading: &mut bool) -> anyhow::Result<Vec<String>> {
        let Self { cluster, plan, progress, .. } = &self;
        settings::check_namespaces(&cluster.state().await?.namespaces, &plan.settings.namespaces)?;
        settings::check_replicas(cluster, &plan.settings.namespaces).await?;
        let attempt = cluster.admin.env.entropy.next_u64().max(1);
        begin(cluster, attempt, point, is_loading).await?;
        progress(Progress::Begun);
        settings::add_namespaces(cluster, &plan.settings.namespaces).await?;
        let loaded = Loader { restore: &self, attempt }.run().await?;
        for GroupStatus { id, marker, keys } in cluster.inspect().await? {
            let sent = loaded.keys.get(&id).copied().unwrap_or(0);
            ensure!(
                (marker.attempt, marker.phase()) == (attempt, RestorePhase::Loading),
                StepError::Superseded
            );
            ensure!(
                keys == sent,
                "group {id} has {keys} keys, but {sent} were sent; abort, and restore again"
            );
        }
        // Such a hash stays blocked, as it was at the backup, until its conversion is run again.
        for key in loaded.converting {
            cluster.apply(&topology::Command::SetConverting { key, is_converting: true }).await?;
        }
        let kept_users = settings::restore(cluster, &plan.settings, loaded.libraries.1).await?;
        finish(cluster, attempt).await.map(|()| kept_users)
    }
}

/// Makes all groups load for `attempt`. If a client writes to one of them first, opens the others again.
async fn begin(
    cluster: &Cluster,
    attempt: u64,
    point: &RestorePoint,
    is_loading: &mut bool,
) -> anyhow::Result<()> {
    let groups = cluster.inspect().await?;
    ensure!(partly_open(&groups).is_none(), StepError::Superseded);
    check_empty(&groups)?;
    *is_loading = true;
    for (at, group) in groups.iter().enumerate() {
        let begin = RestoreBegin { seen: Some(group.marker.clone()), source: point.source() };
        let begun = cluster.step(group.id, attempt, Step::Begin(begin)).await;
        if let Err(StepError::HasKeys) = begun {
            for earlier in &groups[..at] {
                cluster.step(earlier.id, attempt, Step::Abort(RestoreSignal {})).await?;
            }
            *is_loading = groups[at..].iter().any(GroupStatus::is_loading);
        } else if at == 0 && matches!(begun, Err(StepError::Refused(..))) {
            *is_loading = groups.iter().any(GroupStatus::is_loading);
        }
        begun?;
    }
    Ok(())
}

/// Opens all groups, which `attempt` has filled, to clients.
pub async fn finish(cluster: &Cluster, attempt: u64) -> anyhow::Result<()> {
    for &group in cluster.groups.keys() {
        cluster.step(group, attempt, Step::Finish(RestoreSignal {})).await?;
    }
    cluster.await_reports().await;
    Ok(())
}

/// Ends an unfinished restore, and returns the groups that were loading and are empty now.
pub async fn abort(cluster: &Cluster) -> anyhow::Result<Vec<GroupId>> {
    let groups = cluster.inspect().await?;
    if let Some((_, point)) = partly_open(&groups) {
        bail!("{}", only_finishing(&point));
    }
    let mut aborted = Vec::new();
    for group in groups.iter().filter(|group| group.is_loading()) {
        cluster.step(group.id, group.marker.attempt, Step::Abort(RestoreSignal {})).await?;
        aborted.push(group.id);
    }
    cluster.await_reports().await;
    Ok(aborted)
}

/// Returns the attempt that has opened some groups and not yet the others, if there is one.
pub fn partly_open(groups: &[GroupStatus]) -> Option<(u64, RestorePoint)> {
    let open = groups.iter().map(|group| &group.marker).find(|it| it.phase() == RestorePhase::Restored)?;
    let has_closed = groups.iter().any(|group| group.is_loading() && group.marker.attempt == open.attempt);
    Some((open.attempt, RestorePoint::of(open).filter(|_| has_closed)?))
}

/// Returns the refusal of anything but finishing a restore that has opened some groups.
pub fn only_finishing(point: &RestorePoint) -> String {
    format!(
        "a restore of {} has loaded everything, and some groups already serve clients; run `miraft backup restore` \
         without --at or --abort to open the others",
        point.text()
    )
}

/// Fails if the cluster has keys other than those of an unfinished restore.
pub fn check_empty(groups: &[GroupStatus]) -> anyhow::Result<()> {
    let keys: u64 = groups.iter().filter(|group| !group.is_loading()).map(|group| group.keys).sum();
    if keys == 0 {
        return Ok(());
    }
    let restored = groups.iter().find(|group| group.marker.phase() == RestorePhase::Restored);
    let restored = restored.and_then(|group| RestorePoint::of(&group.marker));
    let history =
        restored.map(|point| format!(" (it was restored from {})", point.text())).unwrap_or_default();
    let first = if groups.iter().any(GroupStatus::is_loading) { "run this with --abort and " } else { "" };
    bail!(
        "the cluster is not empty but has {}{history}; bring keys back into it with --keys PATTERN, restore into a \
         new cluster, or {first}delete all its keys with FLUSHALL",
        names::count(keys as usize, "key")
    )
}
