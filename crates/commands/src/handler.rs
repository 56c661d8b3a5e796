//! The command handlers, one module for each command family, and the helpers that they share.
//!
//! A handler is a pure function over a view of one group's data.

pub mod array;
pub mod bitmap;
pub mod bloom;
mod elements;
mod expiry;
pub mod geo;
pub mod hash;
pub mod hyperloglog;
mod items;
pub mod json;
pub mod keyspace;
pub mod list;
pub mod set;
pub mod sort;
pub mod sorted_set;
pub mod stream;
pub mod string;
pub mod vector_set;

use bytes::Bytes;
use datatypes::{
    Edit, Elements, Entry, Keyspace, ReadView, Reader, Record, Text, TextEdit, Type, WriteView,
    collection::ListpackLimits, event,
};
use resp::{Protocol, Reply};

use crate::{CommandError, Cx};

/// The maximum length of a string value: the default of Redis's `proto-max-bulk-len`.
pub const STRING_BYTES_MAX: usize = 512 * 1024 * 1024;

type Outcome = Result<Reply, CommandError>;

fn reader<'a>(kv: &'a mut dyn ReadView, cx: &Cx) -> Reader<'a> {
    Reader::new(kv, cx.db, cx.now_ms)
}

fn keyspace<'a>(kv: &'a mut dyn WriteView, cx: &Cx) -> Keyspace<'a> {
    Keyspace::new(kv, cx.db, cx.now_ms, cx.seed)
}

/// Looks up `key` for writing; fails with WRONGTYPE if its type is not `kind`.
fn typed_entry(keyspace: &mut Keyspace<'_>, key: &[u8], kind: Type) -> Result<Entry, CommandError> {
    let entry = keyspace.entry(key)?;
    if entry.kind().is_some_and(|found| found != kind) { Err(CommandError::WrongType) } else { Ok(entry) }
}

/// Looks up `key` for reading; fails with WRONGTYPE if its type is not `kind`.
fn typed_record(
    kv: &mut dyn ReadView,
    key: &[u8],
    kind: Type,
    cx: &Cx,
) -> Result<Option<Record>, CommandError> {
    let record = reader(kv, cx).lookup(key)?;
    if record.as_ref().is_some_and(|record| record.kind != kind) {
        Err(CommandError::WrongType)
    } else {
        Ok(record)
    }
}

/// Deletes `key`, whose looked-up entry is `entry`, and emits a `del` keyspace event if the key existed.
fn remove(keyspace: &mut Keyspace<'_>, key: &[u8], entry: Entry) {
    let existed = entry.live().is_some();
    keyspace.remove(entry);
    if existed {
        keyspace.notify(key, event::DEL);
    }
}

/// Returns the elements of the collection at `key`: none if the key is missing, and WRONGTYPE if its type is
/// not `kind`.
fn elements(kv: &mut dyn ReadView, key: &[u8], kind: Type, cx: &Cx) -> Result<Elements, CommandError> {
    let record = reader(kv, cx).lookup(key)?;
    elements_of(record, key, kind, cx)
}

/// Returns the elements of the collection in `record`, which was read from `key`; fails with WRONGTYPE if its
/// type is not `kind`.
fn elements_of(record: Option<Record>, key: &[u8], kind: Type, cx: &Cx) -> Result<Elements, CommandError> {
    match record {
        None => Ok(Elements::None),
        Some(record) if record.kind != kind => Err(CommandError::WrongType),
        Some(record) => Ok(Elements::of(&record, cx.db, key)?.at(cx.now_ms)?),
    }
}

/// Opens the collection at `key` for writing, or a new one if the key is missing; fails with WRONGTYPE if its
/// type is not `kind`.
fn edit<'a, 'kv>(
    keyspace: &'a mut Keyspace<'kv>,
    key: &[u8],
    kind: Type,
    limits: ListpackLimits,
) -> Result<Edit<'a, 'kv>, CommandError> {
    let entry = typed_entry(keyspace, key, kind)?;
    Ok(keyspace.edit(entry, kind, limits)?)
}

/// Returns `record` unchanged, or WRONGTYPE if it holds a value that is not a string.
fn expect_string(record: Option<&Record>) -> Result<Option<&Record>, CommandError> {
    match record {
        Some(record) if record.kind != Type::String => Err(CommandError::WrongType),
        record => Ok(record),
    }
}

/// Opens the string at `key`: `None` for a missing key, and WRONGTYPE for a value of another type.
#[inline]
fn string_at(kv: &mut dyn ReadView, key: &[u8], cx: &Cx) -> Result<Option<Text>, CommandError> {
    let record = reader(kv, cx).lookup(key)?;
    expect_string(record.as_ref())?;
    Ok(record.map(|record| Text::of(record, cx.db, key)).transpose()?)
}

/// Returns the whole string at `key`, like [`string_at`].
#[inline]
fn string_bytes(kv: &mut dyn ReadView, key: &[u8], cx: &Cx) -> Result<Option<Bytes>, CommandError> {
    Ok(string_at(kv, key, cx)?.map(|text| text.all(kv)).transpose()?)
}

/// Returns the whole string at the entry's key: `None` for a missing key, and WRONGTYPE for another type.
fn old_string(keyspace: &mut Keyspace<'_>, entry: &Entry) -> Result<Option<Bytes>, CommandError> {
    expect_string(entry.live())?;
    Ok(keyspace.string(entry)?)
}

/// Opens the string at `key` for editing, or an empty one if the key is missing; fails with WRONGTYPE for another
/// type.
fn edit_string<'a, 'kv>(
    keyspace: &'a mut Keyspace<'kv>,
    key: &[u8],
) -> Result<TextEdit<'a, 'kv>, CommandError> {
    let entry = keyspace.entry(key)?;
    expect_string(entry.live())?;
    Ok(keyspace.edit_string(entry)?)
}

fn bulk_or_null(bytes: Option<Bytes>) -> Reply {
    bytes.map_or(Reply::Null, Reply::Bulk)
}

/// Formats a sorted-set score as Redis prints it.
pub(crate) fn print_score(score: f64) -> Vec<u8> {
    let mut text = Vec::new();
    resp::number::put_double(&mut text, score);
    text
}

/// Returns a number with exactly these digits: a bulk string in RESP2, and a double in RESP3.
fn decimal(digits: &str, cx: &Cx) -> Reply {
    match cx.protocol {
        Protocol::Resp2 => Reply::bulk(digits),
        Protocol::Resp3 => Reply::Raw(Bytes::from(format!(",{digits}\r\n"))),
    }
}

fn flag(yes: bool) -> Reply {
    Reply::Int(i64::from(yes))
}

fn count(number: usize) -> Reply {
    Reply::Int(number as i64)
}
