//! The monotonic clock of the process.

use tokio::time::Instant;

/// A monotonic clock that starts at 0 when the process starts. Copies show the same time.
#[derive(Debug, Clone, Copy)]
pub struct Uptime(Instant);

impl Uptime {
    pub fn start() -> Self {
        Self(Instant::now())
    }

    /// Converts an instant to microseconds since the process started.
    pub fn us_at(self, moment: Instant) -> u64 {
        moment.duration_since(self.0).as_micros() as u64
    }

    pub fn now_us(self) -> u64 {
        self.us_at(Instant::now())
    }

    pub fn now_ms(self) -> u64 {
        self.now_us() / 1000
    }
}
