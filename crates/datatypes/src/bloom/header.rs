//! The description of a Bloom filter and its layers, encoded as the first chunk of BF.SCANDUMP.
//!
//! ```text
//! header := items:u64  layers:u32  options:u32  expansion:u32  layer*                 all little-endian
//! layer  := bytes:u64  bits:u64  items:u64  error:f64  bits-per-item:f64  hashes:u32  capacity:u64  log2:u8
//! ```

use std::f64::consts::LN_2;
use std::ops::Range;

use bytes::{Buf, BufMut};

/// The most bytes that the layers of one filter may have together, so that DUMP and RESTORE can carry it.
const BYTES_MAX: u64 = 512 << 20;
/// A bound on the layers of a filter and on the hashes of a layer. An error rate that needs more is 0 in an `f64`.
const LAYERS_MAX: usize = 1100;
/// The factor by which the error rate falls from each layer to the next, so that their sum stays below the filter's.
const TIGHTENING: f64 = 0.5;
/// The square of ln 2, as RedisBloom rounds it.
const LN_2_SQUARED: f64 = 0.480_453_013_918_201;

/// The option of a filter whose layers are not rounded up to a power of two.
const EXACT_SIZE: u32 = 1;
/// The option of a filter with 64-bit hashes, as all filters since RedisBloom 2.0 have.
const WIDE_HASHES: u32 = 4;
const NON_SCALING: u32 = 8;

/// The reason why a filter cannot be created or cannot take an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BloomError {
    /// The filter has reached its capacity, and does not scale.
    Full,
    /// A further layer would make the filter too large, or its error rate too small.
    TooLarge,
}

/// The parameters and counts of a filter.
#[derive(Debug, Clone, PartialEq)]
pub struct Header {
    pub(crate) options: u32,
    /// The factor by which the capacity grows from each layer to the next.
    pub(crate) expansion: u32,
    /// The layers, oldest first. Items are added to the last one.
    pub layers: Vec<Layer>,
}

/// One plain Bloom filter within a scalable one.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Layer {
    pub bytes: u64,
    pub items: u64,
    pub capacity: u64,
    pub error_rate: f64,
    pub(crate) bits_per_item: f64,
    pub hashes: u32,
    /// The binary logarithm of the number of bits in use, or 0 if all are.
    pub(crate) log2: u8,
}

impl Layer {
    fn new(capacity: u64, error_rate: f64) -> Self {
        let bits_per_item = -error_rate.ln() / LN_2_SQUARED;
        let bytes = ((capacity as f64 * bits_per_item) as u64).max(1).div_ceil(64) * 8;
        let hashes = (LN_2 * bits_per_item).ceil() as u32;
        Self { bytes, items: 0, capacity, error_rate, bits_per_item, hashes, log2: 0 }
    }

    /// Returns the bits that stand for an item with these hashes.
    pub(super) fn bits_of(&self, [first, step]: [u64; 2]) -> impl Iterator<Item = usize> + use<> {
        let bits = if self.log2 > 0 { 1 << self.log2 } else { self.bytes * 8 };
        (0..u64::from(self.hashes)).map(move |at| (first.wrapping_add(at.wrapping_mul(step)) % bits) as usize)
    }

    fn is_valid(&self) -> bool {
        (1..=BYTES_MAX).contains(&self.bytes)
            && self.log2 < 64
            && 1 << self.log2 <= self.bytes * 8
            && (1..=LAYERS_MAX as u32).contains(&self.hashes)
            && self.error_rate > 0.0
            && self.error_rate < 1.0
            && self.capacity.max(self.items) <= BYTES_MAX * 8
    }
}

impl Header {
    /// Describes an empty filter. Without an `expansion`, it takes no more than `capacity` items.
    pub fn new(capacity: u64, error_rate: f64, expansion: Option<u32>) -> Result<Self, BloomError> {
        let options = EXACT_SIZE | WIDE_HASHES | if expansion.is_none() { NON_SCALING } else { 0 };
        let first = Layer::new(capacity, error_rate * expansion.map_or(1.0, |_| TIGHTENING));
        let header = Self { options, expansion: expansion.unwrap_or(2), layers: vec![first] };
        if header.is_valid() { Ok(header) } else { Err(BloomError::TooLarge) }
    }

    /// Returns the factor by which the filter grows, or `None` if it does not scale.
    pub fn expansion(&self) -> Option<u32> {
        (self.options & NON_SCALING == 0).then_some(self.expansion)
    }

    pub fn items(&self) -> u64 {
        self.layers.iter().map(|layer| layer.items).sum()
    }

    /// Returns the length of all layers together, in bytes.
    pub fn bytes(&self) -> usize {
        self.layers.iter().map(|layer| layer.bytes as usize).sum()
    }

    /// Iterates over the layers, each with the bytes that it occupies.
    pub fn placed(&self) -> impl Iterator<Item = (Range<usize>, &Layer)> {
        self.layers.iter().scan(0, |end, layer| {
            let start = std::mem::replace(end, *end + layer.bytes as usize);
            Some((start..*end, layer))
        })
    }

    /// Counts a new item, in a new layer if the last one is full. Returns that layer and its first byte.
    pub(super) fn count_item(&mut self) -> Result<(usize, Layer), BloomError> {
        if let Some(&full) = self.layers.last().filter(|last| last.items >= last.capacity) {
            let capacity = full.capacity.saturating_mul(self.expansion().ok_or(BloomError::Full)?.into());
            self.layers.push(Layer::new(capacity, full.error_rate * TIGHTENING));
            if capacity == 0 || !self.is_valid() {
                self.layers.pop();
                return Err(BloomError::TooLarge);
            }
        }
        let end = self.bytes();
        let last = self.layers.last_mut().ok_or(BloomError::Full)?;
        last.items += 1;
        Ok((end - last.bytes as usize, *last))
    }

    /// Returns true if the filter has 64-bit hashes and is within the limits.
    pub(crate) fn is_valid(&self) -> bool {
        self.options & WIDE_HASHES != 0
            && (1..=LAYERS_MAX).contains(&self.layers.len())
            && self.layers.iter().all(Layer::is_valid)
            && self.bytes() as u64 <= BYTES_MAX
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u64_le(self.items());
        [self.layers.len() as u32, self.options, self.expansion].into_iter().for_each(|n| out.put_u32_le(n));
        for layer in &self.layers {
            [layer.bytes, layer.bytes * 8, layer.items].into_iter().for_each(|n| out.put_u64_le(n));
            out.put_f64_le(layer.error_rate);
            out.put_f64_le(layer.bits_per_item);
            out.put_u32_le(layer.hashes);
            out.put_u64_le(layer.capacity);
            out.put_u8(layer.log2);
        }
        out
    }

    /// Decodes a header. Returns `None` unless it is consistent and within the limits.
    pub fn decode(mut rest: &[u8]) -> Option<Self> {
        let items = rest.try_get_u64_le().ok()?;
        let count = rest.try_get_u32_le().ok()?;
        let options = rest.try_get_u32_le().ok()?;
        let expansion = rest.try_get_u32_le().ok()?;
        let (layers, []) = rest.as_chunks::<53>() else { return None };
        let layer = |encoded: &[u8; 53]| {
            let mut rest = &encoded[..];
            let [bytes, bits, items] = [(); 3].map(|()| rest.get_u64_le());
            let error_rate = rest.get_f64_le();
            let bits_per_item = rest.get_f64_le();
            let hashes = rest.get_u32_le();
            let capacity = rest.get_u64_le();
            let log2 = rest.get_u8();
            (bytes.checked_mul(8) == Some(bits)).then_some(Layer {
                bytes,
                items,
                capacity,
                error_rate,
                bits_per_item,
                hashes,
                log2,
            })
        };
        let header = Self { options, expansion, layers: layers.iter().map(layer).collect::<Option<_>>()? };
        (layers.len() == count as usize && header.is_valid() && header.items() == items).then_some(header)
    }
}
