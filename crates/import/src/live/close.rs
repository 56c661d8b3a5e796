//! Ends an import in any phase. Only a full copy that was never complete is deleted.

use proto::v1::ImportPhase::{ImportLoading, NoImport};

use super::{
    Cluster, Origin, Status,
    role::{self, NOBODY},
    sides::{PAUSE, Sides, complete_scan},
};

/// Ends the import if it is still in the phase that `status` shows. The cluster then takes writes. Returns false if the
/// origin's user could not be deleted.
pub async fn close(cluster: &mut Cluster, mut status: Status) -> anyhow::Result<bool> {
    if status.has_whole_copy() && (status.is_scan() || status.access == ImportLoading) {
        if status.is_copied() && status.notes.notified && status.problem().is_none() {
            let _the_origin_may_be_gone = complete_scan(cluster, &status, PAUSE).await;
        }
        status = cluster.keep_copy_if(&status, Status::has_whole_copy).await?;
    }
    cluster.change_phase(status.attempt, status.access, NoImport).await?;
    // These users get no data without an import, so the next cut-over may as well delete them.
    Ok(role::delete_users(cluster, None).await.is_ok())
}

/// Makes an origin that is a Redis replica of the cluster follow nobody, with its earlier parameters. It keeps its data, and goes on
/// refusing writes. Returns false if it is no such replica.
pub async fn detach(origin: &Origin, cluster: &mut Cluster) -> anyhow::Result<bool> {
    let mut sides = Sides::open(origin, cluster).await?;
    let is_replica = sides.status.is_master_of(&sides.seen[0]);
    if is_replica {
        sides.release(NOBODY).await?;
        sides.save_role().await?;
    }
    Ok(is_replica)
}
