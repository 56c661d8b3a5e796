//! Encodes and decodes arrays in the RDB format of Redis 8.8.
//!
//! ```text
//! 1C  count:length  (00 | 01 last-inserted:length)  (index:length  element)*
//! element := 00 string | 01 i64le | 02 f64le | 03 string
//! ```

use bytes::{Bytes, BytesMut};

use super::RdbError;
use super::read::Input;
use super::write::{put_length, put_string};
use crate::array::{ArrayValue, INDEX_MAX};

pub(crate) const ARRAY: u8 = 28;

const STRING: u64 = 0;
const INTEGER: u64 = 1;
const FLOAT: u64 = 2;
const SHORT_STRING: u64 = 3;

/// Writes the insert position, which stands between the number of elements and the first one.
pub(crate) fn put_next(out: &mut BytesMut, next: u64) {
    put_length(out, u64::from(next > 0));
    next.checked_sub(1).into_iter().for_each(|last| put_length(out, last));
}

pub(crate) fn put_element(out: &mut BytesMut, index: u64, value: &[u8]) {
    put_length(out, index);
    put_length(out, STRING);
    put_string(out, value);
}

pub(crate) fn read(input: &mut Input<'_>) -> Result<ArrayValue, RdbError> {
    let count = input.length()?;
    let next = match input.length()? {
        0 if count > 0 => 0,
        1 if count > 0 => input.length()?.wrapping_add(1),
        _ => return Err(RdbError::Format),
    };
    let mut elements = Vec::new();
    for _ in 0..count {
        let index = Some(input.length()?).filter(|&index| index <= INDEX_MAX).ok_or(RdbError::Format)?;
        elements.push((index, read_element(input)?));
    }
    Ok(ArrayValue { next, elements })
}

fn read_element(input: &mut Input<'_>) -> Result<Bytes, RdbError> {
    let text = match input.length()? {
        STRING | SHORT_STRING => return input.text(),
        INTEGER => i64::from_le_bytes(input.array()?).to_string(),
        // Redis only keeps an element as a float if it was written with a point and without an exponent.
        FLOAT => match f64::from_le_bytes(input.array()?) {
            number if number.fract() == 0.0 => format!("{number}.0"),
            number => number.to_string(),
        },
        _ => return Err(RdbError::Format),
    };
    input.hold(text.len())?;
    Ok(text.into())
}
