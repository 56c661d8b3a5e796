//! Parses the bit offsets of SETBIT, GETBIT and BITFIELD.

use datatypes::number::parse_i64;

use super::super::STRING_BYTES_MAX;
use crate::CommandError;
use crate::error::BitError;

/// Parses a bit offset, which must be less than 2^32 to lie within the longest string.
pub(super) fn offset(text: &[u8]) -> Result<u64, CommandError> {
    parse_i64(text).and_then(within).ok_or(CommandError::Bit(BitError::Offset))
}

/// Parses the bit offset of a BITFIELD field that is `bits` wide; `#n` means `n * bits`.
pub(super) fn field_offset(text: &[u8], bits: u32) -> Result<u64, CommandError> {
    let Some(number) = text.strip_prefix(b"#") else { return offset(text) };
    // The multiplication wraps on overflow, as it does in Redis.
    let bits_before = parse_i64(number).map(|fields| fields.wrapping_mul(i64::from(bits)));
    bits_before.and_then(within).ok_or(CommandError::Bit(BitError::Offset))
}

fn within(offset: i64) -> Option<u64> {
    u64::try_from(offset).ok().filter(|offset| offset / 8 < STRING_BYTES_MAX as u64)
}
