//! Offline recovery: lists the replicas in the data directory of a stopped storage node, and makes one
//! replica the only member of its group after the majority is permanently lost.

mod read_only_disk;
mod replay;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, future::Future, io, panic::resume_unwind, path::Path, sync::Arc, thread};

use anyhow::{Context, bail};
use daemon::{env::Env, grpc, process};
use parking_lot::Mutex;
use raft_rocks::{
    AdaptiveExecutor, LogOptions, LogStore, Peers, Raft,
    log::{Disk, RealDisk},
};
use read_only_disk::ReadOnlyDisk;
use replay::Replay;
use topology::{GroupId, LibraryRecord, Namespaces, SlotSet, moves::MoveStage};

use crate::{
    engine::Engine,
    group::{Applied, CutOff, GroupState, move_record::MoveRecord, stored_applied, stored_libraries},
    node::Stopped,
    options::Options,
    paths::{GROUPS, LOG, group_dir},
};

/// A description of the data directory of a stopped storage node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredNode {
    pub store: u64,
    /// The id of the node's cluster. Empty if the node has not joined one yet.
    pub cluster_id: String,
    /// The number of starts recorded in the directory. An older copy has a lower number.
    pub start_number: u64,
    /// The replicas in the directory, ordered by group id.
    pub groups: Vec<StoredGroup>,
}

/// A description of one stored replica of a group. Of two replicas, the more complete one has the higher
/// `term`, or the same term and the higher `last_index`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StoredGroup {
    pub group: u64,
    pub replica: u64,
    /// The Raft term of the last log entry.
    pub term: u64,
    pub last_index: u64,
    /// The index of the last log entry that is known to be committed.
    pub applied_index: u64,
    /// The group time at the last committed entry, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The number of keys at the last committed entry.
    pub keys: u64,
    /// The ids of the voting replicas, each with the host:port that its node had when the replica joined.
    pub voters: BTreeMap<u64, String>,
    /// The store id and host:port of each member, by replica id, including those that uncommitted entries remove.
    pub members: BTreeMap<u64, (u64, String)>,
    pub assigned: Assigned,
}

/// The parts of meta's state that a group keeps, as of its last log entry, which a recovery commits.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Assigned {
    pub slots: SlotSet,
    /// The version of the cluster state that `slots` and the members come from.
    pub slots_version: u64,
    /// The version at which the group's latest move started; 0 if it has never been in one.
    pub move_started: u64,
    /// The slots that the group has given up for a move, and whose records it still has.
    pub given: SlotSet,
    pub namespaces: Namespaces,
    pub namespaces_version: u64,
    pub libraries: Vec<LibraryRecord>,
    pub libraries_version: u64,
    /// The newest format of any entry.
    pub format: u32,
}

/// Describes the data directory of a stopped node without changing it.
pub fn inspect(data_dir: &Path) -> anyhow::Result<StoredNode> {
    let stopped = Stopped::find(data_dir)?;
    let groups = block_on_new_thread(async || {
        if !data_dir.join(GROUPS).exists() {
            return Ok(Vec::new());
        }
        let engine = engine(data_dir)?;
        let log = open_log(Arc::new(ReadOnlyDisk::new(data_dir.join(LOG))))?;
        let mut groups = Vec::new();
        for group in engine.groups()? {
            if let Some(replica) = engine.replica_of(group)? {
                let described = describe_group(&engine, &log, group.0, replica.0).await;
                groups.push(described.with_context(|| format!("group {group}"))?);
            }
        }
        anyhow::Ok(groups)
    })?;
    let identity = &stopped.identity;
    Ok(StoredNode {
        store: identity.store_id,
        cluster_id: identity.cluster_id.clone(),
        start_number: identity.start.map_or(0, |start| start.number),
        groups,
    })
}

/// Describes one stored replica. Starts Raft on it with elections disabled, so that openraft interprets the
/// log.
async fn describe_group(
    engine: &Engine,
    log: &LogStore,
    group: u64,
    replica: u64,
) -> anyhow::Result<StoredGroup> {
    let state = Arc::new(Mutex::new(GroupState::open(engine.open_to_read(GroupId(group))?)?));
    let config = raft_rocks::raft_config(Options::default().timings());
    let peers = Peers::new(
        Arc::new(grpc::dialer(&Env::real(), daemon::tls::Role::Storage)),
        proto::OwnCluster::default(),
    );
    let raft = Raft::new(
        replica,
        config,
        peers.network(GroupId(group)),
        log.group(GroupId(group)),
        Replay(state.clone()),
    )
    .await?;
    let stored = raft.with_raft_state(|raft| {
        (raft.log_ids.last().copied(), raft.membership_state.effective().membership().clone())
    });
    let (last, members) = stored.await?;
    raft.shutdown().await?;

    let applied = state.lock().applied.clone();
    Replay(state.clone()).apply_rest(&log.group(GroupId(group)))?;
    let assigned = assigned(&state.lock())?;
    let nodes = applied.membership.membership().nodes().chain(members.nodes());
    let last = last.max(applied.log_id);
    let voter = |id| Some((id, members.get_node(&id)?.addr.clone()));
    Ok(StoredGroup {
        group,
        replica,
        term: last.map_or(0, |last| last.leader_id.term),
        last_index: last.map_or(0, |last| last.index),
        applied_index: applied.index(),
        time_ms: applied.time_ms,
        keys: applied.key_counts.sum(),
        voters: members.voter_ids().filter_map(voter).collect(),
        members: nodes.map(|(id, node)| (*id, (node.store, node.addr.clone()))).collect(),
        assigned,
    })
}

fn assigned(state: &GroupState) -> anyhow::Result<Assigned> {
    let Applied { slots, slots_version, namespaces, namespaces_version, format, .. } = state.applied.clone();
    let (libraries_version, libraries) = stored_libraries::records(state)?;
    let record = MoveRecord::applied(state)?;
    Ok(Assigned {
        move_started: record.started,
        given: if record.stage == MoveStage::Given { record.hidden } else { SlotSet::default() },
        slots,
        slots_version,
        namespaces,
        namespaces_version,
        libraries,
        libraries_version,
        format: format.0,
    })
}

/// Makes the replica of `group` in a stopped node's data directory the only member of its group. Entries that
/// only the other replicas have are lost. The other replicas are recorded as excluded, and replaced once the
/// node starts.
pub fn make_only_member(data_dir: &Path, group: u64) -> anyhow::Result<()> {
    let _stopped = Stopped::find(data_dir)?;
    let engine = engine(data_dir)?;
    let Some(replica) = engine.replica_of(GroupId(group))? else {
        bail!(
            "there is no replica of group {group} in {}: `miraft recover` lists the replicas in it",
            data_dir.display()
        );
    };
    let Applied { log_id, membership, .. } = stored_applied(&engine.open(GroupId(group))?)?;
    // Record the exclusion first, or the old replicas would be added to the group again.
    CutOff::load(&group_dir(data_dir, GroupId(group)), replica.0)?.begin()?;
    block_on_new_thread(async || {
        let log = open_log(Arc::new(RealDisk::open(&data_dir.join(LOG))?))?;
        raft_rocks::make_only_voter(log.group(GroupId(group)), replica.0, (log_id, membership)).await
    })
    .with_context(|| format!("cannot recover group {group} from {}", data_dir.display()))?;
    let mark = group_dir(data_dir, GroupId(group)).join(crate::paths::LOST_WRITES);
    if mark.exists() {
        std::fs::remove_file(mark)?;
    }
    Ok(())
}

/// Marks the replica of `group` in a stopped node's data directory as deleted. The node removes it when it starts.
pub fn discard(data_dir: &Path, group: u64) -> anyhow::Result<()> {
    let _stopped = Stopped::find(data_dir)?;
    Ok(engine(data_dir)?.retire(GroupId(group))?)
}

fn engine(data_dir: &Path) -> io::Result<Engine> {
    const CACHE_BYTES: usize = 1 << 20;
    const MEMTABLE_BYTES: usize = 1 << 20;
    Engine::new(data_dir.join(GROUPS), CACHE_BYTES, MEMTABLE_BYTES, "none")
}

/// Opens the log with small segments, because the disk may have no room for larger ones.
fn open_log(disk: Arc<dyn Disk>) -> io::Result<LogStore> {
    let options = LogOptions { segment_bytes: 64 << 10, ..LogOptions::default() };
    LogStore::open_on(disk, options, AdaptiveExecutor)
}

/// Runs async `work` to completion on a new thread with its own runtime, because the caller may already be
/// inside one.
fn block_on_new_thread<T: Send, E: From<io::Error> + Send, F: Future<Output = Result<T, E>>>(
    work: impl FnOnce() -> F + Send,
) -> Result<T, E> {
    thread::scope(|scope| {
        let ended = scope.spawn(|| process::block_on(work())?).join();
        ended.unwrap_or_else(|panic| resume_unwind(panic))
    })
}
