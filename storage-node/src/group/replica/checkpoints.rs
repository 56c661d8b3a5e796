//! The task that makes a group's state durable from time to time, so that its log can be purged.

use std::{sync::Arc, time::Duration};

use raft_rocks::{LogStore, Peers, Raft};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use topology::GroupId;

use super::{ArchivedIndexes, ReplicaConfig};
use crate::group::{
    machine::StateMachine,
    shared::{DiskSpace, Shared},
};

const CHECKPOINT_TICK: Duration = Duration::from_secs(1);
/// The most log that a node keeps, as a multiple of `checkpoint_log_bytes`, even if a lagging follower needs
/// more.
pub(super) const LOG_KEPT: u64 = 8;
/// The divisors of `maxmemory` that give the most log that a node keeps, and the size of a new segment.
const BOUND_PER_LOG: u64 = 4;
const BOUND_PER_SEGMENT: u64 = 16;
/// The lowest `maxmemory` that the log follows, in bytes.
const BOUND_MIN: u64 = 16 << 20;
/// The time for which a follower that got a snapshot can catch up from the log, whatever `maxmemory` is.
const CATCH_UP: Duration = Duration::from_secs(30);

/// Makes a checkpoint whenever the group has written `checkpoint_log_bytes` of log. It also makes one when
/// other groups have written much since this group's oldest entry, because that entry keeps the shared log
/// from being purged.
pub(super) struct Checkpoints {
    shared: Arc<Shared>,
    machine: StateMachine,
    raft: Raft<StateMachine>,
    log: LogStore,
    peers: Peers,
    group: GroupId,
    log_bytes: u64,
    disk_space: Arc<DiskSpace>,
    archived: Arc<ArchivedIndexes>,
    /// The last time at which a snapshot was being sent.
    sent_at: Option<Instant>,
}

impl Checkpoints {
    pub fn new(
        config: &ReplicaConfig,
        shared: Arc<Shared>,
        machine: StateMachine,
        raft: Raft<StateMachine>,
    ) -> Self {
        let log = config.log.clone();
        let peers = config.peers.clone();
        let disk_space = config.disk_space.clone();
        let log_bytes = config.options.checkpoint_log_bytes;
        let archived = config.archived.clone();
        let group = shared.group;
        Self { shared, machine, raft, log, peers, group, log_bytes, disk_space, archived, sent_at: None }
    }

    pub async fn run(mut self, stop: CancellationToken) {
        // Count the bytes written, not the bytes retained: entries kept for lagging followers are no reason
        // for a checkpoint.
        let mut covered = 0;
        let mut is_snapshot_due = false;
        let mut tick = tokio::time::interval(CHECKPOINT_TICK);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                _ = tick.tick() => {}
            }
            let written = self.log.group_written_bytes(self.group);
            let bound = self.bound();
            self.log.limit_segments(bound / BOUND_PER_SEGMENT);
            let too_old = self.too_old(bound);
            // While the last checkpoint waits for the archive, a newer one would only keep ahead of it.
            let is_due = !is_snapshot_due && written.saturating_sub(covered) >= self.log_bytes
                || too_old.is_some_and(|index| index > self.machine.durable_index());
            if !is_due && too_old.is_none() && !is_snapshot_due {
                continue;
            }
            match self.purge(is_due, too_old, &mut is_snapshot_due).await {
                Ok(()) if is_due => covered = written,
                Ok(()) => {}
                Err(error) => tracing::error!(group = self.group.0, %error, "checkpoint failed"),
            }
            if self.machine.is_stuck() {
                // Shut Raft down, which makes the node restart the replica and reopen RocksDB.
                let _ = self.raft.shutdown().await;
                return;
            }
        }
    }

    /// Returns the size of the data that the log must stay in proportion to: `maxmemory`, unless that is unset or
    /// the log is needed for a backup or after a snapshot.
    fn bound(&mut self) -> u64 {
        if self.machine.is_sending() {
            self.sent_at = Some(Instant::now());
        }
        let is_needed = self.archived.is_needed() || self.sent_at.is_some_and(|at| at.elapsed() < CATCH_UP);
        match self.shared.meta.facts().as_deref().map(|facts| facts.settings.maxmemory) {
            Some(bytes) if bytes > 0 && !is_needed => bytes.max(BOUND_MIN),
            _ => u64::MAX,
        }
    }

    /// Returns the index of the group's last entry that is too old to keep, even for a lagging follower.
    fn too_old(&self, bound: u64) -> Option<u64> {
        let kept = (LOG_KEPT * self.log_bytes).min(bound / BOUND_PER_LOG);
        // An erasure waits for the archive, and so leaves no gap in it.
        let expired =
            self.log.last_expired(self.group).filter(|index| self.archived.covers(self.group, *index));
        self.log.last_before(self.group, if self.disk_space.is_used_up() { 0 } else { kept }).max(expired)
    }

    /// Lets Raft purge the durable entries, except those that it keeps for followers, once the archive has them;
    /// entries up to `too_old` are purged regardless. Entries that become durable in this call are purged at the
    /// next tick.
    async fn purge(
        &self,
        with_checkpoint: bool,
        too_old: Option<u64>,
        is_snapshot_due: &mut bool,
    ) -> anyhow::Result<()> {
        // Purge before triggering a snapshot, because a snapshot resets the purge limit to
        // `log_keep_entries`.
        if let Some(index) = too_old {
            raft_rocks::purge_log(&self.raft, &self.peers, self.group, index).await?;
        }
        if with_checkpoint {
            self.machine.checkpoint().await?;
        }
        let known = raft_rocks::metrics(&self.raft).snapshot.map_or(0, |last| last.index);
        *is_snapshot_due |= with_checkpoint || too_old.is_some_and(|index| index > known);
        let is_archived = |index| self.archived.covers(self.group, index);
        // If even the entries that are too old are not archived, the archive gets a gap.
        let may_purge = is_archived(self.machine.durable_index()) || !too_old.is_none_or(is_archived);
        if *is_snapshot_due && may_purge {
            self.raft.trigger().snapshot().await?;
            *is_snapshot_due = false;
        }
        Ok(())
    }
}
