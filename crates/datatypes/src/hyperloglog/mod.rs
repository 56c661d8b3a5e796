//! Implements HyperLogLog in Redis's own representation: a string that estimates how many
//! distinct elements were added to it.
//!
//! ```text
//! value    := "HYLL"  encoding:u8  3 × 0  cached:u64le  registers
//! encoding := 0 dense ([`dense`]), 1 sparse ([`sparse`])
//! cached   := the estimate; bit 63: out of date
//! ```
//!
//! Each of the 16384 registers holds the longest run of zeros, plus one, seen in the hashes that map to it. A
//! value starts sparse, and becomes dense for good when a register exceeds 32 or the value would exceed the
//! caller's size limit. The same commands give the same bytes as in Redis.
//!
//! Clients can store arbitrary values (SET, RESTORE), so no input may cause a panic.

mod dense;
mod estimate;
mod hash;
mod self_test;
mod sparse;

use estimate::Histogram;
use hash::{position, run_of_zeros};
pub use self_test::{SelfTestError, self_test};

/// The number of registers in a HyperLogLog.
pub const REGISTERS: usize = 1 << INDEX_BITS;
/// The size in bytes above which a sparse HyperLogLog becomes dense: Redis's default for
/// `hll-sparse-max-bytes`.
pub const SPARSE_BYTES_MAX: usize = 3000;

/// The number of hash bits that select the register.
const INDEX_BITS: u32 = 14;
const MAGIC: &[u8; 4] = b"HYLL";
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
/// The offset of the encoding byte in the HyperLogLog header.
const ENCODING_AT: usize = 4;
/// The offset of the cached estimate in the HyperLogLog header.
const CACHED_AT: usize = 8;
const HEADER_BYTES: usize = 16;
const OUT_OF_DATE: u64 = 1 << 63;

/// The reason why a string is not a usable HyperLogLog.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum HllError {
    /// The string has no valid HyperLogLog header, or has the wrong size.
    #[error("not a HyperLogLog")]
    Invalid,
    /// The header is valid, but the sparse opcodes do not describe exactly the expected registers.
    #[error("a corrupted HyperLogLog")]
    Corrupt,
}

/// An unpacked array of HyperLogLog registers, one byte each, used to merge several HyperLogLogs.
pub type Registers = [u8; REGISTERS];

/// A read-only view of a HyperLogLog string.
#[derive(Debug, Clone, Copy)]
pub struct Sketch<'a> {
    value: &'a [u8],
}

impl<'a> Sketch<'a> {
    /// Wraps a string as a HyperLogLog after validating its header. Does not validate the registers.
    pub fn parse(value: &'a [u8]) -> Result<Self, HllError> {
        let encoding = value.get(ENCODING_AT);
        let right_size = match encoding {
            Some(&DENSE) => value.len() == HEADER_BYTES + dense::BYTES,
            Some(&SPARSE) => value.len() >= HEADER_BYTES,
            _ => false,
        };
        if right_size && value.starts_with(MAGIC) { Ok(Self { value }) } else { Err(HllError::Invalid) }
    }

    pub fn is_dense(self) -> bool {
        self.value[ENCODING_AT] == DENSE
    }

    /// Returns the opcodes of a sparse HyperLogLog as text for PFDEBUG DECODE, or `None` if it is dense.
    pub fn describe(self) -> Option<String> {
        (!self.is_dense()).then(|| sparse::describe(&self.value[HEADER_BYTES..]))
    }

    /// Returns the cardinality estimate cached in the header, or `None` if the cache is stale.
    pub fn cached(self) -> Option<u64> {
        let cached = self.value[CACHED_AT..].first_chunk().map_or(OUT_OF_DATE, |le| u64::from_le_bytes(*le));
        (cached & OUT_OF_DATE == 0).then_some(cached)
    }

    /// Computes the cardinality estimate from the registers, ignoring the cached estimate.
    pub fn estimate(self) -> Result<u64, HllError> {
        let registers = &self.value[HEADER_BYTES..];
        let histogram: Histogram = match self.is_dense() {
            true => Histogram::of(&dense::decode(registers)),
            false => sparse::histogram(registers)?,
        };
        Ok(histogram.estimate())
    }

    /// Merges this HyperLogLog into `registers` by taking the maximum of each register.
    pub fn merge_into(self, registers: &mut Registers) -> Result<(), HllError> {
        let own = &self.value[HEADER_BYTES..];
        match self.is_dense() {
            true => dense::decode(own).iter().zip(registers).for_each(|(own, it)| *it = (*own).max(*it)),
            false => sparse::merge_into(own, registers)?,
        }
        Ok(())
    }

    pub fn registers(self) -> Result<Registers, HllError> {
        let mut registers = [0; REGISTERS];
        self.merge_into(&mut registers)?;
        Ok(registers)
    }

    /// Returns an editable copy of this HyperLogLog.
    pub fn edit(self) -> HyperLogLog {
        HyperLogLog { value: self.value.to_vec() }
    }
}

/// Estimates the cardinality from unpacked registers, such as the union of several HyperLogLogs.
pub fn estimate(registers: &Registers) -> u64 {
    Histogram::of(registers).estimate()
}

/// An owned, editable HyperLogLog. Its bytes always pass [`Sketch::parse`].
#[derive(Debug, Clone)]
pub struct HyperLogLog {
    value: Vec<u8>,
}

impl Default for HyperLogLog {
    /// Creates an empty HyperLogLog: sparse, with a single opcode.
    fn default() -> Self {
        let mut value = vec![0; HEADER_BYTES];
        value[..MAGIC.len()].copy_from_slice(MAGIC);
        value[ENCODING_AT] = SPARSE;
        value.extend_from_slice(&sparse::EMPTY);
        Self { value }
    }
}

impl HyperLogLog {
    pub fn into_value(self) -> Vec<u8> {
        self.value
    }

    pub fn sketch(&self) -> Sketch<'_> {
        Sketch { value: &self.value }
    }

    /// Adds an element to the HyperLogLog. Returns true if a register changed.
    pub fn add(&mut self, element: &[u8], sparse_bytes_max: usize) -> Result<bool, HllError> {
        let hash = hash::murmur64a(element);
        self.raise(position(hash), run_of_zeros(hash), sparse_bytes_max)
    }

    /// Merges `registers` into this HyperLogLog by taking the maximum of each register.
    pub fn merge(&mut self, registers: &Registers, sparse_bytes_max: usize) -> Result<(), HllError> {
        if self.sketch().is_dense() {
            let mut merged = *registers;
            self.sketch().merge_into(&mut merged)?;
            dense::encode(&merged, &mut self.value[HEADER_BYTES..]);
            return Ok(());
        }
        for (index, &count) in registers.iter().enumerate().filter(|&(_, &count)| count > 0) {
            self.raise(index, count, sparse_bytes_max)?;
        }
        Ok(())
    }

    /// Raises the register at `index` to `count` if it is lower. Returns true if the register changed.
    fn raise(&mut self, index: usize, count: u8, sparse_bytes_max: usize) -> Result<bool, HllError> {
        if self.sketch().is_dense() {
            return Ok(dense::raise(&mut self.value[HEADER_BYTES..], index, count));
        }
        let room = sparse_bytes_max.saturating_sub(HEADER_BYTES);
        match sparse::raise(&mut self.value, HEADER_BYTES, index, count, room)? {
            sparse::Raised::No => Ok(false),
            sparse::Raised::Yes => Ok(true),
            sparse::Raised::Impossible => {
                self.make_dense()?;
                Ok(dense::raise(&mut self.value[HEADER_BYTES..], index, count))
            }
        }
    }

    /// Converts the HyperLogLog to the dense encoding, unless it is already dense.
    pub fn make_dense(&mut self) -> Result<(), HllError> {
        if self.sketch().is_dense() {
            return Ok(());
        }
        let registers = self.sketch().registers()?;
        self.value.resize(HEADER_BYTES + dense::BYTES, 0);
        self.value[ENCODING_AT] = DENSE;
        dense::encode(&registers, &mut self.value[HEADER_BYTES..]);
        Ok(())
    }

    /// Stores `estimate` in the header as the cached cardinality.
    pub fn cache(&mut self, estimate: u64) {
        self.value[CACHED_AT..HEADER_BYTES].copy_from_slice(&estimate.to_le_bytes());
    }

    /// Marks the cached cardinality as stale. The other bits of the cache stay unchanged, as in Redis.
    pub fn invalidate_cache(&mut self) {
        self.value[HEADER_BYTES - 1] |= 0x80;
    }
}

#[cfg(test)]
mod tests;
