//! Monitors whether this node is a member of meta's group, which decides whether it is ready and whether it
//! votes and stands for election.
//!
//! A removed node receives no more entries, so its own log does not show the removal. When the leader has
//! been silent, the node therefore asks the members that it knows. A removed node cannot disturb elections
//! meanwhile: it first asks for a pre-vote, which changes no term and is refused by any node that follows a
//! leader or has a longer log.
//!
//! A node started from a copy of a running node's directory waits, because it would vote a second time under
//! the same id.
//!
//! Members that were left out of a recovery could elect one another. A node with data therefore queries the
//! other voters before it votes, until all have replied or a timeout has passed. If it learns of a newer
//! [`Lineage`](crate::lineage::Lineage) than its own, it stops taking part and records that in its directory.

use std::{convert::Infallible, path::PathBuf, sync::Arc, time::Duration};

use anyhow::ensure;
use daemon::{http::Readiness, reminder::Reminder};
use proto::v1::MembersResponse;
use raft_rocks::Registry;
use tokio::time::{Instant, sleep};

use crate::{
    core::Core,
    identity,
    whereabouts::{Around, Whereabouts},
};

const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between membership checks while this node is not known to be a member.
const LOOK_SOON: Duration = Duration::from_millis(100);
/// The longest time that a node with data waits for replies from the other voters before it starts to vote.
const PATIENCE: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Standing {
    /// The node knows of no meta group yet.
    Waiting,
    /// The node has a log, but does not know yet which node leads or whether it is still a member.
    CatchingUp,
    Member,
    Removed,
    /// Meta was recovered without this node, so its data is outdated.
    LeftBehind,
}

/// The task that monitors this node's membership in meta's group, sets its readiness, and enables its
/// elections.
pub(crate) struct Observer {
    core: Arc<Core>,
    registry: Registry,
    whereabouts: Whereabouts,
    /// The node's data directory.
    directory: PathBuf,
    is_left_behind: bool,
    started: Instant,
    /// True once the node votes and stands for election.
    takes_part: bool,
    missing: Reminder,
}

impl Observer {
    /// Creates the monitor. If the node has run before, `registry` must already be set to withhold its votes.
    pub fn new(
        core: Arc<Core>,
        registry: Registry,
        whereabouts: Whereabouts,
        (directory, is_left_behind): (PathBuf, bool),
    ) -> Self {
        let (started, takes_part, missing) = (Instant::now(), false, Reminder::default());
        Self { core, registry, whereabouts, directory, is_left_behind, started, takes_part, missing }
    }

    /// Keeps `readiness` up to date. A node becomes ready once it leads or follows a leader, and stays ready,
    /// with or without a leader, until it is removed. Returns only on failure.
    pub async fn watch(mut self, readiness: &Readiness) -> anyhow::Result<Infallible> {
        let mut known = None;
        loop {
            let standing = self.find_out(readiness.get()).await?;
            readiness.set(standing == Standing::Member);
            if known.replace(standing) != Some(standing) {
                self.announce(standing);
            }
            match standing {
                Standing::Member | Standing::Removed | Standing::LeftBehind => sleep(LOOK_INTERVAL).await,
                Standing::Waiting | Standing::CatchingUp => sleep(LOOK_SOON).await,
            }
        }
    }

    fn announce(&self, standing: Standing) {
        let id = self.core.consensus.id;
        match standing {
            Standing::Waiting => tracing::info!(id, "waits for a meta group"),
            Standing::CatchingUp => tracing::info!(id, "looks for the leader of meta"),
            Standing::Member => tracing::info!(id, "is a member of meta"),
            Standing::Removed => tracing::warn!(id, "this node was removed from meta: stop it for good"),
            Standing::LeftBehind => tracing::warn!("{}", self.left_behind()),
        }
    }

    async fn find_out(&mut self, was_member: bool) -> anyhow::Result<Standing> {
        if self.is_left_behind {
            return Ok(Standing::LeftBehind);
        }
        let core = self.core.clone();
        let consensus = &core.consensus;
        let own = consensus.members();
        self.whereabouts.follow(&own);
        if own.members.is_empty() {
            // A node without a membership has no data that could be outdated, so it may vote at once.
            self.take_part();
            return Ok(Standing::Waiting);
        }
        let leads = consensus.leading_term().is_some();
        let follows = raft_rocks::follows(&consensus.raft, consensus.silence_max).await?;
        // This is according to the node's own log, which may end before the entry that removed the node.
        let is_listed = is_listed(own.own_id, &own);
        // Raft counts its own start as contact with the leader, so following alone does not prove membership
        // at first.
        let is_member = leads || is_listed && follows && was_member;
        let is_well = is_member && self.takes_part && (!leads || consensus.hears_everybody());
        if is_member {
            self.missing = Reminder::default();
        }
        if is_well && self.whereabouts.is_listed(&own) {
            return Ok(Standing::Member);
        }

        let around = self.whereabouts.look_around(consensus, &own).await;
        if self.is_outdated(&around) {
            self.leave_behind()?;
            return Ok(Standing::LeftBehind);
        }
        if let Some(addr) = around.copy_of(own.own_id, consensus.process).filter(|_| !self.takes_part) {
            if self.missing.is_due() {
                tracing::warn!(
                    "waits because meta node {} runs at {addr} already: stop one of the two, whose directories are copies \
                     or have the same `id`",
                    own.own_id
                );
            }
            return Ok(Standing::CatchingUp);
        }
        let mut others = own.members.iter().filter(|member| member.voter && member.id != own.own_id);
        if others.all(|member| around.has(member.id)) || self.started.elapsed() >= PATIENCE {
            self.take_part();
        }
        self.whereabouts.tell(consensus, &own, &around).await;
        if is_member {
            return Ok(Standing::Member);
        }
        if says_removed(&around, &own) {
            return Ok(Standing::Removed);
        }
        self.remind(&around, &own);
        match is_listed && (follows || was_member) {
            true => Ok(Standing::Member),
            false => Ok(Standing::CatchingUp),
        }
    }

    fn take_part(&mut self) {
        if !self.takes_part {
            self.takes_part = true;
            self.registry.trust();
            self.core.consensus.raft.runtime_config().elect(true);
        }
    }

    /// Returns true if any queried node belongs to a later recovery of this cluster than this node does.
    fn is_outdated(&self, around: &Around) -> bool {
        let Some(own) = self.core.consensus.lineage() else { return false };
        around
            .answers()
            .filter_map(|answer| answer.lineage.as_ref())
            .any(|other| own.is_left_behind_by(other))
    }

    /// Records that meta was recovered without this node. Fails if the node already votes, because it may be
    /// leading other outdated nodes; after a restart it no longer votes.
    fn leave_behind(&mut self) -> anyhow::Result<()> {
        self.is_left_behind = true;
        identity::change(&self.directory, |identity| identity.is_left_behind = true)?;
        ensure!(!self.takes_part, self.left_behind());
        Ok(())
    }

    fn left_behind(&self) -> String {
        let directory = self.directory.display();
        let next = match self.core.consensus.peers.is_empty() {
            true => "start it with `join = true` and an `id` that was never used, and add it to meta",
            false => "start it again: it joins as a new one",
        };
        format!(
            "meta was recovered without this node, so its data is outdated: stop it, delete {directory}, and {next}"
        )
    }

    /// Logs periodically which members do not reply while meta has no leader.
    fn remind(&mut self, around: &Around, own: &MembersResponse) {
        let missing = own.members.iter().filter(|member| member.id != own.own_id && !around.has(member.id));
        let missing: Vec<&str> = missing.map(|member| member.addr.as_str()).collect();
        if !missing.is_empty() && self.missing.is_due() {
            tracing::warn!(
                "meta has no leader, and its nodes at {} do not answer: start them, or correct the option `peers` if \
                 they have other addresses now",
                missing.join(", ")
            );
        }
    }
}

/// Returns true if a member with more recent knowledge than this node does not list this node as a member.
fn says_removed(around: &Around, own: &MembersResponse) -> bool {
    let better = around.members().map(|answer| &answer.view).find(|answer| knows_better(answer, own));
    better.is_some_and(|answer| !is_listed(own.own_id, answer))
}

fn is_listed(id: u64, view: &MembersResponse) -> bool {
    view.members.iter().any(|member| member.id == id)
}

/// Returns true if the replying node has a leader and a log at least as recent as ours, so that its
/// membership is not older.
fn knows_better(answer: &MembersResponse, own: &MembersResponse) -> bool {
    answer.leader != 0 && answer.term >= own.term && answer.last_index >= own.last_index
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_knows_less_is_not_believed() {
        let at =
            |leader, term, last_index| MembersResponse { leader, term, last_index, ..Default::default() };
        let own = at(0, 5, 100);
        assert!(knows_better(&at(2, 5, 100), &own));
        assert!(knows_better(&at(2, 6, 180), &own));
        assert!(!knows_better(&at(0, 6, 180), &own), "not settled itself");
        assert!(!knows_better(&at(2, 4, 180), &own));
        assert!(!knows_better(&at(2, 6, 99), &own));
    }
}
