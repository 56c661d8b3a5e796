//! Offline recovery of meta: describes the data directory of a stopped node, and makes that node the only
//! member after the majority is permanently lost.
//!
//! The ids of the former members are never used again. If such a member is started again, it learns that meta
//! was recovered without it ([`member_status`](crate::member_status)).

use std::{collections::BTreeMap, fs, future::Future, io, path::Path, sync::Arc};

use anyhow::{Context as _, ensure};
use daemon::{env::Env, grpc, process};
use proto::OwnCluster;
use raft_rocks::{
    AdaptiveExecutor, Durability, LogStore, Peers, Raft, RaftStateMachine as _, SimDisk, log::Disk as _,
};

use crate::{
    consensus::META_GROUP,
    history::HistoryId,
    identity::{self, Identity},
    machine::MetaMachine,
    options::Options,
    server::{CHECKPOINT, LOG, log_options},
};

/// A description of the data directory of a stopped meta node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredMeta {
    /// The id of the meta node.
    pub id: u64,
    /// The id of the cluster. Empty if the cluster had none yet.
    pub cluster_id: String,
    /// The last version of the cluster state that is known to be committed.
    pub version: u64,
    /// The Raft term of the last log entry.
    pub term: u64,
    pub last_index: u64,
    pub applied_index: u64,
    /// The host:port of each voting member, by node id.
    pub voters: BTreeMap<u64, String>,
}

/// Describes the data directory of a stopped meta node without changing it.
pub fn inspect(data_dir: &Path) -> anyhow::Result<StoredMeta> {
    let identity = identity_of(data_dir)?;
    let stored = block_on_new_thread(|| read(data_dir, identity.id))?;
    // Fall back on the identity file, because the log may not reveal the cluster id until a leader is
    // elected.
    let history_id = HistoryId::parse(&identity.history_id).filter(|_| stored.cluster_id.is_empty());
    let cluster_id = history_id.map_or(stored.cluster_id, |history_id| history_id.cluster_id().to_owned());
    Ok(StoredMeta { cluster_id, ..stored })
}

/// Makes the stopped node with this data directory the only member of meta's group.
pub fn make_only_member(data_dir: &Path) -> anyhow::Result<()> {
    let id = identity_of(data_dir)?.id;
    block_on_new_thread(|| write(data_dir, id))?;
    // An earlier recovery from another node may have marked this directory as outdated.
    identity::change(data_dir, |identity| identity.is_outdated = false)
}

fn identity_of(data_dir: &Path) -> anyhow::Result<Identity> {
    let directory = data_dir.display();
    ensure!(data_dir.join(LOG).is_dir(), "{directory} holds no data of a meta node: name its `data_dir`");
    Identity::load(data_dir)?.with_context(|| {
        format!(
            "{directory} does not say which meta node it belongs to: start that node once with this version, and stop it"
        )
    })
}

/// Runs async `work` to completion on a new thread with its own runtime, because the caller may already be
/// inside one.
fn block_on_new_thread<T: Send, F: Future<Output = anyhow::Result<T>>>(
    work: impl FnOnce() -> F + Send,
) -> anyhow::Result<T> {
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| process::block_on(work())?);
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Describes a data directory. Starts Raft on an in-memory copy with elections disabled, so that openraft
/// interprets the log.
async fn read(data_dir: &Path, id: u64) -> anyhow::Result<StoredMeta> {
    let disk = copy(&data_dir.join(LOG)).context("cannot read the log")?;
    let log = LogStore::open_on(Arc::new(disk), log_options(Durability::Os), AdaptiveExecutor)?;
    let (machine, watches) = MetaMachine::open(data_dir.join(CHECKPOINT), OwnCluster::default())?;
    let config = raft_rocks::raft_config(Options::default().timings());
    let network =
        Peers::new(Arc::new(grpc::dialer(&Env::real(), daemon::tls::Role::Meta)), OwnCluster::default())
            .network(META_GROUP);
    let raft = Raft::new(id, config, network, log.group(META_GROUP), machine).await?;
    let last = raft.with_raft_state(|state| state.log_ids.last().copied()).await?;
    let metrics = raft_rocks::metrics(&raft);
    raft.shutdown().await?;

    let membership = metrics.membership_config.membership();
    let address = |id: u64| membership.get_node(&id).map(|member| member.addr.clone()).unwrap_or_default();
    let published = watches.states.borrow().clone();
    Ok(StoredMeta {
        id,
        cluster_id: published.state.cluster_id.clone(),
        version: published.state.version.0,
        term: last.map_or(0, |last| last.leader_id.term),
        last_index: last.map_or(0, |last| last.index),
        applied_index: metrics.last_applied.map_or(0, |applied| applied.index),
        voters: membership.voter_ids().map(|id| (id, address(id))).collect(),
    })
}

/// Copies the files of a log to an in-memory disk, because opening a log modifies it.
fn copy(log: &Path) -> io::Result<SimDisk> {
    let disk = SimDisk::default();
    for file in fs::read_dir(log)? {
        let file = file?;
        let content = fs::read(file.path())?;
        if let Ok(name) = file.file_name().into_string()
            && !content.is_empty()
        {
            disk.create(&name, content.len() as u64)?.write_at(0, &content)?;
        }
    }
    disk.sync_dir()?;
    Ok(disk)
}

async fn write(data_dir: &Path, id: u64) -> anyhow::Result<()> {
    let log = LogStore::open(data_dir.join(LOG), log_options(Durability::Fsync), AdaptiveExecutor)?;
    let (mut machine, _) = MetaMachine::open(data_dir.join(CHECKPOINT), OwnCluster::default())?;
    let applied = machine.applied_state().await?;
    raft_rocks::make_only_voter(log.group(META_GROUP), id, applied).await?;
    Ok(())
}
