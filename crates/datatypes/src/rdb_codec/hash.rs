//! Encodes and decodes hashes in the RDB format.
//!
//! ```text
//! 04  count:length  (field:string value:string)*      Redis's hash table
//! 09  zipmap:string                                   fields and values alternating, before Redis 2.6
//! 0D  ziplist:string                                  fields and values alternating, before Redis 7.0
//! 10  listpack:string                                 a listpack of fields and values alternating
//! 18  first:u64le  count:length  (ttl:length field:string value:string)*
//! 19  first:u64le  listpack:string                    fields, values and expiries (0: none) alternating
//! 16, 17                                              as 18, 19 but without `first`; ttl is the expiry
//! 16  count:length  (field:string value:string expiry:i64le)*     in Valkey 9; expiry -1: none
//! ```
//!
//! `first` is the earliest expiry time of any field, in Unix milliseconds. `ttl` is the field's expiry time
//! minus `first`, plus 1; 0 means no expiry. A hash with field expiry uses the format of Redis 7.4, and its
//! listpack is sorted by expiry time.

use bytes::{BufMut, Bytes, BytesMut};

use super::payload::{VERSION, VERSION_FIELD_EXPIRY, seal};
use super::read::Input;
use super::write::{put_length, put_string};
use super::{RdbError, listpack, ziplist, zipmap};
use crate::collection::{Element, Field};
use crate::layout::is_expiring;
use crate::number::parse_i64;
use crate::record::Record;

pub(crate) const HASH: u8 = 4;
pub(crate) const ZIPMAP: u8 = 9;
pub(crate) const HASH_ZIPLIST: u8 = 13;
pub(crate) const HASH_LISTPACK: u8 = 16;
pub(crate) const EXPIRING_PRE_GA: u8 = 22;
pub(crate) const EXPIRING_VALKEY: u8 = 22;
pub(crate) const EXPIRING_LISTPACK_PRE_GA: u8 = 23;
pub(crate) const EXPIRING: u8 = 24;
pub(crate) const EXPIRING_LISTPACK: u8 = 25;

/// The latest expiry time that Redis can store for a hash field, in Unix milliseconds.
const EXPIRY_MS_MAX: u64 = (1 << 48) - 2;

/// Encodes a hash as a DUMP payload. `fields` must be in their stored order.
pub fn dump_hash(record: &Record, fields: &[Field]) -> Bytes {
    let mut out = BytesMut::new();
    let first_ms = fields.iter().filter_map(|field| field.expiry_ms).min();
    let version = match (!record.is_compact(), first_ms) {
        (true, Some(first_ms)) => {
            put_expiring(&mut out, fields, first_ms);
            VERSION_FIELD_EXPIRY
        }
        (true, None) => {
            put_plain(&mut out, fields);
            VERSION
        }
        (false, _) if is_expiring(&record.payload) => {
            put_expiring_listpack(&mut out, fields, first_ms.unwrap_or(0));
            VERSION_FIELD_EXPIRY
        }
        (false, _) => {
            out.put_u8(HASH_LISTPACK);
            let items = fields.iter().flat_map(|field| [&field.name[..], &field.value[..]]);
            put_string(&mut out, &listpack::write(items));
            VERSION
        }
    };
    seal(&mut out, version);
    out.freeze()
}

fn put_plain(out: &mut BytesMut, fields: &[Field]) {
    out.put_u8(HASH);
    put_length(out, fields.len() as u64);
    for field in fields {
        put_string(out, &field.name);
        put_string(out, &field.value);
    }
}

fn put_expiring(out: &mut BytesMut, fields: &[Field], first_ms: u64) {
    out.put_u8(EXPIRING);
    out.put_u64_le(first_ms);
    put_length(out, fields.len() as u64);
    for field in fields {
        put_length(out, field.expiry_ms.map_or(0, |when| when - first_ms + 1));
        put_string(out, &field.name);
        put_string(out, &field.value);
    }
}

fn put_expiring_listpack(out: &mut BytesMut, fields: &[Field], first_ms: u64) {
    out.put_u8(EXPIRING_LISTPACK);
    out.put_u64_le(first_ms);
    let mut fields: Vec<_> = fields.iter().collect();
    fields.sort_by_key(|field| field.expiry_ms.unwrap_or(u64::MAX));
    let moments: Vec<String> = fields.iter().map(|field| field.expiry_ms.unwrap_or(0).to_string()).collect();
    let fields = fields.iter().zip(&moments);
    let items = fields.flat_map(|(field, when)| [&field.name[..], &field.value[..], when.as_bytes()]);
    put_string(out, &listpack::write(items));
}

pub(crate) fn read(input: &mut Input<'_>) -> Result<Vec<Element>, RdbError> {
    let mut fields = Vec::new();
    for _ in 0..input.length()? {
        let name = input.text()?;
        let value = input.text()?;
        fields.push(Element { name, value });
    }
    filled(fields)
}

pub(crate) fn read_listpack(input: &mut Input<'_>) -> Result<Vec<Element>, RdbError> {
    paired(listpack::read(input)?)
}

pub(crate) fn read_ziplist(input: &mut Input<'_>) -> Result<Vec<Element>, RdbError> {
    paired(ziplist::read(input)?)
}

pub(crate) fn read_zipmap(input: &mut Input<'_>) -> Result<Vec<Element>, RdbError> {
    paired(zipmap::read(input)?)
}

/// Converts a list of alternating field names and values into the elements of a hash.
fn paired(items: Vec<Bytes>) -> Result<Vec<Element>, RdbError> {
    let mut items = items.into_iter();
    let mut fields = Vec::new();
    while let Some(name) = items.next() {
        fields.push(Element { name, value: items.next().ok_or(RdbError::Format)? });
    }
    filled(fields)
}

/// Decodes a hash with field expiry in the hash table encoding. `kind` is the RDB type byte.
pub(crate) fn read_expiring(input: &mut Input<'_>, kind: u8) -> Result<Vec<Field>, RdbError> {
    let first_ms = match kind {
        EXPIRING => Some(u64::from_le_bytes(input.array()?)),
        _ => None,
    };
    let mut fields = Vec::new();
    for _ in 0..input.length()? {
        let ttl = input.length()?;
        let when = match first_ms {
            Some(first_ms) if ttl > 0 => first_ms.checked_add(ttl - 1).ok_or(RdbError::Format)?,
            _ => ttl,
        };
        let name = input.text()?;
        let value = input.text()?;
        fields.push(Field { name, value, expiry_ms: moment(when)? });
    }
    filled(fields)
}

/// Decodes a hash with field expiry in the listpack encoding. `kind` is the RDB type byte.
pub(crate) fn read_expiring_listpack(input: &mut Input<'_>, kind: u8) -> Result<Vec<Field>, RdbError> {
    if kind == EXPIRING_LISTPACK {
        // Skip the earliest expiry time: the listpack contains every expiry time anyway.
        input.take(8)?;
    }
    let items = listpack::read(input)?;
    let (triples, []) = items.as_chunks() else { return Err(RdbError::Format) };
    let mut fields = Vec::new();
    for [name, value, when] in triples {
        let when = parse_i64(when).and_then(|when| u64::try_from(when).ok()).ok_or(RdbError::Format)?;
        fields.push(Field { name: name.clone(), value: value.clone(), expiry_ms: moment(when)? });
    }
    filled(fields)
}

/// Decodes a hash with field expiry in the encoding of Valkey 9.
pub(crate) fn read_expiring_valkey(input: &mut Input<'_>) -> Result<Vec<Field>, RdbError> {
    let mut fields = Vec::new();
    for _ in 0..input.length()? {
        let name = input.text()?;
        let value = input.text()?;
        let expiry_ms = match i64::from_le_bytes(input.array()?) {
            -1 => None,
            // Valkey allows times beyond the year 10889, which Redis and Miraft cannot store.
            when_ms => Some(u64::try_from(when_ms).map_err(|_| RdbError::Format)?.clamp(1, EXPIRY_MS_MAX)),
        };
        fields.push(Field { name, value, expiry_ms });
    }
    filled(fields)
}

/// Validates the stored expiry time of a hash field. 0 means that the field does not expire.
fn moment(when_ms: u64) -> Result<Option<u64>, RdbError> {
    match when_ms {
        0 => Ok(None),
        1..=EXPIRY_MS_MAX => Ok(Some(when_ms)),
        _ => Err(RdbError::Format),
    }
}

/// Rejects a decoded hash that has no fields.
pub(super) fn filled<T>(fields: Vec<T>) -> Result<Vec<T>, RdbError> {
    if fields.is_empty() { Err(RdbError::Format) } else { Ok(fields) }
}
