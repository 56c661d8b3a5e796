//! Judges a search for a group's leader: is the proxy cut off, or is the leader only slow to come? This module
//! is pure: the time is a parameter.
//!
//! Time alone cannot tell, because an election on a slow machine and a long command take seconds too. A proxy
//! is cut off if there is an *obstacle*: the replicas hear a leader to which the proxy cannot connect, or they
//! hear none and the proxy has lost so many of them that it cannot see an election succeed.

use std::collections::{BTreeMap, BTreeSet};

use topology::StoreId;

use crate::transport::Contact;

/// The time without a leader after which a group counts as silent, in milliseconds.
const SILENT_AFTER_MS: u64 = 2000;
/// The shortest time without a leader after which the proxy is cut off, in milliseconds.
const CUT_OFF_AFTER_MS: u64 = 3000;
/// The time for which an obstacle must last, in milliseconds. It is longer than followers take to miss a dead
/// leader.
const OBSTACLE_MS: u64 = 1500;
/// The time for which a replica's answer is taken as its state, in milliseconds.
const ANSWER_VALID_MS: u64 = 1000;
/// The time after which a replica that accepts connections but does not answer is lost, in milliseconds.
const FROZEN_AFTER_MS: u64 = 3500;
/// The time without a leader after which the proxy is cut off even without an obstacle, in milliseconds. A busy
/// leader is replaced by then (ADR 29).
const GIVE_UP_AFTER_MS: u64 = 17_000;

/// The observations since a group's leader last answered.
#[derive(Debug)]
pub(super) struct Search {
    started_ms: u64,
    /// The time after which a command fails anyway, in milliseconds.
    deadline_ms: u64,
    /// The time of each replica's last answer, and the leader that the replica heard.
    answers: BTreeMap<StoreId, (u64, Option<StoreId>)>,
    /// The stores to which the last test connection failed, and that have not answered since.
    unreachable: BTreeSet<StoreId>,
    obstacle_since_ms: Option<u64>,
    /// The time since which the search has had no lasting obstacle.
    hopeful_since_ms: u64,
    is_cut_off: bool,
}

impl Search {
    pub fn new(now_ms: u64, deadline_ms: u64) -> Self {
        Self {
            started_ms: now_ms,
            deadline_ms,
            answers: BTreeMap::new(),
            unreachable: BTreeSet::new(),
            obstacle_since_ms: None,
            hopeful_since_ms: now_ms,
            is_cut_off: false,
        }
    }

    /// Starts the waiting times again, because the leader has given a sign of life.
    pub fn restart(&mut self, now_ms: u64) {
        (self.started_ms, self.hopeful_since_ms, self.obstacle_since_ms) = (now_ms, now_ms, None);
    }

    /// Records that `store` does not lead, and hears `leader`.
    pub fn answered(&mut self, now_ms: u64, store: StoreId, leader: Option<StoreId>) {
        self.answers.insert(store, (now_ms, leader));
        self.unreachable.remove(&store);
    }

    /// Records the result of a test connection.
    pub fn dialled(&mut self, store: StoreId, accepts: bool) {
        match accepts {
            true => self.unreachable.remove(&store),
            false => self.unreachable.insert(store),
        };
    }

    /// Returns true if `store` has answered recently.
    pub fn answers(&self, now_ms: u64, store: StoreId) -> bool {
        self.answers.get(&store).is_some_and(|(at_ms, _)| now_ms < at_ms + ANSWER_VALID_MS)
    }

    /// Returns the leader that `follower` hears, if the proxy cannot connect to it although it has not just died.
    pub fn missed_leader(&self, now_ms: u64, follower: StoreId) -> Option<StoreId> {
        let leader = self.answers.get(&follower)?.1?;
        (now_ms >= self.started_ms + OBSTACLE_MS && self.unreachable.contains(&leader)).then_some(leader)
    }

    /// Returns true if the last verdict was that the proxy is cut off.
    pub fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }

    /// Returns the contact with a group of these replicas, or `None` if it is too early to change it.
    pub fn judge(&mut self, now_ms: u64, replicas: &[StoreId]) -> Option<Contact> {
        let since_ms = self.obstacle_since_ms.unwrap_or(now_ms);
        self.obstacle_since_ms = self.has_obstacle(now_ms, replicas).then_some(since_ms);
        let is_blocked = self.obstacle_since_ms.is_some_and(|since_ms| now_ms >= since_ms + OBSTACLE_MS);
        if is_blocked {
            self.hopeful_since_ms = now_ms;
        }
        let waited_ms = now_ms - self.started_ms;
        let was_cut_off = self.is_cut_off;
        self.is_cut_off = is_blocked && waited_ms >= CUT_OFF_AFTER_MS
            || now_ms >= self.hopeful_since_ms + self.deadline_ms.max(GIVE_UP_AFTER_MS);
        if self.is_cut_off {
            return Some(Contact::CutOff { unreachable: self.unreachable.iter().copied().collect() });
        }
        (was_cut_off || waited_ms >= SILENT_AFTER_MS).then_some(Contact::Silent)
    }

    /// Returns true if the leader accepts connections without answering, while a follower hears it or it has none.
    pub fn finds_busy(&self, now_ms: u64, replicas: &[StoreId]) -> bool {
        let answering = replicas.iter().filter(|&&store| self.answers(now_ms, store));
        let only = replicas.iter().copied().filter(|_| replicas.len() == 1);
        let mut leaders = answering.filter_map(|store| self.answers[store].1).chain(only);
        leaders.any(|leader| !self.unreachable.contains(&leader) && !self.answers(now_ms, leader))
    }

    fn has_obstacle(&self, now_ms: u64, replicas: &[StoreId]) -> bool {
        let answering = || replicas.iter().filter(|&&store| self.answers(now_ms, store));
        let mut heard = answering().filter_map(|store| self.answers[store].1).peekable();
        if heard.peek().is_some() {
            return heard.all(|leader| self.unreachable.contains(&leader));
        }
        // A silent replica may be a busy leader, unless another replica says that it hears none.
        let has_witness = answering().next().is_some();
        let is_lost = |store: &&StoreId| {
            let answered_ms = self.answers.get(*store).map_or(0, |answer| answer.0).max(self.started_ms);
            self.unreachable.contains(*store) || has_witness && now_ms >= answered_ms + FROZEN_AFTER_MS
        };
        2 * replicas.iter().filter(is_lost).count() >= replicas.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The behaviour of a replica that does not answer as the leader.
    #[derive(Clone, Copy)]
    enum Replica {
        /// The replica answers, and hears the leader on this store, or none if it is 0.
        Hears(u64),
        /// The replica accepts connections but does not answer.
        Mute,
        Unreachable,
    }
    use Replica::{Hears, Mute, Unreachable};

    fn judge(search: &mut Search, now_ms: u64, replicas: &[Replica]) -> Option<Contact> {
        let stores: Vec<StoreId> = (1..=replicas.len() as u64).map(StoreId).collect();
        for (&store, replica) in stores.iter().zip(replicas) {
            match *replica {
                Hears(leader) => search.answered(now_ms, store, crate::transport::hinted_leader(leader)),
                Mute => search.dialled(store, true),
                Unreachable => search.dialled(store, false),
            }
        }
        search.judge(now_ms, &stores)
    }

    /// Returns the time after which a proxy is cut off from replicas that behave like this.
    fn cut_off_after_ms(replicas: &[Replica]) -> u64 {
        let mut search = Search::new(0, 10_000);
        let is_cut_off =
            |&now_ms: &u64| matches!(judge(&mut search, now_ms, replicas), Some(Contact::CutOff { .. }));
        (0..).step_by(100).find(is_cut_off).expect("every search ends")
    }

    #[test]
    fn a_proxy_is_cut_off_early_only_by_an_obstacle() {
        let (early, frozen, late) = (CUT_OFF_AFTER_MS, FROZEN_AFTER_MS + OBSTACLE_MS, GIVE_UP_AFTER_MS);
        for (what, replicas, expected) in [
            ("no link at all", &[Unreachable, Unreachable, Unreachable][..], early),
            ("only its own host", &[Hears(0), Unreachable, Unreachable], early),
            ("no link to the leader", &[Unreachable, Hears(1), Hears(1)], early),
            ("no link between its host and the leader's", &[Unreachable, Hears(0), Hears(1)], early),
            ("the only replica is gone", &[Unreachable], early),
            ("a frozen majority", &[Hears(0), Mute, Mute], frozen),
            ("an election after a crash", &[Unreachable, Hears(0), Hears(0)], late),
            ("an election after a freeze", &[Mute, Hears(0), Hears(0)], late),
            ("a new leader that catches up", &[Unreachable, Hears(0), Hears(2)], late),
            ("a busy leader", &[Mute, Hears(1), Hears(1)], late),
            ("a busy leader with one follower", &[Mute, Hears(1), Unreachable], late),
            ("the only replica is busy", &[Mute], late),
        ] {
            assert_eq!(cut_off_after_ms(replicas), expected, "{what}");
        }
    }

    #[test]
    fn commands_wait_again_once_an_election_can_succeed() {
        let mut search = Search::new(0, 10_000);
        let alone = [Hears(0), Unreachable, Unreachable];
        assert_eq!(judge(&mut search, 0, &alone), None);
        assert_eq!(judge(&mut search, SILENT_AFTER_MS - 1, &alone), None);
        assert_eq!(judge(&mut search, SILENT_AFTER_MS, &alone), Some(Contact::Silent));
        let unreachable = vec![StoreId(2), StoreId(3)];
        assert_eq!(judge(&mut search, 60_000, &alone), Some(Contact::CutOff { unreachable }));
        assert_eq!(judge(&mut search, 60_100, &[Hears(0), Hears(0), Unreachable]), Some(Contact::Silent));
    }

    #[test]
    fn only_a_live_leader_that_takes_no_connections_is_reported() {
        let missed = |now_ms, replicas: [Replica; 2]| {
            let mut search = Search::new(0, 10_000);
            judge(&mut search, now_ms, &replicas);
            search.missed_leader(now_ms, StoreId(2))
        };
        assert_eq!(missed(OBSTACLE_MS, [Unreachable, Hears(1)]), Some(StoreId(1)));
        assert_eq!(missed(OBSTACLE_MS - 1, [Unreachable, Hears(1)]), None);
        assert_eq!(missed(OBSTACLE_MS, [Unreachable, Hears(0)]), None);
        assert_eq!(missed(OBSTACLE_MS, [Mute, Hears(1)]), None);
    }

    #[test]
    fn a_sign_of_life_starts_the_wait_again() {
        let mut search = Search::new(0, 10_000);
        search.restart(GIVE_UP_AFTER_MS);
        assert_eq!(judge(&mut search, GIVE_UP_AFTER_MS + 100, &[Mute]), None);
    }
}
