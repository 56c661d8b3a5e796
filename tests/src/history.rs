//! Records the clients' operations with their outcomes, and checks that the history is linearizable.
//!
//! Every key holds an integer that clients set, read and increment. Each SET writes a value that is unique in
//! the history, so a read shows which write it saw.
//!
//! An operation has one of three outcomes, and confusing them hides bugs:
//! - *done*: the reply arrived;
//! - *refused*: the server replied with an error that guarantees that the operation has no effect;
//! - *unknown*: neither. The operation may take effect at any later time, or never.
//!
//! The operations of one client with the same start time are a pipeline, and must take effect in the order of recording.
//! Between different keys, that is checked only if no client sets them.

mod check;
mod counters;
mod model;
mod pipeline;

use std::{collections::BTreeMap, ops::Range};

use tokio::time::Instant;

use crate::resp::Value;
pub use check::{Summary, Violation};
pub use pipeline::Pipeline;

/// The error codes that guarantee that a command was not executed and never will be.
const REFUSALS: [&str; 6] = ["BUSY", "CLUSTERDOWN", "TRYAGAIN", "OVERLOADED", "MISCONF", "OOM"];

/// A client's operation on one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Operation {
    Set(i64),
    Get,
    Incr,
}

impl Operation {
    /// Returns the operations to send at once: this one, and with `is_piped` a read before and after it.
    pub fn pipeline(self, is_piped: bool) -> Vec<Self> {
        if is_piped { vec![Self::Get, self, Self::Get] } else { vec![self] }
    }

    /// Returns the words of the command.
    pub fn command(self, key: &str) -> Vec<String> {
        match self {
            Self::Set(value) => vec!["SET".to_owned(), key.to_owned(), value.to_string()],
            Self::Get => vec!["GET".to_owned(), key.to_owned()],
            Self::Incr => vec!["INCR".to_owned(), key.to_owned()],
        }
    }
}

/// The result of an operation, as far as the client knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The operation succeeded. Contains the value that GET or INCR returned, and `None` for SET.
    Done(Option<i64>),
    Refused,
    Unknown,
}

impl Outcome {
    /// Classifies the reply to `operation` as done, refused or unknown.
    pub fn of(operation: Operation, reply: &Value) -> Self {
        match (operation, reply) {
            (Operation::Set(_), Value::Status(ok)) if ok == "OK" => Self::Done(None),
            (Operation::Incr, Value::Int(sum)) => Self::Done(Some(*sum)),
            (Operation::Get, Value::Nil) => Self::Done(None),
            // Clients only store numbers, so treat any other value as a number that was never written.
            (Operation::Get, Value::Bulk(_)) => Self::Done(Some(reply.text().parse().unwrap_or(i64::MIN))),
            (_, Value::Error(text)) if REFUSALS.iter().any(|word| text.starts_with(word)) => Self::Refused,
            _ => Self::Unknown,
        }
    }
}

#[derive(Debug, Clone)]
struct Entry {
    client: u32,
    key: String,
    operation: Operation,
    outcome: Outcome,
    called: Instant,
    returned: Instant,
}

/// The recorded operations of all clients, in no particular order.
#[derive(Debug, Clone, Default)]
pub struct History {
    entries: Vec<Entry>,
}

/// The counts of increments that bound the final value of a counter key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tally {
    /// The number of increments that were acknowledged.
    pub done: i64,
    /// The number of increments whose outcome is unknown.
    pub unknown: i64,
}

impl History {
    /// Records an operation that started at `called` and has just ended.
    pub fn record(
        &mut self,
        client: u32,
        key: &str,
        operation: Operation,
        called: Instant,
        outcome: Outcome,
    ) {
        self.record_at(client, key, operation, outcome, called..Instant::now());
    }

    /// Records an operation with start and end times supplied by the caller.
    pub fn record_at(
        &mut self,
        client: u32,
        key: &str,
        operation: Operation,
        outcome: Outcome,
        Range { start: called, end: returned }: Range<Instant>,
    ) {
        self.entries.push(Entry { client, key: key.to_owned(), operation, outcome, called, returned });
    }

    /// Adds all operations of `other` to this history.
    pub fn merge(&mut self, mut other: History) {
        self.entries.append(&mut other.entries);
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the number of operations whose outcome is unknown.
    pub fn unknown(&self) -> usize {
        self.entries.iter().filter(|entry| entry.outcome == Outcome::Unknown).count()
    }

    /// Returns the distinct keys of the history, sorted.
    pub fn keys(&self) -> Vec<String> {
        let mut keys: Vec<String> = self.entries.iter().map(|entry| entry.key.clone()).collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// Returns the counts of acknowledged and unknown increments for each incremented key.
    pub fn tallies(&self) -> BTreeMap<String, Tally> {
        let mut tallies = BTreeMap::<String, Tally>::new();
        for entry in self.entries.iter().filter(|entry| entry.operation == Operation::Incr) {
            let tally = tallies.entry(entry.key.clone()).or_default();
            match entry.outcome {
                Outcome::Done(_) => tally.done += 1,
                Outcome::Unknown => tally.unknown += 1,
                Outcome::Refused => {}
            }
        }
        tallies
    }

    /// Checks that the history of every key is linearizable, and that pipelines keep their order.
    pub fn check(&self) -> Result<Summary, Violation> {
        check::check(&self.entries)
    }
}
