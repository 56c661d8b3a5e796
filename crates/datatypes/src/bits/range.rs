//! Resolves the start and end arguments of BITCOUNT and BITPOS to a range of bits.

/// The unit of the start and end arguments of a range: bytes or bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Unit {
    #[default]
    Byte,
    Bit,
}

/// An inclusive range of bit offsets, from `first` to `last`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BitRange {
    pub first: u64,
    pub last: u64,
}

impl BitRange {
    /// Returns the range of all bits of a string of `len` bytes, or `None` if the string is empty.
    pub fn whole(len: usize) -> Option<Self> {
        Self::of(0, -1, Unit::Byte, len)
    }

    /// Resolves `start` and `end` for a string of `len` bytes: negative indexes count from the end, and both
    /// are clamped to the string. Returns `None` if the range is empty.
    pub fn of(start: i64, end: i64, unit: Unit, len: usize) -> Option<Self> {
        let bytes = i64::try_from(len).unwrap_or(i64::MAX / 8);
        let total = if unit == Unit::Bit { bytes * 8 } else { bytes };
        let absolute = |index: i64| if index < 0 { (total + index).max(0) } else { index };
        let start = absolute(start);
        let end = absolute(end).min(total - 1);
        if start > end {
            return None;
        }
        let start = start.cast_unsigned();
        let end = end.cast_unsigned();
        Some(match unit {
            Unit::Bit => Self { first: start, last: end },
            Unit::Byte => Self { first: start * 8, last: end * 8 + 7 },
        })
    }

    /// Returns the bytes that contain the range.
    pub fn bytes(self) -> std::ops::Range<usize> {
        self.first_byte()..self.last_byte() + 1
    }

    /// Returns the part of the range that lies in the `len` bytes from byte `at` on, counted from there. The two
    /// must overlap.
    pub fn within(self, at: usize, len: usize) -> Self {
        let start = at as u64 * 8;
        Self { first: self.first.saturating_sub(start), last: (self.last - start).min(len as u64 * 8 - 1) }
    }

    pub(super) fn first_byte(self) -> usize {
        (self.first / 8) as usize
    }

    pub(super) fn last_byte(self) -> usize {
        (self.last / 8) as usize
    }

    /// Returns a mask of the bits in the range's first byte that are at or after the start of the range.
    pub(super) fn first_mask(self) -> u8 {
        0xFF >> (self.first % 8)
    }

    /// Returns a mask of the bits in the range's last byte that are at or before the end of the range.
    pub(super) fn last_mask(self) -> u8 {
        0xFF << (7 - self.last % 8)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_is_clamped_to_the_string() {
        let of = |start, end, unit| BitRange::of(start, end, unit, 3).map(|range| (range.first, range.last));
        assert_eq!(of(0, -1, Unit::Byte), Some((0, 23)));
        assert_eq!(of(1, 1, Unit::Byte), Some((8, 15)));
        assert_eq!(of(-100, 100, Unit::Byte), Some((0, 23)));
        assert_eq!(of(i64::MIN, i64::MAX, Unit::Bit), Some((0, 23)));
        assert_eq!(of(5, 11, Unit::Bit), Some((5, 11)));
        assert_eq!(of(-2, -1, Unit::Bit), Some((22, 23)));
        assert_eq!(of(2, 1, Unit::Byte), None);
        assert_eq!(of(3, 3, Unit::Byte), None);
        assert_eq!(BitRange::whole(0), None);
        assert_eq!(BitRange::of(0, 0, Unit::Bit, 0), None);
    }
}
