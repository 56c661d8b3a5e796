//! Gathers the encoding limits of all data types.

use crate::collection::ListpackLimits;
use crate::hyperloglog::SPARSE_BYTES_MAX;
use crate::list::ListLimit;
use crate::stream::StreamLimits;

/// The encoding limits of all data types. The defaults are those of Redis 7.2.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EncodingLimits {
    /// The Redis settings `hash-max-listpack-entries` and `hash-max-listpack-value`.
    pub hash: ListpackLimits,
    /// The Redis settings `set-max-listpack-entries` and `set-max-listpack-value`.
    pub set: ListpackLimits,
    /// The Redis setting `set-max-intset-entries`.
    pub intset_entries: u64,
    /// The Redis settings `zset-max-listpack-entries` and `zset-max-listpack-value`.
    pub sorted_set: ListpackLimits,
    /// The Redis setting `list-max-listpack-size`.
    pub list: ListLimit,
    /// The Redis settings `stream-node-max-entries` and `stream-node-max-bytes`.
    pub stream: StreamLimits,
    /// The Redis setting `hll-sparse-max-bytes`.
    pub hll_sparse_bytes: usize,
    /// The Redis settings `bf-error-rate`, as the bits of an `f64`, `bf-initial-size` and `bf-expansion-factor`.
    pub bloom_error_rate: u64,
    pub bloom_capacity: u32,
    pub bloom_expansion: u32,
}

impl EncodingLimits {
    pub const DEFAULT: Self = Self {
        hash: ListpackLimits { entries: 512, value_bytes: 64 },
        set: ListpackLimits { entries: 128, value_bytes: 64 },
        intset_entries: 512,
        sorted_set: ListpackLimits { entries: 128, value_bytes: 64 },
        list: ListLimit::Bytes(8192),
        stream: StreamLimits::DEFAULT,
        hll_sparse_bytes: SPARSE_BYTES_MAX,
        bloom_error_rate: 0.01f64.to_bits(),
        bloom_capacity: 100,
        bloom_expansion: 2,
    };
}

impl Default for EncodingLimits {
    fn default() -> Self {
        Self::DEFAULT
    }
}
