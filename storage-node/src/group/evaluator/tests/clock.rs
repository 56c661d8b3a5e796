//! The wall clock of a leader under test.

use daemon::env::Clock;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A wall clock that runs with tokio's time, and that a test can set or stop.
///
/// Group time runs on beside a stopped clock. After a few seconds the leader takes it for wrong, sets it back, and refuses
/// all blocked commands.
pub struct TestClock(Mutex<Setting>);

struct Setting {
    ms: u64,
    /// The instant at which the clock showed `ms`, or `None` if it is stopped.
    at: Option<Instant>,
}

impl TestClock {
    pub fn new(ms: u64) -> Self {
        Self(Mutex::new(Setting { ms, at: Some(Instant::now()) }))
    }

    pub fn set_ahead_by(&self, ms: u64) {
        self.0.lock().ms += ms;
    }

    pub fn set_back_by(&self, ms: u64) {
        self.0.lock().ms -= ms;
    }

    pub fn stop(&self) {
        let ms = self.now_ms();
        *self.0.lock() = Setting { ms, at: None };
    }
}

impl Clock for TestClock {
    fn now_ms(&self) -> u64 {
        let setting = self.0.lock();
        setting.ms + setting.at.map_or(0, |at| at.elapsed().as_millis() as u64)
    }
}
