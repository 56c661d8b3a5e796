//! A timer for repeating "still waiting for …" log messages while a process waits for others.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// The time that a process waits before it first logs what it is waiting for.
const PATIENCE: Duration = Duration::from_secs(3);
/// The interval between later log messages about the same wait.
const INTERVAL: Duration = Duration::from_secs(10);

/// A timer for logging what a process is waiting for: due after three seconds, then every ten.
#[derive(Debug)]
pub struct Reminder {
    due_at: Instant,
    /// The reason that was last passed to [`is_due_for`](Self::is_due_for).
    reason: Option<String>,
}

impl Default for Reminder {
    /// Starts the timer for a wait that begins now.
    fn default() -> Self {
        Self { due_at: Instant::now() + PATIENCE, reason: None }
    }
}

impl Reminder {
    /// Returns true if a log message is due, and then schedules the next one.
    pub fn is_due(&mut self) -> bool {
        let now = Instant::now();
        let is_due = now >= self.due_at;
        if is_due {
            self.due_at = now + INTERVAL;
        }
        is_due
    }

    /// Returns true if a log message with this reason is due, and then schedules the next one. A reason that
    /// differs from the last one is due at once.
    pub fn is_due_for(&mut self, reason: &str) -> bool {
        if self.reason.as_deref() != Some(reason) {
            *self = Self { due_at: Instant::now(), reason: Some(reason.to_owned()) };
        }
        self.is_due()
    }

    /// Sleeps until a log message is due, and schedules the next one.
    pub async fn due(&mut self) {
        sleep_until(self.due_at).await;
        self.due_at = Instant::now() + INTERVAL;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_new_reason_is_due_at_once() {
        let mut reminder = Reminder::default();
        let due = ["a", "a", "b", "b"].map(|reason| reminder.is_due_for(reason));
        assert_eq!(due, [true, false, true, false]);
        reminder.due_at = Instant::now();
        assert!(reminder.is_due_for("b"));
    }

    #[tokio::test(start_paused = true)]
    async fn each_time_counts_once() {
        let mut reminder = Reminder::default();
        assert!(!reminder.is_due(), "others have some time first");
        reminder.due_at = Instant::now();
        assert!(reminder.is_due());
        assert!(!reminder.is_due());
        reminder.due_at = Instant::now();
        reminder.due().await;
        assert!(!reminder.is_due());
    }
}
