//! Keeps a restarted replica from voting and leading while it may have forgotten entries that it
//! acknowledged.
//!
//! That can happen if its data directory is an older copy. The replica could then help to elect a leader that
//! lacks committed entries. As a follower it does no harm, and receives the entries again.

use openraft::vote::RaftLeaderId;
use tokio::sync::watch;

use super::{codec::Append, handle::RaftHandle};
use crate::types::LogId;

/// Tracks whether one restarted replica may vote: once its directory is confirmed as current, or it has
/// caught up.
pub(super) struct VoteGate {
    /// True once this node's data directory is known to be the newest copy.
    trusted: watch::Receiver<bool>,
    /// The first commit position that a leader has reported since the replica started.
    committed: watch::Sender<Option<LogId>>,
}

impl VoteGate {
    pub fn new(trusted: watch::Receiver<bool>) -> Self {
        Self { trusted, committed: watch::Sender::new(None) }
    }

    /// Records the commit position from an accepted request of a leader (see [`committed`]). Only the first
    /// one is kept.
    pub fn record(&self, committed: LogId) {
        self.committed.send_if_modified(|known| {
            let is_first = known.is_none();
            known.get_or_insert(committed);
            is_first
        });
    }

    pub fn is_open(&self, raft: &dyn RaftHandle) -> bool {
        let committed = *self.committed.borrow();
        *self.trusted.borrow() || committed.is_some_and(|committed| raft.applied() >= Some(committed))
    }

    /// Waits until the replica may vote. Never returns if the replica stops before that.
    pub async fn opened(&self, raft: &dyn RaftHandle) {
        let mut trusted = self.trusted.clone();
        let mut committed = self.committed.subscribe();
        let caught_up = async {
            let committed = committed.wait_for(Option::is_some).await.ok().and_then(|committed| *committed);
            raft.apply_up_to(committed).await;
        };
        tokio::select! {
            biased;
            _ = trusted.wait_for(|trusted| *trusted) => {}
            () = caught_up => {}
        }
    }
}

/// Returns the request's commit position if it is from the leader's own term. Only then does it cover all
/// committed entries.
pub(super) fn committed(request: &Append) -> Option<LogId> {
    let leader = request.vote.leader_id.to_committed();
    request.leader_commit.filter(|committed| committed.leader_id == leader)
}
