//! Measures the load of the node's groups, and spreads them over its workers while they are busy (ADR 59).

use std::{collections::BTreeMap, time::Duration};

use daemon::cores::{LoadMeter, thread_time};
use topology::ReplicaId;

use super::Replicas;
use crate::group::{Load, Replica, ReplicaConfig};

const INTERVAL: Duration = Duration::from_secs(1);
/// The average work for each wake-up from which on a group gains more from a worker than the hand-over costs.
const RUN_TIME_MIN: Duration = Duration::from_micros(40);
/// The least load, in percent of a core, that a move must take off the busiest thread.
const GAIN_MIN: u32 = 2;
/// The number of light intervals in a row after which a group returns to the node's thread.
const LIGHT_INTERVALS_MAX: u32 = 3;
/// The number of intervals over which a leader's load is averaged, and the number after which it is first reported.
const AVERAGED_INTERVALS: u32 = 20;
const REPORTED_AFTER: u32 = 10;

/// The work of one replica in the last interval.
#[derive(Debug, Clone, Copy)]
struct Usage {
    worker: usize,
    percent: u32,
    /// True if the replica had so little work, or in so small pieces, that a worker would slow it down.
    is_light: bool,
}

/// The measurements of one replica.
struct History {
    meter: LoadMeter,
    work: (Duration, u64),
    light_intervals: u32,
    led_intervals: u32,
    /// The average load of the group and of its thread while it leads.
    average: [f32; 2],
}

impl History {
    fn new(replica: &Replica) -> Self {
        let work = replica.shared().place.work();
        Self { meter: LoadMeter::new(work.0), work, light_intervals: 0, led_intervals: 0, average: [0.0; 2] }
    }

    fn measure(&mut self, replica: &Replica) -> Usage {
        let place = &replica.shared().place;
        let ((busy_before, runs_before), (busy, runs)) =
            (std::mem::replace(&mut self.work, place.work()), self.work);
        let percent = self.meter.percent(busy);
        let is_light = percent < GAIN_MIN
            || busy.saturating_sub(busy_before) < RUN_TIME_MIN * runs.saturating_sub(runs_before) as u32;
        self.light_intervals = if is_light { self.light_intervals.saturating_add(1) } else { 0 };
        Usage { worker: place.worker(), percent, is_light }
    }

    /// Adds the load of a group and of its thread to their averages, and returns these once they mean something.
    fn average(&mut self, leads: bool, percents: [u32; 2]) -> Option<Load> {
        self.led_intervals = if leads { AVERAGED_INTERVALS.min(self.led_intervals + 1) } else { 0 };
        for (average, percent) in self.average.iter_mut().zip(percents) {
            *average += (percent as f32 - *average) / self.led_intervals.max(1) as f32;
        }
        let [group_percent, thread_percent] = self.average.map(|average| average.round() as u32);
        (self.led_intervals >= REPORTED_AFTER).then_some(Load { group_percent, thread_percent })
    }
}

/// Runs on the node's thread until it is dropped.
pub async fn balance(config: ReplicaConfig, replicas: Replicas) {
    let threads = config.options.workers.unwrap_or(config.env.cores).max(1);
    let (mut own, mut histories) = (LoadMeter::new(thread_time()), BTreeMap::<ReplicaId, History>::new());
    loop {
        tokio::time::sleep(INTERVAL).await;
        let all = replicas.all();
        let history =
            |replica: &Replica| histories.remove(&replica.id()).unwrap_or_else(|| History::new(replica));
        let mut measured: Vec<History> = all.iter().map(|replica| &**replica).map(history).collect();
        let usages: Vec<Usage> =
            all.iter().zip(&mut measured).map(|(replica, it)| it.measure(replica)).collect();
        let loads = thread_loads(own.percent(thread_time()), &usages, threads);
        for ((replica, history), usage) in all.iter().zip(&mut measured).zip(&usages) {
            *replica.shared().place.load.lock() =
                history.average(replica.is_serving(), [usage.percent, loads[usage.worker]]);
            if usage.worker > 0 && (history.light_intervals >= LIGHT_INTERVALS_MAX || all.len() == 1) {
                send(replica, 0);
            }
        }
        if let Some((at, worker)) = next_move(&usages, &loads, config.options.worker_busy_percent) {
            send(&all[at], worker);
        }
        histories = all.iter().map(|replica| replica.id()).zip(measured).collect();
    }
}

fn send(replica: &Replica, worker: usize) {
    let group = replica.shared().group.0;
    match replica.shared().place.send_to(worker) {
        Ok(()) => tracing::debug!(group, worker, "a group changes its thread"),
        Err(error) => tracing::warn!(group, worker, %error, "cannot start a further thread"),
    }
}

/// Returns the load of each thread. That of the node's own includes Raft and the network, and so is given. It is processor
/// time, which is less than the time of its groups if other programs take the core from a full thread.
fn thread_loads(own_percent: u32, usages: &[Usage], threads: usize) -> Vec<u32> {
    let of_groups =
        |worker| usages.iter().filter(|it| it.worker == worker).map(|it| it.percent).sum::<u32>().min(100);
    std::iter::once(own_percent.max(of_groups(0))).chain((1..threads).map(of_groups)).collect()
}

/// Returns the position of the replica that relieves a busy thread most by going to the idlest one, and that thread.
fn next_move(usages: &[Usage], loads: &[u32], busy_percent: u32) -> Option<(usize, usize)> {
    let (idlest, &least) =
        loads.iter().enumerate().min_by_key(|(_, load)| **load).filter(|_| usages.len() > 1)?;
    let relief = |(at, usage): (usize, &Usage)| {
        let load = loads[usage.worker];
        let gain = load.saturating_sub(load.saturating_sub(usage.percent).max(least + usage.percent));
        (load >= busy_percent && !usage.is_light && gain >= GAIN_MIN).then_some((load, gain, at))
    };
    usages.iter().enumerate().filter_map(relief).max().map(|(.., at)| (at, idlest))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the load of each thread once no group moves any more. The node's own work takes `overhead`.
    fn settled(overhead: u32, percents: &[u32], is_light: bool, threads: usize) -> Vec<u32> {
        let mut usages: Vec<Usage> =
            percents.iter().map(|&percent| Usage { worker: 0, percent, is_light }).collect();
        for _ in 0..100 {
            let own = overhead + usages.iter().filter(|it| it.worker == 0).map(|it| it.percent).sum::<u32>();
            let loads = thread_loads(own, &usages, threads);
            let Some((at, worker)) = next_move(&usages, &loads, 50) else { return loads };
            usages[at].worker = worker;
        }
        panic!("groups go to and fro: {usages:?}");
    }

    #[test]
    fn groups_leave_a_busy_thread_until_it_is_not_busy_or_no_other_has_room() {
        assert_eq!(settled(40, &[15; 4], false, 2), [55, 45]);
        assert_eq!(settled(40, &[15; 4], false, 3), [40, 30, 30]);
        assert_eq!(settled(10, &[60, 20], false, 4), [30, 60, 0, 0]);
    }

    #[test]
    fn a_thread_that_never_rests_is_full_even_with_half_a_core() {
        assert_eq!(thread_loads(50, &[Usage { worker: 0, percent: 98, is_light: false }], 2), [98, 0]);
    }

    #[test]
    fn a_lone_client_a_lone_group_and_a_light_load_stay_on_the_first_thread() {
        assert_eq!(settled(50, &[5; 4], true, 2), [70, 0]);
        assert_eq!(settled(40, &[60], false, 2), [100, 0]);
        assert_eq!(settled(20, &[10, 10], false, 2), [40, 0]);
    }
}
