//! Encodes and decodes sets in the RDB format.
//!
//! ```text
//! 02  count:length  (member:string)*      Redis's hash table
//! 0B  intset:string                       bytes of a number:u32le  count:u32le  number*, ascending
//! 14  listpack:string                     a listpack of members
//! ```

use bytes::{BufMut, Bytes, BytesMut};

use super::payload::{VERSION, seal};
use super::read::Input;
use super::write::{put_length, put_string};
use super::{RdbError, listpack};
use crate::collection::Element;
use crate::layout::is_intset;
use crate::number::parse_i64;
use crate::record::Record;

pub(crate) const SET: u8 = 2;
pub(crate) const SET_INTSET: u8 = 11;
pub(crate) const SET_LISTPACK: u8 = 20;

/// The members of a set decoded from a payload, and the encoding that Redis used for the set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Members {
    /// The members in payload order. There is at least one, and they may repeat.
    pub members: Vec<Bytes>,
    /// True if the set was a listpack. The restored set then stays a listpack even if all members are
    /// integers.
    pub listpack: bool,
}

/// Encodes a set as a DUMP payload. `members` must be in their stored order.
pub fn dump_set(record: &Record, members: &[Element]) -> Bytes {
    let mut out = BytesMut::new();
    let names = members.iter().map(|member| &member.name[..]);
    if !record.is_compact() {
        out.put_u8(SET);
        put_length(&mut out, members.len() as u64);
        names.for_each(|name| put_string(&mut out, name));
    } else if is_intset(&record.payload) {
        out.put_u8(SET_INTSET);
        let numbers: Vec<i64> = names.filter_map(parse_i64).collect();
        put_string(&mut out, &intset(&numbers));
    } else {
        out.put_u8(SET_LISTPACK);
        put_string(&mut out, &listpack::write(names));
    }
    seal(&mut out, VERSION);
    out.freeze()
}

/// Encodes numbers as a Redis intset, all with the width that the largest magnitude needs.
fn intset(numbers: &[i64]) -> Vec<u8> {
    let fits = |bits: u32| {
        let limit = 1i64 << (bits - 1);
        numbers.iter().all(|number| (-limit..limit).contains(number))
    };
    let width: u8 = if fits(16) {
        2
    } else if fits(32) {
        4
    } else {
        8
    };
    let mut out = Vec::with_capacity(8 + numbers.len() * usize::from(width));
    out.put_u32_le(width.into());
    out.put_u32_le(numbers.len() as u32);
    numbers.iter().for_each(|&number| out.put_int_le(number, width.into()));
    out
}

pub(crate) fn read(input: &mut Input<'_>) -> Result<Members, RdbError> {
    let mut members = Vec::new();
    for _ in 0..input.length()? {
        members.push(input.text()?);
    }
    filled(members, false)
}

pub(crate) fn read_listpack(input: &mut Input<'_>) -> Result<Members, RdbError> {
    filled(listpack::read(input)?, true)
}

pub(crate) fn read_intset(whole: &mut Input<'_>) -> Result<Members, RdbError> {
    let intset = whole.string()?;
    let mut input = Input::new(&intset);
    let width = u32::from_le_bytes(input.array()?);
    let count = u64::from(u32::from_le_bytes(input.array()?));
    if !matches!(width, 2 | 4 | 8) || input.len() as u64 != count * u64::from(width) {
        return Err(RdbError::Format);
    }
    let mut members = Vec::new();
    let mut last = None;
    while !input.is_empty() {
        let number = match width {
            2 => i16::from_le_bytes(input.array()?).into(),
            4 => i32::from_le_bytes(input.array()?).into(),
            _ => i64::from_le_bytes(input.array()?),
        };
        if last.replace(number).is_some_and(|last| last >= number) {
            return Err(RdbError::Format);
        }
        whole.hold(width as usize)?;
        members.push(Bytes::from(number.to_string()));
    }
    filled(members, false)
}

/// Rejects a decoded set that has no members.
fn filled(members: Vec<Bytes>, listpack: bool) -> Result<Members, RdbError> {
    if members.is_empty() { Err(RdbError::Format) } else { Ok(Members { members, listpack }) }
}
