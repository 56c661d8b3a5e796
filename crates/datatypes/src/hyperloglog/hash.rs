//! Hashes HyperLogLog elements as Redis does.

use super::{INDEX_BITS, REGISTERS};

const SEED: u64 = 0xadc8_3b19;

pub(super) fn murmur64a(bytes: &[u8]) -> u64 {
    crate::murmur::murmur64a(bytes, SEED)
}

/// Returns the index of the register that a hash belongs to.
pub(super) fn position(hash: u64) -> usize {
    hash as usize % REGISTERS
}

/// Returns the number of trailing zeros in the hash bits above the register index, plus one: 1 to 51.
pub(super) fn run_of_zeros(hash: u64) -> u8 {
    let rest = hash >> INDEX_BITS | 1 << (u64::BITS - INDEX_BITS);
    rest.trailing_zeros() as u8 + 1
}
