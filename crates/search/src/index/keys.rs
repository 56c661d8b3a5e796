//! The store keys of an index's records.
//!
//! ```text
//! FF 16 index:u32be 00                              → the totals
//! FF 16 index:u32be 01 slot:u16be key               → doc, and 01 if the document is indexed or else 00
//! FF 16 index:u32be 02 doc                          → the document
//! FF 16 index:u32be 03 list:u16be value 00 doc      → a posting; that of a term has the bits of its fields, little-endian
//! FF 16 index:u32be 04 field:u16be doc              → the vectors
//! FF 16 index:u32be 05 field:u16be …                → the partitions of the vectors, whose ids are doc ordinal:u16be
//! doc := number:u64be slot:u16be
//! ```

use std::borrow::Cow;

pub use datatypes::number::sortable;
use datatypes::{Slot, System};

use crate::codec::wire;

/// The lists that belong to no single field: the terms of all TEXT fields, the expiry times, and the numbers of missing fields.
pub const TERMS: u16 = u16::MAX;
pub const EXPIRIES: u16 = u16::MAX - 1;
pub const MISSING: u16 = u16::MAX - 2;

/// The most bytes of a tag or term that a posting has.
const POSTED_BYTES_MAX: usize = 256;

/// The id of a document. Numbers ascend with the time at which keys were first indexed, and so break ties.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct DocumentId {
    pub number: u64,
    pub slot: Slot,
}

wire!(DocumentId { number, slot });

impl DocumentId {
    pub const BYTES: usize = 10;

    pub fn encode(self) -> [u8; Self::BYTES] {
        let mut encoded = [0; Self::BYTES];
        encoded[..8].copy_from_slice(&self.number.to_be_bytes());
        encoded[8..].copy_from_slice(&self.slot.number().to_be_bytes());
        encoded
    }

    /// Decodes the id with which a store key or value ends, and returns what precedes it.
    pub fn split_off(bytes: &[u8]) -> Option<(&[u8], Self)> {
        let (rest, slot) = bytes.split_last_chunk()?;
        let (rest, number) = rest.split_last_chunk()?;
        Some((
            rest,
            Self { number: u64::from_be_bytes(*number), slot: Slot::new(u16::from_be_bytes(*slot))? },
        ))
    }
}

/// Returns the form in which a tag or term stands in a posting: cut off, and without the byte that ends it there.
pub fn posted(value: &[u8]) -> Cow<'_, [u8]> {
    let start = &value[..value.len().min(POSTED_BYTES_MAX)];
    if start.contains(&0) { start.iter().map(|byte| *byte.max(&1)).collect() } else { start.into() }
}

/// Returns true if only this value has this posted form.
pub fn is_unambiguous(value: &[u8]) -> bool {
    value.len() < POSTED_BYTES_MAX && value.iter().all(|byte| *byte > 1)
}

/// The maker of the store keys of the index with this id.
#[derive(Clone, Copy)]
pub struct Keys(pub u32);

impl Keys {
    fn key(self, kind: u8, parts: &[&[u8]]) -> Vec<u8> {
        let mut key = Vec::with_capacity(7 + parts.iter().map(|part| part.len()).sum::<usize>());
        key.extend(System::Index.prefix());
        key.extend(self.0.to_be_bytes());
        key.push(kind);
        parts.iter().for_each(|part| key.extend(*part));
        key
    }

    /// Returns the bounds of all records.
    pub fn all(self) -> [Vec<u8>; 2] {
        [self.totals(), self.key(u8::MAX, &[])]
    }

    pub fn totals(self) -> Vec<u8> {
        self.key(0, &[])
    }

    /// Returns the key of the record that gives the id of a key's document. With an empty `key`, it begins the slot.
    pub fn id_of(self, slot: u16, key: &[u8]) -> Vec<u8> {
        self.key(1, &[&slot.to_be_bytes(), key])
    }

    pub fn document(self, id: DocumentId) -> Vec<u8> {
        self.key(2, &[&id.encode()])
    }

    /// Returns the start of all postings whose values begin with `start`.
    pub fn postings(self, list: u16, start: &[u8]) -> Vec<u8> {
        self.key(3, &[&list.to_be_bytes(), start])
    }

    pub fn posting(self, list: u16, value: &[u8], id: DocumentId) -> Vec<u8> {
        self.key(3, &[&list.to_be_bytes(), value, &[0], &id.encode()])
    }

    /// Returns the start of the vectors of a field.
    pub fn all_vectors(self, field: u16) -> Vec<u8> {
        self.key(4, &[&field.to_be_bytes()])
    }

    pub fn vectors(self, field: u16, id: DocumentId) -> Vec<u8> {
        self.key(4, &[&field.to_be_bytes(), &id.encode()])
    }

    /// Returns the start of the partitions of a field.
    pub fn partitions(self, field: u16) -> Vec<u8> {
        self.key(5, &[&field.to_be_bytes()])
    }
}

/// Returns the value and the document of a posting.
pub fn parse_posting(stored: &[u8]) -> Option<(&[u8], DocumentId)> {
    let (rest, id) = DocumentId::split_off(stored.get(9..)?)?;
    Some((rest.strip_suffix(&[0])?, id))
}

/// Returns the first key after all that begin with `prefix`, which must have a byte below FF.
pub fn after(prefix: &[u8]) -> Vec<u8> {
    let last =
        prefix.iter().rposition(|byte| *byte < u8::MAX).expect("the prefix has the kind of its record");
    [&prefix[..last], &[prefix[last] + 1]].concat()
}

/// Returns true if a store key is that of a posting, which only scans read.
#[inline]
pub fn is_posting(stored: &[u8]) -> bool {
    stored.starts_with(&System::Index.prefix()) && stored.get(6) == Some(&3)
}
