//! Active expiry: finds expired keys and hash fields through the expiry index and deletes them.

use std::ops::ControlFlow;

use bytes::Bytes;

use crate::derived::{self, Derived};
use crate::event::{self, Event};
use crate::key::{self, ExpiryKey};
use crate::kv::{Kv, StoreError};
use crate::layout::{self, WRITTEN_BYTES_MAX};
use crate::record::Record;
use crate::view::WriteView;

/// The number of bytes of long names and values whose reading costs as much as deleting one more key.
const BYTES_PER_KEY: usize = 4 << 10;

/// The time by which the index entry of a hidden or lent key is put off, in milliseconds.
const HIDDEN_DELAY_MS: u64 = 1000;

/// The result of one round of active expiry.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Round {
    /// The number of keys and hash fields that were deleted.
    pub expired: usize,
    /// The number of hash fields among them.
    pub fields: usize,
    /// True if the round stopped at its work limit, so more expired keys may remain.
    pub is_full: bool,
}

/// The cost of processing one entry of the expiry index.
struct Work {
    /// The number of keys and hash fields that were deleted.
    expired: usize,
    fields: usize,
    /// The number of bytes of names and values that were read.
    read: usize,
    /// The number of bytes of names and small hashes that were written.
    written: usize,
}

/// Deletes up to `limit` keys and hash fields that have expired at `now_ms`; fewer if names or values are
/// long.
pub fn active_expire(kv: &mut dyn WriteView, now_ms: u64, limit: usize) -> Result<Round, StoreError> {
    let mut round = Round::default();
    let mut work = 0;
    let mut written = 0;
    for entry in &expired_entries(kv, now_ms, limit)? {
        let done = expire(kv, entry, now_ms, limit - work)?;
        round.expired += done.expired;
        round.fields += done.fields;
        work += done.expired.max(1) + done.read / BYTES_PER_KEY;
        written += done.written;
        round.is_full = work >= limit || written >= WRITTEN_BYTES_MAX;
        if round.is_full {
            break;
        }
    }
    Ok(round)
}

/// Deletes the key with this head record if it has expired, or else its expired fields. Returns the earliest time at which
/// something of it will expire.
pub fn expire_key(kv: &mut dyn WriteView, head: &[u8], now_ms: u64) -> Result<Option<u64>, StoreError> {
    loop {
        let next =
            kv.get_outline(head)?.map(Record::decode).transpose()?.and_then(|record| record.next_expiry());
        let Some(when_ms) = next.filter(|&when_ms| when_ms <= now_ms) else { return Ok(next) };
        let entry = ExpiryKey { when_ms, db: key::place(head)[2], head: Bytes::copy_from_slice(head) };
        if expire(kv, &entry, now_ms, usize::MAX)?.expired == 0 {
            return Ok(next);
        }
    }
}

/// Returns the earliest time in the expiry index, or `None` if nothing is scheduled to expire.
pub fn next_expiry(kv: &mut dyn Kv) -> Result<Option<u64>, StoreError> {
    let mut next = None;
    let range = key::expiry_until(u64::MAX);
    kv.scan(&range.from, &range.to, &mut |stored, _| {
        next = key::parse_expiry(stored).map(|entry| entry.when_ms);
        ControlFlow::Break(())
    })?;
    Ok(next)
}

fn expired_entries(kv: &mut dyn Kv, now_ms: u64, limit: usize) -> Result<Vec<ExpiryKey>, StoreError> {
    let mut entries = Vec::new();
    let mut names = 0;
    if limit == 0 {
        return Ok(entries);
    }
    let range = key::expiry_until(now_ms);
    kv.scan(&range.from, &range.to, &mut |stored, _| {
        let entry = key::parse_expiry(stored);
        names += entry.as_ref().map_or(0, |entry| entry.head.len());
        entries.extend(entry);
        let is_enough = entries.len() >= limit || names >= WRITTEN_BYTES_MAX;
        if is_enough { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    Ok(entries)
}

/// Processes one expiry index entry: deletes the entry, and the expired key or hash fields that it points to.
fn expire(kv: &mut dyn WriteView, entry: &ExpiryKey, now_ms: u64, limit: usize) -> Result<Work, StoreError> {
    let stored = kv.get(&entry.head)?;
    let name = entry.head.len();
    let work =
        Work { expired: 0, fields: 0, read: name + stored.as_ref().map_or(0, Bytes::len), written: name };
    let stored = stored.map(Record::decode).transpose()?;
    kv.delete(key::expiry(entry.when_ms, &entry.head));
    let Some(record) = stored.filter(|record| record.next_expiry().is_some_and(|when| when <= entry.when_ms))
    else {
        return Ok(work);
    };
    if kv.is_withheld(&entry.head) {
        kv.put(key::expiry(now_ms + HIDDEN_DELAY_MS, &entry.head), Bytes::new());
        return Ok(work);
    }
    let old = Derived { indexed_ms: None, ..Derived::of(&record) };
    if !record.is_live(now_ms) {
        layout::drop_parts(kv, &entry.head, &record);
        derived::delete_head(kv, entry.head.clone(), old);
        notify(kv, entry, event::EXPIRED);
        return Ok(Work { expired: 1, ..work });
    }
    let fields = match kv.wants_fields() {
        true => layout::expired_names(kv, &record, &entry.head, now_ms, limit)?,
        false => Vec::new(),
    };
    let (left, removed, names) = layout::expire_fields(kv, &record, &entry.head, now_ms, limit)?;
    if let Some(at) = key::parse_head(&entry.head).filter(|_| removed > 0) {
        kv.notify_fields(at.db, at.key, event::HASH_EXPIRED, &mut fields.iter().map(|name| &name[..]));
    }
    let payload = left.as_ref().map_or(0, |record| record.payload.len());
    match left {
        None => {
            derived::delete_head(kv, entry.head.clone(), old);
            notify(kv, entry, event::DEL);
        }
        Some(record) => {
            derived::update(kv, &entry.head, Some(old), Some(Derived::of(&record)));
            kv.put(entry.head.clone(), record.encode());
        }
    }
    Ok(Work {
        expired: removed,
        fields: removed,
        read: work.read + names,
        written: work.written + names + payload,
    })
}

fn notify(kv: &mut dyn WriteView, entry: &ExpiryKey, event: Event) {
    if let Some(at) = key::parse_head(&entry.head) {
        kv.notify(at.db, at.key, event);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collection::ListpackLimits;
    use crate::keyspace::{Keyspace, Reader};
    use crate::mem::MemKv;
    use crate::record::Type;

    fn set(kv: &mut MemKv, key: &[u8], expiry_ms: Option<u64>) {
        let mut keyspace = Keyspace::new(kv, 0, 1000, 1);
        let entry = keyspace.entry(key).unwrap();
        keyspace.put_string(entry, b"v", expiry_ms);
    }

    #[test]
    fn active_expiry_deletes_only_expired_keys() {
        let mut kv = MemKv::default();
        set(&mut kv, b"stays", None);
        set(&mut kv, b"later", Some(3000));
        set(&mut kv, b"first", Some(1500));
        set(&mut kv, b"second", Some(2000));
        set(&mut kv, b"renewed", Some(1500));
        set(&mut kv, b"renewed", Some(4000));
        assert_eq!(kv.key_count(0), 5);
        assert_eq!(next_expiry(&mut kv).unwrap(), Some(1500));
        assert_eq!(active_expire(&mut kv, 2000, 1).unwrap().expired, 1);
        assert_eq!(active_expire(&mut kv, 2000, 10).unwrap().expired, 1);
        assert_eq!(active_expire(&mut kv, 2000, 10).unwrap().expired, 0);
        assert_eq!(kv.key_count(0), 3);
        for key in [b"stays" as &[u8], b"later", b"renewed"] {
            assert!(Reader::new(&mut kv, 0, 2000).lookup(key).unwrap().is_some());
        }
        assert_eq!(active_expire(&mut kv, 5000, 10).unwrap().expired, 2);
        assert_eq!((kv.len(), kv.key_count(0)), (1, 1));
        assert_eq!(next_expiry(&mut kv).unwrap(), None);
    }

    #[test]
    fn long_values_shorten_an_expiry_round() {
        let mut kv = MemKv::default();
        kv.format = Some(topology::Format(3));
        for n in 0..10 {
            let mut keyspace = Keyspace::new(&mut kv, 0, 1000, 1);
            let entry = keyspace.entry(&[n]).unwrap();
            keyspace.put_string(entry, &[0; 10 * BYTES_PER_KEY], Some(2000));
        }
        let rounds: Vec<usize> = (0..4).map(|_| active_expire(&mut kv, 2000, 40).unwrap().expired).collect();
        assert_eq!(rounds, [4, 4, 2, 0]);
    }

    /// Returns a name so long that four such names fill the write limit of one expiry round.
    fn long_name(n: u8) -> Vec<u8> {
        [vec![b'x'; WRITTEN_BYTES_MAX / 4], vec![n]].concat()
    }

    /// Runs four rounds of active expiry. Returns for each how much it deleted and whether it hit its limit.
    fn rounds(kv: &mut MemKv) -> Vec<(usize, bool)> {
        let round = |_| active_expire(kv, 2000, usize::MAX).unwrap();
        (0..4).map(round).map(|round| (round.expired, round.is_full)).collect()
    }

    #[test]
    fn long_key_names_shorten_an_expiry_round() {
        let mut kv = MemKv::default();
        (0..10).for_each(|n| set(&mut kv, &long_name(n), Some(2000)));
        assert_eq!(rounds(&mut kv), [(4, true), (4, true), (2, false), (0, false)]);
        assert!(kv.is_empty());
    }

    #[test]
    fn long_field_names_shorten_an_expiry_round() {
        let mut kv = MemKv::default();
        let mut keyspace = Keyspace::new(&mut kv, 0, 1000, 1);
        let entry = keyspace.entry(b"k").unwrap();
        let limits = ListpackLimits { entries: 1, value_bytes: 1 };
        let mut edit = keyspace.edit(entry, Type::Hash, limits).unwrap();
        edit.put(b"stays", b"v").unwrap();
        for n in 0..10 {
            edit.put_expiring(&long_name(n), b"v", Some(2000)).unwrap();
        }
        edit.save();
        assert_eq!(rounds(&mut kv), [(4, true), (4, true), (2, false), (0, false)]);
        assert_eq!(kv.len(), 2, "the head record and a field");
    }

    #[test]
    fn a_key_expires_exactly_at_its_expiry_time() {
        let mut kv = MemKv::default();
        set(&mut kv, b"k", Some(2000));
        assert!(Reader::new(&mut kv, 0, 1999).lookup(b"k").unwrap().is_some());
        assert!(Reader::new(&mut kv, 0, 2000).lookup(b"k").unwrap().is_none());
    }

    #[test]
    fn an_overwritten_expired_key_is_counted_once() {
        let mut kv = MemKv::default();
        set(&mut kv, b"k", Some(2000));
        let mut keyspace = Keyspace::new(&mut kv, 0, 3000, 1);
        let entry = keyspace.entry(b"k").unwrap();
        assert!(entry.live().is_none());
        keyspace.put_string(entry, b"new", None);
        assert_eq!((kv.len(), kv.key_count(0)), (1, 1));
    }
}
