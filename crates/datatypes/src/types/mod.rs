//! The data types, and what each does for the code that handles a key of any type: OBJECT ENCODING, DUMP,
//! RESTORE, RDB files and the checks of invariants.
//!
//! A new type is a module that implements [`DataType`], a variant of [`Type`], and one of [`Value`].
//! The commands of a type do not go through the trait.

mod array;
mod bloom;
pub(crate) mod export;
mod hash;
mod json;
mod list;
mod set;
mod sorted_set;
mod stream;
mod string;
mod vector_set;

use std::borrow::Cow;

use bytes::{BufMut as _, Bytes, BytesMut};

use self::export::{Chunks, Piece};
use crate::array::ArrayValue;
use crate::bloom::BloomValue;
use crate::json::{Json, JsonError};
use crate::layout::{Large, OTHER_PARTS, position};
use crate::mem::MemKv;
use crate::rdb_codec::payload::{Dialect, VERSION, crc64};
use crate::rdb_codec::read::{Input, distinct};
use crate::rdb_codec::set::Members;
use crate::rdb_codec::{RdbError, Version};
use crate::stream::StreamValue;
use crate::vector_set::VectorSetValue;
use crate::{
    Element, Elements, EncodingLimits, Entry, Field, Keyspace, Kv, Record, Scored, StoreError, Type,
};

impl Type {
    pub(crate) fn implementation(self) -> &'static dyn DataType {
        match self {
            Self::String => &string::Strings,
            Self::List => &list::Lists,
            Self::Set => &set::Sets,
            Self::SortedSet => &sorted_set::SortedSets,
            Self::Hash => &hash::Hashes,
            Self::Stream => &stream::Streams,
            Self::Json => &json::Documents,
            Self::Array => &array::Arrays,
            Self::Bloom => &bloom::Filters,
            Self::VectorSet => &vector_set::VectorSets,
        }
    }
}

/// The operations that every data type provides.
pub(crate) trait DataType {
    /// Returns the reply of OBJECT ENCODING.
    fn encoding(&self, record: &Record) -> &'static str;

    /// Panics unless the value stored under the key `head` is consistent. Returns the number of its parts.
    fn check(&self, kv: &MemKv, head: &[u8], record: &Record) -> u64;

    /// Encodes the key's value as a DUMP payload.
    fn dump(&self, kv: &mut dyn Kv, key: &Key<'_>, print_score: PrintScore) -> Result<Bytes, StoreError>;

    /// Writes the same payload without its footer, for a large value. Returns false, and writes nothing, if it would have to hold that in memory.
    fn dump_large(&self, _: &mut dyn Kv, _: &Key<'_>, _: &mut Chunks<'_>) -> Result<bool, StoreError> {
        Ok(false)
    }

    /// Writes the key as an entry of an RDB file, without holding all of a large value in memory.
    fn export(&self, kv: &mut dyn Kv, key: &Key<'_>, version: Version, out: &mut Chunks<'_>) -> Exported;

    /// Decodes the value that follows the RDB type byte `form`. Returns `None`, and reads nothing, if the byte
    /// belongs to another type.
    fn read<'a>(&self, form: u8, dialect: Dialect, input: &mut Input<'a>) -> Decoded<'a>;
}

/// A function that formats a score as Redis prints it.
pub type PrintScore = fn(f64) -> Vec<u8>;
type Exported = Result<(), StoreError>;
type Decoded<'a> = Option<Result<Value<'a>, RdbError>>;

/// A value decoded from a DUMP payload.
#[derive(Debug, Clone, PartialEq)]
pub enum Value<'a> {
    String(Cow<'a, [u8]>),
    /// A hash with at least one field, in payload order. Field names may repeat.
    Hash(Vec<Element>),
    Json(Json),
    /// A hash whose fields may have expiry times: at least one field, in payload order. Names may repeat.
    ExpiringHash(Vec<Field>),
    Set(Members),
    /// A list with at least one element.
    List(Vec<Bytes>),
    /// A sorted set with at least one member. Members may repeat.
    SortedSet(Vec<Scored>),
    Stream(StreamValue),
    Array(ArrayValue),
    Bloom(BloomValue),
    VectorSet(VectorSetValue),
}

impl Value<'_> {
    /// Fails if a field or member occurs twice, as RESTORE does when it stores the value.
    pub(crate) fn check_distinct(&self) -> Result<(), RdbError> {
        match self {
            Self::Hash(fields) => distinct(fields.iter().map(|field| &field.name)),
            Self::ExpiringHash(fields) => distinct(fields.iter().map(|field| &field.name)),
            Self::Set(set) => distinct(&set.members),
            Self::SortedSet(elements) => distinct(elements.iter().map(|element| &element.member)),
            Self::VectorSet(set) => distinct(set.members.iter().map(|member| &member.name)),
            Self::String(_)
            | Self::Json(_)
            | Self::List(_)
            | Self::Stream(_)
            | Self::Array(_)
            | Self::Bloom(_) => Ok(()),
        }
    }

    pub fn kind(&self) -> Type {
        match self {
            Self::String(_) => Type::String,
            Self::Hash(_) | Self::ExpiringHash(_) => Type::Hash,
            Self::Json(_) => Type::Json,
            Self::Set(_) => Type::Set,
            Self::List(_) => Type::List,
            Self::SortedSet(_) => Type::SortedSet,
            Self::Stream(_) => Type::Stream,
            Self::Array(_) => Type::Array,
            Self::Bloom(_) => Type::Bloom,
            Self::VectorSet(_) => Type::VectorSet,
        }
    }

    /// Stores the value in place of the target's key.
    pub fn store(self, target: Target<'_, '_>) -> Result<(), RestoreError> {
        match self {
            Self::String(text) => string::store(&text, target),
            Self::Hash(fields) => hash::store(&fields, target),
            Self::Json(root) => json::store(root, target),
            Self::ExpiringHash(fields) => hash::store_expiring(&fields, target),
            Self::Set(members) => set::store(&members, target),
            Self::List(elements) => list::store(&elements, target),
            Self::SortedSet(elements) => sorted_set::store(&elements, target),
            Self::Stream(value) => stream::store(&value, target),
            Self::Array(value) => array::store(value, target),
            Self::Bloom(value) => bloom::store(value, target),
            Self::VectorSet(value) => vector_set::store(&value, target),
        }
    }
}

impl Record {
    /// Returns the name of the encoding in which Redis would keep the value.
    pub fn encoding(&self) -> &'static str {
        self.kind.implementation().encoding(self)
    }
}

/// A stored key that has not expired at `now_ms`.
pub struct Key<'a> {
    pub db: u8,
    pub name: &'a [u8],
    pub record: Record,
    pub now_ms: u64,
}

impl Key<'_> {
    /// Encodes the key's value as a DUMP payload.
    pub fn dump(&self, kv: &mut dyn Kv, print_score: PrintScore) -> Result<Bytes, StoreError> {
        self.record.kind.implementation().dump(kv, self, print_score)
    }

    /// Passes the same payload to `emit` in pieces.
    pub fn dump_in_pieces(
        &self,
        kv: &mut dyn Kv,
        print_score: PrintScore,
        mut emit: impl FnMut(&[u8]),
    ) -> Exported {
        let mut crc = 0;
        let mut emit_summed = |piece| {
            if let Piece::Bytes(bytes) = piece {
                crc = crc64(crc, &bytes);
                emit(&bytes);
            }
        };
        let mut out = Chunks { bytes: BytesMut::new(), emit: &mut emit_summed };
        if self.record.large && self.record.kind.implementation().dump_large(kv, self, &mut out)? {
            out.bytes.put_u16_le(VERSION);
            out.flush();
            emit(&crc.to_le_bytes());
        } else {
            self.dump(kv, print_score)?.chunks(export::CHUNK_BYTES).for_each(emit);
        }
        Ok(())
    }
}

/// The key that RESTORE writes.
pub struct Target<'a, 'kv> {
    pub keyspace: &'a mut Keyspace<'kv>,
    pub entry: Entry,
    pub expiry_ms: Option<u64>,
    pub limits: &'a EncodingLimits,
    pub now_ms: u64,
}

/// An error from storing a decoded value.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("a field or member occurs twice")]
    Repeated,
    #[error("the document exceeds a limit")]
    Json(JsonError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Fails unless the fields or members that were just stored are new.
fn expect_new(is_new: bool) -> Result<(), RestoreError> {
    if is_new { Ok(()) } else { Err(RestoreError::Repeated) }
}

/// Panics if a hash, set or sorted set is empty, or does not have the elements that its head record counts. Returns the
/// number of parts with elements.
fn check_elements(kv: &MemKv, head: &[u8], record: &Record) -> u64 {
    let Some(large) = Large::of(record, head).expect("a readable head record") else {
        assert!(Elements::Small(record.payload.clone()).len().expect("readable elements") > 0);
        return 0;
    };
    assert!(!large.is_empty());
    if !large.has_packs() {
        return large.len();
    }
    let kv = &mut kv.clone();
    let elements = Elements::Large(large.clone());
    let all = elements.all(kv).expect("readable packs");
    assert_eq!(all.len() as u64, large.len());
    assert!(all.iter().map(|it| (position(&it.name), &it.name)).is_sorted_by(|a, b| a < b));
    for Element { name, value } in all {
        assert_eq!(elements.get(kv, &name).expect("a readable pack"), Some(value));
    }
    let (from, to) = (&large.parts().from[..], [&large.parts().from[..], &OTHER_PARTS].concat());
    kv.pairs().filter(|(stored, value)| (from..&to).contains(&&stored[..]) && !value.is_empty()).count()
        as u64
}
