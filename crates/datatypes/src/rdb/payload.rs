//! Writes and verifies the footer of a DUMP payload: the RDB version and a checksum.

use bytes::{BufMut, BytesMut};

use super::RdbError;
use super::crc64::crc64;

/// The RDB version that Redis 7.2 writes.
pub const VERSION: u16 = 11;
/// The RDB version of Redis 7.4, and the newest that can be decoded. Payloads carry this version only if
/// Redis 7.2 has no encoding for the value.
pub const VERSION_MAX: u16 = 12;

pub(super) const FOOTER_BYTES: usize = 2 + CRC_BYTES;
const CRC_BYTES: usize = 8;

/// Appends the footer to a payload: the RDB `version` and the checksum.
pub fn seal(payload: &mut BytesMut, version: u16) {
    payload.put_u16_le(version);
    let crc = crc64(payload);
    payload.put_u64_le(crc);
}

/// Verifies the version and the checksum in the footer, and returns the payload without the footer.
pub fn unseal(payload: &[u8]) -> Result<&[u8], RdbError> {
    let (summed, crc) = payload.split_last_chunk::<CRC_BYTES>().ok_or(RdbError::Footer)?;
    let (body, version) = summed.split_last_chunk().ok_or(RdbError::Footer)?;
    if u16::from_le_bytes(*version) > VERSION_MAX || u64::from_le_bytes(*crc) != crc64(summed) {
        return Err(RdbError::Footer);
    }
    Ok(body)
}
