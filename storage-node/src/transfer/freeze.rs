//! Freezes a leader's state for an export, in three steps: [`Prepared`], [`Held`], [`Released`] (ADR 39).
//!
//! Only the second step makes writes wait, and it copies nothing: it starts a flush, which sets the changes in
//! memory aside. No other flush runs from the first step on, so once that flush is done, RocksDB holds exactly
//! the frozen state, and a checkpoint keeps it. Dropping a step abandons the export.

use std::{
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout_at},
};

use crate::{
    engine::Checkpoint,
    group::{Applied, FlushPermit, FreezeResult, HoldRequest, Release, Replica, Request, Shared},
};

/// The pause between two looks at the stored returns.
const RETURNS_POLL: Duration = Duration::from_millis(1);

/// A leader that can freeze its state without waiting for a flush. Its flushes are blocked meanwhile.
pub struct Prepared {
    shared: Arc<Shared>,
    /// The right to freeze the state; `None` if only the place in the log is wanted.
    permit: Option<FlushPermit>,
}

/// A leader that has frozen its state and commits nothing.
pub struct Held {
    pub applied: Applied,
    /// The number of keys in the slots that the group serves.
    pub keys: u64,
    /// The group time of the frozen state, in milliseconds.
    pub time_ms: u64,
    release: oneshot::Sender<Release>,
    keep: Option<oneshot::Sender<FreezeResult>>,
}

/// A frozen state whose leader has led and held until the release.
pub struct Released(Option<oneshot::Receiver<io::Result<Checkpoint>>>);

impl Prepared {
    /// Waits for a running flush and blocks further ones. Returns `None` if the last flush has failed.
    pub async fn to_freeze(replica: &Replica) -> Option<Self> {
        Some(Self { shared: replica.shared().clone(), permit: Some(replica.flush_permit().await?) })
    }

    /// Prepares a hold that only finds the moment's place in the log, and freezes nothing.
    pub fn to_hold(replica: &Replica) -> Self {
        Self { shared: replica.shared().clone(), permit: None }
    }

    /// Pauses the group's wait queue until the lenders have confirmed all its returns and its jobs' changes are applied,
    /// without which there is no hold. Returns `None` if this replica does not lead.
    pub async fn end_returns(&self) -> Option<()> {
        let has_others = self.shared.meta.facts().as_deref()?.directory.groups.len() > 1;
        let has_jobs = self.shared.stats.jobs.load(Relaxed) > 0;
        while (has_others || has_jobs) && self.shared.load(|group| group.end_returns()).await?.is_err() {
            sleep(RETURNS_POLL).await;
        }
        Some(())
    }

    /// Stops the group's commits for at most `limit`, and freezes its state. Returns `None` if this replica
    /// does not lead, or if its entries in flight were not committed in time.
    pub async fn hold(self, limit: Duration) -> Option<Held> {
        let until = Instant::now() + limit;
        let ((held, is_held), (release, released)) = (oneshot::channel(), oneshot::channel());
        self.shared.request(Request::Hold(HoldRequest { until, held, release: released, yields: false }));
        let time_ms = timeout_at(until, is_held).await.ok()?.ok()?;
        let (applied, keep) = match self.permit.map(FlushPermit::freeze) {
            Some((applied, keep)) => (applied, Some(keep)),
            None => (self.shared.applied(), None),
        };
        Some(Held { applied, keys: self.shared.served_keys(), time_ms, release, keep })
    }
}

impl Held {
    /// Lets the group commit again, with journal records after `stamp`. Returns `None` if the hold or the leadership
    /// had ended before.
    pub async fn release(self, stamp: u64) -> Option<Released> {
        let ((confirm, confirmed), (result, checkpoint)) = (oneshot::channel(), oneshot::channel());
        self.release.send(Release { stamp, confirm }).ok()?;
        confirmed.await.ok()?;
        let Some(keep) = self.keep else { return Some(Released(None)) };
        keep.send(result).ok()?;
        Some(Released(Some(checkpoint)))
    }
}

impl Released {
    /// Waits until the frozen state is on the disk, and returns it, unless nothing was frozen.
    pub async fn checkpoint(self) -> io::Result<Option<Checkpoint>> {
        let Some(checkpoint) = self.0 else { return Ok(None) };
        checkpoint.await.map_err(io::Error::other)?.map(Some)
    }
}
