//! Defers an action (such as publishing a message) until the client's earlier commands have their replies,
//! without blocking its later commands.

use std::{collections::VecDeque, ops::Range};

/// The number of bytes held by deferred actions above which the proxy stops reading from the client.
const BYTES_MAX: usize = 1024 * 1024;

/// An action that waits for the replies of earlier commands.
struct DeferredAction {
    /// The action runs once all commands with a smaller token than this have their replies.
    from: u64,
    bytes: usize,
    work: Box<dyn FnOnce()>,
}

/// The deferred actions of one connection, in command order. Actions of consecutive commands do not wait for
/// each other's replies.
#[derive(Default)]
pub struct DeferredActions {
    waiting: VecDeque<DeferredAction>,
    bytes: usize,
    /// The tokens of the latest run of consecutive commands that all have a deferred action.
    run: Range<u64>,
}

impl DeferredActions {
    /// Queues the action of the command with this `token`; it holds `bytes` of memory until it runs.
    pub fn push(&mut self, token: u64, bytes: usize, work: impl FnOnce() + 'static) {
        if self.run.end != token {
            self.run.start = token;
        }
        self.run.end = token + 1;
        self.bytes += bytes;
        self.waiting.push_back(DeferredAction { from: self.run.start, bytes, work: Box::new(work) });
    }

    /// Removes and returns the next action if it is due. `first` is the token of the oldest command without a
    /// reply.
    pub fn next(&mut self, first: u64) -> Option<Box<dyn FnOnce()>> {
        let deed = self.waiting.pop_front_if(|deed| deed.from <= first)?;
        self.bytes -= deed.bytes;
        Some(deed.work)
    }

    pub fn is_full(&self) -> bool {
        self.bytes > BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn due(deferred: &mut DeferredActions, first: u64) -> usize {
        std::iter::from_fn(|| deferred.next(first)).count()
    }

    #[test]
    fn an_action_waits_only_for_commands_without_one() {
        let mut deferred = DeferredActions::default();
        for token in [3, 4, 6] {
            deferred.push(token, 1, || ());
        }
        assert_eq!(due(&mut deferred, 2), 0);
        assert_eq!(due(&mut deferred, 3), 2);
        assert_eq!(due(&mut deferred, 5), 0);
        assert_eq!(due(&mut deferred, 6), 1);
    }

    #[test]
    fn deferred_bytes_are_counted() {
        let mut deferred = DeferredActions::default();
        deferred.push(1, BYTES_MAX, || ());
        assert!(!deferred.is_full());
        deferred.push(2, 1, || ());
        assert!(deferred.is_full());
        assert_eq!(due(&mut deferred, 1), 2);
        assert!(!deferred.is_full());
    }
}
