//! Hashes HyperLogLog elements with Austin Appleby's MurmurHash64A (64-bit MurmurHash2) and Redis's seed.

use super::{INDEX_BITS, REGISTERS};

const SEED: u64 = 0xadc8_3b19;
const MULTIPLIER: u64 = 0xc6a4_a793_5bd1_e995;
const SHIFT: u32 = 47;

pub(super) fn murmur64a(bytes: &[u8]) -> u64 {
    let mut hash = SEED ^ (bytes.len() as u64).wrapping_mul(MULTIPLIER);
    let (words, rest) = bytes.as_chunks::<8>();
    for word in words {
        let mut word = u64::from_le_bytes(*word).wrapping_mul(MULTIPLIER);
        word ^= word >> SHIFT;
        hash = (hash ^ word.wrapping_mul(MULTIPLIER)).wrapping_mul(MULTIPLIER);
    }
    if !rest.is_empty() {
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        hash = (hash ^ u64::from_le_bytes(last)).wrapping_mul(MULTIPLIER);
    }
    hash ^= hash >> SHIFT;
    hash = hash.wrapping_mul(MULTIPLIER);
    hash ^ hash >> SHIFT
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
