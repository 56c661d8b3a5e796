//! Bootstraps meta's Raft group from nodes with configured ids.
//!
//! The peer with the lowest id writes the first membership, once its own log is empty and a majority reports
//! empty logs. A node that lost its directory therefore cannot start a second history beside that of its
//! peers.
//!
//! A node without configured peers first waits for a while: if it belongs to a group, that group's leader
//! will contact it. A node that finds that it has lost its log stops permanently, because it has also
//! forgotten its votes.

use std::{collections::BTreeMap, io, path::Path, time::Duration};

use anyhow::Context;
use daemon::{env::Env, reminder::Reminder};
use futures::future::join_all;
use raft_rocks::Member;
use tokio::time::{Instant, sleep};

use crate::{consensus::Consensus, options::Options, peers};

const QUERY_INTERVAL: Duration = Duration::from_millis(100);
/// The name of a marker file in the data directory of a node that has lost its log. The file holds the reason
/// why the node refuses to start. It is needed because the group may have sent the node a new log, which
/// would hide the loss.
const LOST: &str = "lost";

/// The state of a peer's Raft log, as that peer reports it during bootstrap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PeerLog {
    Empty,
    Initialized,
    /// The peer belongs to a group that does not include this node.
    OtherGroup,
    /// The peer did not reply.
    Unknown,
}

/// Waits until meta's group has its first membership, and writes that membership if this node has the lowest
/// id.
pub(crate) async fn form(
    consensus: &Consensus,
    env: &Env,
    options: &Options,
    members: BTreeMap<u64, Member>,
) -> anyhow::Result<()> {
    let is_first = members.keys().next() == Some(&consensus.id);
    let listen_until = Instant::now() + consensus.silence_max;
    let mut reminder = Reminder::default();
    loop {
        if consensus.raft.is_initialized().await? {
            // Only the lowest id initializes the group. If that node started empty and now has a log, an
            // older group sent it.
            return if is_first && consensus.is_new { mark_log_lost(options) } else { Ok(()) };
        }
        let others: Vec<&Member> =
            members.iter().filter(|(id, _)| **id != consensus.id).map(|(_, member)| member).collect();
        let me = &members[&consensus.id];
        let logs = join_all(others.iter().map(|member| query_log(env, &member.addr, consensus, me))).await;
        if is_first && logs.contains(&PeerLog::Initialized) {
            return mark_log_lost(options);
        }
        let empty = 1 + logs.iter().filter(|log| **log == PeerLog::Empty).count();
        let is_alone = members.len() == 1;
        if is_first && empty > members.len() / 2 && (!is_alone || Instant::now() >= listen_until) {
            tracing::info!(members = members.len(), "forming the meta group with its first membership");
            return consensus.initialize(members).await;
        }
        log_missing(&mut reminder, &others, &logs);
        sleep(QUERY_INTERVAL).await;
    }
}

fn log_missing(reminder: &mut Reminder, others: &[&Member], logs: &[PeerLog]) {
    let at = |wanted| {
        let found = others.iter().zip(logs).filter(move |(_, log)| **log == wanted);
        found.map(|(member, _)| member.addr.as_str()).collect::<Vec<_>>().join(", ")
    };
    let silent = at(PeerLog::Unknown);
    let other_group = at(PeerLog::OtherGroup);
    if silent.is_empty() && other_group.is_empty() || !reminder.is_due() {
        return;
    }
    if !silent.is_empty() {
        tracing::warn!("no answer from {silent}: start the meta nodes there, or correct the option `peers`");
    }
    if !other_group.is_empty() {
        tracing::warn!(
            "{other_group} belongs to a group that does not know this node: correct the option `peers`"
        );
    }
}

async fn query_log(env: &Env, addr: &str, consensus: &Consensus, me: &Member) -> PeerLog {
    let Ok(answer) = peers::query(env, addr, &consensus.cluster).await else { return PeerLog::Unknown };
    let members = &answer.view.members;
    if members.is_empty() {
        PeerLog::Empty
    } else if members.iter().any(|member| member.id == consensus.id && member.addr == me.addr) {
        PeerLog::Initialized
    } else {
        PeerLog::OtherGroup
    }
}

/// Records that this node has lost its log while its group still exists, and returns an error that says what
/// to do.
fn mark_log_lost(options: &Options) -> anyhow::Result<()> {
    let id = options.id;
    let why = format!(
        "meta node {id} has lost its log, but its group still exists: remove it there with \
         `miraft cluster metaraft remove {id}`, then start it with join = true, an empty data_dir and an id \
         that was never used"
    );
    let file = options.data_dir.join(LOST);
    std::fs::write(&file, &why).with_context(|| format!("cannot write {}", file.display()))?;
    Err(anyhow::Error::msg(why))
}

/// Returns the recorded error if the data directory is marked as having lost its log.
pub(crate) fn refuse_lost(directory: &Path) -> anyhow::Result<()> {
    match std::fs::read_to_string(directory.join(LOST)) {
        Ok(why) => Err(anyhow::Error::msg(why)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error).context("data_dir"),
    }
}
