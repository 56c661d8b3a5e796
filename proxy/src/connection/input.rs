//! The input buffer of a connection.

/// The size in bytes above which an empty buffer is freed and consumed bytes are compacted away.
const INPUT_BYTES_KEPT: usize = 16 * 1024;
/// The capacity in bytes up to which a buffer with unread bytes never shrinks.
const INPUT_BYTES_KEPT_IN_USE: usize = 256 * 1024;

/// The bytes received from a client that have not been executed yet.
#[derive(Debug, Default)]
pub struct Input {
    bytes: Vec<u8>,
    /// The number of consumed bytes at the front. They stay in place, so that a small request does not move
    /// the rest.
    consumed: usize,
}

impl Input {
    pub fn unread(&self) -> &[u8] {
        &self.bytes[self.consumed..]
    }

    pub fn len(&self) -> usize {
        self.bytes.len() - self.consumed
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn push(&mut self, received: &[u8]) {
        self.bytes.extend_from_slice(received);
    }

    pub fn consume(&mut self, count: usize) {
        self.consumed += count;
        if self.is_empty() {
            self.consumed = 0;
            self.bytes.clear();
            if self.bytes.capacity() > INPUT_BYTES_KEPT {
                self.bytes = Vec::new();
            }
        } else if self.consumed > INPUT_BYTES_KEPT && self.consumed * 2 > self.bytes.len() {
            self.bytes.drain(..self.consumed);
            // The beginning of the next request must not keep the room of a long one.
            self.bytes.shrink_to(INPUT_BYTES_KEPT_IN_USE.max(2 * self.bytes.len()));
            self.consumed = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_request_gives_its_room_back_although_the_next_has_begun() {
        let mut input = Input::default();
        input.push(&vec![7; 4 << 20]);
        input.consume((4 << 20) - 3);
        assert!(input.unread() == [7; 3] && input.bytes.capacity() <= INPUT_BYTES_KEPT_IN_USE);
    }

    #[test]
    fn consumed_bytes_are_dropped_once_they_are_the_majority() {
        let mut input = Input::default();
        let sent: Vec<u8> = (0..=250).cycle().take(100_000).collect();
        input.push(&sent);
        let mut moves = 0;
        for at in (0..sent.len()).step_by(10) {
            assert_eq!(input.unread(), &sent[at..]);
            let before = input.bytes.len();
            input.consume(10);
            moves += usize::from(input.bytes.len() < before);
        }
        assert!(input.is_empty() && moves < 10, "moved {moves} times");
        assert_eq!(input.bytes.capacity(), 0);
        input.push(b"x");
        assert_eq!((input.unread(), input.len()), (&b"x"[..], 1));
    }
}
