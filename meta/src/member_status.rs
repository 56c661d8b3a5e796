//! Monitors whether this node is a member of meta's group, which decides whether it is ready and whether it
//! votes and stands for election.
//!
//! A removed node receives no more entries, so its own log does not show the removal. When the leader has
//! been silent, the node therefore asks the members that it knows. A removed node cannot disturb elections
//! meanwhile: it first asks for a pre-vote, which changes no term and is refused by any node that follows a
//! leader or has a longer log.
//!
//! A node started from a copy of a running node's directory waits, because it would vote a second time under
//! the same id. An older copy at another address also waits while its original is down.
//!
//! Members that were left out of a recovery could elect one another. A node with data therefore queries the
//! other voters before it votes, until all have replied or a timeout has passed. If it learns of a newer
//! [`HistoryId`](crate::history::HistoryId) than its own, it stops taking part and records that in its
//! directory. If a leader replies, the node also waits until it has caught up with that leader, because its
//! directory may be an older copy that lacks entries and votes. An empty directory under a configured id is the oldest
//! such copy, unless the peers have never heard from that id.

use std::{convert::Infallible, path::PathBuf, sync::Arc, time::Duration};

use anyhow::ensure;
use daemon::{http::Readiness, periodic::next_tick, reminder::Reminder};
use proto::v1::MembersResponse;
use raft_rocks::Registry;
use tokio::time::{Instant, sleep};

use crate::{
    copies,
    core::Core,
    discovery::{Discovery, Survey},
    formation::Stale,
    generations::generation_in,
    identity,
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between membership checks while this node is not known to be a member.
const CHECK_INTERVAL_SHORT: Duration = Duration::from_millis(100);
/// The longest time that a node with data waits for replies from the other voters before it starts to vote.
const VOTERS_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest time that a node with data waits to catch up with a running leader before it starts to vote.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// The error that ends a node which has been voting although meta was recovered without it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Superseded(String);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MemberStatus {
    /// The node knows of no meta group yet.
    Waiting,
    /// The node has a log, but does not know yet which node leads or whether it is still a member.
    CatchingUp,
    Member,
    Removed,
    /// Meta was recovered without this node, so its data is outdated.
    Outdated,
}

/// The part that this node takes in meta's elections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Participation {
    /// The node does not vote yet, because it is still checking that its data is not outdated.
    Checking,
    /// The node votes and stands for election.
    Voting,
    /// Meta was recovered without this node, which never votes again.
    Excluded,
}

/// The task that monitors this node's membership in meta's group, sets its readiness, and enables its
/// elections.
pub(crate) struct StatusMonitor {
    core: Arc<Core>,
    registry: Registry,
    discovery: Discovery,
    /// The node's data directory.
    directory: PathBuf,
    /// True for the meta node of a server, which returns to meta without an operator.
    is_in_server: bool,
    participation: Participation,
    started: Instant,
    missing: Reminder,
}

impl StatusMonitor {
    /// Creates the monitor. If the node has run before, `registry` must already be set to withhold its votes.
    pub fn new(
        core: Arc<Core>,
        registry: Registry,
        discovery: Discovery,
        (directory, is_outdated): (PathBuf, bool),
        is_in_server: bool,
    ) -> Self {
        let participation = if is_outdated { Participation::Excluded } else { Participation::Checking };
        let started = Instant::now();
        let missing = Reminder::default();
        Self { core, registry, discovery, directory, is_in_server, participation, started, missing }
    }

    /// Keeps `readiness` up to date. A node becomes ready once it leads or follows a leader, and stays ready,
    /// with or without a leader, until it is removed. Returns only on failure.
    pub async fn watch(mut self, readiness: &Readiness) -> anyhow::Result<Infallible> {
        let mut known = None;
        loop {
            let status = match self.check(readiness.get()).await? {
                MemberStatus::Member if !readiness.get() && !self.can_be_counted_on() => {
                    MemberStatus::CatchingUp
                }
                status => status,
            };
            readiness.set(status == MemberStatus::Member);
            if known.replace(status) != Some(status) {
                self.log_status(status);
            }
            match status {
                MemberStatus::Member | MemberStatus::Removed | MemberStatus::Outdated => {
                    next_tick(CHECK_INTERVAL).await
                }
                MemberStatus::Waiting | MemberStatus::CatchingUp => sleep(CHECK_INTERVAL_SHORT).await,
            }
        }
    }

    /// Returns true if this node leads, or has its leader's entries and answers candidates.
    fn can_be_counted_on(&self) -> bool {
        let consensus = &self.core.consensus;
        consensus.leading_term().is_some()
            || raft_rocks::lag(&raft_rocks::metrics(&consensus.raft)) == 0
                && self.registry.may_vote(crate::consensus::META_GROUP)
    }

    fn log_status(&self, status: MemberStatus) {
        let id = self.core.consensus.id;
        match status {
            MemberStatus::Waiting => tracing::info!(id, "waits for a meta group"),
            MemberStatus::CatchingUp => tracing::info!(id, "looks for the leader of meta"),
            MemberStatus::Member => tracing::info!(id, "is a member of meta"),
            MemberStatus::Removed | MemberStatus::Outdated if self.is_in_server => {
                tracing::info!(id, "is no longer a member of meta");
            }
            MemberStatus::Removed => tracing::warn!(id, "this node was removed from meta: stop it for good"),
            MemberStatus::Outdated => tracing::warn!("{}", self.outdated_message()),
        }
    }

    async fn check(&mut self, was_member: bool) -> anyhow::Result<MemberStatus> {
        if self.participation == Participation::Excluded {
            return Ok(MemberStatus::Outdated);
        }
        let core = self.core.clone();
        let consensus = &core.consensus;
        let own = consensus.members();
        self.discovery.update_raft_addresses(&own);
        if own.members.is_empty() {
            if self.participation == Participation::Checking && self.has_never_voted(&own).await {
                self.start_voting();
            }
            self.started = Instant::now();
            return Ok(MemberStatus::Waiting);
        }
        let leads = consensus.leading_term().is_some();
        let follows = raft_rocks::follows(&consensus.raft, consensus.silence_max).await?;
        // This is according to the node's own log, which may end before the entry that removed the node.
        let is_listed = is_listed(own.own_id, &own);
        let is_member = leads || is_listed && follows && was_member;
        let votes = self.participation == Participation::Voting;
        let is_healthy = is_member && votes && (!leads || consensus.reaches_all_members());
        if is_member {
            self.missing = Reminder::default();
        }
        if is_healthy && self.discovery.is_listed(&own) {
            return Ok(MemberStatus::Member);
        }

        let survey = self.discovery.survey(consensus, &own).await;
        if self.finds_newer_history(&survey) {
            self.mark_outdated()?;
            return Ok(MemberStatus::Outdated);
        }
        self.wait_if_older_copy(&survey).await;
        if let Some(addr) = survey.copy_of(own.own_id, consensus.process).filter(|_| !votes) {
            if self.missing.is_due() {
                tracing::warn!(
                    "waits because meta node {} runs at {addr} already: stop one of the two, whose directories are copies \
                     or have the same `id`",
                    own.own_id
                );
            }
            return Ok(MemberStatus::CatchingUp);
        }
        let mut others = own.members.iter().filter(|member| member.voter && member.id != own.own_id);
        let applied = consensus.members().applied_index;
        let is_behind =
            survey.members().any(|reply| reply.is_from_leader() && reply.view.applied_index > applied);
        let patience = if is_behind { CATCH_UP_TIMEOUT } else { VOTERS_TIMEOUT };
        if !is_behind && others.all(|member| survey.has(member.id)) || self.started.elapsed() >= patience {
            self.start_voting();
        }
        self.discovery.report_own_address(consensus, &own, &survey).await;
        if is_member {
            return Ok(MemberStatus::Member);
        }
        ensure!(!self.is_replaced(&survey, &own), Stale);
        if reports_removal(&survey, &own) {
            return Ok(MemberStatus::Removed);
        }
        self.log_missing(&survey, &own);
        match is_listed && (follows || was_member) {
            true => Ok(MemberStatus::Member),
            false => Ok(MemberStatus::CatchingUp),
        }
    }

    /// Returns true if this node, which has no log, cannot have lost one.
    async fn has_never_voted(&mut self, own: &MembersResponse) -> bool {
        let consensus = &self.core.consensus;
        if !consensus.may_have_voted {
            return true;
        }
        let survey = self.discovery.survey(consensus, own).await;
        let views = survey.answers().map(|reply| &reply.view).filter(|view| view.own_id != own.own_id);
        let Some(generation) = views.map(|view| generation_in(view, own.own_id)).max() else { return false };
        if generation > 0 && self.missing.is_due() {
            tracing::warn!(
                "meta node {} has lost its directory, and votes again once a leader has rebuilt it: start the other meta nodes",
                own.own_id
            );
        }
        generation == 0
    }

    /// Returns true if this node picked its own id, and meta has given its place to a node that ran here with
    /// another directory.
    fn is_replaced(&self, survey: &Survey, own: &MembersResponse) -> bool {
        let consensus = &self.core.consensus;
        let Some(history_id) = consensus.history_id().filter(|_| !consensus.peers.is_empty()) else {
            return false;
        };
        survey
            .answers()
            .any(|reply| reply.excludes(own, &history_id) && self.discovery.is_taken_in(reply, own.own_id))
    }

    /// Leaves Raft for good if a member knows a newer directory of this node at another address, and then returns only once
    /// that node was removed from meta.
    async fn wait_if_older_copy(&self, survey: &Survey) {
        let consensus = &self.core.consensus;
        let Some(claim) = self.discovery.own_address().map(|addr| consensus.claim(addr)) else { return };
        let Some(original) = survey.members().find_map(|reply| claim.original_in(&reply.view)) else {
            return;
        };
        self.registry.remove(crate::consensus::META_GROUP);
        consensus.raft.runtime_config().elect(false);
        let mut reminder = Reminder::default();
        loop {
            if reminder.is_due_for(original) {
                copies::log_wait(&self.directory, original);
            }
            let views = copies::tell_members(&self.core, &claim.addr).await;
            if views.iter().any(|view| claim.is_removed_in(view)) {
                return;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    fn start_voting(&mut self) {
        if self.participation == Participation::Checking {
            self.participation = Participation::Voting;
            self.registry.allow_votes();
            self.core.consensus.raft.runtime_config().elect(true);
        }
    }

    /// Returns true if any queried node belongs to a later recovery of this cluster than this node does.
    fn finds_newer_history(&self, survey: &Survey) -> bool {
        let Some(own) = self.core.consensus.history_id() else { return false };
        survey
            .answers()
            .filter_map(|answer| answer.history_id.as_ref())
            .any(|other| own.is_superseded_by(other))
    }

    /// Records that meta was recovered without this node. Fails if the node already votes, because it may be
    /// leading other outdated nodes; after a restart it no longer votes.
    fn mark_outdated(&mut self) -> anyhow::Result<()> {
        let before = std::mem::replace(&mut self.participation, Participation::Excluded);
        identity::change(&self.directory, |identity| identity.is_outdated = true)?;
        ensure!(before != Participation::Voting, Superseded(self.outdated_message()));
        Ok(())
    }

    fn outdated_message(&self) -> String {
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
    fn log_missing(&mut self, survey: &Survey, own: &MembersResponse) {
        let missing = own.members.iter().filter(|member| member.id != own.own_id && !survey.has(member.id));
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
fn reports_removal(survey: &Survey, own: &MembersResponse) -> bool {
    let better = survey.members().map(|answer| &answer.view).find(|answer| is_more_recent(answer, own));
    better.is_some_and(|answer| !is_listed(own.own_id, answer))
}

fn is_listed(id: u64, view: &MembersResponse) -> bool {
    view.members.iter().any(|member| member.id == id)
}

/// Returns true if the replying node has a leader and a log at least as recent as ours, so that its
/// membership is not older.
fn is_more_recent(answer: &MembersResponse, own: &MembersResponse) -> bool {
    answer.leader != 0 && answer.term >= own.term && answer.last_index >= own.last_index
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_with_an_older_log_or_no_leader_is_not_trusted() {
        let at =
            |leader, term, last_index| MembersResponse { leader, term, last_index, ..Default::default() };
        let own = at(0, 5, 100);
        assert!(is_more_recent(&at(2, 5, 100), &own));
        assert!(is_more_recent(&at(2, 6, 180), &own));
        assert!(!is_more_recent(&at(0, 6, 180), &own), "not settled itself");
        assert!(!is_more_recent(&at(2, 4, 180), &own));
        assert!(!is_more_recent(&at(2, 6, 99), &own));
    }
}
