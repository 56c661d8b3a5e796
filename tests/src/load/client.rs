//! One load-generating client, which sends random SET, GET and INCR commands and records their outcomes.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::{ClientReport, Shared};
use crate::{
    history::{History, Operation, Outcome},
    resp::{Connection, Value, encode},
    rng::Rng,
};

/// The pause after a failed connection attempt, before trying the next proxy.
const RECONNECT_PAUSE: Duration = Duration::from_millis(20);
const CONNECT_PATIENCE: Duration = Duration::from_secs(1);

pub(super) struct Client {
    number: u32,
    shared: Arc<Shared>,
    random: Rng,
    connection: Option<Connection>,
    /// The index of the current proxy in `plan.proxies`.
    at: usize,
    writes: i64,
    last_write: Instant,
    report: ClientReport,
}

impl Client {
    pub fn new(number: u32, shared: Arc<Shared>) -> Self {
        let at = number as usize % shared.plan.proxies.len();
        let report = ClientReport {
            history: History::default(),
            proxies: Vec::new(),
            errors: Vec::new(),
            write_gap: Duration::ZERO,
            lost_replies: 0,
        };
        Self {
            number,
            shared,
            random: Rng::new(u64::from(number), "load"),
            connection: None,
            at,
            writes: 0,
            last_write: Instant::now(),
            report,
        }
    }

    pub async fn run(mut self) -> ClientReport {
        let mut pace = interval(self.shared.plan.pace);
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !self.shared.stop.load(Ordering::Relaxed) {
            pace.tick().await;
            let number = self.shared.started.fetch_add(1, Ordering::Relaxed);
            if number >= self.shared.plan.operations_max {
                break;
            }
            if self.connected().await {
                self.operate(number).await;
            }
        }
        self.report
    }

    /// Connects unless already connected, and returns true on success. After a failure the next attempt uses
    /// the next proxy.
    async fn connected(&mut self) -> bool {
        if self.connection.is_some() {
            return true;
        }
        let address = self.shared.plan.proxies[self.at].clone();
        match timeout(CONNECT_PATIENCE, Connection::open(&address)).await {
            Ok(Ok(connection)) => {
                self.connection = Some(connection);
                self.report.proxies.push(address);
                true
            }
            _ => {
                self.next_proxy();
                tokio::time::sleep(RECONNECT_PAUSE).await;
                false
            }
        }
    }

    fn next_proxy(&mut self) {
        self.connection = None;
        self.at = (self.at + 1) % self.shared.plan.proxies.len();
    }

    async fn operate(&mut self, number: u64) {
        let (key, operation) = self.choose(number);
        let called = Instant::now();
        let operations = operation.pipeline(self.random.one_in(8));
        let Ok(replies) = self.ask(&key, &operations).await else {
            self.report.lost_replies += 1;
            self.next_proxy();
            return self.report.history.record(self.number, &key, operation, called, Outcome::Unknown);
        };
        for (operation, reply) in operations.into_iter().zip(replies) {
            let outcome = self.judge(&key, operation, &reply);
            self.report.history.record(self.number, &key, operation, called, outcome);
            if operation != Operation::Get && matches!(outcome, Outcome::Done(_)) {
                self.shared.written.fetch_add(1, Ordering::Relaxed);
                self.report.write_gap = self.report.write_gap.max(self.last_write.elapsed());
                self.last_write = Instant::now();
            }
        }
    }

    /// Picks a random key and operation: two writes for each read. Even keys are written with SET, odd keys
    /// with INCR.
    fn choose(&mut self, number: u64) -> (String, Operation) {
        let plan = &self.shared.plan;
        let generation = number / (plan.keys * plan.operations_per_key);
        let key = self.random.range(0, plan.keys);
        let name = format!("{}:{generation}:{key}", plan.prefix);
        let operation = match (self.random.range(0, 3), key % 2) {
            (0, _) => Operation::Get,
            (_, 0) => {
                self.writes += 1;
                Operation::Set((i64::from(self.number) << 40) | self.writes)
            }
            _ => Operation::Incr,
        };
        (name, operation)
    }

    async fn ask(&mut self, key: &str, operations: &[Operation]) -> io::Result<Vec<Value>> {
        let Some(connection) = &mut self.connection else { return Err(io::ErrorKind::NotConnected.into()) };
        let commands: Vec<_> = operations.iter().map(|operation| encode(operation.command(key))).collect();
        timeout(self.shared.plan.patience, connection.pipeline(&commands)).await?
    }

    fn judge(&mut self, key: &str, operation: Operation, reply: &Value) -> Outcome {
        let outcome = Outcome::of(operation, reply);
        if !matches!(outcome, Outcome::Done(_)) {
            self.report.errors.push(format!("{operation:?} {key}: {reply}"));
        }
        outcome
    }
}
