//! Delivers the messages of scripts and transactions in the order of their ordinals (ADR 42). This module is pure: it has no I/O,
//! and gets the time as a parameter.
//!
//! Messages from another group's leader arrive through any proxies, so in any order, twice or not at all.
//! Invariant: the numbers of a sequence's delivered messages ascend. A message that comes too late is
//! dropped.

use std::{collections::BTreeMap, time::Duration};

use daemon::memory::{Holder, Purpose, Quota};
use proto::v1::{Ordinal, Publication};
use tokio::time::Instant;
use topology::GroupId;

/// The time that messages wait for a missing one before them, which may have been lost with its proxy.
const GAP_WAIT: Duration = Duration::from_secs(2);
/// The time for which a new leader holds messages back, so that proxies can subscribe there first.
const OPENING_WAIT: Duration = Duration::from_millis(500);
/// The most bytes of waiting messages. Those that do not fit are delivered without further waiting.
const WAITING_BYTES_MAX: usize = 32 << 20;
/// The number of sequences from which the idle ones are forgotten. Each leadership begins new sequences.
const SEQUENCES_MAX: usize = 4096;
/// The time without a message after which a sequence is idle.
const IDLE_AFTER: Duration = Duration::from_secs(60);

/// The callback that delivers a message to the subscribers of a group.
pub type Deliver<'a> = dyn FnMut(GroupId, Ordinal, Publication) + 'a;

/// The messages that wait for earlier ones, and the progress of each sequence.
pub struct Sequencer {
    /// The sequences, by the group of their channels and their id.
    sequences: BTreeMap<(GroupId, u64), Sequence>,
    /// The time until which each group's messages are held back.
    opens_at: BTreeMap<GroupId, Instant>,
    /// The memory of the waiting messages.
    memory: Holder,
}

struct Sequence {
    /// The number of the last delivered message.
    delivered: u64,
    /// The waiting messages, by number.
    waiting: BTreeMap<u64, Publication>,
    /// The time of the last delivery, or at which the first waiting message arrived if that is later.
    moved_at: Instant,
}

impl Sequencer {
    pub fn new(quota: &Quota) -> Self {
        let memory = quota.holder(Purpose::Events, WAITING_BYTES_MAX);
        Self { sequences: BTreeMap::new(), opens_at: BTreeMap::new(), memory }
    }

    /// Notes that this node has begun to lead `group`.
    pub fn open(&mut self, group: GroupId, now: Instant) {
        self.opens_at.insert(group, now + OPENING_WAIT);
    }

    pub fn has_waiting(&self) -> bool {
        self.memory.bytes() > 0
    }

    /// Accepts a message for a channel of `group`, and delivers the messages that are next.
    pub fn accept(
        &mut self,
        group: GroupId,
        ordinal: Ordinal,
        message: Publication,
        now: Instant,
        deliver: &mut Deliver<'_>,
    ) {
        let key = (group, ordinal.sequence);
        if self.sequences.len() >= SEQUENCES_MAX && !self.sequences.contains_key(&key) {
            self.sequences.retain(|_, known| !known.waiting.is_empty() || now - known.moved_at < IDLE_AFTER);
        }
        let new = || Sequence { delivered: 0, waiting: BTreeMap::new(), moved_at: now };
        let sequence = self.sequences.entry(key).or_insert_with(new);
        if ordinal.number <= sequence.delivered || sequence.waiting.contains_key(&ordinal.number) {
            return;
        }
        if sequence.waiting.is_empty() {
            sequence.moved_at = now;
        }
        self.memory.grow(memory_bytes(&message));
        sequence.waiting.insert(ordinal.number, message);
        self.advance(key, now, deliver);
    }

    /// Delivers the messages that have waited long enough.
    pub fn tick(&mut self, now: Instant, deliver: &mut Deliver<'_>) {
        let waiting = self.sequences.iter().filter(|(_, sequence)| !sequence.waiting.is_empty());
        for key in waiting.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.advance(key, now, deliver);
        }
    }

    fn advance(&mut self, (group, id): (GroupId, u64), now: Instant, deliver: &mut Deliver<'_>) {
        let Some(sequence) = self.sequences.get_mut(&(group, id)) else { return };
        let is_open = self.opens_at.get(&group).is_none_or(|&at| now >= at);
        // Skip all gaps at once: a proxy that dies may take many messages with it.
        let skips_gaps = now - sequence.moved_at >= GAP_WAIT;
        while let Some(first) = sequence.waiting.first_entry() {
            let is_due = is_open && (skips_gaps || *first.key() - 1 == sequence.delivered);
            if !is_due && self.memory.fits(0) {
                return;
            }
            let (number, message) = first.remove_entry();
            (sequence.delivered, sequence.moved_at) = (number, now);
            self.memory.shrink(memory_bytes(&message));
            deliver(group, Ordinal { sequence: id, number }, message);
        }
    }
}

/// Returns the approximate memory size of a waiting message, in bytes.
fn memory_bytes(message: &Publication) -> usize {
    size_of::<Publication>() + message.channel.len() + message.payload.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(7);

    /// Passes messages of `bytes` bytes with these numbers to `sequencer`, ticks, and returns the delivered numbers.
    fn delivered(
        sequencer: &mut Sequencer,
        sequence: u64,
        numbers: &[u64],
        bytes: usize,
        now: Instant,
    ) -> Vec<u64> {
        let mut delivered = Vec::new();
        let mut deliver = |_: GroupId, ordinal: Ordinal, _: Publication| delivered.push(ordinal.number);
        for &number in numbers {
            let message = Publication { payload: vec![0; bytes].into(), ..Publication::default() };
            sequencer.accept(GROUP, Ordinal { sequence, number }, message, now, &mut deliver);
        }
        sequencer.tick(now, &mut deliver);
        delivered
    }

    #[test]
    fn messages_are_delivered_once_and_in_order() {
        let (sequencer, now) = (&mut Sequencer::new(&Quota::default()), Instant::now());
        assert_eq!(delivered(sequencer, 1, &[3, 1, 3, 0], 1, now), [1]);
        assert_eq!(delivered(sequencer, 2, &[1], 1, now), [1], "another leader's messages do not wait");
        assert_eq!(delivered(sequencer, 1, &[2, 1, 4], 1, now), [2, 3, 4]);
        assert!(!sequencer.has_waiting());
    }

    #[test]
    fn a_missing_message_is_skipped_after_a_while_and_dropped_if_it_comes() {
        let (sequencer, now) = (&mut Sequencer::new(&Quota::default()), Instant::now());
        assert_eq!(delivered(sequencer, 1, &[1], 1, now), [1]);
        let later = now + IDLE_AFTER;
        assert!(delivered(sequencer, 1, &[3, 5], 1, later).is_empty(), "the wait begins with the gap");
        assert_eq!(delivered(sequencer, 1, &[], 1, later + GAP_WAIT), [3, 5]);
        assert_eq!(delivered(sequencer, 1, &[2, 4, 6], 1, later + GAP_WAIT), [6]);
    }

    #[test]
    fn a_new_leader_waits_for_subscriptions_but_keeps_little() {
        let (sequencer, now) = (&mut Sequencer::new(&Quota::default()), Instant::now());
        sequencer.open(GROUP, now);
        assert_eq!(delivered(sequencer, 1, &[1, 2], WAITING_BYTES_MAX / 2, now), [1]);
        assert_eq!(delivered(sequencer, 1, &[], 1, now + OPENING_WAIT), [2]);
    }
}
