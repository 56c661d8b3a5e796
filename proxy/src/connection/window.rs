//! The number of a client's commands that may wait for replies, chosen so that these replies take little memory.

/// The bytes of replies that may be under way for one client.
const REPLY_BYTES: usize = 2 << 20;
/// The bytes of replies that may be under way for one client while clients are short of memory.
const REPLY_BYTES_TIGHT: usize = 64 << 10;
/// The number of commands that may be under way before any reply is known.
const FIRST: usize = 16;
/// The number of recent replies whose sizes decide the window.
const AVERAGED: usize = 32;

/// The average size of a client's recent replies. The window grows by one with each reply, as in TCP's slow start.
#[derive(Debug, Default)]
pub struct Window {
    replies: usize,
    /// The average size, times [`AVERAGED`].
    recent_bytes: usize,
}

impl Window {
    pub fn record(&mut self, reply_bytes: usize) {
        self.recent_bytes = match self.replies {
            0 => reply_bytes * AVERAGED,
            _ => self.recent_bytes - self.recent_bytes / AVERAGED + reply_bytes,
        };
        self.replies += 1;
    }

    /// Returns true if no command may be added to `waiting` ones. `is_tight` says that clients are short of memory, and
    /// `is_crowded` that many commands of other clients wait.
    pub fn is_full(&self, waiting: usize, is_tight: bool, is_crowded: impl FnOnce() -> bool) -> bool {
        let bytes = if is_tight { REPLY_BYTES_TIGHT } else { REPLY_BYTES };
        waiting * (self.recent_bytes / AVERAGED) > bytes
            || waiting > self.replies && (waiting >= FIRST + self.replies || is_tight || is_crowded())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_replies_open_the_window_and_long_ones_close_it() {
        let mut window = Window::default();
        let size = |window: &Window| (0..).find(|&waiting| window.is_full(waiting, false, || false)).unwrap();
        assert_eq!(size(&window), FIRST);
        assert!(window.is_full(1, true, || false) && window.is_full(1, false, || true));
        assert!(!window.is_full(0, true, || true));
        (0..5000).for_each(|_| window.record(100));
        assert!(size(&window) > 5000 && !window.is_full(5000, false, || true));
        (0..100).for_each(|_| window.record(100_000));
        assert!((16..32).contains(&size(&window)));
        assert!(window.is_full(1, true, || false));
        window.record(512 << 20);
        assert_eq!(size(&window), 1);
    }
}
