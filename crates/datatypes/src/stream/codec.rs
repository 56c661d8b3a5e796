//! Encodes and decodes the numbers, ids and strings in a stream's stored values, using LEB128 integers.

use crate::kv::StoreError;
use crate::record::corrupt;
use crate::varint;

use super::id::StreamId;

pub(super) use crate::varint::{put as put_u64, put_bytes};

/// Appends a signed integer in zigzag encoding, so that small magnitudes are short for either sign.
pub(super) fn put_i64(out: &mut Vec<u8>, number: i64) {
    put_u64(out, (number << 1 ^ number >> 63).cast_unsigned());
}

pub(super) fn put_id(out: &mut Vec<u8>, id: StreamId) {
    put_u64(out, id.ms);
    put_u64(out, id.seq);
}

/// A cursor that decodes numbers, ids and strings from a stored value, in the order in which they were
/// written.
#[derive(Debug, Clone, Copy)]
pub(super) struct Source<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Source<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, at: 0 }
    }

    pub fn is_empty(&self) -> bool {
        self.at == self.bytes.len()
    }

    pub fn u64(&mut self) -> Result<u64, StoreError> {
        let mut rest = &self.bytes[self.at..];
        let number = varint::take(&mut rest).ok_or_else(corrupt)?;
        self.at = self.bytes.len() - rest.len();
        Ok(number)
    }

    pub fn i64(&mut self) -> Result<i64, StoreError> {
        let number = self.u64()?;
        Ok((number >> 1).cast_signed() ^ -(number & 1).cast_signed())
    }

    pub fn id(&mut self) -> Result<StreamId, StoreError> {
        Ok(StreamId { ms: self.u64()?, seq: self.u64()? })
    }

    /// Skips the next length-prefixed string and returns its byte range.
    pub fn span(&mut self) -> Result<std::ops::Range<usize>, StoreError> {
        let len = usize::try_from(self.u64()?).map_err(|_| corrupt())?;
        let end = self.at.checked_add(len).filter(|&end| end <= self.bytes.len()).ok_or_else(corrupt)?;
        Ok(std::mem::replace(&mut self.at, end)..end)
    }

    pub fn bytes(&mut self) -> Result<&'a [u8], StoreError> {
        let span = self.span()?;
        Ok(&self.bytes[span])
    }

    /// Returns a corruption error if any bytes are left unread.
    pub fn end(self) -> Result<(), StoreError> {
        if self.is_empty() { Ok(()) } else { Err(corrupt()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn values_survive_the_round_trip(unsigned in any::<u64>(), signed in any::<i64>(), seq in any::<u64>(), text in any::<Vec<u8>>()) {
            let id = StreamId { ms: unsigned, seq };
            let mut out = Vec::new();
            put_u64(&mut out, unsigned);
            put_i64(&mut out, signed);
            put_id(&mut out, id);
            put_bytes(&mut out, &text);
            let mut source = Source::new(&out);
            prop_assert_eq!(source.u64().unwrap(), unsigned);
            prop_assert_eq!(source.i64().unwrap(), signed);
            prop_assert_eq!(source.id().unwrap(), id);
            prop_assert_eq!(source.bytes().unwrap(), &text);
            prop_assert!(source.end().is_ok());
        }

        #[test]
        fn corrupt_bytes_never_panic(noise in any::<Vec<u8>>()) {
            let mut source = Source::new(&noise);
            while source.id().is_ok() && source.bytes().is_ok() && source.i64().is_ok() {}
        }
    }
}
