//! Divides a leader's time among users, by the work that each may have in flight (ADR 110).
//!
//! A leader executes batches in the order of their arrival, so a user's part of its time is its part of the work in flight.
//! Proxy workers report their busy users, and keep the limits that they get back. Nothing here is needed for correctness.

use std::{collections::BTreeMap, time::Duration};

use proto::{
    v1::{Demand, Demands},
    work::LIMIT_US,
};
use tokio::time::Instant;

/// The time for which a report counts.
const VALID_FOR: Duration = Duration::from_millis(350);
/// The time for which a user with much work counts as a rival of long commands. It cannot report while those hold the leader.
const RIVAL_FOR: Duration = Duration::from_secs(5);
/// The most workers whose reports are kept, and the most users of each.
const WORKERS_MAX: usize = 1024;
const USERS_MAX: usize = 256;
/// The least work, in microseconds, that a user is left beside a modest one.
const BESIDE_MODEST_US: u64 = 400;

/// The sum of one user's demands at all workers.
#[derive(Default, Clone, Copy)]
struct Total {
    work_us: u64,
    waiting: u64,
    /// The number of reports that name the user.
    workers: usize,
}

#[derive(Default)]
pub struct WorkLimits {
    reports: BTreeMap<u64, (Instant, Vec<Demand>)>,
    totals: BTreeMap<u64, Total>,
    /// The last time at which each user has had much work.
    rivals: BTreeMap<u64, Instant>,
}

impl WorkLimits {
    /// Takes a worker's report, and returns each of its users with its limit in microseconds. `commit` is the time that a
    /// commit takes without load.
    pub fn answer(&mut self, mut demands: Demands, commit: Duration, now: Instant) -> Vec<(u64, u32)> {
        demands.users.truncate(USERS_MAX);
        let is_outdated =
            |worker: &u64, (at, _): &mut (Instant, _)| *worker == demands.worker || now >= *at + VALID_FOR;
        for (_, (_, users)) in Vec::from_iter(self.reports.extract_if(.., is_outdated)) {
            users.iter().for_each(|demand| self.subtract(demand));
        }
        if self.reports.len() >= WORKERS_MAX {
            return Vec::new();
        }
        demands.users.iter().for_each(|demand| self.add(demand));
        self.note_rivals(&demands.users, now);
        // A write waits for the entry in flight and then for its own. The leader would be idle without that much further work.
        let latency_us = 2 * commit.as_micros() as u64;
        let equal_us = u64::from(LIMIT_US) / self.totals.len().max(1) as u64 + latency_us;
        // With less, the leader would mostly wait for its disks, and the modest user would gain little more.
        let least_us = BESIDE_MODEST_US.max(latency_us / 4);
        // A user that waits at no gate cannot raise its work, so it gets its part only if the others lower theirs.
        let unlimited = self.totals.iter().filter(|(_, total)| total.waiting == 0);
        let mut modest = Vec::from_iter(unlimited.map(|(user, total)| (total.work_us, *user)));
        modest.sort_unstable();
        let limit = |demand: &Demand| {
            let most_modest = modest.iter().find(|(_, user)| *user != demand.user);
            let beside_us = most_modest.map(|(work_us, _)| least_us.max(*work_us));
            let of_user_us = beside_us.map_or(equal_us, |beside_us| beside_us.min(equal_us));
            // The user's workers get parts by their waiting connections, so that these all advance alike.
            let waiting = u64::from(demand.waiting);
            let elsewhere = self.totals[&demand.user].waiting - waiting;
            let own = waiting.max(1);
            (demand.user, u32::try_from(of_user_us * own / (own + elsewhere)).unwrap_or(u32::MAX))
        };
        let limits = demands.users.iter().map(limit).collect();
        self.reports.insert(demands.worker, (now, demands.users));
        limits
    }

    /// Returns the multiple of a long command's time that it costs a gate of the user. Each of the user's workers gets an equal
    /// part of the user's time.
    pub fn rest_factor(&self, user: u64) -> u32 {
        let others = self.rivals.len() - usize::from(self.rivals.contains_key(&user));
        let workers = self.totals.get(&user).map_or(1, |total| total.workers);
        if others == 0 { 0 } else { ((others + 1) * workers) as u32 }
    }

    fn note_rivals(&mut self, demands: &[Demand], now: Instant) {
        self.rivals.retain(|_, at| now < *at + RIVAL_FOR);
        for demand in demands.iter().filter(|it| it.waiting > 0 || u64::from(it.work_us) >= BESIDE_MODEST_US)
        {
            if self.rivals.len() < USERS_MAX || self.rivals.contains_key(&demand.user) {
                self.rivals.insert(demand.user, now);
            }
        }
    }

    fn add(&mut self, demand: &Demand) {
        let total = self.totals.entry(demand.user).or_default();
        total.work_us += u64::from(demand.work_us);
        total.waiting += u64::from(demand.waiting);
        total.workers += 1;
    }

    fn subtract(&mut self, demand: &Demand) {
        let total = self.totals.get_mut(&demand.user).expect("the demand was added");
        total.work_us -= u64::from(demand.work_us);
        total.waiting -= u64::from(demand.waiting);
        total.workers -= 1;
        if total.workers == 0 {
            self.totals.remove(&demand.user);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reports users as their ids, work and waiting connections, with a commit of 1 ms. Returns their limits.
    fn report(limits: &mut WorkLimits, worker: u64, users: &[(u64, u32, u32)], now: Instant) -> Vec<u32> {
        let users = users.iter().map(|&(user, work_us, waiting)| Demand { user, work_us, waiting }).collect();
        let answer = limits.answer(Demands { worker, users }, Duration::from_millis(1), now);
        answer.into_iter().map(|(_, work_us)| work_us).collect()
    }

    #[test]
    fn a_lone_user_gets_all_and_users_that_want_more_get_equal_parts() {
        let mut limits = WorkLimits::default();
        let now = Instant::now();
        assert_eq!(report(&mut limits, 1, &[(7, 9000, 500)], now), [17_000]);
        assert_eq!(report(&mut limits, 1, &[(7, 9000, 500), (8, 9000, 5)], now), [9500, 9500]);
    }

    #[test]
    fn a_greedy_user_gets_no_more_than_a_modest_one_at_another_worker_until_that_has_gone() {
        let mut limits = WorkLimits::default();
        let now = Instant::now();
        for (modest_us, greedy_us) in [(100, 500), (5000, 5000), (50_000, 9500)] {
            report(&mut limits, 1, &[(7, 9000, 500)], now);
            assert_eq!(report(&mut limits, 2, &[(8, modest_us, 0)], now), [9500]);
            assert_eq!(report(&mut limits, 1, &[(7, 9000, 500)], now), [greedy_us]);
        }
        assert_eq!(report(&mut limits, 1, &[(7, 9000, 500)], now + VALID_FOR), [17_000]);
    }

    #[test]
    fn the_workers_of_one_user_get_parts_by_their_waiting_connections() {
        let mut limits = WorkLimits::default();
        let now = Instant::now();
        report(&mut limits, 1, &[(7, 9000, 300)], now);
        assert_eq!(report(&mut limits, 2, &[(7, 9000, 100)], now), [4250]);
        assert_eq!(report(&mut limits, 1, &[(7, 9000, 300)], now), [12_750]);
    }

    #[test]
    fn long_commands_are_followed_by_a_rest_only_while_another_user_has_much_work() {
        let mut limits = WorkLimits::default();
        let now = Instant::now();
        report(&mut limits, 1, &[(7, 9000, 5), (8, 10, 0)], now);
        assert_eq!(limits.rest_factor(7), 0);
        report(&mut limits, 1, &[(7, 9000, 5), (8, 9000, 5)], now);
        assert_eq!(limits.rest_factor(7), 2);
        report(&mut limits, 2, &[(7, 9000, 5)], now);
        assert_eq!(limits.rest_factor(7), 4);
        report(&mut limits, 2, &[(7, 9000, 5)], now + RIVAL_FOR);
        assert_eq!(limits.rest_factor(7), 0);
    }

    #[test]
    fn any_reports_take_bounded_memory() {
        let mut limits = WorkLimits::default();
        let now = Instant::now();
        let users = Vec::from_iter((0..1000).map(|user| (user / 2, u32::MAX, u32::MAX)));
        assert_eq!(report(&mut limits, 0, &users, now).len(), USERS_MAX);
        for worker in 1..2000 {
            report(&mut limits, worker, &users[..2], now);
        }
        assert_eq!(limits.reports.len(), WORKERS_MAX);
        report(&mut limits, 0, &[], now + VALID_FOR);
        assert!(limits.totals.is_empty());
    }
}
