//! Checks that the operations on all counters fit into one order, which agrees with real time and with each pipeline.
//!
//! A counter is a key that no client sets. Its replies fix the order of its operations, so the check needs no search: it
//! takes any operation that may come next, which never keeps another from its turn.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use tokio::time::Instant;

use super::{Entry, Operation, Outcome};

/// The value that an answered operation found, and true if it increments. A counter's operations sort by it.
type Rank = (i64, bool);

fn rank(entry: &Entry) -> Rank {
    let increments = entry.operation == Operation::Incr;
    let found = match entry.outcome {
        Outcome::Done(Some(value @ 1..)) => value - i64::from(increments),
        Outcome::Done(None) if !increments => 0,
        // No counter ever gives any other reply.
        _ => -1,
    };
    (found, increments)
}

#[derive(Default)]
struct Counter {
    value: i64,
    /// The ranks and numbers of the answered operations that have no place yet.
    open: BTreeSet<(Rank, usize)>,
    /// The number of increments of unknown outcome that have been sent, and have no place yet.
    unknown: i64,
}

impl Counter {
    /// Applies an answered operation if it may come next, after the unknown increments that its reply shows.
    fn place(&mut self, rank: Rank, number: usize) -> bool {
        let (found, increments) = rank;
        let is_next = self.open.first().is_some_and(|(first, _)| *first == rank)
            && (self.value..=self.value + self.unknown).contains(&found);
        if is_next {
            self.unknown -= found - self.value;
            self.value = found + i64::from(increments);
            self.open.remove(&(rank, number));
        }
        is_next
    }
}

/// Returns an operation that has no place before its reply, if there is one. `entries` must be sorted by their start, and
/// those of a pipeline be in its order.
pub(super) fn first_without_place(entries: &[&Entry]) -> Option<usize> {
    let mut counters = BTreeMap::<&str, Counter>::new();
    let mut returns = BTreeSet::new();
    for (number, entry) in entries.iter().enumerate() {
        if matches!(entry.outcome, Outcome::Done(_)) {
            counters.entry(&entry.key).or_default().open.insert((rank(entry), number));
            returns.insert((entry.returned, number));
        }
    }
    let mut unsent = entries.iter().enumerate().peekable();
    let mut pipelines = BTreeMap::<(u32, Instant), VecDeque<usize>>::new();
    while let Some(&(now, due)) = returns.first() {
        while let Some((number, entry)) = unsent.next_if(|(_, entry)| entry.called <= now) {
            match (entry.outcome, entry.operation) {
                (Outcome::Done(_), _) => {
                    pipelines.entry((entry.client, entry.called)).or_default().push_back(number);
                }
                (Outcome::Unknown, Operation::Incr) => counters.entry(&entry.key).or_default().unknown += 1,
                _ => {}
            }
        }
        let before = returns.len();
        for pipeline in pipelines.values_mut() {
            while let Some(&number) = pipeline.front()
                && counters.entry(&entries[number].key).or_default().place(rank(entries[number]), number)
            {
                pipeline.pop_front();
                returns.remove(&(entries[number].returned, number));
            }
        }
        if returns.len() == before {
            return Some(due);
        }
        pipelines.retain(|_, pipeline| !pipeline.is_empty());
    }
    None
}
