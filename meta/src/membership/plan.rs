//! Plans membership changes of meta's own group. A pure function maps the current group and the requested
//! change to the next step, and is called until no step is left. A repeated or interrupted request therefore
//! continues from the group's current state.

use std::collections::BTreeSet;

use crate::consensus::GroupView;

/// The maximum number of log entries by which a learner may lag and still become a voter. A lagging voter
/// would reduce the number of failures that the group survives.
const PROMOTION_LAG_MAX: u64 = 100;
const MEMBERS_MAX: usize = 16;

/// A requested change to the members of meta's group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MembershipChange {
    /// Finishes any half-done change of voters, and changes nothing else.
    FinishJoint,
    /// Adds the node `id` at `addr` as a learner.
    AddLearner { id: u64, addr: String },
    /// Makes these members voters.
    Promote(BTreeSet<u64>),
    /// Changes the address of the member `id` to `addr`.
    ChangeAddress { id: u64, addr: String },
    /// Takes the vote from these members, and removes them unless `keep_as_learners` is set.
    Remove { ids: BTreeSet<u64>, keep_as_learners: bool },
}

/// One action that moves meta's group towards a requested membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// The group already has the requested membership.
    Done,
    /// Completes the second half of a change of voters. Members that lose their vote stay as learners, and
    /// are removed only if the caller repeats its request.
    FinishJoint,
    AddLearner {
        id: u64,
        addr: String,
    },
    ChangeAddress {
        id: u64,
        addr: String,
    },
    AddVoters(BTreeSet<u64>),
    RemoveVoters {
        ids: BTreeSet<u64>,
        keep_as_learners: bool,
    },
    RemoveLearners(BTreeSet<u64>),
    /// Transfers leadership to `to`, because the current leader is to lose its vote.
    TransferLeadership {
        to: u64,
    },
}

/// The reason why a membership change of meta's group is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("ERR Unknown node {0}")]
    UnknownNode(u64),
    #[error("ERR Node {id} is known under another address, {addr}")]
    OtherAddress { id: u64, addr: String },
    #[error("ERR Address {addr} belongs to node {id}")]
    AddressTaken { addr: String, id: u64 },
    #[error("ERR Node {id} does not answer at {addr}")]
    Elsewhere { id: u64, addr: String },
    /// The id belonged to a removed voter. A node that reused the id with an empty disk could vote twice in
    /// one term.
    #[error("ERR Node id {0} had a vote and was removed, ids are never used again")]
    UsedBefore(u64),
    #[error("ERR The node at {0} belongs to another group, start it with an empty directory and join")]
    OtherGroup(String),
    #[error(
        "ERR The node at {addr} reads format {reads} of the cluster's data, which is kept in format {format}: start it \
         with {}",
        topology::version_for(*.format)
    )]
    Outdated { addr: String, reads: u32, format: u32 },
    #[error("ERR Meta has {MEMBERS_MAX} members, no more are accepted")]
    Full,
    #[error("ERR Node {0} does not answer, try again when it has caught up")]
    Silent(u64),
    #[error("ERR Node {id} lags {entries} entries behind, try again when it has caught up")]
    Lags { id: u64, entries: u64 },
    #[error("ERR Node {0} is the last voter")]
    LastVoter(u64),
    #[error("ERR Nodes {} are the last voters", list(.0))]
    LastVoters(BTreeSet<u64>),
    /// Too few of the resulting voters are reachable to commit this change or any later entry.
    #[error("ERR Of the voters {} that there would be only {answering} answer", list(.voters))]
    NoQuorum { voters: BTreeSet<u64>, answering: usize },
}

impl Refusal {
    /// Returns true if the change was refused because members did not reply, so that a retry may succeed
    /// shortly.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Silent(_) | Self::NoQuorum { .. })
    }
}

fn list(ids: &BTreeSet<u64>) -> String {
    ids.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}

/// Returns the next step that moves meta's group from `view` towards the requested membership.
pub(crate) fn next_step(view: &GroupView, request: &MembershipChange) -> Result<Step, Refusal> {
    if view.is_joint {
        return Ok(Step::FinishJoint);
    }
    match request {
        MembershipChange::FinishJoint => Ok(Step::Done),
        MembershipChange::AddLearner { id, addr } => add_learner(view, *id, addr),
        MembershipChange::ChangeAddress { id, addr } => change_address(view, *id, addr),
        MembershipChange::Promote(ids) => promote(view, ids),
        MembershipChange::Remove { ids, keep_as_learners } => remove(view, ids, *keep_as_learners),
    }
}

fn add_learner(view: &GroupView, id: u64, addr: &str) -> Result<Step, Refusal> {
    if let Some(known) = view.members.get(&id) {
        return match known == addr {
            true => Ok(Step::Done),
            false => Err(Refusal::OtherAddress { id, addr: known.clone() }),
        };
    }
    if let Some((&other, _)) = view.members.iter().find(|(_, known)| *known == addr) {
        return Err(Refusal::AddressTaken { addr: addr.to_owned(), id: other });
    }
    if view.voted.contains(&id) {
        return Err(Refusal::UsedBefore(id));
    }
    if view.members.len() >= MEMBERS_MAX {
        return Err(Refusal::Full);
    }
    Ok(Step::AddLearner { id, addr: addr.to_owned() })
}

/// Plans the change of a member's address. Another member may still be listed at that address; it reports its
/// own move.
fn change_address(view: &GroupView, id: u64, addr: &str) -> Result<Step, Refusal> {
    match view.members.get(&id) {
        None => Err(Refusal::UnknownNode(id)),
        Some(known) if known == addr => Ok(Step::Done),
        Some(_) => Ok(Step::ChangeAddress { id, addr: addr.to_owned() }),
    }
}

fn promote(view: &GroupView, ids: &BTreeSet<u64>) -> Result<Step, Refusal> {
    if let Some(&unknown) = ids.iter().find(|id| !view.members.contains_key(id)) {
        return Err(Refusal::UnknownNode(unknown));
    }
    let learners: BTreeSet<u64> = ids.difference(&view.voters).copied().collect();
    if learners.is_empty() {
        return Ok(Step::Done);
    }
    for &id in &learners {
        let matched = *view.matched.get(&id).ok_or(Refusal::Silent(id))?;
        let entries = view.last_index.saturating_sub(matched);
        if entries > PROMOTION_LAG_MAX {
            return Err(Refusal::Lags { id, entries });
        }
        if !view.answering.contains(&id) {
            return Err(Refusal::Silent(id));
        }
    }
    check_quorum(view, view.voters.union(&learners).copied().collect())?;
    Ok(Step::AddVoters(learners))
}

fn remove(view: &GroupView, ids: &BTreeSet<u64>, keep_as_learners: bool) -> Result<Step, Refusal> {
    let going: BTreeSet<u64> = ids.intersection(&view.voters).copied().collect();
    if going.is_empty() {
        let learners = ids.iter().copied().filter(|id| view.members.contains_key(id));
        let learners: BTreeSet<u64> = learners.collect();
        return Ok(match keep_as_learners || learners.is_empty() {
            true => Step::Done,
            false => Step::RemoveLearners(learners),
        });
    }
    let staying: BTreeSet<u64> = view.voters.difference(&going).copied().collect();
    if staying.is_empty() {
        return Err(match going.first() {
            Some(&only) if going.len() == 1 => Refusal::LastVoter(only),
            _ => Refusal::LastVoters(going),
        });
    }
    check_quorum(view, staying.clone())?;
    match going.contains(&view.own) {
        true => transfer_leadership(view, staying),
        false => Ok(Step::RemoveVoters { ids: going, keep_as_learners }),
    }
}

/// Plans a leadership transfer to the reachable remaining voter that has the longest log.
fn transfer_leadership(view: &GroupView, staying: BTreeSet<u64>) -> Result<Step, Refusal> {
    let answering = staying.intersection(&view.answering).copied();
    let to = answering.max_by_key(|id| view.matched.get(id).copied());
    to.map(|to| Step::TransferLeadership { to }).ok_or(Refusal::NoQuorum { voters: staying, answering: 0 })
}

/// Refuses a set of voters unless a majority of them is reachable.
fn check_quorum(view: &GroupView, voters: BTreeSet<u64>) -> Result<(), Refusal> {
    let answering = voters.intersection(&view.answering).count();
    match answering > voters.len() / 2 {
        true => Ok(()),
        false => Err(Refusal::NoQuorum { voters, answering }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INDEX: u64 = 1_000;

    fn ids<const N: usize>(ids: [u64; N]) -> BTreeSet<u64> {
        BTreeSet::from(ids)
    }

    /// Returns a group of the voters 1 (the leader), 2 and 3 and the learner 4, all up to date.
    fn view() -> GroupView {
        let members = std::collections::BTreeMap::from([1, 2, 3, 4].map(|id| (id, format!("m{id}:1"))));
        GroupView {
            own: 1,
            matched: members.keys().map(|&id| (id, INDEX)).collect(),
            answering: members.keys().copied().collect(),
            members,
            voters: ids([1, 2, 3]),
            is_joint: false,
            last_index: INDEX,
            voted: ids([1, 2, 3, 9]),
        }
    }

    fn learner(id: u64, addr: &str) -> MembershipChange {
        MembershipChange::AddLearner { id, addr: addr.to_owned() }
    }

    fn gone<const N: usize>(list: [u64; N]) -> MembershipChange {
        MembershipChange::Remove { ids: ids(list), keep_as_learners: false }
    }

    fn refusal(view: &GroupView, request: &MembershipChange) -> String {
        next_step(view, request).expect_err("refused").to_string()
    }

    #[test]
    fn a_learner_has_an_id_and_an_address_of_its_own() {
        let view = view();
        let step = next_step(&view, &learner(5, "m5:1")).unwrap();
        assert_eq!(step, Step::AddLearner { id: 5, addr: "m5:1".to_owned() });
        assert_eq!(next_step(&view, &learner(4, "m4:1")), Ok(Step::Done));
        assert_eq!(next_step(&view, &learner(2, "m2:1")), Ok(Step::Done));
        let wrong = refusal(&view, &learner(4, "m5:1"));
        assert_eq!(wrong, "ERR Node 4 is known under another address, m4:1");
        assert_eq!(refusal(&view, &learner(5, "m2:1")), "ERR Address m2:1 belongs to node 2");
        let again = refusal(&view, &learner(9, "m9:1"));
        assert_eq!(again, "ERR Node id 9 had a vote and was removed, ids are never used again");
        let members = (1..=16).map(|id| (id, format!("m{id}:1"))).collect();
        let full = GroupView { members, ..view };
        assert_eq!(refusal(&full, &learner(17, "m17:1")), "ERR Meta has 16 members, no more are accepted");
    }

    #[test]
    fn a_member_may_have_another_address() {
        let view = view();
        let address = |id, addr: &str| MembershipChange::ChangeAddress { id, addr: addr.to_owned() };
        assert_eq!(next_step(&view, &address(2, "m2:1")), Ok(Step::Done));
        let step = Step::ChangeAddress { id: 2, addr: "m3:1".to_owned() };
        assert_eq!(next_step(&view, &address(2, "m3:1")), Ok(step), "3 will say where it is now");
        assert_eq!(refusal(&view, &address(5, "m5:1")), "ERR Unknown node 5");
    }

    #[test]
    fn only_a_reachable_learner_that_has_caught_up_is_promoted() {
        let mut view = view();
        let vote = MembershipChange::Promote(ids([2, 4]));
        assert_eq!(next_step(&view, &vote), Ok(Step::AddVoters(ids([4]))));
        assert_eq!(next_step(&view, &MembershipChange::Promote(ids([1, 3]))), Ok(Step::Done));
        assert_eq!(refusal(&view, &MembershipChange::Promote(ids([4, 7]))), "ERR Unknown node 7");

        view.last_index += PROMOTION_LAG_MAX;
        assert_eq!(next_step(&view, &vote), Ok(Step::AddVoters(ids([4]))));
        view.last_index += 1_134;
        let lags = "ERR Node 4 lags 1234 entries behind, try again when it has caught up";
        assert_eq!(refusal(&view, &vote), lags);

        let silent = "ERR Node 4 does not answer, try again when it has caught up";
        view.matched.remove(&4);
        assert_eq!(refusal(&view, &vote), silent);
        view.matched.insert(4, view.last_index);
        view.answering.remove(&4);
        assert_eq!(refusal(&view, &vote), silent);
    }

    #[test]
    fn a_vote_is_taken_then_the_member_removed() {
        let mut view = view();
        let request = gone([2, 4, 77]);
        let step = Step::RemoveVoters { ids: ids([2]), keep_as_learners: false };
        assert_eq!(next_step(&view, &request), Ok(step));
        view.voters.remove(&2);
        view.members.remove(&2);
        assert_eq!(next_step(&view, &request), Ok(Step::RemoveLearners(ids([4]))));
        view.members.remove(&4);
        assert_eq!(next_step(&view, &request), Ok(Step::Done));
    }

    #[test]
    fn demoted_members_may_stay() {
        let mut view = view();
        let request = MembershipChange::Remove { ids: ids([3, 4]), keep_as_learners: true };
        let step = Step::RemoveVoters { ids: ids([3]), keep_as_learners: true };
        assert_eq!(next_step(&view, &request), Ok(step));
        view.voters.remove(&3);
        assert_eq!(next_step(&view, &request), Ok(Step::Done));
    }

    #[test]
    fn the_leader_hands_over_to_the_nearest_first() {
        let mut view = view();
        view.matched.insert(2, INDEX - 1);
        assert_eq!(next_step(&view, &gone([1])), Ok(Step::TransferLeadership { to: 3 }));
        view.answering.remove(&3);
        view.voters.insert(4);
        assert_eq!(next_step(&view, &gone([1])), Ok(Step::TransferLeadership { to: 4 }));
    }

    #[test]
    fn a_removal_must_leave_a_reachable_quorum() {
        let mut view = view();
        let all = refusal(&view, &gone([1, 2, 3]));
        assert_eq!(all, "ERR Nodes 1, 2, 3 are the last voters");
        view.answering.remove(&3);
        let stuck = refusal(&view, &gone([2]));
        assert_eq!(stuck, "ERR Of the voters 1, 3 that there would be only 1 answer");
        let step = Step::RemoveVoters { ids: ids([3]), keep_as_learners: false };
        assert_eq!(next_step(&view, &gone([3])), Ok(step), "the dead one may go");
        view.voters = ids([1]);
        assert_eq!(refusal(&view, &gone([1, 4])), "ERR Node 1 is the last voter");
    }

    #[test]
    fn a_joint_configuration_is_finished_first() {
        let view = GroupView { is_joint: true, ..view() };
        for request in [
            MembershipChange::FinishJoint,
            learner(5, "m5:1"),
            MembershipChange::Promote(ids([4])),
            gone([2]),
        ] {
            assert_eq!(next_step(&view, &request), Ok(Step::FinishJoint));
        }
        assert_eq!(
            next_step(&GroupView { is_joint: false, ..view }, &MembershipChange::FinishJoint),
            Ok(Step::Done)
        );
    }
}
