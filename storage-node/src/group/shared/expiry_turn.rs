//! Makes the groups of a node take turns at long rounds of expiry, because each such round is in the memory of all its replicas.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The longest turn. A group that has lost its quorum or its leadership does not end its turn.
const TURN_MAX: Duration = Duration::from_secs(2);

/// The end of the present turn, and whether another group has asked for it.
#[derive(Default)]
pub struct ExpiryTurn(Mutex<Option<(Instant, bool)>>);

impl ExpiryTurn {
    pub fn begin(&self, now: Instant) {
        *self.0.lock() = Some((now + TURN_MAX, false));
    }

    /// Returns true if no group has the turn, and otherwise notes that another one waits.
    pub fn is_free(&self, now: Instant) -> bool {
        let mut turn = self.0.lock();
        let Some((_, is_awaited)) = turn.as_mut().filter(|(end, _)| now < *end) else { return true };
        *is_awaited = true;
        false
    }

    /// Ends the turn. Returns true if another group has waited for it.
    pub fn end(&self) -> bool {
        self.0.lock().take().is_some_and(|(_, is_awaited)| is_awaited)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_ends_by_itself_and_tells_of_waiting_groups() {
        let (turn, now) = (ExpiryTurn::default(), Instant::now());
        turn.begin(now);
        assert!(!turn.end() && turn.is_free(now));
        turn.begin(now);
        assert!(!turn.is_free(now) && turn.is_free(now + TURN_MAX));
        assert!(turn.end() && turn.is_free(now));
    }
}
