//! Shows the progress of a long operation: a progress bar on a terminal, or else plain lines.

use std::io::IsTerminal as _;

use indicatif::{ProgressBar, ProgressStyle};

pub(super) struct Progress {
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
