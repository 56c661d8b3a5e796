//! Decodes the primitives of the RDB format: lengths and strings.

use std::borrow::Cow;

use bytes::Bytes;

use super::{RdbError, lzf};

/// The maximum length of a decompressed string, which is Redis's size limit for values.
pub(super) const STRING_BYTES_MAX: usize = 512 * 1024 * 1024;

/// The maximum memory that a value may use while RESTORE decodes it. Equal to the most that one command may
/// write.
pub(super) const VALUE_BYTES_MAX: usize = 1 << 30;

/// A cursor over the unread bytes of a payload, with a memory budget for the decoded value.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Input<'a> {
    rest: &'a [u8],
    /// The remaining memory budget for the decoded value, in bytes.
    room: usize,
    /// True once a read has failed because too few bytes were left.
    ran_out: bool,
}

/// The prefix of an RDB string: either its length, or the number of a special encoding.
enum Length {
    Plain(u64),
    Encoded(u8),
}

impl<'a> Input<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes, room: VALUE_BYTES_MAX, ran_out: false }
    }

    /// Returns true if a read has failed because too few bytes were left.
    pub fn ran_out(&self) -> bool {
        self.ran_out
    }

    /// Returns the bytes that this cursor has read since it was copied to `earlier`.
    pub fn since(&self, earlier: &Self) -> &'a [u8] {
        &earlier.rest[..earlier.len() - self.len()]
    }

    pub fn byte(&mut self) -> Result<u8, RdbError> {
        Ok(u8::from_le_bytes(self.array()?))
    }

    pub fn len(&self) -> usize {
        self.rest.len()
    }

    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Charges one decoded string of `bytes` bytes to the memory budget. Fails if the budget is exhausted.
    pub fn hold(&mut self, bytes: usize) -> Result<(), RdbError> {
        self.room = self.room.checked_sub(size_of::<Bytes>() + bytes).ok_or(RdbError::TooLarge)?;
        crate::memory::check(bytes).map_err(|_| RdbError::TooLarge)
    }

    /// Reads a string into an owned buffer and charges the buffer to the memory budget.
    pub fn text(&mut self) -> Result<Bytes, RdbError> {
        let text = self.string()?;
        self.hold(text.len())?;
        Ok(Bytes::from(text.into_owned()))
    }

    /// Reads a string in any RDB encoding. Borrows from the payload unless the string is compressed or
    /// encoded as an integer.
    pub fn string(&mut self) -> Result<Cow<'a, [u8]>, RdbError> {
        let decimal = |number: i32| Ok(Cow::Owned(number.to_string().into_bytes()));
        match self.any_length()? {
            Length::Plain(len) => Ok(Cow::Borrowed(self.take(len)?)),
            Length::Encoded(0) => decimal(i8::from_le_bytes(self.array()?).into()),
            Length::Encoded(1) => decimal(i16::from_le_bytes(self.array()?).into()),
            Length::Encoded(2) => decimal(i32::from_le_bytes(self.array()?)),
            Length::Encoded(3) => self.compressed().map(Cow::Owned),
            Length::Encoded(_) => Err(RdbError::Format),
        }
    }

    /// Reads a length-encoded unsigned integer. Fails on the prefix of a specially encoded string.
    pub fn length(&mut self) -> Result<u64, RdbError> {
        match self.any_length()? {
            Length::Plain(len) => Ok(len),
            Length::Encoded(_) => Err(RdbError::Format),
        }
    }

    /// Returns an error if any bytes are left unread.
    pub fn end(self) -> Result<(), RdbError> {
        if self.is_empty() { Ok(()) } else { Err(RdbError::Format) }
    }

    fn compressed(&mut self) -> Result<Vec<u8>, RdbError> {
        let compressed = self.length()?;
        let len = self.length()?;
        let input = self.take(compressed)?;
        let len = usize::try_from(len).ok().filter(|&len| len <= STRING_BYTES_MAX).ok_or(RdbError::Format)?;
        crate::memory::check(len).map_err(|_| RdbError::TooLarge)?;
        lzf::decompress(input, len)
    }

    fn any_length(&mut self) -> Result<Length, RdbError> {
        let first = self.byte()?;
        let low = first & 0x3F;
        Ok(match (first >> 6, low) {
            (0, _) => Length::Plain(low.into()),
            (1, _) => Length::Plain(u64::from(low) << 8 | u64::from(self.byte()?)),
            (2, 0) => Length::Plain(u32::from_be_bytes(self.array()?).into()),
            (2, 1) => Length::Plain(u64::from_be_bytes(self.array()?)),
            (3, _) => Length::Encoded(low),
            _ => return Err(RdbError::Format),
        })
    }

    pub fn take(&mut self, len: u64) -> Result<&'a [u8], RdbError> {
        let len = usize::try_from(len).map_err(|_| RdbError::Format)?;
        self.ran_out |= len > self.len();
        let (taken, rest) = self.rest.split_at_checked(len).ok_or(RdbError::Format)?;
        self.rest = rest;
        Ok(taken)
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], RdbError> {
        self.ran_out |= N > self.len();
        let (taken, rest) = self.rest.split_first_chunk().ok_or(RdbError::Format)?;
        self.rest = rest;
        Ok(*taken)
    }
}

/// Fails if a name occurs twice.
pub(crate) fn distinct<'a>(names: impl IntoIterator<Item = &'a Bytes>) -> Result<(), RdbError> {
    let mut names: Vec<_> = names.into_iter().collect();
    names.sort_unstable();
    if names.is_sorted_by(|a, b| a < b) { Ok(()) } else { Err(RdbError::Format) }
}

#[cfg(test)]
mod tests {
    use super::super::library::{self, NotLibrary};
    use super::super::set;
    use super::*;

    /// An LZF-compressed listpack that contains the number 1, repeated 133 times.
    const MANY: &[u8] = b"\xC3\x0E\x41\x11\x07\x11\x01\0\0\x85\0\x01\x01\xE0\xFF\x01\0\xFF";

    #[test]
    fn elements_are_counted_by_what_they_take_and_not_by_what_they_took() {
        let read =
            |room| set::read_listpack(&mut Input { room, ..Input::new(MANY) }).map(|set| set.members.len());
        let needed = 133 * (size_of::<Bytes>() + 2);
        assert_eq!(read(needed), Ok(133));
        assert_eq!(read(needed - 1), Err(RdbError::TooLarge));
    }

    #[test]
    fn codes_of_libraries_are_counted() {
        let read = |room| library::read(Input { room, ..Input::new(b"\xF5\x01a\xF5\x01b") });
        let needed = 2 * (size_of::<Bytes>() + 1);
        assert_eq!(read(needed), Ok(vec![b"a".to_vec(), b"b".to_vec()]));
        assert_eq!(read(needed - 1), Err(NotLibrary::Rdb(RdbError::TooLarge)));
    }
}
