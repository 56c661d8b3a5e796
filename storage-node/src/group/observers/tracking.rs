//! The keys that clients have read and may have cached (CLIENT TRACKING). They are kept in the leader's
//! memory for one leadership. The leader knows only the stream that each read came through; the proxy knows
//! the client.
//!
//! A key is added in the evaluation that reads it and removed in the one that changes it. The invalidation is
//! held with the entry of that change ([`Notifications`]), so a stream gets the read's reply first and the
//! invalidation after the change is committed. An evicted key is invalidated as if it had changed.

use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
    sync::Arc,
};

use bytes::Bytes;
use daemon::memory::{Holder, Purpose, Quota};
use datatypes::{database, key};
use smallvec::SmallVec;
use topology::{GroupId, namespace::name_of};

use super::{Changes, Notifications};
use crate::group::queues::ReplyQueue;

/// The most bytes of tracked keys per group. A full table evicts keys to make space for new ones.
const BYTES_MAX: usize = if cfg!(test) { 1 << 20 } else { 64 << 20 };
/// The estimated memory, in bytes, that a tracked key takes in addition to its name and its streams.
const KEY_OVERHEAD_BYTES: usize = 96;

type Streams = SmallVec<Arc<ReplyQueue>, 1>;

/// An invalidation that is to be sent to one stream.
pub struct Invalidation {
    stream: Arc<ReplyQueue>,
    /// The changed key and the client that is not to be notified; `None` invalidates all keys.
    key: Option<(Bytes, u64)>,
}

/// The table of tracked keys, with the streams through which each was read.
pub struct Tracking {
    keys: BTreeMap<Bytes, Streams>,
    memory: Holder,
    /// The key that was evicted last. Eviction continues after it in key order.
    evicted: Bytes,
}

impl Tracking {
    pub fn new(quota: &Quota) -> Self {
        let memory = quota.holder(Purpose::TrackedKeys, BYTES_MAX);
        Self { keys: BTreeMap::new(), memory, evicted: Bytes::new() }
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Records that `key` was read through `stream`. Invalidations of evicted keys are added to
    /// `invalidations`.
    pub fn track(&mut self, key: &[u8], stream: &Arc<ReplyQueue>, invalidations: &mut Vec<Invalidation>) {
        if let Some(streams) = self.keys.get_mut(key) {
            if !streams.iter().any(|known| Arc::ptr_eq(known, stream)) {
                let before = streams.len();
                streams.retain(|known| !known.is_closed());
                streams.push(stream.clone());
                self.memory.grow(weight(key, streams.len()));
                self.memory.shrink(weight(key, before));
            }
            return;
        }
        while !self.memory.fits(weight(key, 1)) && self.evict(invalidations) {}
        self.memory.grow(weight(key, 1));
        self.keys.insert(Bytes::copy_from_slice(key), Streams::from_iter([stream.clone()]));
    }

    /// Evicts and invalidates the next key in key order. Returns false if the table is empty.
    fn evict(&mut self, invalidations: &mut Vec<Invalidation>) -> bool {
        let after = (Excluded(self.evicted.clone()), Unbounded);
        let next = self.keys.range(after).next().or_else(|| self.keys.iter().next());
        let Some(key) = next.map(|(key, _)| key.clone()) else { return false };
        self.changed(&key, 0, invalidations);
        self.evicted = key;
        true
    }

    /// Removes a changed key from the table and creates an invalidation for each stream that has read it.
    pub fn changed(&mut self, key: &Bytes, writer: u64, invalidations: &mut Vec<Invalidation>) {
        let Some(streams) = self.keys.remove(key) else { return };
        self.memory.shrink(weight(key, streams.len()));
        invalidations.extend(
            streams.into_iter().map(|stream| Invalidation { stream, key: Some((key.clone(), writer)) }),
        );
    }

    /// Creates the invalidations for keys that the client `writer` (0 if none) has changed. If `broadcasts`
    /// is true, also records the keys for clients that track by prefix.
    pub fn invalidate(
        &mut self,
        changes: &Changes,
        writer: u64,
        broadcasts: bool,
        notifications: &mut Notifications,
    ) {
        if self.is_empty() && !broadcasts {
            return;
        }
        if changes.flushed {
            self.invalidate_all(&mut notifications.invalidations);
            notifications.changed.flushed |= broadcasts;
        }
        for key in changes.heads.iter().filter_map(changed_key) {
            self.changed(&key, writer, &mut notifications.invalidations);
            if broadcasts {
                notifications.changed.add(key, writer);
            }
        }
    }

    /// Clears the table and creates an invalidation of all keys for each stream in it.
    pub fn invalidate_all(&mut self, invalidations: &mut Vec<Invalidation>) {
        self.memory.set(0);
        let streams = distinct(std::mem::take(&mut self.keys).into_values().flatten());
        invalidations.extend(streams.into_iter().map(|stream| Invalidation { stream, key: None }));
    }
}

fn weight(key: &[u8], streams: usize) -> usize {
    key.len() + KEY_OVERHEAD_BYTES + streams * size_of::<Arc<ReplyQueue>>()
}

/// Returns the streams without duplicates, in the order of their first appearance.
fn distinct(streams: impl Iterator<Item = Arc<ReplyQueue>>) -> Streams {
    let mut distinct = Streams::new();
    for stream in streams {
        if !distinct.iter().any(|known| Arc::ptr_eq(known, &stream)) {
            distinct.push(stream);
        }
    }
    distinct
}

/// Queues each invalidation on its stream.
pub fn send_invalidations(group: GroupId, invalidations: Vec<Invalidation>) {
    for Invalidation { stream, key } in invalidations {
        match key {
            Some((key, writer)) => stream.invalidate_key(group, key, writer),
            None => stream.invalidate_group(group),
        }
    }
}

/// Invalidates all keys on the streams of these unsent invalidations. Used when the leader cannot know
/// whether their entries will be committed.
pub fn send_lost_invalidations(group: GroupId, invalidations: impl Iterator<Item = Invalidation>) {
    distinct(invalidations.map(|invalidation| invalidation.stream))
        .iter()
        .for_each(|stream| stream.invalidate_group(group));
}

/// Returns the user key of a head record, or the name of the namespace if the record belongs to a shard.
fn changed_key(head: &Bytes) -> Option<Bytes> {
    let at = key::parse_head(head)?;
    if !database::is_shards(at.db) {
        Some(key::user_key(head))
    } else {
        name_of(at.key).map(|name| head.slice_ref(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(stream: &ReplyQueue) -> Vec<(Bytes, u64)> {
        let changes = stream.take_changes();
        assert!(changes.iter().all(|changed| changed.group == 5 && !changed.everything));
        changes.into_iter().flat_map(|c| c.keys.into_iter().zip(c.writers)).collect()
    }

    fn changes(names: &[&[u8]]) -> Changes {
        Changes { heads: names.iter().map(|name| key::head(0, name)).collect(), ..Changes::default() }
    }

    #[test]
    fn each_stream_gets_one_invalidation_for_a_key_it_read() {
        let (mut tracking, mut notifications) = (Tracking::new(&Quota::default()), Notifications::default());
        let (one, two) = (Arc::<ReplyQueue>::default(), Arc::<ReplyQueue>::default());
        for stream in [&one, &one, &two] {
            tracking.track(b"a", stream, &mut notifications.invalidations);
        }
        tracking.track(b"b", &two, &mut notifications.invalidations);
        tracking.invalidate(&changes(&[b"a", b"c"]), 9, false, &mut notifications);
        tracking.invalidate(&changes(&[b"a"]), 0, false, &mut notifications);
        send_invalidations(GroupId(5), notifications.invalidations);
        assert_eq!(keys(&one), [(Bytes::from_static(b"a"), 9)]);
        assert_eq!(keys(&two), [(Bytes::from_static(b"a"), 9)]);
        assert!(!tracking.is_empty() && notifications.changed.is_empty());
    }

    #[test]
    fn a_flush_invalidates_all_keys_at_once() {
        let (mut tracking, mut notifications) = (Tracking::new(&Quota::default()), Notifications::default());
        let stream = Arc::<ReplyQueue>::default();
        tracking.track(b"a", &stream, &mut notifications.invalidations);
        tracking.track(b"b", &stream, &mut notifications.invalidations);
        tracking.invalidate(&Changes { flushed: true, ..Changes::default() }, 0, true, &mut notifications);
        assert!(tracking.is_empty() && tracking.memory.bytes() == 0 && notifications.changed.flushed);
        send_invalidations(GroupId(5), notifications.invalidations);
        assert_eq!(stream.take_changes().iter().filter(|changed| changed.everything).count(), 1);
    }

    #[test]
    fn memory_is_bounded_and_evicted_keys_are_invalidated() {
        let (mut tracking, mut invalidations) = (Tracking::new(&Quota::default()), Vec::new());
        let stream = Arc::<ReplyQueue>::default();
        let name = |n: u32| [&n.to_be_bytes()[..], &[b'x'; 1 << 14]].concat();
        for n in 0..100 {
            tracking.track(&name(n), &stream, &mut invalidations);
            assert!(tracking.memory.bytes() <= BYTES_MAX);
        }
        let left = tracking.keys.len();
        assert_eq!(invalidations.len() + left, 100);
        assert!(left > 60 && tracking.keys.contains_key(&name(99)[..]));
    }
}
