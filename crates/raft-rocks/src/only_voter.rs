//! Makes one replica the only member of its group, to recover after the majority is lost.
//!
//! openraft takes the members from the last membership entry in the log, committed or not, or else from the
//! state machine. A group's only voter elects itself, and commits all earlier entries by committing one of
//! its own.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use openraft::{RaftLogReader, storage::RaftLogStorage, type_config::TypeConfigExt};

use crate::{
    log::GroupLog,
    types::{
        Entry, EntryPayload, IOFlushed, LogId, Membership, NodeId, StoredMembership, TypeConfig, Vote,
        committed_leader_id,
    },
};

/// Makes `replica` the only member of its group by durably appending a membership entry to its log, in a term
/// above all terms that the log knows. No entry is lost. Returns the previous membership.
///
/// Raft must not be running on the log. `applied` holds the state machine's last applied entry and its
/// membership.
pub async fn make_only_voter(
    mut log: GroupLog,
    replica: NodeId,
    applied: (Option<LogId>, StoredMembership),
) -> io::Result<Membership> {
    let (applied, members_applied) = applied;
    let (last, is_in_log) = end_of_log(&mut log, applied).await?;
    let next = applied.map_or(0, |applied| applied.index + 1);
    let before = match members_in(&mut log, next..last.index + 1).await? {
        Some(members) => members,
        None => members_applied.membership().clone(),
    };
    let Some(member) = before.get_node(&replica) else {
        return Err(invalid(format!(
            "replica {replica} is not a member of its group: choose another replica"
        )));
    };
    let nodes = BTreeMap::from([(replica, member.clone())]);
    let alone = Membership::new(vec![BTreeSet::from([replica])], nodes).map_err(io::Error::other)?;

    if !is_in_log {
        log.purge(last).await?;
    }
    let voted = log.read_vote().await?.map_or(0, |vote| vote.leader_id.term);
    let term = last.leader_id.term.max(voted) + 1;
    // Write the vote that a leader of this term would have left after appending the entry.
    log.save_vote(&Vote::new_committed(term, replica)).await?;
    let log_id = LogId::new(committed_leader_id(term, replica), last.index + 1);
    let (flushed, outcome) = TypeConfig::oneshot();
    let entry = Entry { log_id, payload: EntryPayload::Membership(alone) };
    log.append([entry], IOFlushed::signal(flushed)).await?;
    outcome.await.map_err(io::Error::other)??;
    Ok(before)
}

/// Returns the id of the last entry, and true if the log contains it. After a power cut the state machine may
/// be ahead of the log.
async fn end_of_log(log: &mut GroupLog, applied: Option<LogId>) -> io::Result<(LogId, bool)> {
    let state = log.get_log_state().await?;
    if state.last_purged_log_id > applied {
        return Err(invalid("entries between state and log are missing: choose another replica"));
    }
    let last = state.last_log_id.max(applied);
    let last = last.ok_or_else(|| invalid("the group has no entries: choose another replica"))?;
    match state.last_log_id {
        Some(end) if end == last => Ok((last, true)),
        Some(end) if end.index >= last.index => {
            Err(invalid("state and log contradict each other: choose another replica"))
        }
        _ => Ok((last, false)),
    }
}

/// Returns the membership from the last membership entry in this range of log indexes, if there is one.
async fn members_in(log: &mut GroupLog, entries: std::ops::Range<u64>) -> io::Result<Option<Membership>> {
    for index in entries.rev() {
        for entry in log.try_get_log_entries(index..index + 1).await? {
            if let EntryPayload::Membership(members) = entry.payload {
                return Ok(Some(members));
            }
        }
    }
    Ok(None)
}

fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.into())
}
