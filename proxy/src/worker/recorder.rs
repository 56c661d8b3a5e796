//! Records one worker's commands in the statistics, the slow log and the latency monitor.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use commands::{Spec, flags::flag};
use proto::v1::SlowCommand;

use super::Shared;
use crate::{
    clients::ClientInfo,
    settings::Number,
    stats::{
        CommandStats, Counters, hot_keys,
        key_rates::KeySampler,
        latency::Sample,
        slowlog::{self, Log, SavedArgs},
        waits,
    },
};

/// A command being executed, with the data that statistics and the slow log need.
#[derive(Debug, Clone, Copy)]
pub struct Call {
    pub spec: &'static Spec,
    /// The time at which the command was read, in microseconds since the process started.
    pub started_us: u64,
    /// True if the client wrote the command name in upper case.
    pub in_capitals: bool,
}

/// One worker's write access to the statistics of the process.
pub struct Recorder {
    shared: Arc<Shared>,
    /// The index of the worker.
    worker: usize,
    key_sampler: KeySampler,
}

impl Recorder {
    pub fn new(shared: Arc<Shared>, worker: usize) -> Self {
        Self { shared, worker, key_sampler: KeySampler::default() }
    }

    pub fn counters(&self) -> &Counters {
        self.shared.stats.counters(self.worker)
    }

    pub fn commands(&self) -> &CommandStats {
        self.shared.stats.commands(self.worker)
    }

    /// Increments one of this worker's traffic counters.
    pub fn increment(&self, counter: impl Fn(&Counters) -> &AtomicU64) {
        Counters::add(counter(self.counters()), 1);
    }

    /// Records a finished command in the statistics. `error` is the text of its reply, if that is an error.
    pub fn executed(&self, spec: &Spec, duration_us: u64, error: Option<&[u8]>) {
        let with_histogram = self.shared.settings.number(Number::LatencyTracking) != 0;
        match error {
            // The command has lost its permission while it was blocked.
            Some(text) if spec.flags.has(flag::BLOCKING) && text.starts_with(b"NOPERM") => {
                self.commands().rejected(spec)
            }
            _ => self.commands().executed(spec, duration_us, error.is_some(), with_histogram),
        }
        if let Some(text) = error {
            self.commands().error(text);
        }
    }

    /// Counts an admitted command towards the most used keys.
    #[inline]
    pub fn count_keys(&self, db: u8, spec: &Spec, args: &[&[u8]]) {
        self.key_sampler
            .count(&self.shared.stats.key_rates, db, || spec.key_positions(args).map(|at| args[at]));
    }

    /// Adds a finished command to the results of HOTKEYS.
    pub fn record_keys(&self, sample: &hot_keys::Sample, duration_us: u64, reply_bytes: usize) {
        let env = &self.shared.env;
        self.shared.stats.hot_keys.record(
            sample,
            duration_us,
            reply_bytes,
            env.clock.now_ms(),
            env.entropy.next_u64(),
        );
    }

    /// Returns true if a duration reaches the threshold of SLOWLOG or of LATENCY.
    pub fn is_slow(&self, duration_us: u64) -> bool {
        let settings = &self.shared.settings;
        let reaches = |limit: i64| u64::try_from(limit).is_ok_and(|limit| duration_us >= limit);
        let latency_ms = settings.number(Number::LatencyThresholdMs);
        reaches(settings.number(Number::SlowlogSlowerUs))
            || latency_ms > 0 && reaches(latency_ms.saturating_mul(1000))
    }

    /// Records a slow command in SLOWLOG and LATENCY, in each only if it reaches that log's threshold.
    pub fn log_slow(
        &self,
        client: &ClientInfo,
        call: Call,
        duration_us: u64,
        args: impl FnOnce() -> Option<SavedArgs>,
    ) {
        let settings = &self.shared.settings;
        let time_s = self.shared.env.clock.now_ms() / 1000;
        let latency_ms = duration_us / 1000;
        let threshold_ms = settings.number(Number::LatencyThresholdMs);
        if threshold_ms > 0 && latency_ms >= threshold_ms as u64 {
            let event = if call.spec.flags.has(flag::FAST) { "fast-command" } else { "command" };
            self.shared.stats.latency.lock().push(event, Sample { time_s, latency_ms });
        }
        let slower_us = settings.number(Number::SlowlogSlowerUs);
        let is_slow = u64::try_from(slower_us).is_ok_and(|limit| duration_us >= limit);
        if is_slow {
            self.log(Log::Slow, client, call, duration_us, args);
        }
    }

    /// Returns true if a request or a reply of this size belongs in `log`.
    #[inline]
    pub fn is_large(&self, log: Log, bytes: usize) -> bool {
        let limit =
            if log == Log::LargeRequests { Number::LargeRequestBytes } else { Number::LargeReplyBytes };
        usize::try_from(self.shared.settings.number(limit)).is_ok_and(|limit| bytes >= limit)
    }

    /// Returns as much of a command's arguments as a log keeps.
    pub fn save(&self, spec: &Spec, args: &[&[u8]]) -> SavedArgs {
        let settings = &self.shared.settings;
        SavedArgs::of(
            spec,
            args,
            settings.limit(Number::SlowlogWords),
            settings.limit(Number::SlowlogWordBytes),
        )
    }

    /// Adds a command to a log, with its duration in microseconds or its size in bytes.
    pub fn log(
        &self,
        log: Log,
        client: &ClientInfo,
        Call { spec, in_capitals, started_us }: Call,
        amount: u64,
        args: impl FnOnce() -> Option<SavedArgs>,
    ) {
        if spec.flags.has(flag::SKIP_SLOWLOG) {
            return;
        }
        if log == Log::Slow {
            self.increment(|counters| &counters.slow_commands);
            Counters::add(&self.counters().slow_us, amount);
            self.shared.stats.slowest_us.fetch_max(amount, Relaxed);
        }
        let len = match log {
            Log::Slow => Number::SlowlogLen,
            Log::LargeRequests => Number::LargeRequestsLen,
            Log::LargeReplies => Number::LargeRepliesLen,
        };
        let time_ms = self.shared.env.clock.now_ms();
        let entry = slowlog::Entry {
            id: 0,
            time_ms,
            amount,
            spec,
            in_capitals,
            args: args(),
            client: client.peer,
            client_name: client.names.lock().name.clone(),
        };
        if log == Log::Slow {
            let delay = client.delay.lock().filter(|(at_us, _)| *at_us >= started_us).map(|(_, delay)| delay);
            let waits = waits::explain(spec, amount, delay);
            self.shared.stats.slowest.offer(&entry, SlowCommand { time_ms, waits, ..SlowCommand::default() });
        }
        self.shared.stats.log(log).lock().push(entry, self.shared.settings.limit(len));
    }
}
