//! Purges the log of a group even if slow followers still need its entries.

use openraft::{errors::Fatal, storage::RaftStateMachine};
use topology::GroupId;

use crate::{
    network::Peers,
    status::metrics,
    types::{Raft, TypeConfig},
};

/// Purges the log of `group` up to the index `upto`, but not beyond the last snapshot.
///
/// openraft keeps entries that an open replication stream has yet to send, so a follower that is slower than
/// the write rate would keep the entire log. A follower that still lacks the entries of one purge at the next
/// purge therefore gets a snapshot instead.
///
/// Call this before triggering a snapshot, because a new snapshot resets the purge position to
/// `log_keep_entries`.
pub async fn purge_log<SM: RaftStateMachine<TypeConfig>>(
    raft: &Raft<SM>,
    peers: &Peers,
    group: GroupId,
    upto: u64,
) -> Result<(), Fatal<TypeConfig>> {
    raft.trigger().purge_log(upto).await?;
    let in_snapshot = metrics(raft).snapshot.map_or(0, |last| last.index);
    peers.lag_limit(group).purge(upto.min(in_snapshot));
    Ok(())
}
