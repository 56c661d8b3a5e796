//! Shows the progress of a long operation: a progress bar on a terminal, or else plain lines. Both go to stderr.

use std::{
    io::IsTerminal as _,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use admin::names;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

/// The time between two lines about a transfer, in seconds.
const LINE_INTERVAL_S: u64 = 5;

/// The progress of an operation that consists of steps.
pub(crate) struct Progress {
    bar: Option<ProgressBar>,
    is_quiet: bool,
    /// The last line printed, kept to suppress repeats.
    last_line: String,
}

impl Progress {
    /// Creates a progress display. With `is_quiet`, no lines are printed (for `--json`).
    pub fn new(is_quiet: bool) -> Self {
        let bar = std::io::stderr().is_terminal().then(|| {
            let bar = ProgressBar::new(1);
            if let Ok(style) = ProgressStyle::with_template("{spinner} [{bar:30}] {wide_msg}") {
                bar.set_style(style);
            }
            bar
        });
        Self { bar, is_quiet, last_line: String::new() }
    }

    /// Shows that `done` of `all` steps are complete, and what the operation is waiting for.
    pub fn show(&mut self, done: usize, all: usize, waiting_for: &str) {
        match &self.bar {
            Some(bar) => {
                bar.set_length(all as u64);
                bar.set_position(done as u64);
                bar.set_message(waiting_for.to_owned());
                bar.tick();
            }
            None => self.print_line(waiting_for),
        }
    }

    /// Prints a line of text, unless it equals the previous line.
    pub fn print_line(&mut self, text: &str) {
        if self.is_quiet || self.last_line == text {
            return;
        }
        text.clone_into(&mut self.last_line);
        match &self.bar {
            Some(bar) => bar.println(text),
            None => eprintln!("{text}"),
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

/// The progress of an operation that moves bytes, with its rate and the time left. Threads may share it, and
/// dropping it removes the bar.
pub(crate) struct Transfer {
    /// The counters, which are also kept if the bar is not drawn.
    bar: ProgressBar,
    /// The number of intervals that had passed when the last line was printed.
    intervals: AtomicU64,
}

impl Transfer {
    /// Starts to show an `activity`, such as `restoring`, over `total` bytes.
    pub fn new(activity: &'static str, total: u64) -> Self {
        let style = ProgressStyle::with_template(
            "{msg} [{bar:30}] {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left",
        );
        let bar = ProgressBar::new(total).with_message(activity).with_finish(ProgressFinish::AndClear);
        bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
        bar.enable_steady_tick(Duration::from_millis(200));
        Self { bar, intervals: AtomicU64::new(0) }
    }

    /// Counts further bytes as done.
    pub fn add(&self, bytes: u64) {
        self.bar.inc(bytes);
        self.print_line_if_due();
    }

    /// Sets the bytes that are done, and a new estimate of all bytes.
    pub fn set(&self, done: u64, total: u64) {
        self.bar.set_length(total);
        self.bar.set_position(done);
        self.print_line_if_due();
    }

    fn print_line_if_due(&self) {
        let intervals = self.bar.elapsed().as_secs() / LINE_INTERVAL_S;
        if self.bar.is_hidden() && self.intervals.fetch_max(intervals, Ordering::Relaxed) < intervals {
            let done = self.bar.position();
            let total = self.bar.length().unwrap_or_default();
            eprintln!("{} {}", self.bar.message(), describe(done, total, self.bar.per_sec() as u64));
        }
    }
}

/// Describes a transfer that moves `rate` bytes per second.
pub(crate) fn describe(done: u64, total: u64, rate: u64) -> String {
    let left = match total.saturating_sub(done).checked_div(rate) {
        Some(seconds @ ..120) => format!(", {seconds} s left"),
        Some(seconds) => format!(", {} min left", seconds / 60),
        None => String::new(),
    };
    format!("{} of {}, {}/s{left}", names::bytes(done), names::bytes(total), names::bytes(rate))
}

#[cfg(test)]
mod tests {
    use super::describe;

    #[test]
    fn a_transfer_has_bytes_rate_and_time_left() {
        assert_eq!(describe(1 << 30, 4 << 30, 8 << 20), "1.0 GiB of 4.0 GiB, 8.0 MiB/s, 6 min left");
        assert_eq!(describe(10, 40, 10), "10 B of 40 B, 10 B/s, 3 s left");
        assert_eq!(describe(0, 40, 0), "0 B of 40 B, 0 B/s");
    }
}
