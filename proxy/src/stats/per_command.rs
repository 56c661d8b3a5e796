//! Per-command statistics: calls, durations, rejections and failures.
//!
//! Each worker writes only its own counters, with relaxed loads and stores, and readers sum them. A command's
//! duration runs from reading it until its reply is ready, and includes waiting for storage nodes.

use std::sync::{
    OnceLock,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use commands::{Id, Spec};
use resp::Reply;

use super::{
    errors::{Counts as ErrorCounts, Errors},
    histogram::{Durations, Histogram},
};

/// Returns the error text if the reply is an error.
pub fn error_of(reply: &Reply) -> Option<&[u8]> {
    match reply {
        Reply::Error(text) => Some(text),
        Reply::Raw(bytes) => error_in(bytes),
        _ => None,
    }
}

/// Returns the error text if a RESP-encoded reply is an error. The text may end with CRLF.
pub fn error_in(bytes: &[u8]) -> Option<&[u8]> {
    bytes.strip_prefix(b"-")
}

/// The counters of one command on one worker.
#[derive(Debug, Default)]
struct CommandCounters {
    calls: AtomicU64,
    usec: AtomicU64,
    rejected: AtomicU64,
    failed: AtomicU64,
}

/// The command statistics of one worker.
#[derive(Debug)]
pub struct CommandStats {
    /// The counters of each command, indexed by command id.
    counters: Box<[CommandCounters]>,
    /// The duration histogram of each command, indexed by command id and allocated on first use.
    histograms: Box<[OnceLock<Box<Histogram>>]>,
    errors: Errors,
}

impl Default for CommandStats {
    fn default() -> Self {
        Self {
            counters: std::iter::repeat_with(CommandCounters::default).take(Id::COUNT).collect(),
            histograms: std::iter::repeat_with(OnceLock::new).take(Id::COUNT).collect(),
            errors: Errors::default(),
        }
    }
}

impl CommandStats {
    /// Records one execution of a command. With `with_histogram`, also adds its duration to the latency
    /// histogram.
    pub fn executed(&self, spec: &Spec, usec: u64, failed: bool, with_histogram: bool) {
        let counters = &self.counters[spec.id as usize];
        add(&counters.calls, 1);
        add(&counters.usec, usec);
        if failed {
            add(&counters.failed, 1);
        }
        if with_histogram {
            self.histograms[spec.id as usize].get_or_init(Box::default).record(usec);
        }
    }

    /// Counts a command that was refused before it was executed.
    pub fn rejected(&self, spec: &Spec) {
        add(&self.counters[spec.id as usize].rejected, 1);
    }

    /// Adds the calls, rejections and failures of a command that scripts have called.
    pub fn called(&self, spec: &Spec, calls: u64, rejected: u64, failed: u64) {
        let counters = &self.counters[spec.id as usize];
        add(&counters.calls, calls);
        add(&counters.rejected, rejected);
        add(&counters.failed, failed);
    }

    /// Counts `count` errors with this code that commands returned to scripts.
    pub fn script_errors(&self, code: &[u8], count: u64) {
        self.errors.add(code, count);
    }

    /// Counts an error reply sent to a client; `text` excludes the leading `-`.
    pub fn error(&self, text: &[u8]) {
        self.errors.count(text);
    }

    pub fn reset(&self) {
        for counters in &self.counters {
            for count in [&counters.calls, &counters.usec, &counters.rejected, &counters.failed] {
                count.store(0, Relaxed);
            }
        }
        self.histograms.iter().filter_map(OnceLock::get).for_each(|histogram| histogram.reset());
        self.errors.reset();
    }
}

fn add(counter: &AtomicU64, count: u64) {
    counter.store(counter.load(Relaxed) + count, Relaxed);
}

/// The counters of one command, summed over all workers.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Total {
    pub calls: u64,
    pub usec: u64,
    pub rejected: u64,
    pub failed: u64,
}

/// Returns a command's counters, summed over `workers`.
pub fn total(workers: &[CommandStats], spec: &Spec) -> Total {
    let mut total = Total::default();
    for counters in workers.iter().map(|stats| &stats.counters[spec.id as usize]) {
        total.calls += counters.calls.load(Relaxed);
        total.usec += counters.usec.load(Relaxed);
        total.rejected += counters.rejected.load(Relaxed);
        total.failed += counters.failed.load(Relaxed);
    }
    total
}

/// Returns a command's duration histogram summed over `workers`, or `None` if no duration was recorded.
pub fn durations(workers: &[CommandStats], spec: &Spec) -> Option<Durations> {
    let mut known = workers.iter().filter_map(|stats| stats.histograms[spec.id as usize].get()).peekable();
    known.peek()?;
    Durations::sum(known.map(|histogram| &**histogram))
}

/// Returns the error reply counts, summed over `workers`.
pub fn errors(workers: &[CommandStats]) -> ErrorCounts {
    let mut counts = ErrorCounts::default();
    workers.iter().for_each(|stats| stats.errors.add_to(&mut counts));
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_of_all_workers_are_summed() {
        let workers = [CommandStats::default(), CommandStats::default()];
        let get = commands::lookup(b"get").unwrap();
        let set = commands::lookup(b"set").unwrap();
        workers[0].executed(get, 10, false, true);
        workers[1].executed(get, 30, true, false);
        workers[1].rejected(get);
        workers[1].error(b"ERR x");
        let expected = Total { calls: 2, usec: 40, rejected: 1, failed: 1 };
        assert_eq!(total(&workers, get), expected);
        assert_eq!(total(&workers, set), Total::default());
        assert_eq!(durations(&workers, get).map(|d| d.total), Some(1));
        assert!(durations(&workers, set).is_none());
        assert_eq!(errors(&workers).total, 1);
        workers.iter().for_each(CommandStats::reset);
        assert_eq!(total(&workers, get), Total::default());
        assert!(durations(&workers, get).is_none());
        assert_eq!(errors(&workers), ErrorCounts::default());
    }
}
