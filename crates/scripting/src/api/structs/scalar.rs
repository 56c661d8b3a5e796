//! Converts the numbers of a `struct` format to bytes and back.
//!
//! Every number passes through a 64-bit word. A narrower field holds the word's low bytes. The further bytes of a wider
//! field are written as zeros, even for a negative number, and are ignored when read.

use crate::format::{to_integer, to_unsigned};

#[derive(Clone, Copy)]
pub enum Encoding {
    Signed,
    Unsigned,
    Single,
    Double,
}

/// The layout of one number.
#[derive(Clone, Copy)]
pub struct Scalar {
    pub encoding: Encoding,
    pub bytes: usize,
    /// The alignment in bytes; at least 1.
    pub alignment: usize,
    pub big_endian: bool,
}

impl Scalar {
    /// Returns the bytes that the number takes at offset `at`, with the padding before it.
    pub fn width(self, at: usize) -> usize {
        // The padding is the two's complement of the offset under the mask. As in Redis, it reaches a multiple of the
        // alignment only if that is a power of two.
        let mask = self.alignment - 1;
        (((!at & mask) + 1) & mask) + self.bytes
    }

    /// Writes `number` at the end of `slot`, which holds zeros.
    pub fn write(self, number: f64, slot: &mut [u8]) {
        let word: u64 = match self.encoding {
            Encoding::Single => (number as f32).to_bits().into(),
            Encoding::Double => number.to_bits(),
            _ if number < 0.0 => to_integer(number).cast_unsigned(),
            _ => to_unsigned(number),
        };
        for (byte, at) in word.to_le_bytes().into_iter().zip(self.positions(slot.len())) {
            slot[at] = byte;
        }
    }

    /// Reads the number at the end of `slot`.
    pub fn read(self, slot: &[u8]) -> f64 {
        let is_negative = matches!(self.encoding, Encoding::Signed)
            && self.positions(slot.len()).next_back().is_some_and(|top| slot[top] >= 0x80);
        let mut word = [if is_negative { 0xFF } else { 0 }; 8];
        for (byte, at) in word.iter_mut().zip(self.positions(slot.len())) {
            *byte = slot[at];
        }
        match self.encoding {
            Encoding::Signed => i64::from_le_bytes(word) as f64,
            Encoding::Unsigned => u64::from_le_bytes(word) as f64,
            Encoding::Single => f32::from_bits(u64::from_le_bytes(word) as u32).into(),
            Encoding::Double => f64::from_le_bytes(word),
        }
    }

    /// Returns the offsets of the bytes of a number that ends at `end`, the least significant first.
    fn positions(self, end: usize) -> impl DoubleEndedIterator<Item = usize> {
        (0..self.bytes)
            .map(move |rank| if self.big_endian { end - 1 - rank } else { end - self.bytes + rank })
    }
}
