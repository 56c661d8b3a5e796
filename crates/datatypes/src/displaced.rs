//! The list of displaced values, whose parts lie in another slot or database than their head record (ADR 55).
//!
//! RENAME and MOVE leave the parts of a large value where they are. Whatever deletes or moves whole slots or
//! databases finds the affected values here. Invariant: a head record has a [place](crate::Record::place) if and only if
//! the list has its parts.
//!
//! ```text
//! FF 09  slot:u16be db:u8 10 id:u64be  →  store key of the head record
//! ```

use std::ops::ControlFlow;

use bytes::Bytes;

use crate::key::{self, Parts, System};
use crate::kv::{Kv, KvMut, StoreError};

/// One displaced value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Displaced {
    pub parts: Parts,
    /// The store key of the head record.
    pub head: Bytes,
}

impl Displaced {
    /// Decodes a pair of the list.
    pub fn parse(stored: &[u8], head: &[u8]) -> Option<Self> {
        let prefix = stored.strip_prefix(&System::Displaced.prefix())?;
        let id = key::parse_part(prefix).filter(|part| part.part.is_empty())?.id;
        key::parse_head(head)
            .map(|_| Self { parts: key::parts(prefix, id), head: Bytes::copy_from_slice(head) })
    }

    /// Returns the store key of the value's pair in the list.
    pub fn key(&self) -> Bytes {
        key_of(&self.parts)
    }
}

pub(crate) fn key_of(parts: &Parts) -> Bytes {
    [&System::Displaced.prefix()[..], &parts.from].concat().into()
}

/// Returns all displaced values, in the order of their parts.
pub fn all(kv: &mut dyn Kv) -> Result<Vec<Displaced>, StoreError> {
    let range = System::Displaced.range();
    let mut all = Vec::new();
    kv.scan(&range.from, &range.to, &mut |stored, head| {
        all.push(Displaced::parse(stored, head));
        ControlFlow::Continue(())
    })?;
    all.into_iter().collect::<Option<_>>().ok_or(StoreError::Corrupt("list of renamed values"))
}

/// Returns the ranges that are left of `from <= key < to` without the parts of the values `kept`, which are in
/// order.
pub(crate) fn around<'a>(
    from: &'a [u8],
    to: &'a [u8],
    kept: &'a [Displaced],
) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
    let before = |end: &[u8]| kept.partition_point(|value| &value.parts.from[..] < end);
    let inside = &kept[before(from)..before(to)];
    let starts = [from].into_iter().chain(inside.iter().map(|value| &value.parts.to[..]));
    starts
        .zip(inside.iter().map(|value| &value.parts.from[..]).chain([to]))
        .filter(|(start, end)| start < end)
}

/// Deletes `from <= key < to`, except for the parts of the values `kept`.
pub(crate) fn delete_around(kv: &mut dyn KvMut, from: &[u8], to: &[u8], kept: &[Displaced]) {
    for (start, end) in around(from, to, kept) {
        kv.delete_range(Bytes::copy_from_slice(start), Bytes::copy_from_slice(end));
    }
}
