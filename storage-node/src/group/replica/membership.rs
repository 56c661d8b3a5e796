//! Membership changes: the leader moves its group's members towards those that meta wants, one step at a
//! time.

use std::collections::{BTreeMap, BTreeSet};

use raft_rocks::{
    ChangeMembers, Member, Membership, NodeId, Precondition, RaftMetrics, StoredMembership, TypeConfig,
};

use super::{HAND_OVER_TIMEOUT, LAG_MAX, Replica};
use crate::group::Desired;

/// The next membership change that a leader makes.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Adds these replicas as learners.
    Add(BTreeMap<NodeId, Member>),
    /// Removes these learners, which meta no longer wants.
    Remove(BTreeSet<NodeId>),
    /// Makes exactly these replicas the voters.
    Vote(BTreeSet<NodeId>),
    /// Transfers leadership to one of these replicas, because the current leader is to lose its vote.
    HandOver(BTreeSet<NodeId>),
}

/// Returns the next step from `members` towards `desired`, which must differ. Returns `None` while a future
/// voter is still catching up.
fn next_step(
    leader: NodeId,
    members: &Membership,
    desired: &Desired,
    has_caught_up: impl Fn(NodeId) -> bool,
) -> Option<Step> {
    let voting: BTreeSet<NodeId> = members.voter_ids().collect();
    let known: BTreeSet<NodeId> = members.nodes().map(|(id, _)| *id).collect();
    let new = desired.members.iter().filter(|(id, _)| !known.contains(id));
    let new: BTreeMap<NodeId, Member> = new.cloned().collect();
    if !new.is_empty() {
        return Some(Step::Add(new));
    }
    let wanted: BTreeSet<NodeId> = desired.members.iter().map(|(id, _)| *id).collect();
    let unwanted = known.difference(&wanted).filter(|id| !voting.contains(id));
    let unwanted: BTreeSet<NodeId> = unwanted.copied().collect();
    let is_joint = members.get_joint_config().len() > 1;
    if !unwanted.is_empty() && !is_joint {
        return Some(Step::Remove(unwanted));
    }
    let mut voters = desired.voters(&voting);
    if !voters.iter().all(|id| voting.contains(id) || has_caught_up(*id)) {
        return None;
    }
    if voters.contains(&leader) {
        return Some(Step::Vote(voters));
    }
    let successors: BTreeSet<NodeId> = voters.intersection(&voting).copied().collect();
    if !successors.is_empty() {
        return Some(Step::HandOver(successors));
    }
    voters.insert(leader);
    Some(Step::Vote(voters))
}

impl Replica {
    /// Makes one membership change towards the members that meta wants; called on the leader, and idempotent.
    /// Acts only if its topology version is the one in the log, because a leader with an older topology would
    /// undo its predecessor's changes.
    pub async fn drive_membership(&self) -> anyhow::Result<()> {
        let Ok(_one) = self.changing.try_lock() else { return Ok(()) };
        let Some(desired) = self.shared.meta.desired() else { return Ok(()) };
        let (version, present) = {
            let applied = &self.shared.state.lock().applied;
            (applied.slots_version, applied.membership.clone())
        };
        let members = present.membership();
        if self.cut_off.is_over(members, &desired) {
            self.cut_off.forget()?;
        }
        if version != desired.version() || desired.is_settled(members) {
            return Ok(());
        }
        let metrics = raft_rocks::metrics(&self.raft);
        let step = next_step(self.id().0, members, &desired, |id| has_caught_up(&metrics, id));
        let Some(step) = step else { return Ok(()) };
        tracing::info!(group = self.shared.group.0, ?step, "changing the group's members");
        match step {
            Step::Add(new) => self.change_members(&present, ChangeMembers::AddNodes(new), true).await,
            Step::Remove(ids) => self.change_members(&present, ChangeMembers::RemoveNodes(ids), true).await,
            Step::Vote(ids) => {
                self.change_members(&present, ChangeMembers::ReplaceAllVoters(ids), false).await
            }
            Step::HandOver(ids) => {
                let stores: BTreeSet<u64> =
                    ids.iter().filter_map(|id| Some(members.get_node(id)?.store)).collect();
                self.hand_over_if(|member| stores.contains(&member.store)).await;
                // Once another replica leads, this one no longer needs its record of excluded members.
                if !self.leads() {
                    self.cut_off.forget()?;
                }
                Ok(())
            }
        }
    }

    /// Applies a membership change, unless the membership has changed since `present` was read.
    async fn change_members(
        &self,
        present: &StoredMembership,
        change: ChangeMembers<NodeId, Member>,
        retain: bool,
    ) -> anyhow::Result<()> {
        let last_membership_log_id = *present.log_id();
        let unchanged = Precondition::<TypeConfig>::LastMembershipLogId { last_membership_log_id };
        self.raft.change_membership_if(change, retain, [unchanged]).await?;
        Ok(())
    }

    /// Transfers leadership to another replica, if this one leads.
    pub async fn hand_over(&self) {
        self.hand_over_if(|_| true).await;
    }

    /// Transfers leadership before this replica stops, and keeps it from standing again.
    pub async fn hand_over_for_good(&self) {
        self.raft.runtime_config().elect(false);
        self.hand_over().await;
    }

    /// Transfers leadership to a replica for which `may_lead` returns true, if this one leads.
    pub async fn hand_over_if(&self, may_lead: impl Fn(&Member) -> bool) {
        let term = raft_rocks::metrics(&self.raft).current_term;
        let leaving = || self.shared.status.hand_over(term);
        raft_rocks::transfer_leadership(&self.raft, self.answer_time(), HAND_OVER_TIMEOUT, leaving, may_lead)
            .await;
    }

    /// Waits until the entries that the log has now are applied. Returns false if the followers do not take them in time.
    pub async fn commits_its_log(&self) -> bool {
        let last = raft_rocks::metrics(&self.raft).last_log_index;
        self.raft
            .wait(Some(self.answer_time()))
            .applied_index_at_least(last, "the log is applied")
            .await
            .is_ok()
    }

    /// Returns true if this replica leads, and most of its followers refuse its entries for lack of room.
    pub fn is_refused_by_majority(&self) -> bool {
        self.leads() && raft_rocks::quorum_room(&self.raft, self.registry.health(), false).bytes == 0
    }

    /// Lets the followers elect a leader without the entries that they refuse, for which reads would otherwise wait.
    pub async fn resign_if_refused(&self) {
        let term = raft_rocks::metrics(&self.raft).current_term;
        let status = &self.shared.status;
        if self.commits_its_log().await
            || !self.is_refused_by_majority()
            || raft_rocks::metrics(&self.raft).current_term != term
            || status.has_handed_over(term)
            || !raft_rocks::has_majority_without_leader(&self.raft, self.answer_time())
        {
            return;
        }
        tracing::warn!(
            group = self.shared.group.0,
            "gave up leading, because no majority has room for an entry"
        );
        status.hand_over(term);
        raft_rocks::resign(&self.raft, term, 16 * self.answer_time()).await;
    }

    /// Returns the time within which even a distant follower has answered a heartbeat, if it runs.
    pub fn answer_time(&self) -> std::time::Duration {
        std::time::Duration::from_millis(self.raft.config().election_timeout_max)
    }

    /// Returns true if Raft considers this replica the leader of its group.
    fn leads(&self) -> bool {
        raft_rocks::leads_as(&self.raft).is_some()
    }

    /// Returns true if this replica was elected, but cannot serve because it knows no facts about the cluster.
    pub fn leads_without_facts(&self) -> bool {
        self.shared.meta.facts().is_none() && self.leads()
    }
}

/// Returns true if the follower `id` has replicated enough of the leader's log to become a voter.
fn has_caught_up(metrics: &RaftMetrics, id: NodeId) -> bool {
    let matched = metrics.replication.as_ref().and_then(|matched| matched.get(&id)?.as_ref());
    matched.is_some_and(|at| at.index > 0 && at.index + LAG_MAX >= metrics.last_log_index.unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: NodeId) -> Member {
        Member { store: 100 + id, addr: format!("store-{id}:1") }
    }

    fn members(voters: &[&[NodeId]], learners: &[NodeId]) -> Membership {
        let ids = voters.iter().copied().flatten().chain(learners);
        let nodes: BTreeMap<NodeId, Member> = ids.map(|&id| (id, member(id))).collect();
        let voters = voters.iter().map(|ids| ids.iter().copied().collect()).collect();
        Membership::new(voters, nodes).expect("valid")
    }

    fn desired(ids: &[NodeId], replication: usize) -> Desired {
        let members = ids.iter().map(|&id| (id, member(id))).collect();
        Desired { members, replication, ..Desired::sample(1, topology::SlotSet::all()) }
    }

    /// Runs membership steps until the members are as desired, with replica 1 as the first leader. Returns
    /// the names of the steps.
    fn steps(mut present: Membership, desired: &Desired) -> Vec<String> {
        let (mut leader, mut steps) = (1, Vec::new());
        while !desired.is_settled(&present) {
            let step = next_step(leader, &present, desired, |_| true).expect("a step");
            let voters: Vec<NodeId> = present.voter_ids().collect();
            let learners: Vec<NodeId> = present.non_write_voter_ids().collect();
            steps.push(format!("{step:?}").split('(').next().unwrap_or_default().to_owned());
            present = match step {
                Step::Add(new) => {
                    let new: Vec<NodeId> = learners.into_iter().chain(new.into_keys()).collect();
                    members(&[&voters], &new)
                }
                Step::Remove(ids) => {
                    let left: Vec<NodeId> = learners.into_iter().filter(|id| !ids.contains(id)).collect();
                    members(&[&voters], &left)
                }
                Step::Vote(ids) => {
                    assert!(ids.contains(&leader), "a leader keeps its vote");
                    let voters: Vec<NodeId> = ids.iter().copied().collect();
                    let left: Vec<NodeId> = learners.into_iter().filter(|id| !ids.contains(id)).collect();
                    members(&[&voters], &left)
                }
                Step::HandOver(ids) => {
                    leader = *ids.first().expect("a successor");
                    present
                }
            };
            assert!(steps.len() < 10, "{steps:?}");
        }
        steps
    }

    #[test]
    fn a_second_copy_follows_without_a_vote_until_there_is_a_third() {
        let alone = members(&[&[1]], &[]);
        assert_eq!(steps(alone.clone(), &desired(&[1, 2], 3)), ["Add"]);
        assert_eq!(steps(members(&[&[1]], &[2]), &desired(&[1, 2, 3], 3)), ["Add", "Vote"]);
        assert_eq!(steps(alone, &desired(&[1, 2], 2)), ["Add", "Vote"], "two copies are wanted");
        assert!(
            desired(&[1, 2], 3).is_settled(&members(&[&[1, 2]], &[])),
            "existing voters keep their votes"
        );
    }

    #[test]
    fn a_leader_hands_over_before_it_loses_its_vote() {
        let three = members(&[&[1, 2, 3]], &[]);
        assert_eq!(steps(three, &desired(&[4, 2, 3], 3)), ["Add", "HandOver", "Vote"]);
        // The only voter cannot hand over until the new replica votes too.
        assert_eq!(steps(members(&[&[1]], &[]), &desired(&[4], 1)), ["Add", "Vote", "HandOver", "Vote"]);
    }

    #[test]
    fn a_lagging_learner_delays_the_change_of_voters() {
        let present = members(&[&[1]], &[2, 3]);
        assert_eq!(next_step(1, &present, &desired(&[1, 2, 3], 3), |id| id == 2), None);
    }

    #[test]
    fn a_change_that_was_interrupted_is_finished_first() {
        let present = members(&[&[1, 2, 3], &[1, 2, 4]], &[5]);
        let step = next_step(1, &present, &desired(&[1, 2, 4], 3), |_| true);
        assert_eq!(step, Some(Step::Vote([1, 2, 4].into())));
    }

    #[test]
    fn nothing_changes_while_the_desired_members_are_unknown() {
        assert!(desired(&[], 3).is_settled(&members(&[&[1, 2]], &[3])));
    }
}
