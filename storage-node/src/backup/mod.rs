//! The writing side of backups (ADR 40).
//!
//! - `coordinator` runs on the node that leads the group with the lowest id, and decides when to do what.
//! - `chain` records one moment after another, and `copy` a copy of all groups.
//! - `upload` is a group leader's part: it writes a tail or a copy to the archive when the coordinator asks.
//! - `flushes` keeps the moments before flushes until they are recorded.
//! - `listing` lists the archive for the console.
//! - `sharing` proves that all storage nodes see the same archive.
//!
//! All work that reads data or waits for the archive runs on threads of its own.

mod chain;
mod coordinator;
mod copy;
mod flushes;
mod listing;
pub mod sharing;
mod target;
mod upload;

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use parking_lot::Mutex;
use proto::v1::{BackupStatus, LeaderHint};
use tokio::sync::watch;
use topology::ClusterState;

pub use self::{
    coordinator::coordinate,
    upload::{Replies, Upload, place_of},
};
use self::{flushes::Flushes, listing::LastList, target::Target};
use crate::{group::ArchivedIndexes, options::Options};

/// The newest cluster state and leader hints from meta.
#[derive(Clone, Default)]
struct ClusterView {
    state: Arc<ClusterState>,
    leaders: Vec<LeaderHint>,
}

/// The state of backups on one node.
pub struct Backups {
    /// The configured archive.
    target: Option<Arc<Target>>,
    view: watch::Sender<ClusterView>,
    pub archived: Arc<ArchivedIndexes>,
    pub status: Mutex<BackupStatus>,
    /// The id of this node's store, which is set before the node has any replica.
    store: AtomicU64,
    /// The number of moments, copies, deletions and checks that have failed while this node was the coordinator.
    pub failures: AtomicU64,
    pub flushes: Flushes,
    last_list: LastList,
}

impl Backups {
    pub fn new(options: &Options) -> Self {
        let target = Target::of(options).map(Arc::new);
        let archived = Arc::<ArchivedIndexes>::default();
        // Until meta has told the policy, the log may be needed.
        archived.set_needed(target.is_some());
        let (view, status, store, failures, flushes, last_list) = Default::default();
        Self { target, view, archived, status, store, failures, flushes, last_list }
    }

    pub fn set_store(&self, store: u64) {
        self.store.store(store, Ordering::Relaxed);
    }

    pub fn set_state(&self, state: &ClusterState) {
        self.archived.set_needed(state.backups.records_moments());
        if !state.backups.records_moments() {
            self.flushes.clear();
        }
        self.view.send_modify(|view| view.state = Arc::new(state.clone()));
    }

    pub fn set_leaders(&self, leaders: &[LeaderHint]) {
        self.view.send_modify(|view| view.leaders = leaders.to_vec());
    }

    /// Returns the status for an operator, with the error that the archive is retrying.
    pub fn report(&self) -> BackupStatus {
        let repeating = self.target.as_ref().and_then(|target| target.repeating()).unwrap_or_default();
        BackupStatus {
            repeating,
            unrecorded_flushes: self.flushes.len() as u32,
            ..self.status.lock().clone()
        }
    }

    fn state(&self) -> Arc<ClusterState> {
        self.view.borrow().state.clone()
    }

    /// Returns the configured archive, or else a sentence for the operator.
    fn target(&self) -> Result<Arc<Target>, Failure> {
        let missing = "a storage node has no `archive`; set that option on all storage nodes";
        self.target.clone().ok_or_else(|| Failure::Permanent(missing.to_owned()))
    }
}

/// The reason why a moment or a copy was not recorded. Its text names the cause and the next step.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// A node, a connection or the server of the archive has failed, so another attempt may succeed.
    #[error("{0}")]
    Transient(String),
    /// The archive or the configuration needs the operator.
    #[error("{0}")]
    Permanent(String),
}

impl From<moment::Error> for Failure {
    fn from(error: moment::Error) -> Self {
        match error {
            moment::Error::Refused(_) => Self::Permanent(error.to_string()),
            _ => Self::Transient(error.to_string()),
        }
    }
}

impl From<archive::Error> for Failure {
    fn from(error: archive::Error) -> Self {
        match error {
            archive::Error::Interrupted { .. } => Self::Transient(error.to_string()),
            archive::Error::Missing(name) => Self::Permanent(format!(
                "the object {name} was written but is not in the archive; give all storage nodes the same \
                 `archive`, and share a directory between their machines"
            )),
            _ => Self::Permanent(error.to_string()),
        }
    }
}
