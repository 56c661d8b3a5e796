//! Makes the groups of a node take turns at long rounds of expiry, because each such round is in the memory of all its replicas.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The longest permit. A group that has lost its quorum or its leadership does not end its permit.
const PERMIT_MAX: Duration = Duration::from_secs(2);

/// The end of the present permit, and whether another group has asked for it.
#[derive(Default)]
pub struct ExpiryPermit(Mutex<Option<(Instant, bool)>>);

impl ExpiryPermit {
    pub fn begin(&self, now: Instant) {
        *self.0.lock() = Some((now + PERMIT_MAX, false));
    }

    /// Returns true if no group has the permit, and otherwise notes that another one waits.
    pub fn is_free(&self, now: Instant) -> bool {
        let mut permit = self.0.lock();
        let Some((_, is_awaited)) = permit.as_mut().filter(|(end, _)| now < *end) else { return true };
        *is_awaited = true;
        false
    }

    /// Ends the permit. Returns true if another group has waited for it.
    pub fn end(&self) -> bool {
        self.0.lock().take().is_some_and(|(_, is_awaited)| is_awaited)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_permit_ends_by_itself_and_tells_of_waiting_groups() {
        let (permit, now) = (ExpiryPermit::default(), Instant::now());
        permit.begin(now);
        assert!(!permit.end() && permit.is_free(now));
        permit.begin(now);
        assert!(!permit.is_free(now) && permit.is_free(now + PERMIT_MAX));
        assert!(permit.end() && permit.is_free(now));
    }
}
