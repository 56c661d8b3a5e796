//! The arithmetic of the figures that processes report: histograms, differences and sums.

use std::{
    cmp::{Ordering, Reverse},
    collections::{BTreeMap, BTreeSet},
};

use bytes::Bytes;

use crate::v1::{Figures, KeyName, KeySurvey, Latencies, UserFigures};

/// Each power of two is divided into 2^`PARTS_BITS` buckets, so a percentile is at most a quarter too high.
const PARTS_BITS: u32 = 2;
const PARTS: u64 = 1 << PARTS_BITS;
/// The number of buckets. The last one ends at 71 minutes.
const BUCKETS: usize = 31 << PARTS_BITS;

fn bucket(duration_us: u64) -> usize {
    let shift = duration_us.max(PARTS).ilog2() - PARTS_BITS;
    ((u64::from(shift) * PARTS + (duration_us >> shift)) as usize).min(BUCKETS - 1)
}

/// Returns the longest duration in a bucket, in microseconds.
fn longest_us(bucket: usize) -> u64 {
    let shift = (bucket as u64 / PARTS).saturating_sub(1);
    ((bucket as u64 - shift * PARTS + 1) << shift) - 1
}

impl Latencies {
    /// Adds `count` durations.
    pub fn record(&mut self, duration_us: u64, count: u64) {
        let at = bucket(duration_us);
        self.counts.resize(self.counts.len().max(at + 1), 0);
        self.counts[at] = self.counts[at].saturating_add(count);
    }

    /// Returns the longest duration of each bucket in microseconds, with its count.
    pub fn buckets(&self) -> impl Iterator<Item = (u64, u64)> {
        (0..BUCKETS).map(longest_us).zip(self.counts.iter().copied())
    }

    /// Returns the duration in microseconds that `percent` percent do not exceed, or `None` if there are none.
    pub fn percentile_us(&self, percent: f64) -> Option<u64> {
        let total: f64 = self.buckets().map(|(_, count)| count as f64).sum();
        let mut left = (total * percent / 100.0).max(1.0);
        let is_reached = |&(_, count): &(u64, u64)| {
            left -= count as f64;
            left <= 0.0
        };
        self.buckets().find(is_reached).map(|(duration_us, _)| duration_us)
    }
}

impl Figures {
    /// Returns what was counted after `earlier`, if both count from the start of a process. The sizes are those of `self`.
    pub fn since(&self, earlier: &Self) -> Self {
        self.combined(earlier, u64::saturating_sub)
    }

    /// Returns the counts of both together. The sizes are those of `self`.
    pub fn plus(&self, earlier: &Self) -> Self {
        self.combined(earlier, u64::saturating_add)
    }

    fn combined(&self, other: &Self, combine: fn(u64, u64) -> u64) -> Self {
        let histogram = |of: fn(&Self) -> &Option<Latencies>| {
            let [own, other] =
                [self, other].map(|figures| of(figures).as_ref().map_or(&[][..], |it| &it.counts));
            let count = |counts: &[u64], at: usize| counts.get(at).copied().unwrap_or(0);
            let all = 0..own.len().max(other.len()).min(BUCKETS);
            Some(Latencies { counts: all.map(|at| combine(count(own, at), count(other, at))).collect() })
        };
        let by_name = |own: &BTreeMap<String, u64>, other: &BTreeMap<String, u64>| {
            const NAMES_MAX: usize = 2048;
            let count = |of: &BTreeMap<String, u64>, name| of.get(name).copied().unwrap_or(0);
            let all = own
                .keys()
                .chain(other.keys())
                .map(|name| (name.clone(), combine(count(own, name), count(other, name))));
            all.filter(|(_, count)| *count > 0).take(NAMES_MAX).collect()
        };
        let of_user = |of: &Self, name| of.by_user.get(name).copied().unwrap_or_default();
        let users = BTreeSet::from_iter(self.by_user.keys().chain(other.by_user.keys()))
            .into_iter()
            .map(|name| (name.clone(), of_user(self, name).combined(&of_user(other, name), combine)));
        Self {
            by_command: by_name(&self.by_command, &other.by_command),
            by_error: by_name(&self.by_error, &other.by_error),
            elapsed_ms: combine(self.elapsed_ms, other.elapsed_ms),
            commands: combine(self.commands, other.commands),
            errors: combine(self.errors, other.errors),
            latencies: histogram(|figures| &figures.latencies),
            syncs: histogram(|figures| &figures.syncs),
            key_hits: combine(self.key_hits, other.key_hits),
            key_misses: combine(self.key_misses, other.key_misses),
            block_hits: combine(self.block_hits, other.block_hits),
            block_misses: combine(self.block_misses, other.block_misses),
            across_groups: combine(self.across_groups, other.across_groups),
            piped_across_groups: combine(self.piped_across_groups, other.piped_across_groups),
            cluster_listener: combine(self.cluster_listener, other.cluster_listener),
            piped: combine(self.piped, other.piped),
            line_runs: combine(self.line_runs, other.line_runs),
            line_us: combine(self.line_us, other.line_us),
            disk_wait_us: combine(self.disk_wait_us, other.disk_wait_us),
            write_delay_us: combine(self.write_delay_us, other.write_delay_us),
            cpu_ms: combine(self.cpu_ms, other.cpu_ms),
            throttled_us: combine(self.throttled_us, other.throttled_us),
            run_queue_us: combine(self.run_queue_us, other.run_queue_us),
            time_slices: combine(self.time_slices, other.time_slices),
            by_user: UserFigures::busiest(users).into_iter().collect(),
            long_scripts: self.long_scripts.clone(),
            buffers: self.buffers.clone(),
            longest_waits: self.longest_waits.clone(),
            ..*self
        }
    }
}

impl UserFigures {
    /// The most users that a report, a list or the metrics name.
    pub const USERS_MAX: usize = 100;

    /// Returns what was counted after `earlier`. The clients are those of `self`.
    pub fn since(&self, earlier: &Self) -> Self {
        self.combined(earlier, u64::saturating_sub)
    }

    /// Returns the counts of both together. The clients are those of `self`.
    pub fn plus(&self, earlier: &Self) -> Self {
        self.combined(earlier, u64::saturating_add)
    }

    fn combined(&self, other: &Self, combine: fn(u64, u64) -> u64) -> Self {
        Self {
            commands: combine(self.commands, other.commands),
            leader_us: combine(self.leader_us, other.leader_us),
            input_bytes: combine(self.input_bytes, other.input_bytes),
            output_bytes: combine(self.output_bytes, other.output_bytes),
            clients: self.clients,
        }
    }

    /// Returns the users that have taken most of the leaders' time, the busiest first, and none without clients and traffic.
    pub fn busiest<N>(users: impl IntoIterator<Item = (N, Self)>) -> Vec<(N, Self)> {
        let mut users = Vec::from_iter(users.into_iter().filter(|(_, figures)| *figures != Self::default()));
        users.sort_by_key(|(_, figures)| Reverse((figures.leader_us, figures.commands, figures.clients)));
        users.truncate(Self::USERS_MAX);
        users
    }
}

impl KeySurvey {
    /// Returns true if this survey of a group is to be shown instead of `known`. A newer one is once its estimates
    /// are good, because it has read the largest slots by then, or at once after a move.
    pub fn replaces(&self, known: &Self) -> bool {
        const GOOD_PERCENT: u32 = 5;
        match self.time_ms.cmp(&known.time_ms) {
            order if self.slots != known.slots => order.is_gt(),
            Ordering::Less => known.percent < self.percent.min(GOOD_PERCENT),
            Ordering::Equal => self.percent >= known.percent,
            Ordering::Greater => self.percent >= known.percent.min(GOOD_PERCENT),
        }
    }
}

impl KeyName {
    /// The number of bytes that are kept of a name.
    pub const START_BYTES: usize = 256;

    pub fn of(db: u8, name: &[u8]) -> Self {
        let start = Bytes::copy_from_slice(&name[..name.len().min(Self::START_BYTES)]);
        Self { db: db.into(), start, len: name.len() as u64 }
    }

    pub fn is_whole(&self) -> bool {
        self.start.len() as u64 == self.len
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_follow_one_another_without_gaps() {
        for at in 0..BUCKETS - 1 {
            assert_eq!((bucket(longest_us(at)), bucket(longest_us(at) + 1)), (at, at + 1));
        }
        assert_eq!((bucket(0), bucket(u64::MAX)), (0, BUCKETS - 1));
    }

    #[test]
    fn the_percentiles_of_a_difference_are_those_of_its_time() {
        let figures =
            |latencies: &Latencies| Figures { latencies: Some(latencies.clone()), ..Figures::default() };
        let mut all = Latencies::default();
        all.record(100, 1000);
        let earlier = figures(&all);
        all.record(1000, 98);
        all.record(60_000_000, 2);
        let recent = figures(&all).since(&earlier).latencies.unwrap();
        assert_eq!(
            [50.0, 99.0].map(|percent| recent.percentile_us(percent)),
            [Some(1023), Some((1 << 26) - 1)]
        );
        assert_eq!(earlier.since(&earlier).latencies.unwrap().percentile_us(50.0), None);
    }
}
