//! The log of clients that were refused for their use of TLS. Such clients usually retry at once, so each
//! cause is logged only now and then.

use parking_lot::Mutex;

use super::ClientInfo;

/// The time for which a cause is not logged again, in milliseconds.
const QUIET_MS: u64 = 10_000;
/// The maximum number of different causes that are logged within [`QUIET_MS`].
const CAUSES_MAX: usize = 16;

/// The causes that were logged recently, each with its time in milliseconds since the process started.
#[derive(Default)]
pub struct RefusalLog(Mutex<Vec<(String, u64)>>);

impl RefusalLog {
    /// Logs why `client` was refused, unless the same cause was logged recently.
    pub fn log(&self, client: &ClientInfo, cause: &str, now_ms: u64) {
        if self.is_due(cause, now_ms) {
            tracing::warn!(client = %client.peer, port = client.local.port(), "refused a client: {cause}");
        }
    }

    fn is_due(&self, cause: &str, now_ms: u64) -> bool {
        let mut recent = self.0.lock();
        recent.retain(|(_, logged_ms)| now_ms < logged_ms + QUIET_MS);
        let is_due = recent.len() < CAUSES_MAX && recent.iter().all(|(known, _)| known != cause);
        if is_due {
            recent.push((cause.to_owned(), now_ms));
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_is_logged_now_and_then() {
        let log = RefusalLog::default();
        let due = [("a", 0), ("a", 1), ("b", 2), ("a", QUIET_MS), ("b", QUIET_MS)];
        assert_eq!(due.map(|(cause, now_ms)| log.is_due(cause, now_ms)), [true, false, true, true, false]);
        assert_eq!((0..100).filter(|n| log.is_due(&n.to_string(), 3 * QUIET_MS)).count(), CAUSES_MAX);
    }
}
