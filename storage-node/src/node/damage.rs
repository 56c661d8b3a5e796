//! Takes damaged replicas out of service, and sets their files aside once meta has renewed them (ADR 66).
//!
//! Invariant: this node never decides by itself that files are dispensable. Only meta knows that a healthy majority exists.

use std::sync::Arc;

use daemon::files;
use proto::v1::Damage;
use topology::{
    GroupId, ReplicaId,
    integrity::{HAS_LOST_WRITES, Repair},
};

use crate::{
    group::{Damaged, Replica, ReplicaConfig},
    paths::{LOG, LOST_WRITES},
    replicas::Replicas,
};

/// The end of every message about damage.
pub const ADVICE: &str = "it is rebuilt by itself if most of its replicas are healthy; otherwise nothing is deleted, so run \
    `miraft recover` on a healthy one, or `miraft backup restore` into a new cluster";

/// Lists a replica as damaged. Returns false if it is listed already.
fn record(config: &ReplicaConfig, group: GroupId, replica: ReplicaId, reason: &str) -> bool {
    let is_new = config.damaged.lock().insert(group, (replica, reason.to_owned())).is_none();
    if is_new {
        if reason == HAS_LOST_WRITES {
            tracing::error!(
                group = group.0,
                "the replica stops and keeps its files, because {reason}; see `miraft doctor`"
            );
        } else {
            tracing::error!(group = group.0, "the replica is damaged ({reason}): {ADVICE}");
        }
        config.report.notify_one();
    }
    is_new
}

/// Starts a replica, unless it is known to be damaged. Logs a failure.
pub async fn start(config: &ReplicaConfig, replicas: &Replicas, group: GroupId, replica: ReplicaId) {
    if config.engine.group_dir(group).join(LOST_WRITES).exists() {
        record(config, group, replica, HAS_LOST_WRITES);
    }
    if config.damaged.lock().contains_key(&group) {
        return;
    }
    match Replica::start(config, group, replica).await.map_err(anyhow::Error::downcast) {
        Ok(started) => replicas.insert(group, Arc::new(started)),
        Err(Ok(Damaged(reason))) => _ = record(config, group, replica, &reason),
        Err(Err(error)) => {
            tracing::error!(group = group.0, error = format!("{error:#}"), "cannot start the replica")
        }
    }
}

/// Lists the running replicas that have met damage, and stops them after a hand-over.
pub fn stop_damaged(config: &ReplicaConfig, replicas: &Replicas) {
    for replica in replicas.all() {
        let shared = replica.shared().clone();
        if config.registry.take_contradicted(shared.group) {
            shared.damage().set(HAS_LOST_WRITES);
            // After a restart, a snapshot of the leader could replace the files.
            let mark = config.engine.group_dir(shared.group).join(LOST_WRITES);
            if let Err(error) = files::replace(&mark, files::DEFAULT_MODE, &[]) {
                tracing::error!(%error, "cannot write {}; copy the data directory before a restart", mark.display());
            }
        }
        if shared.damage().get().is_some_and(|reason| record(config, shared.group, shared.replica, reason))
            && shared.must_stop()
        {
            let replicas = replicas.clone();
            tokio::spawn(async move { stop(&replicas, &replica).await });
        }
    }
}

async fn stop(replicas: &Replicas, replica: &Replica) {
    let group = replica.shared().group;
    replica.hand_over_for_good().await;
    // Meanwhile its successor may have started.
    if replicas.get(group).is_some_and(|running| running.id() == replica.id()) {
        replicas.remove(group);
        let _nothing_is_written = replica.stop(false).await;
    }
}

/// Clears the way for the successor of a renewed replica, unless that has been done.
pub async fn set_aside(
    config: &ReplicaConfig,
    replicas: &Replicas,
    Repair { group, old, reason, .. }: &Repair,
) -> anyhow::Result<()> {
    let group = *group;
    if config.engine.replica_of(group)?.is_some_and(|here| here > old.id) {
        return Ok(());
    }
    if let Some(running) = replicas.get(group) {
        running.shared().damage().set(reason);
        stop(replicas, &running).await;
    }
    if config.engine.has(group) {
        anyhow::ensure!(!config.engine.is_open(group), "its database is still open");
        let aside = config.engine.set_aside(group)?;
        tracing::warn!(
            group = group.0,
            "rebuilds the replica ({reason}); its old files are in {}",
            aside.display()
        );
    }
    if config.log.recovered_groups().contains(&group) {
        config.log.remove_group(group).await?;
    }
    config.damaged.lock().remove(&group);
    Ok(())
}

/// Returns the damage of the node's log, with its directory.
pub fn of_log(config: &ReplicaConfig) -> Option<String> {
    config.log.damage().map(|damage| format!("in {}, {damage}", config.options.data_dir.join(LOG).display()))
}

/// Returns all damage of this node, for meta.
pub fn report(config: &ReplicaConfig, replicas: &Replicas) -> Vec<Damage> {
    // A report must not show a finished check without the damage that it has found.
    stop_damaged(config, replicas);
    let damaged = config.damaged.lock().clone().into_iter();
    let of_replicas =
        damaged.map(|(group, (replica, reason))| Damage { group: group.0, replica: replica.0, reason });
    of_replicas.chain(of_log(config).map(|reason| Damage { reason, ..Damage::default() })).collect()
}
