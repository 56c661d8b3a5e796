//! Defers an action (such as publishing a message) until the client's earlier commands have their replies,
//! without blocking its later commands.

use std::{collections::VecDeque, ops::Range};

/// The number of bytes held by deferred actions above which the proxy stops reading from the client.
const BYTES_MAX: usize = 1024 * 1024;

/// An action that waits for the replies of earlier commands.
struct Deed {
    /// The action runs once all commands with a smaller token than this have their replies.
    from: u64,
    bytes: usize,
    work: Box<dyn FnOnce()>,
}

/// The deferred actions of one connection, in command order. Actions of consecutive commands do not wait for
/// each other's replies.
#[derive(Default)]
pub struct Behind {
    waiting: VecDeque<Deed>,
    bytes: usize,
    /// The tokens of the latest run of consecutive commands that all have a deferred action.
    row: Range<u64>,
}

impl Behind {
    /// Queues the action of the command with this `token`; it holds `bytes` of memory until it runs.
    pub fn push(&mut self, token: u64, bytes: usize, work: impl FnOnce() + 'static) {
        if self.row.end != token {
            self.row.start = token;
        }
        self.row.end = token + 1;
        self.bytes += bytes;
        self.waiting.push_back(Deed { from: self.row.start, bytes, work: Box::new(work) });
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

    fn due(behind: &mut Behind, first: u64) -> usize {
        std::iter::from_fn(|| behind.next(first)).count()
    }

    #[test]
    fn a_deed_waits_for_other_commands_alone() {
        let mut behind = Behind::default();
        for token in [3, 4, 6] {
            behind.push(token, 1, || ());
        }
        assert_eq!(due(&mut behind, 2), 0);
        assert_eq!(due(&mut behind, 3), 2);
        assert_eq!(due(&mut behind, 5), 0);
        assert_eq!(due(&mut behind, 6), 1);
    }

    #[test]
    fn what_waits_is_counted() {
        let mut behind = Behind::default();
        behind.push(1, BYTES_MAX, || ());
        assert!(!behind.is_full());
        behind.push(2, 1, || ());
        assert!(behind.is_full());
        assert_eq!(due(&mut behind, 1), 2);
        assert!(!behind.is_full());
    }
}
