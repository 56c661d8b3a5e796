//! The committed membership of meta's own Raft group.

use std::{collections::BTreeSet, sync::Arc};

use raft_rocks::LogId;
use tokio::sync::watch;

use super::document::Document;

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Roster {
    /// The ids of all members, including learners.
    pub ids: BTreeSet<u64>,
    /// The host:port of all members, including learners. Clients may call any of them, since a follower
    /// redirects to the leader.
    pub addrs: Vec<String>,
    /// The ids of all meta nodes that have ever been voters.
    pub voted: BTreeSet<u64>,
    /// The id of the cluster. Empty until the cluster is initialized.
    pub cluster_id: String,
    /// The id of the log entry that the most recent recovery wrote.
    pub recovered: Option<LogId>,
}

/// A watch on the newest membership of meta that this node has applied.
pub(crate) type Rosters = watch::Receiver<Arc<Roster>>;

impl Roster {
    pub fn of(document: &Document) -> Self {
        let membership = document.membership.membership();
        let mut voted = document.voted.clone();
        voted.extend(membership.voter_ids());
        Self {
            ids: membership.nodes().map(|(id, _)| *id).collect(),
            addrs: membership.nodes().map(|(_, member)| member.addr.clone()).collect(),
            voted,
            cluster_id: document.state.cluster_id.clone(),
            recovered: document.recovered,
        }
    }
}
