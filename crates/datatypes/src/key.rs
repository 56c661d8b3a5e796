//! The layout of keys in a group's key-value store.
//!
//! ```text
//! head record    slot:u16be  db:u8  01  user-key            slot < 16384
//! parts          slot:u16be  db:u8  10  collection-id:u64be  part     of a large collection
//! system record  FF  kind:u8  …                              see `System`
//! ```
//!
//! Each slot is one contiguous range of keys. So are the head records of one database in a slot, and the
//! parts of one large collection. Parts are stored under a collection id and not under the user key, so that
//! RENAME moves only the head record; see [`crate::layout`] and [`crate::displaced`].

use bytes::Bytes;
use smallvec::SmallVec;
use topology::{SLOT_COUNT, Slot, SlotSet, slot_of};

/// A buffer for a store key that stays on the stack if the key is short. Used for lookups.
pub type KeyBuf = SmallVec<u8, 96>;

const KIND_HEAD: u8 = 0x01;
const KIND_PART: u8 = 0x10;
const HEAD_PREFIX: usize = 4;
/// The length in bytes of the key prefix that all parts of one collection share.
pub const PART_PREFIX: usize = HEAD_PREFIX + 8;
const EXPIRY_MARK: [u8; 2] = System::Expiry.prefix();
const EXPIRY_PREFIX: usize = 2 + 8 + 3;

/// The kinds of records that belong to no slot. The number is the second byte of their keys, and is never reused.
/// The layout of each value stands beside its codec in the storage node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum System {
    /// `FF 01`: the last applied log entry, and the group's metadata as of that entry.
    Applied = 1,
    /// `FF 02 session:u64be`: the last batch and the unacknowledged replies of a proxy's session, until it is idle.
    Session = 2,
    /// `FF 03 when_ms:u64be slot:u16be db:u8 user-key`: a key or hash field that expires. Has no value.
    Expiry = 3,
    /// `FF 04 …`: the script cache.
    Script = 4,
    /// `FF 05 …`: the function libraries and their version.
    Libraries = 5,
    /// `FF 06 …`: the pages of the key counts per slot.
    SlotCounts = 6,
    /// `FF 07`: the marker of the last restore.
    Restore = 7,
    /// `FF 08 …`: the pages of the sizes of slots.
    SlotSizes = 8,
    /// `FF 09 prefix-of-parts`: the store key of the head record of [displaced](crate::displaced) parts.
    Displaced = 9,
    /// `FF 0A`: the group's part in its latest move of slots.
    Move = 10,
    /// `FF 0B`: a record of formats before 11, which nothing reads.
    Obsolete = 11,
    /// `FF 0C`: the last check in which the replicas were compared.
    Check = 12,
    /// `FF 0D`: the [numbers](crate::DatabaseMap) under which the databases are stored.
    Databases = 13,
    /// `FF 0E`: the store key at which the [conversion](crate::conversion) of older values continues.
    Conversion = 14,
    /// `FF 0F name`: a key that the group has lent to another.
    Loan = 15,
    /// `FF 10 number:u64be`: the changes to borrowed keys that their lender has not confirmed.
    Return = 16,
    /// `FF 11 …`: the head and the records of the journal.
    Journal = 17,
    /// `FF 12 …`: the marker of a live import, and the clusters in other regions.
    Import = 18,
    /// `FF 13`: the facts about the cluster that a leader needs.
    Facts = 19,
    /// `FF 14 …`: the bookings and verdicts of bundles.
    Bundle = 20,
    /// `FF 15`: the definitions and aliases of the search indexes.
    Catalog = 21,
    /// `FF 16 index:u32be …`: the records of one search index.
    Index = 22,
    /// `FF 17 …`: the keys and slots that have yet to be indexed.
    Backlog = 23,
    /// `FF 18 job:u64be …`: the staged values, stored changes and long reply of a command that runs as a job.
    Job = 24,
}

impl System {
    /// The first byte of all system keys, which sorts them after all slots.
    pub const MARK: u8 = 0xFF;

    pub const fn prefix(self) -> [u8; 2] {
        [Self::MARK, self as u8]
    }

    /// Returns the key that consists of the prefix and one more byte.
    pub const fn key(self, last: u8) -> [u8; 3] {
        [Self::MARK, self as u8, last]
    }

    pub const fn range(self) -> Range<2> {
        Range { from: self.prefix(), to: [Self::MARK, self as u8 + 1] }
    }
}

/// A half-open range of store keys: `from <= key < to`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Range<const N: usize> {
    pub from: [u8; N],
    pub to: [u8; N],
}

/// The store keys of all parts of one large value.
pub type Parts = Range<PART_PREFIX>;

/// Returns the store key of the head record of `key` in a stack buffer, for a lookup.
#[inline]
pub fn head_buf(db: u8, key: &[u8]) -> KeyBuf {
    let mut buf = KeyBuf::with_capacity(HEAD_PREFIX + key.len());
    buf.extend_from_slice_copy(&head_prefix(slot_of(key).number(), db));
    buf.extend_from_slice_copy(key);
    buf
}

/// Returns the store key of the head record of `key` in a heap buffer, for a write.
#[inline]
pub fn head(db: u8, key: &[u8]) -> Bytes {
    let mut buf = Vec::with_capacity(HEAD_PREFIX + key.len());
    buf.extend_from_slice(&head_prefix(slot_of(key).number(), db));
    buf.extend_from_slice(key);
    Bytes::from(buf)
}

fn head_prefix(slot: u16, db: u8) -> [u8; HEAD_PREFIX] {
    let [high, low] = slot.to_be_bytes();
    [high, low, db, KIND_HEAD]
}

/// Returns the range of store keys that contains all head records of `db` in `slot`.
pub fn heads_of_slot(slot: Slot, db: u8) -> Range<HEAD_PREFIX> {
    let from = head_prefix(slot.number(), db);
    let mut to = from;
    to[3] += 1;
    Range { from, to }
}

/// Returns the range of store keys that contains all head records and parts of `db` in `slot`.
pub fn database_in_slot(slot: Slot, db: u8) -> Range<4> {
    let [high, low] = slot.number().to_be_bytes();
    Range { from: [high, low, db, 0x00], to: [high, low, db, 0xFF] }
}

/// Returns the range of store keys that contains the slots `first..end` of all databases.
pub fn slots(first: u16, end: u16) -> Range<2> {
    Range { from: first.to_be_bytes(), to: end.to_be_bytes() }
}

/// Returns the ranges of store keys that contain `set` in all databases, in ascending order.
pub fn slot_set(set: &SlotSet) -> impl Iterator<Item = Range<2>> {
    set.ranges().iter().map(|&(first, last)| slots(first, last + 1))
}

/// Returns the range of store keys that contains all slots of all databases.
pub fn all_slots() -> Range<2> {
    slots(0, SLOT_COUNT)
}

/// The decoded store key of a head record: slot, database and user key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeadKey<'a> {
    pub slot: Slot,
    pub db: u8,
    pub key: &'a [u8],
}

/// Decodes the store key of a head record. Returns `None` for any other store key.
#[inline]
pub fn parse_head(stored: &[u8]) -> Option<HeadKey<'_>> {
    let (prefix, key) = stored.split_at_checked(HEAD_PREFIX)?;
    let slot = Slot::new(u16::from_be_bytes([prefix[0], prefix[1]]))?;
    (prefix[3] == KIND_HEAD).then_some(HeadKey { slot, db: prefix[2], key })
}

/// Returns true if a deleted range that starts at `from` can contain head records, which means that it comes
/// from a flush and not from deleting the parts of a collection.
pub fn spans_heads(from: &[u8]) -> bool {
    from.first().is_some_and(|&first| first != EXPIRY_MARK[0])
        && from.get(HEAD_PREFIX - 1).is_none_or(|&kind| kind <= KIND_HEAD)
}

/// Returns the user key contained in the store key of a head record.
pub fn user_key(head: &Bytes) -> Bytes {
    head.slice(HEAD_PREFIX..)
}

/// Returns the slot encoded in the store key of a head record.
#[inline]
pub fn slot_of_head(head: &[u8]) -> Slot {
    Slot::new(u16::from_be_bytes([head[0], head[1]])).expect("the key of a head record begins with its slot")
}

/// Returns the slot of a head record or part, or `None` for a store key outside the slots.
#[inline]
pub fn slot_of_stored(stored: &[u8]) -> Option<Slot> {
    Slot::new(u16::from_be_bytes(*stored.first_chunk()?))
}

/// The first bytes of a store key, which encode the slot and the database.
pub type Place = [u8; HEAD_PREFIX - 1];

/// Returns the place of a head record or part.
pub fn place(stored: &[u8]) -> Place {
    [stored[0], stored[1], stored[2]]
}

/// Returns the store key of a head record or part with its database number replaced by `db`.
pub fn in_database(stored: &[u8], db: u8) -> Bytes {
    let mut moved = stored.to_vec();
    if let Some(at) = moved.get_mut(2) {
        *at = db;
    }
    Bytes::from(moved)
}

/// Returns the range of store keys that contains all parts of collection `id` in the slot and database of
/// `head`, which is a store key or a [`Place`].
pub fn parts(head: &[u8], id: u64) -> Parts {
    let mut from = [0; PART_PREFIX];
    from[..HEAD_PREFIX - 1].copy_from_slice(&place(head));
    from[HEAD_PREFIX - 1] = KIND_PART;
    from[HEAD_PREFIX..].copy_from_slice(&id.to_be_bytes());
    let mut to = from;
    match id.checked_add(1) {
        Some(next) => to[HEAD_PREFIX..].copy_from_slice(&next.to_be_bytes()),
        None => {
            to[HEAD_PREFIX - 1] += 1;
            to[HEAD_PREFIX..].fill(0);
        }
    }
    Range { from, to }
}

/// The decoded store key of a part of a large collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartKey<'a> {
    pub slot: Slot,
    pub db: u8,
    pub id: u64,
    /// The key suffix that identifies the part within its collection.
    pub part: &'a [u8],
}

/// Decodes the store key of a part of a large collection. Returns `None` for any other store key.
pub fn parse_part(stored: &[u8]) -> Option<PartKey<'_>> {
    let (prefix, part) = stored.split_first_chunk::<PART_PREFIX>()?;
    let slot = Slot::new(u16::from_be_bytes([prefix[0], prefix[1]]))?;
    let id = u64::from_be_bytes(*prefix.last_chunk()?);
    (prefix[3] == KIND_PART).then_some(PartKey { slot, db: prefix[2], id, part })
}

/// Returns the id of the collection whose parts contain all keys `from <= key < to`, if there is one.
pub fn collection_of_range(from: &[u8], to: &[u8]) -> Option<u64> {
    parse_part(from).map(|part| part.id).filter(|&id| to <= &parts(from, id).to[..])
}

/// Returns the key of the expiry index entry at `when_ms` for the head record stored under `head`. See
/// [`crate::Record::next_expiry`].
pub fn expiry(when_ms: u64, head: &[u8]) -> Bytes {
    let mut buf = Vec::with_capacity(EXPIRY_PREFIX + head.len() - HEAD_PREFIX);
    buf.extend_from_slice(&EXPIRY_MARK);
    buf.extend_from_slice(&when_ms.to_be_bytes());
    buf.extend_from_slice(&head[..3]);
    buf.extend_from_slice(&head[HEAD_PREFIX..]);
    Bytes::from(buf)
}

/// Returns the key range of the expiry index entries whose time is at or before `now_ms`.
pub fn expiry_until(now_ms: u64) -> Range<10> {
    let bound = |ms: u64| {
        let mut key = [0; 10];
        key[..2].copy_from_slice(&EXPIRY_MARK);
        key[2..].copy_from_slice(&ms.to_be_bytes());
        key
    };
    Range { from: bound(0), to: bound(now_ms.saturating_add(1)) }
}

/// Returns the key range of the entire expiry index.
pub fn expiry_all() -> Range<2> {
    System::Expiry.range()
}

/// Returns the slot and database of the key that an expiry index entry points to.
pub fn expiry_place(stored: &[u8]) -> Option<(Slot, u8)> {
    let &[high, low, db] = stored.get(EXPIRY_PREFIX - 3..EXPIRY_PREFIX)? else { return None };
    Some((Slot::new(u16::from_be_bytes([high, low]))?, db))
}

/// A decoded entry of the expiry index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpiryKey {
    pub when_ms: u64,
    pub db: u8,
    /// The store key of the head record that this index entry points to.
    pub head: Bytes,
}

/// Decodes the key of an expiry index entry. Returns `None` for any other store key.
pub fn parse_expiry(stored: &[u8]) -> Option<ExpiryKey> {
    let (prefix, key) = stored.split_at_checked(EXPIRY_PREFIX)?;
    let when = prefix[2..10].try_into().ok().filter(|_| prefix[..2] == EXPIRY_MARK)?;
    let mut head = Vec::with_capacity(HEAD_PREFIX + key.len());
    head.extend_from_slice(&prefix[10..13]);
    head.push(KIND_HEAD);
    head.extend_from_slice(key);
    Some(ExpiryKey { when_ms: u64::from_be_bytes(when), db: prefix[12], head: Bytes::from(head) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn heads_survive_the_round_trip(db in any::<u8>(), key in any::<Vec<u8>>()) {
            let stored = head(db, &key);
            prop_assert_eq!(&stored[..], &head_buf(db, &key)[..]);
            prop_assert_eq!(parse_head(&stored), Some(HeadKey { slot: slot_of(&key), db, key: &key }));
            let range = heads_of_slot(slot_of(&key), db);
            prop_assert!((&range.from[..]..&range.to[..]).contains(&&stored[..]));
            let all = all_slots();
            prop_assert!((&all.from[..]..&all.to[..]).contains(&&stored[..]));
        }

        #[test]
        fn expiry_entries_survive_the_round_trip(when_ms in any::<u64>(), db in any::<u8>(), key in any::<Vec<u8>>()) {
            let head = head(db, &key);
            let stored = expiry(when_ms, &head);
            prop_assert_eq!(parse_expiry(&stored), Some(ExpiryKey { when_ms, db, head }));
            let all = expiry_all();
            prop_assert!((&all.from[..]..&all.to[..]).contains(&&stored[..]));
        }

        #[test]
        fn parts_lie_in_the_range_of_their_collection(
            db in any::<u8>(), key in any::<Vec<u8>>(), id in prop_oneof![any::<u64>(), Just(u64::MAX)], part in any::<Vec<u8>>(),
        ) {
            let range = parts(&head(db, &key), id);
            let stored = [&range.from[..], &part].concat();
            prop_assert_eq!(parse_part(&stored), Some(PartKey { slot: slot_of(&key), db, id, part: &part }));
            prop_assert!((&range.from[..]..&range.to[..]).contains(&&stored[..]));
            let database = database_in_slot(slot_of(&key), db);
            prop_assert!((&database.from[..]..&database.to[..]).contains(&&stored[..]));
            prop_assert_eq!(parse_head(&stored), None);
        }

        #[test]
        fn foreign_keys_never_panic(stored in any::<Vec<u8>>()) {
            let _ = (parse_head(&stored), parse_expiry(&stored), parse_part(&stored));
        }
    }
}
