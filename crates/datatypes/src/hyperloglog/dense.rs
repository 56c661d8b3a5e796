//! The dense HyperLogLog encoding: an array of 6-bit registers, least significant bits first.
//!
//! ```text
//! byte 0    byte 1    byte 2
//! 11000000  22221111  33333322      (digits: number of the register)
//! ```

use super::{REGISTERS, Registers};

const BITS: usize = 6;
const MASK: u16 = (1 << BITS) - 1;
pub(super) const BYTES: usize = REGISTERS * BITS / 8;

/// The masks of the lower halves of the fields that eight registers are split into, with the bits that each step inserts.
const STEPS: [(u64, u32); 3] = [(0xFF_FFFF, 8), (0x0FFF_0000_0FFF, 4), (0x003F_003F_003F_003F, 2)];

/// Returns the values of all dense registers. It spreads eight of them at a time, from 48 bits to 64.
pub(super) fn decode(dense: &[u8]) -> Registers {
    let mut registers = [0; REGISTERS];
    for (eight, &[a, b, c, d, e, f]) in registers.as_chunks_mut().0.iter_mut().zip(dense.as_chunks().0) {
        let spread = |word: u64, (low, gap): (u64, u32)| word & low | (word & !low) << gap;
        *eight = STEPS.into_iter().fold(u64::from_le_bytes([a, b, c, d, e, f, 0, 0]), spread).to_le_bytes();
    }
    registers
}

/// Overwrites dense registers with these values, which have six bits each.
pub(super) fn encode(registers: &Registers, dense: &mut [u8]) {
    for (six, eight) in dense.as_chunks_mut().0.iter_mut().zip(registers.as_chunks().0) {
        let join = |word: u64, (low, gap): (u64, u32)| word & low | (word & !low) >> gap;
        let [bytes @ .., _, _] = STEPS.into_iter().rfold(u64::from_le_bytes(*eight), join).to_le_bytes();
        *six = bytes;
    }
}

/// Raises the register at `index` to `count` if it is lower. Returns true if the register changed.
pub(super) fn raise(registers: &mut [u8], index: usize, count: u8) -> bool {
    let at = index * BITS / 8;
    let shift = index * BITS % 8;
    // The last register ends in the last byte, so a following byte may not exist.
    let pair = [registers[at], registers.get(at + 1).copied().unwrap_or(0)];
    let old = u16::from_le_bytes(pair);
    if u16::from(count) <= old >> shift & MASK {
        return false;
    }
    let [low, high] = (old & !(MASK << shift) | u16::from(count) << shift).to_le_bytes();
    registers[at] = low;
    if let Some(byte) = registers.get_mut(at + 1) {
        *byte = high;
    }
    true
}
