//! The window of messages that a group's leader has not acknowledged yet, in the order of sending.
//!
//! ```text
//!           ┌─── mark_sent ───►┐
//! push ─► unsent            in flight ─► remove (acknowledged)
//!           ├◄── mark_refused ─┤
//!           └◄── mark_lost ────┘  the message is in doubt from then on
//! ```
//!
//! Invariants: a message keeps its place when it is refused or lost, so resending keeps the order. A message
//! that was ever lost stays in doubt, whatever happens to later attempts: the lost one may have been
//! executed.

use std::{
    collections::VecDeque,
    ops::{Deref, DerefMut, Index, IndexMut},
};

/// An unacknowledged message with its delivery state. Dereferences to the message.
#[derive(Debug)]
pub struct Pending<T> {
    message: T,
    in_flight: bool,
    in_doubt: bool,
}

impl<T> Pending<T> {
    /// Wraps a message that has never been sent.
    pub fn new(message: T) -> Self {
        Self { message, in_flight: false, in_doubt: false }
    }

    /// Returns true if the message has been sent and its reply is still expected.
    pub fn is_in_flight(&self) -> bool {
        self.in_flight
    }

    /// Returns true if an attempt to send the message ended without a reply.
    pub fn is_in_doubt(&self) -> bool {
        self.in_doubt
    }

    /// Returns true if a leader may have executed the message: it is in flight, or an attempt was lost.
    pub fn may_have_arrived(&self) -> bool {
        self.in_flight || self.in_doubt
    }

    pub fn into_message(self) -> T {
        self.message
    }
}

impl<T> Deref for Pending<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.message
    }
}

impl<T> DerefMut for Pending<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.message
    }
}

/// The ordered queue of unacknowledged messages for one group.
#[derive(Debug)]
pub struct Window<T> {
    messages: VecDeque<Pending<T>>,
    /// The number of `messages` that are in flight.
    in_flight: usize,
}

impl<T> Default for Window<T> {
    fn default() -> Self {
        Self { messages: VecDeque::new(), in_flight: 0 }
    }
}

impl<T> Window<T> {
    pub fn len(&self) -> usize {
        self.messages.len()
    }

    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Returns the number of messages in flight.
    pub fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Returns true if any message is not in flight.
    pub fn has_unsent(&self) -> bool {
        self.in_flight < self.messages.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Pending<T>> {
        self.messages.iter()
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Pending<T>> {
        self.messages.iter_mut()
    }

    /// Appends a message. One that comes from another window keeps its delivery state.
    pub fn push_back(&mut self, message: Pending<T>) {
        self.in_flight += usize::from(message.in_flight);
        self.messages.push_back(message);
    }

    /// Inserts a new message that must be sent before all others.
    pub fn push_front(&mut self, message: T) {
        self.messages.push_front(Pending::new(message));
    }

    /// Marks the message at position `at` as in flight, and returns it.
    pub fn mark_sent(&mut self, at: usize) -> &mut T {
        let pending = &mut self.messages[at];
        self.in_flight += usize::from(!pending.in_flight);
        pending.in_flight = true;
        pending
    }

    /// Marks the message at position `at` as unsent, because the leader did not execute this attempt.
    pub fn mark_refused(&mut self, at: usize) {
        self.in_flight -= usize::from(std::mem::take(&mut self.messages[at].in_flight));
    }

    /// Marks the message at position `at`, if it is in flight, as unsent and in doubt: no reply will say
    /// whether this attempt was executed.
    pub fn mark_lost(&mut self, at: usize) {
        let pending = &mut self.messages[at];
        pending.in_doubt |= pending.in_flight;
        self.mark_refused(at);
    }

    /// Marks every message in flight as unsent, because the leader executed none of them.
    pub fn mark_all_refused(&mut self) {
        (0..self.len()).for_each(|at| self.mark_refused(at));
    }

    /// Marks every message in flight as unsent and in doubt, because their replies will not arrive.
    pub fn mark_all_lost(&mut self) {
        (0..self.len()).for_each(|at| self.mark_lost(at));
    }

    /// Removes and returns the message at position `at`.
    pub fn remove(&mut self, at: usize) -> Option<Pending<T>> {
        let pending = self.messages.remove(at)?;
        self.in_flight -= usize::from(pending.in_flight);
        Some(pending)
    }

    /// Drops the unsent messages for which `is_obsolete` returns true, and returns the sum of their `weight`.
    /// Messages in flight always stay, so that their replies can be matched.
    pub fn drop_unsent(&mut self, is_obsolete: impl Fn(&T) -> bool, weight: impl Fn(&T) -> usize) -> usize {
        let mut dropped = 0;
        self.messages.retain(|pending| {
            let keep = pending.in_flight || !is_obsolete(&pending.message);
            dropped += if keep { 0 } else { weight(&pending.message) };
            keep
        });
        dropped
    }

    /// Removes and returns all messages, in order.
    pub fn take_all(&mut self) -> VecDeque<Pending<T>> {
        std::mem::take(self).messages
    }
}

impl<T> Index<usize> for Window<T> {
    type Output = Pending<T>;

    fn index(&self, at: usize) -> &Pending<T> {
        &self.messages[at]
    }
}

impl<T> IndexMut<usize> for Window<T> {
    fn index_mut(&mut self, at: usize) -> &mut Pending<T> {
        &mut self.messages[at]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a window with the messages 1, 2 and 3, of which the first two are in flight.
    fn window() -> Window<usize> {
        let mut window = Window::default();
        (1..=3).for_each(|message| window.push_back(Pending::new(message)));
        window.mark_sent(0);
        window.mark_sent(1);
        window
    }

    #[test]
    fn a_lost_message_stays_in_doubt_when_its_next_attempt_is_refused() {
        let mut window = window();
        window.mark_refused(0);
        window.mark_all_lost();
        window.mark_sent(1);
        window.mark_all_refused();
        let states: Vec<_> = window.iter().map(|pending| (**pending, pending.may_have_arrived())).collect();
        assert_eq!((states, window.in_flight()), (vec![(1, false), (2, true), (3, false)], 0));
    }

    #[test]
    fn messages_in_flight_are_not_dropped() {
        let mut window = window();
        assert_eq!(window.drop_unsent(|_| true, |&message| message), 3);
        assert_eq!(window.remove(0).map(Pending::into_message), Some(1));
        assert_eq!((window.len(), window.in_flight(), window.has_unsent()), (1, 1, false));
    }
}
