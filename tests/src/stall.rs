//! Measures how long this machine stands still. Only a measured stall allows a test to try again.

use std::{
    os::unix::fs::FileExt as _,
    sync::mpsc::{self, RecvTimeoutError},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

const INTERVAL: Duration = Duration::from_millis(20);

/// A thread that sleeps and syncs a file in turn, and so notices a stall of the processors or of the disk.
pub struct StallMeter {
    running: mpsc::Sender<()>,
    thread: JoinHandle<Duration>,
}

impl StallMeter {
    pub fn start() -> Self {
        let (running, stopped) = mpsc::channel();
        let file = tempfile::tempfile().unwrap();
        let thread = thread::spawn(move || {
            let mut longest = Duration::ZERO;
            let mut last = Instant::now();
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                file.write_all_at(b"x", 0).and_then(|()| file.sync_data()).unwrap();
                longest = longest.max(std::mem::replace(&mut last, Instant::now()).elapsed());
            }
            longest.max(last.elapsed()).saturating_sub(INTERVAL)
        });
        Self { running, thread }
    }

    /// Stops measuring, and returns the longest stall.
    pub fn longest(self) -> Duration {
        drop(self.running);
        self.thread.join().unwrap()
    }
}
