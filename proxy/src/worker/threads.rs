//! Decides which worker serves a client (ADR 59).
//!
//! With `workers` set, new clients are dealt out in turn. Otherwise they begin on the first worker. A busy worker then
//! sends some of its active clients to an idle one, and gets them back when one thread is enough for both.

use std::{
    cell::Cell,
    rc::Rc,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use daemon::cores::{LoadMeter, thread_time};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::Worker;
use crate::options::Options;

const INTERVAL: Duration = Duration::from_secs(1);
/// The number of calm intervals in a row after which a worker gives its clients back.
const CALM_INTERVALS: u32 = 3;

/// A client on its way to another worker, which calls this to serve it. `maxclients` bounds their number.
pub type Arrival = Box<dyn FnOnce(Rc<Worker>) + Send>;

struct Thread {
    arrivals: mpsc::UnboundedSender<Arrival>,
    /// The load in percent of a core; full once the thread has failed to start.
    percent: AtomicU32,
}

/// The workers of a proxy process, whether or not their threads have started.
pub struct Threads {
    all: Vec<Thread>,
    receivers: Mutex<Vec<mpsc::UnboundedReceiver<Arrival>>>,
    /// The load from which on a worker sends clients away; `None` if clients are dealt out.
    busy_percent: Option<u32>,
}

impl Threads {
    pub(super) fn new(count: usize, options: &Options) -> Self {
        let channels = (0..count).map(|_| mpsc::unbounded_channel());
        let (all, receivers) =
            channels.map(|(arrivals, it)| (Thread { arrivals, percent: AtomicU32::new(0) }, it)).unzip();
        let busy_percent = (options.workers.is_none() && count > 1).then_some(options.worker_busy_percent);
        Self { all, receivers: Mutex::new(receivers), busy_percent }
    }

    /// Takes the queue of each worker's arrivals.
    pub fn take_arrivals(&self) -> Vec<mpsc::UnboundedReceiver<Arrival>> {
        std::mem::take(&mut self.receivers.lock())
    }

    /// Returns the load of the busiest thread, in percent of a core.
    pub fn highest_percent(&self) -> u32 {
        self.all.iter().map(|thread| thread.percent.load(Relaxed)).max().unwrap_or(0)
    }

    pub fn are_several_in_use(&self) -> bool {
        self.all.iter().skip(1).any(|thread| self.busy_percent.is_none() || thread.percent.load(Relaxed) > 0)
    }

    /// Returns the worker on which a new client begins.
    pub fn first_of(&self, client: u64) -> usize {
        if self.busy_percent.is_some() { 0 } else { (client % self.all.len() as u64) as usize }
    }

    /// Has the worker `number` serve a client, or else the worker `from`.
    pub fn send(&self, from: &Rc<Worker>, number: usize, arrival: Arrival) {
        if number == from.number {
            arrival(from.clone());
        } else if let Err(refused) = self.all[number].arrivals.send(arrival) {
            self.all[number].percent.store(100, Relaxed);
            refused.0(from.clone());
        }
    }

    /// Measures a worker's load and decides on its departures. Runs on its thread until it is dropped.
    pub async fn balance(&self, worker: &Worker) {
        if worker.shared.env.is_simulated {
            return;
        }
        let mut meter = LoadMeter::new(thread_time());
        let mut calm = 0_u32;
        loop {
            tokio::time::sleep(INTERVAL).await;
            self.all[worker.number].percent.store(meter.percent(thread_time()), Relaxed);
            let Some(busy_percent) = self.busy_percent else { continue };
            let loads: Vec<u32> = self.all.iter().map(|thread| thread.percent.load(Relaxed)).collect();
            let order = next_order(worker.number, &loads, busy_percent);
            let gathers = order.is_some_and(|order| order.every == 1);
            calm = if gathers { calm.saturating_add(1) } else { 0 };
            worker.departures.begin(order.filter(|_| !gathers || calm >= CALM_INTERVALS));
        }
    }
}

/// The order to send one of `every` active clients to the worker `to`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Order {
    to: usize,
    every: u32,
}

fn next_order(own: usize, loads: &[u32], busy_percent: u32) -> Option<Order> {
    if loads[own] >= busy_percent {
        let to = (0..loads.len()).find(|&other| other != own && loads[other] <= busy_percent / 2)?;
        return Some(Order { to, every: if loads[to] <= busy_percent / 8 { 2 } else { 4 } });
    }
    (0..own).find(|&other| loads[other] + loads[own] <= busy_percent * 2 / 3).map(|to| Order { to, every: 1 })
}

/// The clients that leave a worker in the current interval.
#[derive(Default)]
pub struct Departures {
    order: Cell<Option<Order>>,
    interval: Cell<u64>,
    /// The number of clients that have asked in this interval.
    asked: Cell<u32>,
}

impl Departures {
    fn begin(&self, order: Option<Order>) {
        self.order.set(order);
        self.interval.update(|interval| interval + 1);
        self.asked.set(0);
    }

    /// Returns the worker that a client should go to. `asked_in` is the last interval in which it has asked, and
    /// `can_leave` is called only if it matters.
    #[inline]
    pub fn ask(&self, asked_in: &mut u64, can_leave: impl FnOnce() -> bool) -> Option<usize> {
        let Order { to, every } =
            self.order.get().filter(|_| *asked_in != self.interval.get() && can_leave())?;
        *asked_in = self.interval.get();
        self.asked.update(|asked| asked + 1);
        self.asked.get().is_multiple_of(every).then_some(to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_spread_under_load_and_gather_without() {
        let order = |own, loads: &[u32]| next_order(own, loads, 80).map(|Order { to, every }| (to, every));
        assert_eq!(order(0, &[79, 0, 0]), None);
        assert_eq!(order(0, &[95, 0, 0]), Some((1, 2)));
        assert_eq!(order(0, &[95, 30, 0]), Some((1, 4)));
        assert_eq!(order(1, &[90, 90, 0]), Some((2, 2)));
        assert_eq!(order(0, &[95, 60]), None);
        assert_eq!(order(1, &[45, 45]), None, "they would only leave again");
        assert_eq!(order(2, &[70, 20, 20]), Some((1, 1)));
    }

    #[test]
    fn a_lone_client_stays() {
        let (departures, mut asked_in) = (Departures::default(), [0; 2]);
        for _ in 0..3 {
            departures.begin(Some(Order { to: 1, every: 2 }));
            assert!((0..10).all(|_| departures.ask(&mut asked_in[0], || true).is_none()));
        }
        assert_eq!(departures.ask(&mut asked_in[1], || false), None);
        assert_eq!(departures.ask(&mut asked_in[1], || true), Some(1));
    }
}
