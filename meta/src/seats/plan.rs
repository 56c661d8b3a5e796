//! Decides which servers are members of meta's group. A pure function maps the group and the servers' offers to
//! the next change, so a new leader continues where the last one stopped.
//!
//! Only members that are servers, or silent ones that picked their own ids, are ever changed. Members that an
//! operator has added stay as they are.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::{consensus::GroupView, formation::is_self_numbered, membership::MembershipChange};

/// The time that a member must be silent before a new node at its address replaces it.
const LOST_AFTER: Duration = Duration::from_secs(1);
/// The time that a learner must be silent before it no longer counts as a future voter.
const LEARNER_GONE_AFTER: Duration = Duration::from_secs(10);
/// The time for which two voters wait for a third, before one of them becomes a learner.
const PAIR_PATIENCE: Duration = Duration::from_secs(10);

/// A running server that offers its meta node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Server {
    pub id: u64,
    pub addr: String,
    /// True if the server's storage node is draining or removed, so that its vote should move too.
    pub is_leaving: bool,
    /// True if the server was a member before it lost its directory.
    pub is_returning: bool,
    /// True if the server's configuration asks for a meta node on its host.
    pub is_preferred: bool,
}

/// The facts from which the next change of meta's members follows.
#[derive(Debug, Clone, Default)]
pub(super) struct Situation {
    pub view: GroupView,
    pub servers: Vec<Server>,
    /// The number of voters that meta should have, which is odd.
    pub target: usize,
    /// The time for which each member that does not answer has been silent.
    pub silent_for: BTreeMap<u64, Duration>,
    /// The time of silence after which a voter is replaced by a spare server.
    pub replace_after: Duration,
    /// The time for which the voters have been the same.
    pub unchanged_for: Duration,
}

impl Situation {
    /// Returns the next change of meta's members, or `None` if they are as good as the servers allow.
    pub fn next_change(&self) -> Option<MembershipChange> {
        self.remove_lost()
            .or_else(|| self.remove_relieved())
            .or_else(|| self.promote())
            .or_else(|| self.remove_learner())
            .or_else(|| self.add_learner())
            .or_else(|| self.break_pair())
    }

    /// Returns the servers that have no vote and could take one.
    pub fn spares(&self) -> impl Iterator<Item = &Server> {
        let view = &self.view;
        let is_unused =
            |id| !view.voters.contains(id) && (view.members.contains_key(id) || !view.voted.contains(id));
        self.servers.iter().filter(move |server| !server.is_leaving && is_unused(&server.id))
    }

    /// Removes a member at whose address a server now runs with another directory. That server has a new id, so
    /// it cannot repeat a vote of the lost one.
    fn remove_lost(&self) -> Option<MembershipChange> {
        let is_replaced = |addr: &String| self.newcomers().any(|server| server.addr == *addr);
        let mut members = self.view.members.iter();
        members
            .find(|(id, addr)| self.is_silent(**id, LOST_AFTER) && is_replaced(addr))
            .map(|(id, _)| remove(*id))
    }

    /// Removes a departing voter once its successor votes.
    fn remove_relieved(&self) -> Option<MembershipChange> {
        self.departing_voter().filter(|_| self.view.voters.len() > self.target).map(remove)
    }

    /// Promotes learners so that the number of voters is odd, or one learner as the successor of a departing
    /// voter. A second server therefore stays a learner until a third has joined.
    fn promote(&self) -> Option<MembershipChange> {
        let ready: Vec<u64> = self.learners().filter(|id| self.view.answering.contains(id)).collect();
        let voters = self.view.voters.len();
        let mut count = ready.len().min(self.seats().saturating_sub(voters));
        if voters < self.target {
            let reachable = (voters + count).min(self.target);
            count = (reachable.saturating_sub(1) | 1).saturating_sub(voters);
        }
        let promoted: BTreeSet<u64> = ready.into_iter().take(count).collect();
        (!promoted.is_empty()).then_some(MembershipChange::Promote(promoted))
    }

    /// Removes a learner that will not become a voter. A silent one stays while no other server could have its
    /// place, because its directory is a copy of the cluster's state.
    fn remove_learner(&self) -> Option<MembershipChange> {
        let is_full = self.view.voters.len() >= self.seats();
        let is_surplus = |id: &u64| match self.is_silent(*id, LEARNER_GONE_AFTER) {
            true => is_self_numbered(*id) && (is_full || self.newcomers().next().is_some()),
            false => self.server(*id).is_some_and(|server| is_full || server.is_leaving),
        };
        self.view
            .members
            .keys()
            .copied()
            .filter(|id| !self.view.voters.contains(id))
            .find(is_surplus)
            .map(remove)
    }

    /// Adds the most suitable server as a learner, if a seat is free.
    fn add_learner(&self) -> Option<MembershipChange> {
        if self.view.voters.len() + self.learners().count() >= self.seats() {
            return None;
        }
        let addresses = || self.view.members.values();
        let shares_host = |server: &Server| {
            addresses().any(|addr| topology::host_of(addr) == topology::host_of(&server.addr))
        };
        let free = self.newcomers().filter(|server| addresses().all(|addr| *addr != server.addr));
        let best = free.min_by_key(|it| (!it.is_returning, shares_host(it), !it.is_preferred, &it.addr))?;
        Some(MembershipChange::AddLearner { id: best.id, addr: best.addr.clone() })
    }

    /// Makes the second of two voters a learner if no third comes, because two voters need each other.
    fn break_pair(&self) -> Option<MembershipChange> {
        let is_stuck = self.view.voters.len() == 2 && self.spares().next().is_none();
        let other = self.view.voters.iter().find(|id| **id != self.view.own)?;
        let may_change = self.unchanged_for >= PAIR_PATIENCE && self.server(*other).is_some();
        (is_stuck && may_change)
            .then(|| MembershipChange::Remove { ids: [*other].into(), keep_as_learners: true })
    }

    /// Returns the number of voters to aim at, which includes the successor of a departing one.
    fn seats(&self) -> usize {
        self.target + usize::from(self.departing_voter().is_some())
    }

    /// Returns a voter that should pass its vote on: one that has long been silent, or else one that is leaving.
    fn departing_voter(&self) -> Option<u64> {
        let voters = || self.view.voters.iter().copied();
        let dead = voters().find(|id| is_self_numbered(*id) && self.is_silent(*id, self.replace_after));
        dead.or_else(|| voters().find(|id| self.server(*id).is_some_and(|server| server.is_leaving)))
    }

    /// Returns the learners that are to become voters.
    fn learners(&self) -> impl Iterator<Item = u64> {
        let ids = self.spares().map(|server| server.id);
        ids.filter(|id| self.view.members.contains_key(id) && !self.is_silent(*id, LEARNER_GONE_AFTER))
    }

    /// Returns the spare servers that are not members.
    fn newcomers(&self) -> impl Iterator<Item = &Server> {
        self.spares().filter(|server| !self.view.members.contains_key(&server.id))
    }

    fn server(&self, id: u64) -> Option<&Server> {
        self.servers.iter().find(|server| server.id == id)
    }

    fn is_silent(&self, id: u64, at_least: Duration) -> bool {
        self.silent_for.get(&id).is_some_and(|silent| *silent >= at_least)
    }
}

fn remove(id: u64) -> MembershipChange {
    MembershipChange::Remove { ids: [id].into(), keep_as_learners: false }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn id(host: u64) -> u64 {
        100_000_000 + host
    }

    fn server(host: u64) -> Server {
        Server { id: id(host), addr: format!("h{host}:7300"), ..Server::default() }
    }

    /// Returns a cluster of running servers on the hosts 1 to `servers`, of which the first `voters` vote.
    fn cluster(voters: u64, servers: u64) -> Situation {
        let ids: BTreeSet<u64> = (1..=voters).map(id).collect();
        let members = (1..=voters).map(server).map(|server| (server.id, server.addr)).collect();
        let (voters, voted, answering) = (ids.clone(), ids.clone(), ids);
        Situation {
            view: GroupView { own: id(1), members, voters, voted, answering, ..GroupView::default() },
            servers: (1..=servers).map(server).collect(),
            target: 3,
            replace_after: 10 * MINUTE,
            ..Situation::default()
        }
    }

    impl Situation {
        fn silence(&mut self, host: u64, time: Duration) {
            self.servers.retain(|server| server.id != id(host));
            self.view.answering.remove(&id(host));
            self.silent_for.insert(id(host), time);
        }

        /// Carries out all changes. Returns the hosts of the voters after each change of them.
        fn settle(&mut self) -> Vec<Vec<u64>> {
            let mut history = Vec::new();
            for _ in 0..20 {
                let Some(change) = self.next_change() else { return history };
                let (view, before) = (&mut self.view.clone(), self.view.voters.clone());
                match change {
                    MembershipChange::AddLearner { id, addr } => {
                        view.members.insert(id, addr);
                        view.answering.insert(id);
                    }
                    MembershipChange::Promote(ids) => {
                        view.voted.extend(&ids);
                        view.voters.extend(ids);
                    }
                    MembershipChange::Remove { ids, keep_as_learners } => {
                        view.voters.retain(|id| !ids.contains(id));
                        view.members.retain(|id, _| keep_as_learners || !ids.contains(id));
                    }
                    other => panic!("{other:?}"),
                }
                self.view = view.clone();
                if view.voters != before {
                    history.push(view.voters.iter().map(|voter| voter - id(0)).collect());
                }
            }
            panic!("the changes do not end: {self:?}");
        }
    }

    #[test]
    fn one_voter_becomes_three_and_never_two() {
        let mut two = cluster(1, 2);
        assert!(two.settle().is_empty());
        assert_eq!(two.view.members.len(), 2, "the second is a learner");
        let mut five = cluster(1, 5);
        assert_eq!(five.settle(), [[1, 2, 3]]);
        assert_eq!(five.view.members.len(), 3);
        five.target = 5;
        assert_eq!(five.settle(), [[1, 2, 3, 4, 5]]);
        assert!(Situation { target: 5, ..cluster(3, 4) }.settle().is_empty());
    }

    #[test]
    fn a_server_with_a_new_directory_has_its_place_before_a_spare() {
        let mut cluster = cluster(3, 4);
        cluster.silence(3, Duration::ZERO);
        cluster.servers.push(Server { id: id(33), is_returning: true, ..server(3) });
        assert!(cluster.settle().is_empty(), "a new leader may not have heard from it yet");
        cluster.silence(3, MINUTE);
        assert_eq!(cluster.settle(), [vec![1, 2], vec![1, 2, 33]]);
    }

    #[test]
    fn a_departing_voter_goes_only_after_its_successor_has_come() {
        let leaving = |servers| {
            let mut cluster = cluster(3, servers);
            cluster.servers[1].is_leaving = true;
            cluster.settle()
        };
        assert!(leaving(3).is_empty());
        assert_eq!(leaving(5), [vec![1, 2, 3, 4], vec![1, 3, 4]]);

        let mut cluster = cluster(3, 4);
        cluster.silence(2, MINUTE);
        assert!(cluster.settle().is_empty());
        cluster.silence(2, 10 * MINUTE);
        assert_eq!(cluster.settle(), [vec![1, 2, 3, 4], vec![1, 3, 4]]);
    }

    #[test]
    fn two_voters_do_not_stay_two() {
        let mut cluster = cluster(2, 2);
        assert!(cluster.settle().is_empty());
        cluster.unchanged_for = MINUTE;
        assert_eq!(cluster.settle(), [[1]]);
        cluster.servers.push(server(3));
        assert_eq!(cluster.settle(), [[1, 2, 3]]);
    }

    #[test]
    fn a_silent_learner_makes_room_only_for_another_server() {
        let mut cluster = cluster(1, 2);
        cluster.settle();
        cluster.silence(2, MINUTE);
        assert_eq!(cluster.next_change(), None);
        cluster.servers.extend([server(3), server(4)]);
        assert_eq!(cluster.settle(), [[1, 3, 4]]);
        assert_eq!(cluster.view.members.len(), 3);
    }

    #[test]
    fn members_that_an_operator_added_stay() {
        let mut cluster = cluster(3, 4);
        cluster.view.members.extend([(7, "m7:1".to_owned()), (8, "m8:1".to_owned())]);
        cluster.view.answering.insert(7);
        cluster.silent_for.insert(8, 60 * MINUTE);
        assert_eq!(cluster.next_change(), None);
        cluster.view.voters.extend([7, 8]);
        assert_eq!(cluster.next_change(), None);
    }

    #[test]
    fn the_id_of_a_former_voter_is_not_taken_again() {
        let mut cluster = cluster(2, 3);
        cluster.view.voted.insert(id(3));
        assert_eq!(cluster.next_change(), None);
    }
}
