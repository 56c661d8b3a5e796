//! The changes that commands make to borrowed keys: in the home's memory, and as a return carries them.
//!
//! ```text
//! changes := flushed:varint  len:varint (db:u8 db:u8)*  n:varint n × (len:varint from  len:varint to)  record*
//! record  := len:varint key  ( 00 | 01 len:varint value | 02 number:varint len:varint value )
//! ```
//!
//! Databases have the numbers that clients selected when the keys were lent, and `flushed` has a bit for each. The lender
//! flushes, deletes the ranges, writes the records, and then swaps. It derives its counts and indexes from the head records. One
//! record may be the catalog of the search indexes, which it adopts last. A key that an index covers has the number that the home
//! would have given its document, so that matches which rank equally keep the order of their writes.

use bytes::Bytes;
use commands::wire::{Malformed, put_bytes, put_varint, take_bytes, take_varint};
use datatypes::{DatabaseMap, WideChange, database::DATABASES_MAX, key, varint};

use crate::group::store::memory::{Hidden, Key, Layer, Value};

/// The changes to the keys of one lender.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ReturnedChanges {
    pub flushed: u64,
    pub ranges: Vec<(Bytes, Bytes)>,
    pub records: Vec<ReturnedRecord>,
    pub swaps: Vec<(u8, u8)>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct ReturnedRecord {
    pub name: Bytes,
    pub value: Option<Bytes>,
    /// The number for a new document of the key. A deletion has none.
    pub number: Option<u64>,
}

impl ReturnedChanges {
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        varint::put(&mut out, self.flushed);
        put_bytes(&mut out, &Vec::from_iter(self.swaps.iter().flat_map(|&(a, b)| [a, b])));
        put_varint(&mut out, self.ranges.len());
        self.ranges.iter().flat_map(|(from, to)| [from, to]).for_each(|bound| put_bytes(&mut out, bound));
        for ReturnedRecord { name, value, number } in &self.records {
            put_bytes(&mut out, name);
            out.push(u8::from(value.is_some()) + u8::from(number.is_some()));
            number.iter().for_each(|&number| varint::put(&mut out, number));
            value.iter().for_each(|value| put_bytes(&mut out, value));
        }
        out.into()
    }

    pub fn decode(encoded: &[u8]) -> Result<Self, Malformed> {
        let rest = &mut { encoded };
        let mut changes = Self::take_beginning(rest)?;
        while !rest.is_empty() {
            changes.records.push(take_record(rest)?.into());
        }
        Ok(changes)
    }

    /// Decodes all that precedes the records.
    fn take_beginning(rest: &mut &[u8]) -> Result<Self, Malformed> {
        let take = |rest: &mut &[u8]| take_bytes(rest).map(Bytes::copy_from_slice);
        let mut changes = Self { flushed: varint::take(rest).ok_or(Malformed)?, ..Self::default() };
        changes.swaps = take_bytes(rest)?.as_chunks().0.iter().map(|&[a, b]| (a, b)).collect();
        for _ in 0..take_varint(rest)? {
            changes.ranges.push((take(rest)?, take(rest)?));
        }
        let is_valid = changes.swaps.iter().all(|&(a, b)| a.max(b) < DATABASES_MAX);
        is_valid.then_some(changes).ok_or(Malformed)
    }
}

/// The name, the value and the number of an encoded record.
type Fields<'a> = (&'a [u8], Option<&'a [u8]>, Option<u64>);

fn take_record<'a>(rest: &mut &'a [u8]) -> Result<Fields<'a>, Malformed> {
    let name = take_bytes(rest)?;
    let kind = take_varint(rest)?;
    let number = if kind == 2 { Some(varint::take(rest).ok_or(Malformed)?) } else { None };
    Ok((name, if kind == 0 { None } else { Some(take_bytes(rest)?) }, number))
}

impl From<Fields<'_>> for ReturnedRecord {
    fn from((name, value, number): Fields<'_>) -> Self {
        Self { name: Bytes::copy_from_slice(name), value: value.map(Bytes::copy_from_slice), number }
    }
}

/// The changes of a long return that its lender has yet to write. The deleted ranges come first, and the head records last, so that
/// the indexes are updated from whole values.
#[derive(Clone)]
pub struct Slices {
    ranges: Vec<(Bytes, Bytes)>,
    /// The encoded records that are yet to be searched for parts, and for head records.
    left: [Bytes; 2],
}

impl Slices {
    /// Returns `None` unless the changes exceed one of the two limits, and no change concerns whole databases.
    pub fn of(encoded: &Bytes, records_max: usize, bytes_max: usize) -> Option<Self> {
        let rest = &mut &encoded[..];
        let ReturnedChanges { flushed, ranges, swaps, .. } = ReturnedChanges::take_beginning(rest).ok()?;
        let records = encoded.slice_ref(rest);
        let is_long = records.len() > bytes_max || (0..=records_max).all(|_| take_record(rest).is_ok());
        (is_long && flushed == 0 && swaps.is_empty())
            .then(|| Self { ranges, left: [records.clone(), records] })
    }

    pub fn is_empty(&self) -> bool {
        self.left.iter().all(Bytes::is_empty)
    }

    /// Returns the next changes, which end at the first of the two limits.
    pub fn take(&mut self, records_max: usize, bytes_max: usize) -> Result<ReturnedChanges, Malformed> {
        let mut changes =
            ReturnedChanges { ranges: std::mem::take(&mut self.ranges), ..ReturnedChanges::default() };
        let mut bytes = 0;
        for (left, takes_parts) in self.left.iter_mut().zip([true, false]) {
            let rest = &mut &left[..];
            while !rest.is_empty() && changes.records.len() < records_max && bytes < bytes_max {
                let record @ (name, value, _) = take_record(rest)?;
                if key::parse_part(name).is_some() == takes_parts {
                    bytes += name.len() + value.map_or(0, <[u8]>::len);
                    changes.records.push(record.into());
                }
            }
            *left = left.slice_ref(rest);
        }
        Ok(changes)
    }
}

/// Returns the bit of a database, and of its shards, in a set of flushed ones.
pub fn bit_of(db: u8) -> u64 {
    1 << (db % DATABASES_MAX)
}

/// The changes to all borrowed keys that belong to the pending entry.
#[derive(Default)]
pub struct Written {
    /// The head records and parts, each with the number of its write.
    pub layer: Layer<u64>,
    /// The numbers for the documents of the head records that an index covers.
    pub numbers: hashbrown::HashMap<Bytes, u64>,
    pub flushed: u64,
    pub swaps: Vec<(u8, u8)>,
    /// The new catalog of the search indexes.
    pub catalog: Option<Bytes>,
    /// The encoded numbers that the databases had before `swaps`.
    databases: Vec<u8>,
    writes: u64,
}

/// The record by which one change is rolled back.
pub enum Undo {
    Point(Key, Option<(Value, u64)>),
    Range(Bytes, Bytes, Hidden<u64>),
    /// A flush, a swap or a new catalog, with the state from before.
    Wide {
        flushed: u64,
        swaps: usize,
        databases: Vec<u8>,
        catalog: Option<Bytes>,
    },
}

impl Undo {
    /// Returns true if the record restores one of the writes from the number `from` on.
    pub fn restores_from(&self, from: u64) -> bool {
        matches!(self, Self::Point(_, Some((_, number))) if *number >= from)
    }
}

impl Written {
    pub fn is_empty(&self) -> bool {
        self.layer.is_empty() && !self.is_wide()
    }

    /// Returns true if a database was flushed or swapped, or the catalog has changed.
    pub fn is_wide(&self) -> bool {
        self.flushed != 0 || !self.swaps.is_empty() || self.catalog.is_some()
    }

    /// Returns the number of the next write.
    pub fn writes(&self) -> u64 {
        self.writes
    }

    /// Returns an upper estimate of the bytes that the changes add to the entry.
    pub fn bytes(&self) -> usize {
        if self.layer.is_empty() { 0 } else { self.layer.bytes() }
    }

    pub fn databases(&self) -> DatabaseMap<'_> {
        DatabaseMap(&self.databases)
    }

    pub fn set(&mut self, key: &[u8], value: Option<Bytes>) -> Undo {
        self.writes += 1;
        Undo::Point(key.into(), self.layer.set(key, value.into(), self.writes - 1))
    }

    pub fn delete_range(&mut self, from: Bytes, to: Bytes) -> Undo {
        let hidden = self.layer.clear_range(from.clone(), to.clone(), self.writes);
        Undo::Range(from, to, hidden)
    }

    /// Records a change of all groups. After a flush, the caller must delete the records that were written to its databases.
    pub fn change(&mut self, change: WideChange) -> Undo {
        let undo = Undo::Wide {
            flushed: self.flushed,
            swaps: self.swaps.len(),
            databases: self.databases.clone(),
            catalog: self.catalog.clone(),
        };
        match change {
            WideChange::FlushAll => self.flushed = u64::MAX,
            WideChange::Flush(db) => self.flushed |= bit_of(self.databases().stored(db)),
            WideChange::Catalog(record) => self.catalog = Some(record),
            WideChange::Swap(a, b) => {
                self.databases = self.databases().swapped(a, b);
                self.swaps.push((a, b));
            }
        }
        undo
    }

    pub fn roll_back(&mut self, undo: Undo) {
        match undo {
            Undo::Point(key, previous) => self.layer.restore(&key, previous),
            Undo::Range(from, to, hidden) => self.layer.restore_range(&from, &to, hidden),
            Undo::Wide { flushed, swaps, databases, catalog } => {
                (self.flushed, self.databases, self.catalog) = (flushed, databases, catalog);
                self.swaps.truncate(swaps);
            }
        }
        if self.layer.is_empty() {
            // A layer does not take removed points out of its size.
            (self.layer, self.numbers) = Default::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use test_kit::fuzzer::{Fuzzer, concat, part};

    use super::*;

    #[test]
    fn slices_have_the_ranges_first_and_the_head_records_last() {
        let head = key::head(0, b"k");
        let part = |at: u8| Bytes::from([&key::parts(&head, 7).from[..], &[at]].concat());
        let record = |name| ReturnedRecord { name, value: Some("v".into()), number: None };
        let records = [head.clone(), part(1), part(2), part(3)].map(record).into();
        let changes =
            ReturnedChanges { ranges: vec![(part(0), part(9))], records, ..ReturnedChanges::default() };
        assert!(Slices::of(&changes.encode(), 4, usize::MAX).is_none());
        let mut slices = Slices::of(&changes.encode(), 3, usize::MAX).unwrap();
        let mut take = || {
            let slice = slices.take(2, 100).unwrap();
            (slice.ranges.len(), Vec::from_iter(slice.records.into_iter().map(|record| record.name)))
        };
        assert_eq!([take(), take()], [(1, vec![part(1), part(2)]), (0, vec![part(3), head.clone()])]);
        assert!(slices.take(2, 100).unwrap().records.is_empty() && slices.is_empty());
        assert!(Slices::of(&ReturnedChanges { flushed: 1, ..changes }.encode(), 3, usize::MAX).is_none());
    }

    #[test]
    fn fuzz_changes() {
        let record = |value: Option<&'static str>, number| ReturnedRecord {
            name: "k".into(),
            value: value.map(Bytes::from),
            number,
        };
        let changes = ReturnedChanges {
            flushed: 5,
            ranges: vec![("a".into(), "b".into())],
            records: vec![record(Some(""), None), record(None, None), record(Some("v"), Some(300))],
            swaps: vec![(0, 3)],
        };
        assert_eq!(ReturnedChanges::decode(&changes.encode()).as_ref(), Ok(&changes));
        let samples = vec![vec![part('r', changes.encode())]];
        Fuzzer { samples, dictionary: &[b"\0", b"\xFF\xFF\xFF\xFF\x07"], cases: 3000, bytes_max: 200 }.run(
            |parts| {
                let decoded = ReturnedChanges::decode(&concat(parts));
                decoded.iter().for_each(|changes| {
                    assert_eq!(ReturnedChanges::decode(&changes.encode()).as_ref(), Ok(changes))
                });
                decoded.is_ok()
            },
        );
    }
}
