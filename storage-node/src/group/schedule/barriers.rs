//! The barriers behind which a leader's writes wait while reads take one instant on all groups (docs/internals/instants.md).
//!
//! Invariants:
//! - From the raising of a barrier until its removal, the leader changes nothing that a read of all keys can see.
//! - While work waits, only a read that is older than one with a barrier gets another. So that work does not starve, and reads
//!   wait only for older ones, which rules out a deadlock between groups.

use tokio::time::Instant;

/// The age of a read: the clock of its proxy in milliseconds, and its session.
pub type Age = (u64, u64);

struct Barrier {
    age: Age,
    /// The time from which on waiting work ends the barrier; `None` if it stays until the pending entry is sealed.
    lapses_at: Option<Instant>,
}

#[derive(Default)]
pub struct Barriers {
    raised: Vec<Barrier>,
    /// True from the first barrier until the work behind the last one may go on.
    is_closed: bool,
    /// True if a tick has left its expiry for later.
    pub has_missed_tick: bool,
}

impl Barriers {
    /// Returns true if no key may be changed.
    #[inline]
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Returns true if a read of this age gets a barrier at once, although work waits.
    pub fn admit(&self, age: Age) -> bool {
        self.raised.iter().any(|barrier| age < barrier.age)
    }

    pub fn raise(&mut self, age: Age, lapses_at: Instant) {
        self.raised.push(Barrier { age, lapses_at: Some(lapses_at) });
        self.is_closed = true;
    }

    /// Removes the barrier of a session. Returns its age if it had neither lapsed nor served its read.
    pub fn remove(&mut self, session: u64) -> Option<Age> {
        let barrier = self.raised.swap_remove(self.raised.iter().position(|it| it.age.1 == session)?);
        barrier.lapses_at.map(|_| barrier.age)
    }

    /// Keeps the writes out of the pending entry, after which a job gets its snapshot.
    pub fn keep_until_sealed(&mut self, age: Age) {
        assert!(self.is_closed, "no write has followed the read");
        self.raised.push(Barrier { age, lapses_at: None });
    }

    pub fn next_lapse(&self) -> Option<Instant> {
        self.raised.iter().filter_map(|barrier| barrier.lapses_at).min()
    }

    /// Removes the barriers that have lapsed by `now`.
    pub fn lapse(&mut self, now: Instant) {
        self.raised.retain(|barrier| barrier.lapses_at.is_none_or(|at| now < at));
    }

    /// Returns true if no barrier is needed any more.
    pub fn are_over(&self, is_sealed: bool) -> bool {
        self.raised.iter().all(|barrier| barrier.lapses_at.is_none() && is_sealed)
    }

    /// Lets the work go on.
    pub fn open(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_an_older_read_joins_and_a_lapsed_one_is_void() {
        let (mut barriers, now) = (Barriers::default(), Instant::now());
        barriers.raise((10, 1), now);
        barriers.raise((20, 2), now + Duration::from_secs(1));
        assert!(barriers.admit((19, 3)) && !barriers.admit((20, 3)));
        barriers.lapse(now);
        assert_eq!((barriers.remove(1), barriers.remove(2)), (None, Some((20, 2))));
        barriers.keep_until_sealed((20, 2));
        assert!(!barriers.are_over(false) && barriers.are_over(true) && barriers.next_lapse().is_none());
    }
}
