//! The RDB framing of values whose type Redis implements as a module.
//!
//! ```text
//! 07  id:length  item*  00
//! id   := nine letters of 6 bits, the name of the module's type; then 10 bits, its encoding
//! item := 01 length | 02 length | 03 f32le | 04 f64le | 05 string
//! ```

use std::borrow::Cow;

use bytes::{BufMut, BytesMut};

use super::RdbError;
use super::read::Input;
use super::write::put_length;
use crate::record::Type;

pub(crate) const MODULE: u8 = 7;

const ENCODING_BITS: u32 = 10;
/// The alphabet of the names of module types.
const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

const END: u64 = 0;
const SIGNED: u64 = 1;
const UNSIGNED: u64 = 2;
const FLOAT: u64 = 3;
const DOUBLE: u64 = 4;
const STRING: u64 = 5;

/// Packs the name of a type into its id, without the encoding.
pub(super) fn type_id(kind: Type) -> u64 {
    let number = |letter: u8| LETTERS.iter().position(|&known| known == letter).unwrap_or_default() as u64;
    kind.name().bytes().fold(0, |id, letter| id << 6 | number(letter))
}

pub(super) fn put_id(out: &mut BytesMut, kind: Type, encoding: u64) {
    put_length(out, type_id(kind) << ENCODING_BITS | encoding);
}

pub(super) fn put_unsigned(out: &mut BytesMut, number: u64) {
    put_length(out, UNSIGNED);
    put_length(out, number);
}

pub(super) fn put_double(out: &mut BytesMut, number: f64) {
    put_length(out, DOUBLE);
    out.put_f64_le(number);
}

/// Writes the start of a string, whose `len` bytes must follow.
pub(super) fn start_string(out: &mut BytesMut, len: u64) {
    put_length(out, STRING);
    put_length(out, len);
}

pub(crate) fn put_end(out: &mut BytesMut) {
    put_length(out, END);
}

/// Returns true if the next bytes are the id of the type `kind`.
pub(crate) fn is_next(mut input: Input<'_>, kind: Type) -> bool {
    input.length().is_ok_and(|id| id >> ENCODING_BITS == type_id(kind))
}

/// Reads the id of the type `kind`, and returns its encoding, which must be one of the `known` ones.
pub(super) fn read_id(input: &mut Input<'_>, kind: Type, known: &[u64]) -> Result<u64, RdbError> {
    let id = input.length()?;
    let encoding = id & ((1 << ENCODING_BITS) - 1);
    let is_known = id >> ENCODING_BITS == type_id(kind) && known.contains(&encoding);
    if is_known { Ok(encoding) } else { Err(RdbError::Unsupported("module")) }
}

pub(super) fn read_unsigned(input: &mut Input<'_>) -> Result<u64, RdbError> {
    expect(input, UNSIGNED)?;
    input.length()
}

pub(super) fn read_double(input: &mut Input<'_>) -> Result<f64, RdbError> {
    expect(input, DOUBLE)?;
    input.array().map(f64::from_le_bytes)
}

pub(super) fn read_string<'a>(input: &mut Input<'a>) -> Result<Cow<'a, [u8]>, RdbError> {
    expect(input, STRING)?;
    input.string()
}

pub(super) fn read_end(input: &mut Input<'_>) -> Result<(), RdbError> {
    expect(input, END)
}

fn expect(input: &mut Input<'_>, opcode: u64) -> Result<(), RdbError> {
    if input.length()? == opcode { Ok(()) } else { Err(RdbError::Format) }
}

/// Skips the type id and the data that a module has written, and returns the name of the module's type and the
/// first string that is not empty.
pub(crate) fn skip<'a>(input: &mut Input<'a>) -> Result<(String, Cow<'a, [u8]>), RdbError> {
    let mut first = Cow::<[u8]>::default();
    let id = input.length()?;
    let letter = |at: u32| char::from(LETTERS[(id >> (ENCODING_BITS + 6 * at)) as usize & 63]);
    loop {
        match input.length()? {
            END => return Ok(((0..9).rev().map(letter).collect(), first)),
            SIGNED | UNSIGNED => input.length().map(drop),
            FLOAT => input.take(4).map(drop),
            DOUBLE => input.take(8).map(drop),
            STRING if first.is_empty() => input.string().map(|text| first = text),
            STRING => input.string().map(drop),
            _ => Err(RdbError::Format),
        }?;
    }
}
