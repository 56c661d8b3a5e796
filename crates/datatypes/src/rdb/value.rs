//! Encodes string and JSON records as DUMP payloads, and decodes payloads of every type.
//!
//! To support another type, add a variant to [`Value`], an arm to [`parse`] and, for a collection, a module
//! that reads and writes the type.

use std::borrow::Cow;

use bytes::{BufMut, Bytes, BytesMut};

use super::RdbError;
use super::payload::{Dialect, FOOTER_BYTES, VERSION, open, seal};
use super::read::Input;
use super::set::{self, Members};
use super::write::put_string;
use super::{hash, json, list, sorted, stream, template, unsupported};
use crate::collection::sorted::Scored;
use crate::collection::{Element, Field};
use crate::json::Json;
use crate::record::{Record, Type};
use crate::stream::StreamValue;

/// The RDB type byte of a string value.
pub(super) const STRING: u8 = 0;
/// The maximum size, in bytes, of the length prefix of an RDB string.
const LENGTH_BYTES_MAX: usize = 9;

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
}

impl Value<'_> {
    /// Fails if a field or member occurs twice, as RESTORE does when it stores the value.
    pub(super) fn check_distinct(&self) -> Result<(), RdbError> {
        match self {
            Self::Hash(fields) => distinct(fields.iter().map(|field| &field.name)),
            Self::ExpiringHash(fields) => distinct(fields.iter().map(|field| &field.name)),
            Self::Set(set) => distinct(&set.members),
            Self::SortedSet(elements) => distinct(elements.iter().map(|element| &element.member)),
            Self::String(_) | Self::Json(_) | Self::List(_) | Self::Stream(_) => Ok(()),
        }
    }
}

/// Fails if a name occurs twice.
pub(super) fn distinct<'a>(names: impl IntoIterator<Item = &'a Bytes>) -> Result<(), RdbError> {
    let mut names: Vec<_> = names.into_iter().collect();
    names.sort_unstable();
    if names.is_sorted_by(|a, b| a < b) { Ok(()) } else { Err(RdbError::Format) }
}

/// Encodes a string or JSON record as a DUMP payload. Collections need their elements too, and are encoded by
/// [`super::dump_hash`] and the other `dump_*` functions.
pub fn dump(record: &Record) -> Result<Bytes, RdbError> {
    let mut out = BytesMut::with_capacity(1 + LENGTH_BYTES_MAX + record.payload.len() + FOOTER_BYTES);
    body(record, &mut out)?;
    seal(&mut out, VERSION);
    Ok(out.freeze())
}

fn body(record: &Record, out: &mut BytesMut) -> Result<(), RdbError> {
    match record.kind {
        Type::String => {
            out.put_u8(STRING);
            put_string(out, &record.payload);
            Ok(())
        }
        Type::Json => {
            json::write(out, &record.payload);
            Ok(())
        }
        other => Err(RdbError::Unsupported(other.name())),
    }
}

/// Verifies the footer of a DUMP payload and decodes the value in the payload.
pub fn restore(payload: &[u8]) -> Result<Value<'_>, RdbError> {
    let (body, dialect) = open(payload)?;
    let mut input = Input::new(body);
    let value = parse(input.byte()?, dialect, &mut input)?;
    input.end()?;
    Ok(value)
}

/// Decodes the value that follows the type byte `kind`.
pub(super) fn parse<'a>(kind: u8, dialect: Dialect, input: &mut Input<'a>) -> Result<Value<'a>, RdbError> {
    if let Some(name) = unsupported::name(kind, dialect) {
        return Err(RdbError::Unsupported(name));
    }
    match kind {
        hash::EXPIRING_VALKEY if dialect == Dialect::Valkey => {
            hash::read_expiring_valkey(input).map(Value::ExpiringHash)
        }
        hash::EXPIRING_LISTPACK_PRE_GA.. if dialect == Dialect::Valkey => Err(RdbError::Format),
        STRING => input.string().map(Value::String),
        hash::HASH => hash::read(input).map(Value::Hash),
        hash::ZIPMAP => hash::read_zipmap(input).map(Value::Hash),
        hash::HASH_ZIPLIST => hash::read_ziplist(input).map(Value::Hash),
        hash::HASH_LISTPACK => hash::read_listpack(input).map(Value::Hash),
        json::MODULE => json::read(input).map(Value::Json),
        hash::EXPIRING | hash::EXPIRING_PRE_GA => hash::read_expiring(input, kind).map(Value::ExpiringHash),
        hash::EXPIRING_LISTPACK | hash::EXPIRING_LISTPACK_PRE_GA => {
            hash::read_expiring_listpack(input, kind).map(Value::ExpiringHash)
        }
        set::SET => set::read(input).map(Value::Set),
        set::SET_INTSET => set::read_intset(input).map(Value::Set),
        set::SET_LISTPACK => set::read_listpack(input).map(Value::Set),
        list::LIST => list::read(input).map(Value::List),
        list::QUICKLIST => list::read_quicklist(input).map(Value::List),
        list::ZIPLIST => list::read_ziplist(input).map(Value::List),
        list::QUICKLIST_OF_ZIPLISTS => list::read_ziplists(input).map(Value::List),
        sorted::TEXTS => sorted::read(input, sorted::text).map(Value::SortedSet),
        sorted::DOUBLES => sorted::read(input, sorted::double).map(Value::SortedSet),
        sorted::ZIPLIST => sorted::read_ziplist(input).map(Value::SortedSet),
        sorted::LISTPACK => sorted::read_listpack(input).map(Value::SortedSet),
        form if stream::STREAMS.contains(&form) => stream::read(input, form).map(Value::Stream),
        template::LISTPACK | template::ARRAY => template::read(input, kind).map(Value::Hash),
        _ => Err(RdbError::Format),
    }
}
