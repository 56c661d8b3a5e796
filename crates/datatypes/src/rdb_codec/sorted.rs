//! Encodes and decodes sorted sets in the RDB format.
//!
//! ```text
//! 03  count:length  (member:string  score)*       score := length:u8 text | FD (NaN) | FE (inf) | FF (-inf)
//! 05  count:length  (member:string  score:f64le)* Redis's skip list, greatest first
//! 0C  ziplist:string                              members and scores alternating, in order, before Redis 7.0
//! 11  listpack:string                             a listpack of members and scores alternating, in order
//! ```

use bytes::{BufMut, Bytes, BytesMut};

use super::payload::{VERSION, seal};
use super::read::Input;
use super::write::{put_length, put_string};
use super::{RdbError, listpack, ziplist};
use crate::collection::sorted::Scored;
use crate::number::parse_f64;

pub(crate) const TEXTS: u8 = 3;
pub(crate) const DOUBLES: u8 = 5;
pub(crate) const ZIPLIST: u8 = 12;
pub(crate) const LISTPACK: u8 = 17;

/// Encodes a sorted set as a DUMP payload. `elements` must be in ascending order; `text` formats a score.
pub fn dump_sorted_set(elements: &[Scored], large: bool, text: impl Fn(f64) -> Vec<u8>) -> Bytes {
    let mut out = BytesMut::new();
    if large {
        out.put_u8(DOUBLES);
        put_length(&mut out, elements.len() as u64);
        for Scored { member, score } in elements.iter().rev() {
            put_member(&mut out, member, *score);
        }
    } else {
        out.put_u8(LISTPACK);
        let texts: Vec<_> = elements.iter().map(|element| text(element.score)).collect();
        let items = elements.iter().zip(&texts).flat_map(|(element, text)| [&element.member[..], text]);
        put_string(&mut out, &listpack::write(items));
    }
    seal(&mut out, VERSION);
    out.freeze()
}

pub(crate) fn put_member(out: &mut BytesMut, member: &[u8], score: f64) {
    put_string(out, member);
    out.put_f64_le(score);
}

pub(crate) fn read(
    input: &mut Input<'_>,
    score: impl Fn(&mut Input<'_>) -> Result<f64, RdbError>,
) -> Result<Vec<Scored>, RdbError> {
    let mut elements = Vec::new();
    for _ in 0..input.length()? {
        let member = input.text()?;
        elements.push(Scored { member, score: number(score(input)?)? });
    }
    filled(elements)
}

pub(crate) fn double(input: &mut Input<'_>) -> Result<f64, RdbError> {
    Ok(f64::from_le_bytes(input.array()?))
}

pub(crate) fn text(input: &mut Input<'_>) -> Result<f64, RdbError> {
    match input.byte()? {
        0xFD => Ok(f64::NAN),
        0xFE => Ok(f64::INFINITY),
        0xFF => Ok(f64::NEG_INFINITY),
        len => parse_f64(input.take(len.into())?).ok_or(RdbError::Format),
    }
}

pub(crate) fn read_listpack(input: &mut Input<'_>) -> Result<Vec<Scored>, RdbError> {
    paired(listpack::read(input)?)
}

pub(crate) fn read_ziplist(input: &mut Input<'_>) -> Result<Vec<Scored>, RdbError> {
    paired(ziplist::read(input)?)
}

/// Converts a list of alternating members and scores into the elements of a sorted set.
fn paired(items: Vec<Bytes>) -> Result<Vec<Scored>, RdbError> {
    let mut items = items.into_iter();
    let mut elements = Vec::new();
    while let Some(member) = items.next() {
        let score = items.next().and_then(|text| parse_f64(&text)).ok_or(RdbError::Format)?;
        elements.push(Scored { member, score });
    }
    filled(elements)
}

fn number(score: f64) -> Result<f64, RdbError> {
    if score.is_nan() { Err(RdbError::Format) } else { Ok(score) }
}

/// Rejects a decoded sorted set that has no members.
fn filled(elements: Vec<Scored>) -> Result<Vec<Scored>, RdbError> {
    if elements.is_empty() { Err(RdbError::Format) } else { Ok(elements) }
}
