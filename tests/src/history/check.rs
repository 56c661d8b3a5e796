//! Checks linearizability key by key: a history is linearizable if and only if the history of each key is.
//! The [`counters`] are checked together, because the order of a pipeline over several keys does not divide in that way.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    fmt,
    time::Duration,
};

use porcupine_rs::{CheckResult, check_operations_info_timeout, check_operations_timeout};
use tokio::time::Instant;

use super::{Entry, Operation, Outcome, counters, model};

/// The timeout for checking one key. A key with a thousand operations takes milliseconds.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum number of operations printed for a violation.
const SHOWN_MAX: usize = 60;
/// The maximum number of concurrent operations on all counters that are printed beside them.
const CONCURRENT_SHOWN_MAX: usize = 400;

type Checked = porcupine_rs::Operation<model::Key>;

/// The counts of keys and operations in a history that passed the check.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Summary {
    pub keys: usize,
    pub operations: usize,
    pub unknown: usize,
}

/// A key whose history is not linearizable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub key: String,
    /// An excerpt of the key's history around the operation that could not be linearized.
    pub history: String,
    /// True if the checker timed out instead of proving a violation.
    pub gave_up: bool,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let found = if self.gave_up { "could not be checked in time" } else { "is not linearizable" };
        write!(f, "key {} {found}:\n{}", self.key, self.history)
    }
}

impl std::error::Error for Violation {}

pub(super) fn check(entries: &[Entry]) -> Result<Summary, Violation> {
    let Some(start) = entries.iter().map(|entry| entry.called).min() else { return Ok(Summary::default()) };
    let mut keys = BTreeMap::<&str, Vec<&Entry>>::new();
    for entry in entries {
        keys.entry(&entry.key).or_default().push(entry);
    }
    let unknown = entries.iter().filter(|entry| entry.outcome == Outcome::Unknown).count();
    let summary = Summary { keys: keys.len(), operations: entries.len(), unknown };
    keys.retain(|_, entries| entries.iter().any(|entry| matches!(entry.operation, Operation::Set(_))));
    check_counters(entries.iter().filter(|entry| !keys.contains_key(entry.key.as_str())).collect(), start)?;
    for (key, entries) in keys {
        check_key(key, &entries, start)?;
    }
    Ok(summary)
}

fn check_counters(mut entries: Vec<&Entry>, start: Instant) -> Result<(), Violation> {
    entries.sort_by_key(|entry| entry.called);
    let Some(around) = counters::first_without_place(&entries) else { return Ok(()) };
    let stuck = entries[around];
    let own = Vec::from_iter((0..entries.len()).filter(|&at| entries[at].key == stuck.key));
    let first = own.partition_point(|&at| at < around).saturating_sub(SHOWN_MAX / 2);
    let mut shown = BTreeSet::from_iter(own.into_iter().skip(first).take(SHOWN_MAX));
    let overlaps =
        |at: &usize| entries[*at].called <= stuck.returned && stuck.called <= entries[*at].returned;
    shown.extend((0..entries.len()).filter(overlaps).take(CONCURRENT_SHOWN_MAX));
    let with_key =
        |at: usize| format!("{:<16} {}", entries[at].key, line(&checked(entries[at], start), at == around));
    Err(Violation {
        key: stuck.key.clone(),
        history: shown.into_iter().map(with_key).collect(),
        gave_up: false,
    })
}

fn check_key(key: &str, entries: &[&Entry], start: Instant) -> Result<(), Violation> {
    let mut operations: Vec<Checked> = that_count(entries).map(|entry| checked(entry, start)).collect();
    link_pipelines(&mut operations);
    operations.sort_by_key(|operation| operation.call_time);
    let verdict = check_operations_timeout(&operations, TIMEOUT);
    if verdict == CheckResult::Ok {
        return Ok(());
    }
    let gave_up = verdict == CheckResult::Unknown;
    Err(Violation { key: key.to_owned(), history: explain(&operations), gave_up })
}

/// Makes each answered operation follow the answered one before it in its pipeline.
fn link_pipelines(operations: &mut [Checked]) {
    let mut last = BTreeMap::new();
    for at in 0..operations.len() {
        let Checked { client_id, call_time, op, .. } = &operations[at];
        if op.outcome != Outcome::Unknown
            && let Some(earlier) = last.insert((*client_id, *call_time), at)
        {
            (operations[earlier].op.number, operations[at].op.follows) = (Some(earlier), Some(earlier));
        }
    }
}

/// Filters out the operations that cannot affect the check: refused operations, reads without a reply, and
/// SETs of unknown outcome whose value no client saw (they may have run last, or never). Increments of
/// unknown outcome are kept, and so are all SETs of a key that was also incremented, because the sum reveals
/// them.
fn that_count<'a>(entries: &'a [&'a Entry]) -> impl Iterator<Item = &'a Entry> {
    let seen: HashSet<i64> = entries
        .iter()
        .filter_map(|entry| match entry.outcome {
            Outcome::Done(answer) => answer,
            _ => None,
        })
        .collect();
    let incremented = entries.iter().any(|entry| entry.operation == Operation::Incr);
    entries.iter().copied().filter(move |entry| match (entry.outcome, entry.operation) {
        (Outcome::Done(_), _) => true,
        (Outcome::Refused, _) | (Outcome::Unknown, Operation::Get) => false,
        (Outcome::Unknown, Operation::Incr) => true,
        (Outcome::Unknown, Operation::Set(value)) => incremented || seen.contains(&value),
    })
}

fn checked(entry: &Entry, start: Instant) -> Checked {
    let nanos = |at: Instant| i64::try_from((at - start).as_nanos()).unwrap_or(i64::MAX - 1);
    let returned = match entry.outcome {
        Outcome::Unknown => i64::MAX,
        _ => nanos(entry.returned),
    };
    Checked {
        client_id: Some(entry.client),
        call_time: nanos(entry.called),
        return_time: returned,
        op: model::Step { operation: entry.operation, outcome: entry.outcome, follows: None, number: None },
        metadata: None,
    }
}

/// Formats the operations around the first one that is missing from the longest linearizable prefix.
fn explain(operations: &[Checked]) -> String {
    let (_, info) = check_operations_info_timeout(operations, TIMEOUT);
    let longest = info.partial_linearizations.iter().flatten().max_by_key(|order| order.len());
    let placed: HashSet<usize> = longest.into_iter().flatten().copied().collect();
    let left_out = |&at: &usize| !placed.contains(&at) && operations[at].return_time != i64::MAX;
    let first = (0..operations.len()).filter(left_out).min_by_key(|&at| operations[at].return_time);
    let around = first.unwrap_or(0);
    let shown = around.saturating_sub(SHOWN_MAX / 2)..operations.len().min(around + SHOWN_MAX / 2);
    shown.map(|at| line(&operations[at], at == around)).collect()
}

fn line(operation: &Checked, has_no_place: bool) -> String {
    let ms = |nanos: i64| match nanos {
        i64::MAX => "?".to_owned(),
        nanos => format!("{:.3}", nanos as f64 / 1e6),
    };
    let mark = if has_no_place { ">" } else { " " };
    format!(
        "{mark} {:>12} … {:>12} ms  client {:<3} {:?} {:?}\n",
        ms(operation.call_time),
        ms(operation.return_time),
        operation.client_id.unwrap_or_default(),
        operation.op.operation,
        operation.op.outcome
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{resp::Value, rng::Rng};

    /// One operation of a test history: (client, operation, outcome, start in ms, end in ms).
    type Row = (u32, Operation, Outcome, u64, u64);

    fn verdict(rows: &[Row]) -> Result<Summary, Violation> {
        verdict_with_keys(&"k".repeat(rows.len()), rows)
    }

    /// Checks rows whose keys are the letters of `keys`.
    fn verdict_with_keys(keys: &str, rows: &[Row]) -> Result<Summary, Violation> {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let entry = |(&(client, operation, outcome, called, returned), key): (&Row, char)| Entry {
            client,
            key: key.to_string(),
            operation,
            outcome,
            called: at(called),
            returned: at(returned),
        };
        check(&rows.iter().zip(keys.chars()).map(entry).collect::<Vec<_>>())
    }

    use Operation::{Get, Incr, Set};
    use Outcome::{Done, Refused, Unknown};

    #[test]
    fn a_stale_read_is_found() {
        let rows =
            [(1, Set(1), Done(None), 0, 1), (1, Set(2), Done(None), 2, 3), (2, Get, Done(Some(1)), 4, 5)];
        let violation = verdict(&rows).unwrap_err();
        assert!(!violation.gave_up && violation.history.contains("> "), "{violation}");
        let rows =
            [(1, Set(1), Done(None), 0, 1), (1, Set(2), Done(None), 2, 5), (2, Get, Done(Some(1)), 3, 4)];
        assert!(verdict(&rows).is_ok(), "the second write may come after the read");
    }

    #[test]
    fn a_piped_read_that_sees_a_later_write_is_found() {
        let (read, write) = ((1, Get, Done(Some(1)), 0, 1), (1, Incr, Done(Some(1)), 0, 1));
        assert!(verdict(&[read, write]).is_err());
        assert!(verdict(&[write, read]).is_ok());
        assert!(verdict(&[write, (1, Get, Done(None), 0, 1)]).is_err());
    }

    #[test]
    fn a_later_write_that_is_seen_without_the_earlier_one_is_found() {
        let write = (1, Incr, Done(Some(1)), 0, 9);
        let seen = (2, Get, Done(Some(1)), 1, 2);
        for missed in [(2, Get, Done(None), 1, 2), (3, Get, Done(None), 3, 4)] {
            assert!(verdict_with_keys("abba", &[write, write, seen, missed]).is_err());
            assert!(verdict_with_keys("abab", &[write, write, seen, missed]).is_ok());
        }
        assert!(verdict_with_keys("abba", &[write, write, seen, (3, Get, Done(None), 1, 2)]).is_ok());
    }

    #[test]
    fn the_check_of_counters_agrees_with_the_search() {
        let mut rng = Rng::new(1, "counters");
        let start = Instant::now();
        let mut linearizable = 0;
        for _ in 0..2000 {
            let entries = [0; 4].map(|_| {
                let client = rng.below(4) as u32;
                let called = start + Duration::from_millis(2 * u64::from(client));
                Entry {
                    client,
                    key: "k".to_owned(),
                    operation: *rng.pick(&[Get, Incr]),
                    outcome: *rng.pick(&[Done(None), Done(Some(1)), Done(Some(2)), Unknown, Refused]),
                    called,
                    returned: called + Duration::from_millis(3),
                }
            });
            let is_found = check_key("k", &entries.each_ref(), start).is_ok();
            assert_eq!(check(&entries).is_ok(), is_found, "{entries:#?}");
            linearizable += usize::from(is_found);
        }
        assert!(linearizable > 100);
    }

    #[test]
    fn a_lost_write_is_found() {
        assert!(verdict(&[(1, Set(1), Done(None), 0, 1), (1, Get, Done(None), 2, 3)]).is_err());
    }

    #[test]
    fn an_unknown_write_may_take_effect_late_or_never() {
        let write = (1, Set(1), Unknown, 0, 1);
        assert!(verdict(&[write, (2, Get, Done(None), 2, 3), (2, Get, Done(Some(1)), 4, 5)]).is_ok());
        assert!(verdict(&[write, (2, Get, Done(None), 2, 3)]).is_ok());
        let comes_back = [write, (2, Get, Done(Some(1)), 2, 3), (2, Get, Done(None), 4, 5)];
        assert!(verdict(&comes_back).is_err());
    }

    #[test]
    fn a_refused_write_never_takes_effect() {
        assert!(verdict(&[(1, Set(1), Refused, 0, 1), (2, Get, Done(Some(1)), 2, 3)]).is_err());
    }

    #[test]
    fn an_increment_counts_once() {
        let first = (1, Incr, Done(Some(1)), 0, 1);
        assert!(verdict(&[first, (1, Incr, Done(Some(3)), 2, 3)]).is_err());
        assert!(verdict(&[first, (2, Incr, Unknown, 0, 1), (1, Incr, Done(Some(3)), 2, 3)]).is_ok());
        assert!(verdict(&[first, (2, Incr, Refused, 0, 1), (1, Get, Done(Some(2)), 2, 3)]).is_err());
    }

    #[test]
    fn a_value_that_is_no_number_is_found() {
        let read = Outcome::of(Get, &Value::Bulk("1x".into()));
        assert!(verdict(&[(1, Set(1), Done(None), 0, 1), (1, Get, read, 2, 3)]).is_err());
        assert!(verdict(&[(1, Set(1), Unknown, 0, 1), (1, Get, read, 2, 3)]).is_err());
    }

    #[test]
    fn only_some_errors_promise_that_nothing_is_done() {
        let outcome = |text: &str| Outcome::of(Incr, &Value::Error(text.to_owned()));
        assert_eq!(outcome("CLUSTERDOWN Hash slot not served"), Refused);
        assert_eq!(outcome("TRYAGAIN Earlier commands have kept the keys"), Refused);
        assert_eq!(outcome("UNKNOWN no answer"), Unknown);
    }
}
