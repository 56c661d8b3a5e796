//! Generates load during faults, with clients that record every operation and its outcome.
//!
//! A client sends one command or short pipeline at a time. It uses one proxy until the connection is lost and then tries the
//! next, like a real client with a list of addresses. The set of keys rotates over time, so that each key's
//! history stays short enough to check quickly.

mod client;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{task::JoinHandle, time::Instant};

use crate::{
    history::{History, Operation, Outcome},
    resp::Connection,
    wait,
};
use client::Client;

/// The parameters of a generated load.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The host:port of each proxy. Client `i` starts with `proxies[i % n]`.
    pub proxies: Vec<String>,
    pub clients: u32,
    /// The interval between two operations of one client.
    pub pace: Duration,
    /// The number of keys in use at a time. Half of them are counters.
    pub keys: u64,
    /// The approximate number of operations on a key before the load rotates to new keys.
    pub operations_per_key: u64,
    /// The total number of operations after which the load stops by itself.
    pub operations_max: u64,
    /// The timeout of a command. A command that times out has an unknown outcome.
    pub patience: Duration,
    /// The key prefix, which separates several loads on one cluster.
    pub prefix: &'static str,
}

impl Plan {
    /// Returns the default plan: twelve clients that together send about 2,000 operations per second.
    pub fn new(proxies: Vec<String>) -> Self {
        Self {
            proxies,
            clients: 12,
            pace: Duration::from_millis(5),
            keys: 32,
            operations_per_key: 500,
            operations_max: 400_000,
            patience: Duration::from_secs(15),
            prefix: "load",
        }
    }
}

/// The state shared by all clients of a load.
struct Shared {
    plan: Plan,
    started: AtomicU64,
    written: AtomicU64,
    stop: AtomicBool,
}

/// A handle to the running clients of a load.
pub struct Load {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<ClientReport>>,
}

/// The operations, errors and pauses that one client observed.
#[derive(Debug)]
pub struct ClientReport {
    pub history: History,
    /// The proxies that the client connected to, in order.
    pub proxies: Vec<String>,
    /// The error replies that the client received, each with its command.
    pub errors: Vec<String>,
    /// The longest time from one successful write (or the start) to the next.
    pub write_gap: Duration,
    /// The number of operations that got no reply.
    pub lost_replies: u64,
}

/// The merged history and the reports of all clients of a load.
#[derive(Debug, Default)]
pub struct Report {
    pub history: History,
    pub clients: Vec<ClientReport>,
}

impl Load {
    pub fn start(plan: Plan) -> Self {
        let clients = plan.clients;
        let shared = Arc::new(Shared {
            plan,
            started: AtomicU64::new(0),
            written: AtomicU64::new(0),
            stop: AtomicBool::new(false),
        });
        let spawn = |number| tokio::spawn(Client::new(number, Arc::clone(&shared)).run());
        Self { clients: (1..=clients).map(spawn).collect(), shared }
    }

    /// Returns the number of successful writes so far.
    pub fn written(&self) -> u64 {
        self.shared.written.load(Ordering::Relaxed)
    }

    /// Waits until `count` more writes have succeeded.
    pub async fn more_writes(&self, count: u64) {
        let goal = self.written() + count;
        let what = format!("{count} more writes");
        wait::until_true(&what, test_kit::TIMEOUT, || async { self.written() >= goal }).await;
    }

    /// Stops the load and returns its report. Each client finishes its current operation first.
    pub async fn stop(self) -> Report {
        self.shared.stop.store(true, Ordering::Relaxed);
        let mut report = Report::default();
        for client in self.clients {
            let mut client = client.await.expect("a client does not panic");
            report.history.merge(std::mem::take(&mut client.history));
            report.clients.push(client);
        }
        report
    }
}

impl Report {
    /// Returns the error replies of all clients.
    pub fn errors(&self) -> Vec<&str> {
        self.clients.iter().flat_map(|client| &client.errors).map(String::as_str).collect()
    }

    /// Returns the total number of operations that got no reply.
    pub fn lost_replies(&self) -> u64 {
        self.clients.iter().map(|client| client.lost_replies).sum()
    }

    /// Returns the longest pause between writes among the clients that never used a proxy in `lost`.
    pub fn write_gap_away_from(&self, lost: &[String]) -> Duration {
        let stayed =
            self.clients.iter().filter(|client| !client.proxies.iter().any(|proxy| lost.contains(proxy)));
        stayed.map(|client| client.write_gap).max().unwrap_or_default()
    }

    /// Returns the longest pause between the writes of any client.
    pub fn write_gap(&self) -> Duration {
        self.write_gap_away_from(&[])
    }

    /// Reads every key of the history and records the reads, so that a lost acknowledged write fails the
    /// linearizability check.
    pub async fn read_back(&mut self, proxy: &str) -> std::io::Result<()> {
        let mut connection = Connection::open(proxy).await?;
        for key in self.history.keys() {
            let called = Instant::now();
            let reply = connection.call(["GET", key.as_str()]).await?;
            let outcome = Outcome::of(Operation::Get, &reply);
            if !matches!(outcome, Outcome::Done(_)) {
                return Err(std::io::Error::other(format!("GET {key} answered {reply}")));
            }
            self.history.record(0, &key, Operation::Get, called, outcome);
        }
        Ok(())
    }

    /// Panics unless the history is linearizable and each counter includes every acknowledged increment. Call
    /// [`Report::read_back`] first.
    pub async fn assert_consistent(&self, proxy: &str) {
        let summary = self.history.check().unwrap_or_else(|violation| panic!("{violation}"));
        eprintln!(
            "linearizable: {} operations on {} keys, {} of unknown outcome",
            summary.operations, summary.keys, summary.unknown
        );
        let mut connection = Connection::open(proxy).await.expect("the proxy accepts connections");
        for (key, tally) in self.history.tallies() {
            let reply = connection.call(["GET", key.as_str()]).await.expect("a reply");
            let total: i64 = reply.text().parse().unwrap_or(0);
            let possible = tally.done..=tally.done + tally.unknown;
            assert!(possible.contains(&total), "counter {key} is {total}, not within {possible:?}");
        }
    }
}
