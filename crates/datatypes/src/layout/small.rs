//! Reads and edits the payload of a small collection, which stores its elements back to back.

use std::cmp::Ordering;

use bytes::Bytes;
use topology::{Feature, Format};

use super::field_expiry::NEVER;
use crate::kv::StoreError;
use crate::record::{Record, corrupt};
use crate::varint;

const FORM_PLAIN: u8 = 0;
/// The payload format of a set whose members are all integers, stored in ascending order.
const FORM_INTEGERS: u8 = 1;
/// The payload format of a hash whose fields may have expiry times; see [`super::field_expiry`].
const FORM_EXPIRING: u8 = 2;
/// The flag in the format byte of a collection that has had an element too long for Redis's compact encodings.
const LONG: u8 = 0x80;
/// The most bytes of a small collection with that flag.
const LONG_BYTES_MAX: usize = 8 << 10;
/// The header size of a small hash with field expiry: the format byte and the earliest expiry time.
const EXPIRING_HEADER: usize = 1 + 8;

/// The spare buffer capacity, in bytes, reserved for an edit: enough for a short element, or for the lengths
/// and expiry time of any element.
const SPARE_BYTES: usize = 32;

/// An element of a small collection, with its start and end offsets in the payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Located<'a> {
    pub name: &'a [u8],
    pub value: &'a [u8],
    pub expiry_ms: Option<u64>,
    pub start: usize,
    pub end: usize,
}

/// A cursor over the elements in the payload of a small collection.
#[derive(Debug, Clone, Copy)]
pub struct Cursor<'a> {
    payload: &'a [u8],
    /// The part of the payload that has not been read yet.
    rest: &'a [u8],
}

impl<'a> Cursor<'a> {
    pub fn new(payload: &'a [u8]) -> Result<Self, StoreError> {
        match form(payload) {
            Some(FORM_PLAIN | FORM_INTEGERS) => Ok(Self { payload, rest: &payload[1..] }),
            Some(FORM_EXPIRING) if payload.len() >= EXPIRING_HEADER => {
                Ok(Self { payload, rest: &payload[EXPIRING_HEADER..] })
            }
            _ => Err(corrupt()),
        }
    }

    #[inline(always)]
    pub fn next(&mut self) -> Result<Option<Located<'a>>, StoreError> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let start = self.at();
        let name = self.bytes()?;
        let value = self.bytes()?;
        let expiry_ms =
            if is_expiring(self.payload) { Some(self.number()?).filter(|&ms| ms > 0) } else { None };
        Ok(Some(Located { name, value, expiry_ms, start, end: self.at() }))
    }

    pub fn find(mut self, name: &[u8]) -> Result<Option<Located<'a>>, StoreError> {
        while let Some(found) = self.next()? {
            // Similar names mostly differ in their last bytes, which are compared without a call.
            if found.name.last() == name.last() && found.name == name {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    pub fn count(mut self) -> Result<u64, StoreError> {
        let mut count = 0;
        while self.next()?.is_some() {
            count += 1;
        }
        Ok(count)
    }

    fn at(&self) -> usize {
        self.payload.len() - self.rest.len()
    }

    #[inline(always)]
    fn bytes(&mut self) -> Result<&'a [u8], StoreError> {
        let len = self.length()?;
        let (bytes, rest) = self.rest.split_at_checked(len).ok_or_else(corrupt)?;
        self.rest = rest;
        Ok(bytes)
    }

    #[inline(always)]
    fn length(&mut self) -> Result<usize, StoreError> {
        u32::try_from(self.number()?).map(|length| length as usize).map_err(|_| corrupt())
    }

    #[inline(always)]
    fn number(&mut self) -> Result<u64, StoreError> {
        varint::take(&mut self.rest).ok_or_else(corrupt)
    }
}

/// An editable copy of the payload of a small collection.
#[derive(Debug, Clone)]
pub struct Small {
    payload: Vec<u8>,
    len: u64,
}

impl Small {
    /// The most elements of a small collection that has had a long one.
    pub const LONG_ELEMENTS_MAX: u64 = 128;

    pub fn new() -> Self {
        Self::of_form(FORM_PLAIN)
    }

    /// Creates an empty set that uses the integer encoding until a non-integer member is added.
    pub fn new_intset() -> Self {
        Self::of_form(FORM_INTEGERS)
    }

    fn of_form(form: u8) -> Self {
        let mut payload = Vec::with_capacity(2 * SPARE_BYTES);
        payload.push(form);
        Self { payload, len: 0 }
    }

    /// Returns the earliest time at which a field of this hash may expire.
    pub fn next_expiry(&self) -> Option<u64> {
        next_expiry(&self.payload)
    }

    pub fn is_intset(&self) -> bool {
        is_intset(&self.payload)
    }

    pub fn convert_to_listpack(&mut self) {
        self.payload[0] = FORM_PLAIN | self.payload[0] & LONG;
    }

    /// Prepares for an element of `bytes` that is too long for Redis's compact encodings. Returns false if the collection must
    /// become large instead.
    pub fn admit_long(&mut self, bytes: usize, format: Format) -> bool {
        if self.is_intset() {
            self.convert_to_listpack();
        }
        self.payload[0] |= LONG;
        bytes <= LONG_BYTES_MAX && format.allows(Feature::LongElements)
    }

    pub fn has_long(&self) -> bool {
        has_long(&self.payload)
    }

    /// Returns true if the collection has long elements, and too much for its head record.
    pub fn is_overfull(&self) -> bool {
        self.has_long() && (self.payload.len() > LONG_BYTES_MAX || self.len > Self::LONG_ELEMENTS_MAX)
    }

    pub fn decode(payload: &[u8]) -> Result<Self, StoreError> {
        let len = Cursor::new(payload)?.count()?;
        let mut copy = Vec::with_capacity(payload.len() + SPARE_BYTES);
        copy.extend_from_slice(payload);
        Ok(Self { payload: copy, len })
    }

    pub fn into_payload(self) -> Bytes {
        self.payload.into()
    }

    pub fn len(&self) -> u64 {
        self.len
    }

    pub fn cursor(&self) -> Cursor<'_> {
        let header = if is_expiring(&self.payload) { EXPIRING_HEADER } else { 1 };
        Cursor { payload: &self.payload, rest: &self.payload[header..] }
    }

    /// Replaces an element in place or appends it, with an optional expiry time. Returns true if the element
    /// is new.
    pub fn put(&mut self, name: &[u8], value: &[u8], expiry_ms: Option<u64>) -> Result<bool, StoreError> {
        if let Some(when) = expiry_ms {
            self.make_expiring()?;
            self.set_next_expiry(next_expiry(&self.payload).map_or(when, |next| next.min(when)));
        }
        let expiry_ms = is_expiring(&self.payload).then(|| expiry_ms.unwrap_or(0));
        match self.cursor().find(name)?.map(|found| found.start..found.end) {
            Some(range) => {
                let mut element = Vec::with_capacity(name.len() + value.len() + SPARE_BYTES);
                put_element(&mut element, name, value, expiry_ms);
                self.payload = [&self.payload[..range.start], &element, &self.payload[range.end..]].concat();
                Ok(false)
            }
            None => {
                put_element(&mut self.payload, name, value, expiry_ms);
                self.len += 1;
                Ok(true)
            }
        }
    }

    /// Deletes the fields that have expired at `now_ms` and returns their number.
    pub fn remove_expired(&mut self, now_ms: u64) -> Result<usize, StoreError> {
        let mut kept = Vec::new();
        let mut next = NEVER;
        let mut removed = 0;
        let mut cursor = self.cursor();
        while let Some(found) = cursor.next()? {
            if found.expiry_ms.is_some_and(|when| when <= now_ms) {
                removed += 1;
                continue;
            }
            next = next.min(found.expiry_ms.unwrap_or(NEVER));
            kept.extend_from_slice(&self.payload[found.start..found.end]);
        }
        if is_expiring(&self.payload) {
            self.payload.truncate(EXPIRING_HEADER);
            self.payload.extend(kept);
            self.set_next_expiry(next);
        }
        self.len -= removed;
        Ok(removed as usize)
    }

    /// Converts the payload to the format in which every element has an expiry time.
    fn make_expiring(&mut self) -> Result<(), StoreError> {
        if is_expiring(&self.payload) {
            return Ok(());
        }
        let mut payload = vec![FORM_EXPIRING | self.payload[0] & LONG];
        payload.extend(NEVER.to_be_bytes());
        let mut cursor = self.cursor();
        while let Some(found) = cursor.next()? {
            payload.extend_from_slice(&self.payload[found.start..found.end]);
            varint::put(&mut payload, 0);
        }
        self.payload = payload;
        Ok(())
    }

    fn set_next_expiry(&mut self, when_ms: u64) {
        self.payload[1..EXPIRING_HEADER].copy_from_slice(&when_ms.to_be_bytes());
    }

    /// Merges integers in their canonical decimal form into an integer set. Returns the number of new ones.
    pub fn put_integers(&mut self, names: &mut [&[u8]]) -> Result<usize, StoreError> {
        names.sort_unstable_by(|a, b| compare_integers(a, b));
        let mut merged = Vec::with_capacity(self.payload.len() + SPARE_BYTES);
        let (mut copied, mut added) = (0, 0);
        let mut cursor = self.cursor();
        let mut next = cursor.next()?;
        for name in names.chunk_by(PartialEq::eq).map(|repeats| repeats[0]) {
            while next.is_some_and(|other| compare_integers(other.name, name).is_lt()) {
                next = cursor.next()?;
            }
            if next.is_none_or(|other| other.name != name) {
                let at = next.map_or(self.payload.len(), |other| other.start);
                merged.extend_from_slice(&self.payload[std::mem::replace(&mut copied, at)..at]);
                put_element(&mut merged, name, b"", None);
                added += 1;
            }
        }
        merged.extend_from_slice(&self.payload[copied..]);
        (self.payload, self.len) = (merged, self.len + added as u64);
        Ok(added)
    }

    /// Inserts a new element in sorted position: before the first element for which `is_before` returns
    /// false.
    pub fn insert(
        &mut self,
        name: &[u8],
        value: &[u8],
        is_before: impl Fn(&Located<'_>) -> Result<bool, StoreError>,
    ) -> Result<(), StoreError> {
        let end = self.payload.len();
        let mut at = end;
        let mut cursor = self.cursor();
        while let Some(found) = cursor.next()? {
            if !is_before(&found)? {
                at = found.start;
                break;
            }
        }
        put_element(&mut self.payload, name, value, None);
        let added = self.payload.len() - end;
        self.payload[at..].rotate_right(added);
        self.len += 1;
        Ok(())
    }

    /// Deletes the element `name`. Returns true if the element existed.
    pub fn remove(&mut self, name: &[u8]) -> Result<bool, StoreError> {
        let Some(range) = self.cursor().find(name)?.map(|found| found.start..found.end) else {
            return Ok(false);
        };
        self.payload.drain(range);
        self.len -= 1;
        Ok(true)
    }
}

/// Compares two integers by their canonical decimal forms.
#[inline]
fn compare_integers(a: &[u8], b: &[u8]) -> Ordering {
    let magnitudes = || a.len().cmp(&b.len()).then_with(|| a.iter().cmp(b));
    match (a.starts_with(b"-"), b.starts_with(b"-")) {
        (false, false) => magnitudes(),
        (true, true) => magnitudes().reverse(),
        (is_a_negative, is_b_negative) => is_b_negative.cmp(&is_a_negative),
    }
}

#[inline]
fn form(payload: &[u8]) -> Option<u8> {
    payload.first().map(|first| first & !LONG)
}

/// Returns true if a small collection has had an element that is too long for Redis's compact encodings.
pub fn has_long(payload: &[u8]) -> bool {
    payload.first().is_some_and(|first| first & LONG != 0)
}

impl Record {
    /// Returns true if Redis would keep this hash, set or sorted set as a listpack or an intset.
    pub(crate) fn is_compact(&self) -> bool {
        !self.large && !has_long(&self.payload)
    }
}

/// Returns true if the payload of a small set uses the integer encoding.
pub fn is_intset(payload: &[u8]) -> bool {
    payload.first() == Some(&FORM_INTEGERS)
}

/// Returns true if the payload of a small hash uses the format with field expiry times.
pub fn is_expiring(payload: &[u8]) -> bool {
    form(payload) == Some(FORM_EXPIRING)
}

/// Returns the earliest time at which a field in the payload of a small hash may expire.
pub fn next_expiry(payload: &[u8]) -> Option<u64> {
    let stored = payload.get(1..).and_then(<[u8]>::first_chunk).filter(|_| is_expiring(payload))?;
    Some(u64::from_be_bytes(*stored))
}

/// Reduces the payload of a hash with expiring fields to one empty field, which lives as long as the last of them.
pub(super) fn outline_of_expiring(payload: &[u8]) -> Result<Bytes, StoreError> {
    let mut outline = payload.get(..EXPIRING_HEADER).ok_or_else(corrupt)?.to_vec();
    let mut cursor = Cursor::new(payload)?;
    let mut last_ms: Option<u64> = None;
    while let Some(found) = cursor.next()? {
        last_ms = last_ms.max(Some(found.expiry_ms.unwrap_or(NEVER)));
    }
    let last_ms = last_ms.ok_or_else(corrupt)?;
    put_element(&mut outline, b"", b"", Some(if last_ms == NEVER { 0 } else { last_ms }));
    Ok(outline.into())
}

/// Appends an encoded element. `expiry_ms` must be `Some` exactly if the payload's format has expiry times.
fn put_element(out: &mut Vec<u8>, name: &[u8], value: &[u8], expiry_ms: Option<u64>) {
    varint::put_bytes(out, name);
    varint::put_bytes(out, value);
    if let Some(expiry_ms) = expiry_ms {
        varint::put(out, expiry_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outline_keeps_the_first_and_the_last_expiry_of_the_fields() {
        for last_ms in [Some(9), None] {
            let mut hash = Small::new();
            for (name, expiry_ms) in [(b"a", Some(5)), (b"b", last_ms), (b"c", Some(7))] {
                hash.put(name, b"value", expiry_ms).unwrap();
            }
            let outline = outline_of_expiring(&hash.into_payload()).unwrap();
            let field = Cursor::new(&outline).unwrap().next().unwrap().unwrap();
            assert_eq!(
                (next_expiry(&outline), field.expiry_ms, field.end),
                (Some(5), last_ms, outline.len())
            );
        }
    }
}
