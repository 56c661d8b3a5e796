//! The keys that clients have read and may have cached (CLIENT TRACKING). They are kept in the leader's
//! memory for one leadership. The leader knows only the stream that each read came through; the proxy knows
//! the client.
//!
//! A key is added in the evaluation that reads it and removed in the one that changes it. The invalidation is
//! held with the entry of that change ([`Written`]), so a stream gets the read's reply first and the
//! invalidation after the change is committed. An evicted key is invalidated as if it had changed.

use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
    sync::Arc,
};

use bytes::Bytes;
use datatypes::{key, kv::SHARDS};
use smallvec::SmallVec;
use topology::namespace::name_of;

use super::{
    inbox::ReplyQueue,
    view::{Changes, Written},
};

/// The most bytes of tracked keys per group. Beyond that, keys are evicted to make space for new ones.
const BYTES_MAX: usize = if cfg!(test) { 1 << 20 } else { 64 << 20 };
/// The estimated memory, in bytes, that a tracked key takes in addition to its name and its streams.
const KEY_OVERHEAD_BYTES: usize = 96;

type Streams = SmallVec<[Arc<ReplyQueue>; 1]>;

/// An invalidation that is to be sent to one stream.
pub struct Told {
    stream: Arc<ReplyQueue>,
    /// The changed key and the client that is not to be notified; `None` invalidates all keys.
    key: Option<(Bytes, u64)>,
}

/// The table of tracked keys, with the streams through which each was read.
#[derive(Default)]
pub struct Tracking {
    keys: BTreeMap<Bytes, Streams>,
    bytes: usize,
    /// The key that was evicted last. Eviction continues after it in key order.
    evicted: Bytes,
}

impl Tracking {
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Records that `key` was read through `stream`. Invalidations of evicted keys are added to `told`.
    pub fn remember(&mut self, key: &[u8], stream: &Arc<ReplyQueue>, told: &mut Vec<Told>) {
        if let Some(streams) = self.keys.get_mut(key) {
            if !streams.iter().any(|known| Arc::ptr_eq(known, stream)) {
                let before = streams.len();
                streams.retain(|known| !known.is_closed());
                streams.push(stream.clone());
                self.bytes = self.bytes + weight(key, streams.len()) - weight(key, before);
            }
            return;
        }
        self.bytes += weight(key, 1);
        while self.bytes > BYTES_MAX && self.evict(told) {}
        self.keys.insert(Bytes::copy_from_slice(key), Streams::from_iter([stream.clone()]));
    }

    /// Evicts and invalidates the next key in key order. Returns false if the table is empty.
    fn evict(&mut self, told: &mut Vec<Told>) -> bool {
        let after = (Excluded(self.evicted.clone()), Unbounded);
        let next = self.keys.range(after).next().or_else(|| self.keys.iter().next());
        let Some(key) = next.map(|(key, _)| key.clone()) else { return false };
        self.changed(&key, 0, told);
        self.evicted = key;
        true
    }

    /// Removes a changed key from the table and creates an invalidation for each stream that has read it.
    fn changed(&mut self, key: &Bytes, writer: u64, told: &mut Vec<Told>) {
        let Some(streams) = self.keys.remove(key) else { return };
        self.bytes -= weight(key, streams.len());
        told.extend(streams.into_iter().map(|stream| Told { stream, key: Some((key.clone(), writer)) }));
    }

    /// Clears the table and creates an invalidation of all keys for each stream in it.
    pub fn forget_all(&mut self, told: &mut Vec<Told>) {
        let streams = distinct(std::mem::take(self).keys.into_values().flatten());
        told.extend(streams.into_iter().map(|stream| Told { stream, key: None }));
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
pub fn tell(group: u64, told: Vec<Told>) {
    for Told { stream, key } in told {
        match key {
            Some((key, writer)) => stream.tell_changed(group, key, writer),
            None => stream.tell_everything(group),
        }
    }
}

/// Invalidates all keys on the streams of these unsent invalidations. Used when the leader cannot know
/// whether their entries will be committed.
pub fn tell_lost(group: u64, told: impl Iterator<Item = Told>) {
    distinct(told.map(|told| told.stream)).iter().for_each(|stream| stream.tell_everything(group));
}

/// Adds the invalidations for keys changed by the client `writer` (0 if none) to their entry. If `broadcasts`
/// is true, also records the keys for clients that track by prefix.
pub fn note(
    tracking: &mut Tracking,
    written: &mut Written,
    changes: &Changes,
    writer: u64,
    broadcasts: bool,
) {
    if tracking.is_empty() && !broadcasts {
        return;
    }
    if changes.flushed {
        tracking.forget_all(&mut written.told);
        written.changed.flushed |= broadcasts;
    }
    for key in changes.heads.iter().filter_map(changed_key) {
        tracking.changed(&key, writer, &mut written.told);
        if broadcasts {
            written.changed.add(key, writer);
        }
    }
}

/// Returns the user key of a head record, or the name of the namespace if the record belongs to a shard.
fn changed_key(head: &Bytes) -> Option<Bytes> {
    let at = key::parse_head(head)?;
    if at.db & SHARDS == 0 {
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
    fn each_stream_is_told_once_and_only_of_what_it_read() {
        let (mut tracking, mut written) = (Tracking::default(), Written::default());
        let (one, two) = (Arc::<ReplyQueue>::default(), Arc::<ReplyQueue>::default());
        for stream in [&one, &one, &two] {
            tracking.remember(b"a", stream, &mut written.told);
        }
        tracking.remember(b"b", &two, &mut written.told);
        note(&mut tracking, &mut written, &changes(&[b"a", b"c"]), 9, false);
        note(&mut tracking, &mut written, &changes(&[b"a"]), 0, false);
        tell(5, written.told);
        assert_eq!(keys(&one), [(Bytes::from_static(b"a"), 9)]);
        assert_eq!(keys(&two), [(Bytes::from_static(b"a"), 9)]);
        assert!(!tracking.is_empty() && written.changed.is_empty());
    }

    #[test]
    fn what_is_lost_or_flushed_is_told_as_a_whole() {
        let (mut tracking, mut written) = (Tracking::default(), Written::default());
        let stream = Arc::<ReplyQueue>::default();
        tracking.remember(b"a", &stream, &mut written.told);
        tracking.remember(b"b", &stream, &mut written.told);
        note(&mut tracking, &mut written, &Changes { flushed: true, ..Changes::default() }, 0, true);
        assert!(tracking.is_empty() && tracking.bytes == 0 && written.changed.flushed);
        tell(5, written.told);
        assert_eq!(stream.take_changes().iter().filter(|changed| changed.everything).count(), 1);
    }

    #[test]
    fn memory_is_bounded_and_who_makes_room_is_told() {
        let (mut tracking, mut told) = (Tracking::default(), Vec::new());
        let stream = Arc::<ReplyQueue>::default();
        let name = |n: u32| [&n.to_be_bytes()[..], &[b'x'; 1 << 14]].concat();
        for n in 0..100 {
            tracking.remember(&name(n), &stream, &mut told);
            assert!(tracking.bytes <= BYTES_MAX);
        }
        let left = tracking.keys.len();
        assert_eq!(told.len() + left, 100);
        assert!(left > 60 && tracking.keys.contains_key(&name(99)[..]));
    }
}
