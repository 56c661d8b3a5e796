//! Encodes and decodes head records. A head record is the value stored for a Redis key: type, expiry and
//! payload.
//!
//! ```text
//! record  := tag  [expiry_ms:u64be if tag & 80]  [slot:u16be db:u8 if displaced]  payload
//! tag     := bits 0–3 type, bits 4–5 form of a short string or 3 if displaced, bit 6 large, bit 7 has expiry
//! payload := a string's bytes, a document's text, or an entire small collection
//!          | if tag & 40: id:u64be  and the type-specific metadata of a large value
//! ```
//!
//! The parts of a large value are stored under its id. [`crate::layout`] describes the payloads of
//! small and large collections.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::key::{self, Parts, Place};
use crate::kv::StoreError;

/// The Redis data type of a value. Its number is stored in the head record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Type {
    String = 1,
    List = 2,
    Set = 3,
    SortedSet = 4,
    Hash = 5,
    Stream = 6,
    Json = 7,
    Array = 8,
    Bloom = 9,
    VectorSet = 10,
}

impl Type {
    pub const ALL: [Self; 10] = [
        Self::String,
        Self::List,
        Self::Set,
        Self::SortedSet,
        Self::Hash,
        Self::Stream,
        Self::Json,
        Self::Array,
        Self::Bloom,
        Self::VectorSet,
    ];

    /// Returns the name of the type as the TYPE command replies it.
    pub fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::Hash => "hash",
            Self::Stream => "stream",
            Self::Json => "ReJSON-RL",
            Self::Array => "array",
            Self::Bloom => "MBbloom--",
            Self::VectorSet => "vectorset",
        }
    }
}

/// A hint for the OBJECT ENCODING of a string, for cases where its bytes alone do not determine the encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(u8)]
pub enum StringForm {
    /// The encoding is `int` if the string is an integer, otherwise `embstr` or `raw` depending on its
    /// length.
    #[default]
    Natural = 0,
    /// The string is the result of a float computation, and is never encoded as `int`.
    Text = 1,
    /// The string was edited in place, and is encoded as `raw` regardless of its length.
    Raw = 2,
}

const FORM_SHIFT: u8 = 4;
/// The value of the form bits that marks a record with a place.
const DISPLACED: u8 = 3;
const LARGE: u8 = 0x40;
const EXPIRES: u8 = 0x80;

/// A decoded head record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    pub kind: Type,
    /// The encoding hint of a string. Other types ignore this field.
    pub form: StringForm,
    /// The group time, in Unix milliseconds, at which the key expires.
    pub expiry_ms: Option<u64>,
    /// True for a value that is stored as separate parts instead of in the payload.
    pub large: bool,
    /// The slot and database of the parts, if the value is [displaced](crate::displaced).
    pub place: Option<Place>,
    pub payload: Bytes,
}

impl Record {
    pub fn string(payload: Bytes) -> Self {
        Self {
            kind: Type::String,
            form: StringForm::Natural,
            expiry_ms: None,
            large: false,
            place: None,
            payload,
        }
    }

    #[inline]
    pub fn is_live(&self, now_ms: u64) -> bool {
        self.expiry_ms.is_none_or(|when| now_ms < when)
    }

    /// Returns the id under which a large collection's parts are stored, or `None` for any other value.
    #[inline]
    pub fn collection_id(&self) -> Option<u64> {
        self.payload.first_chunk().filter(|_| self.large).map(|id| u64::from_be_bytes(*id))
    }

    /// Returns the slot and database of the parts of this record, which is stored under `head`.
    #[inline]
    pub fn place_of_parts(&self, head: &[u8]) -> Place {
        self.place.unwrap_or_else(|| key::place(head))
    }

    /// Returns the store keys of the parts of this record, which is stored under `head`, if it is large.
    #[inline]
    pub fn parts(&self, head: &[u8]) -> Option<Parts> {
        self.collection_id().map(|id| key::parts(&self.place_of_parts(head), id))
    }

    /// Returns the bytes of a string that may be a number. A large string is none, and gives no bytes.
    #[inline]
    pub fn digits(&self) -> &[u8] {
        if self.large { b"" } else { &self.payload }
    }

    pub fn encode(&self) -> Bytes {
        encode(self, &self.payload)
    }

    /// Decodes a stored head record. The payload shares memory with `stored`.
    #[inline]
    pub fn decode(stored: Bytes) -> Result<Self, StoreError> {
        let mut rest = stored;
        let tag = take::<1>(&mut rest)?[0];
        let kind = type_of(tag)?;
        let expiry_ms = match tag & EXPIRES {
            0 => None,
            _ => Some(u64::from_be_bytes(take(&mut rest)?)),
        };
        let large = tag & LARGE != 0;
        let (form, place) = match tag >> FORM_SHIFT & 3 {
            0 => (StringForm::Natural, None),
            1 => (StringForm::Text, None),
            2 => (StringForm::Raw, None),
            _ if large => (StringForm::Natural, Some(take(&mut rest)?)),
            _ => return Err(corrupt()),
        };
        if large && rest.len() < size_of::<u64>() {
            return Err(corrupt());
        }
        Ok(Self { kind, form, expiry_ms, large, place, payload: rest })
    }
}

/// Returns the type and expiry time of an encoded head record without reading its payload.
pub fn peek(stored: &[u8]) -> Result<(Type, Option<u64>), StoreError> {
    let (&tag, rest) = stored.split_first().ok_or_else(corrupt)?;
    let kind = type_of(tag)?;
    let expiry_ms = match tag & EXPIRES {
        0 => None,
        _ => Some(u64::from_be_bytes(*rest.first_chunk().ok_or_else(corrupt)?)),
    };
    Ok((kind, expiry_ms))
}

/// Encodes the head record of a string directly from a borrowed value.
pub fn encode_string(value: &[u8], form: StringForm, expiry_ms: Option<u64>) -> Bytes {
    let head = Record { form, expiry_ms, ..Record::string(Bytes::new()) };
    encode(&head, value)
}

fn encode(head: &Record, payload: &[u8]) -> Bytes {
    let expiry_len = if head.expiry_ms.is_some() { 8 } else { 0 };
    let mut out = BytesMut::with_capacity(1 + expiry_len + payload.len());
    let expires = if head.expiry_ms.is_some() { EXPIRES } else { 0 };
    let large = if head.large { LARGE } else { 0 };
    let form = if head.place.is_some() { DISPLACED } else { head.form as u8 };
    out.put_u8(head.kind as u8 | form << FORM_SHIFT | large | expires);
    if let Some(when) = head.expiry_ms {
        out.put_u64(when);
    }
    if let Some(place) = &head.place {
        out.put_slice(place);
    }
    out.put_slice(payload);
    out.freeze()
}

#[inline]
fn type_of(tag: u8) -> Result<Type, StoreError> {
    Type::ALL.into_iter().find(|&kind| kind as u8 == tag & 0x0F).ok_or_else(corrupt)
}

fn take<const N: usize>(rest: &mut Bytes) -> Result<[u8; N], StoreError> {
    let head = *rest.first_chunk::<N>().ok_or_else(corrupt)?;
    rest.advance(N);
    Ok(head)
}

pub(crate) fn corrupt() -> StoreError {
    StoreError::Corrupt("head record")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn any_record() -> impl Strategy<Value = Record> {
        let form = prop_oneof![Just(StringForm::Natural), Just(StringForm::Text), Just(StringForm::Raw)];
        (0..Type::ALL.len(), form, any::<Option<u64>>(), any::<bool>(), any::<Vec<u8>>()).prop_map(
            |(kind, form, expiry_ms, large, payload)| {
                let kind = Type::ALL[kind];
                let large = large && payload.len() >= 8;
                let place =
                    (large && form == StringForm::Natural).then(|| [payload[0], payload[1], payload[2]]);
                Record { kind, form, expiry_ms, large, place, payload: payload.into() }
            },
        )
    }

    proptest! {
        #[test]
        fn records_survive_the_round_trip(record in any_record()) {
            let stored = record.encode();
            prop_assert_eq!(peek(&stored).unwrap(), (record.kind, record.expiry_ms));
            prop_assert_eq!(Record::decode(stored).unwrap(), record);
        }

        #[test]
        fn an_outline_has_the_type_the_expiry_and_the_parts_of_its_record(record in any_record()) {
            let facts = |it: &Record| (it.kind, it.expiry_ms, it.next_expiry(), it.collection_id());
            if let Some(outline) = record.outline() {
                prop_assert_eq!(facts(&Record::decode(outline).unwrap()), facts(&record));
            }
        }

        #[test]
        fn corrupt_records_never_panic(stored in any::<Vec<u8>>()) {
            let _ = (peek(&stored), Record::decode(stored.into()));
        }
    }

    #[test]
    fn a_string_costs_one_byte_more_than_its_value() {
        assert_eq!(encode_string(b"value", StringForm::Natural, None).len(), 6);
        assert_eq!(encode_string(b"value", StringForm::Natural, Some(7)).len(), 14);
    }
}
