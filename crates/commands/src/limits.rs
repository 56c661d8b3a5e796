//! The CONFIG parameters that limit compact encodings, such as `hash-max-listpack-entries`.
//!
//! The proxy sends their values to storage nodes as a list of numbers in the order of [`LIMITS`].

use datatypes::stream::Retention;
use datatypes::{EncodingLimits, ListLimit};

/// One CONFIG parameter that limits a compact encoding.
pub struct Limit {
    pub name: &'static str,
    /// The parameter's name before Redis 7, which is still accepted.
    pub alias: Option<&'static str>,
    pub default: i64,
    pub min: i64,
    pub max: i64,
    /// True if the value is a size that may be written with a unit (`1kb`).
    pub is_memory: bool,
    /// True if the value is a fraction between 0 and 1, and its number has the bits of that `f64`.
    pub is_fraction: bool,
    set: fn(&mut EncodingLimits, i64),
}

const fn limit(
    name: &'static str,
    alias: Option<&'static str>,
    default: i64,
    set: fn(&mut EncodingLimits, i64),
) -> Limit {
    Limit { name, alias, default, min: 0, max: i64::MAX, is_memory: false, is_fraction: false, set }
}

impl Limit {
    const fn between(mut self, min: i32, max: i32) -> Self {
        self.min = min as i64;
        self.max = max as i64;
        self
    }

    const fn fraction(mut self) -> Self {
        (self.is_fraction, self.min, self.max) = (true, 1, 1f64.to_bits() as i64 - 1);
        self
    }

    const fn memory(mut self) -> Self {
        self.is_memory = true;
        self
    }
}

fn entries(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

fn bytes(number: i64) -> usize {
    usize::try_from(number).unwrap_or(0)
}

/// The CONFIG parameters that limit compact encodings, in the order in which their values are sent.
pub static LIMITS: [Limit; COUNT] = [
    limit("hash-max-listpack-entries", Some("hash-max-ziplist-entries"), 512, |limits, n| {
        limits.hash.entries = entries(n);
    }),
    limit("hash-max-listpack-value", Some("hash-max-ziplist-value"), 64, |limits, n| {
        limits.hash.value_bytes = bytes(n);
    })
    .memory(),
    limit("set-max-intset-entries", None, 512, |limits, n| limits.intset_entries = entries(n)),
    limit("set-max-listpack-entries", None, 128, |limits, n| limits.set.entries = entries(n)),
    limit("set-max-listpack-value", None, 64, |limits, n| limits.set.value_bytes = bytes(n)).memory(),
    limit("zset-max-listpack-entries", Some("zset-max-ziplist-entries"), 128, |limits, n| {
        limits.sorted_set.entries = entries(n);
    }),
    limit("zset-max-listpack-value", Some("zset-max-ziplist-value"), 64, |limits, n| {
        limits.sorted_set.value_bytes = bytes(n);
    })
    .memory(),
    limit("list-max-listpack-size", Some("list-max-ziplist-size"), -2, |limits, n| {
        limits.list = ListLimit::of_option(n);
    })
    .between(i32::MIN, i32::MAX),
    limit("stream-node-max-bytes", None, 4096, |limits, n| limits.stream.node_bytes = entries(n)).memory(),
    limit("stream-node-max-entries", None, 100, |limits, n| limits.stream.node_entries = entries(n)),
    limit("hll-sparse-max-bytes", None, 3000, |limits, n| limits.hll_sparse_bytes = bytes(n)).memory(),
    limit("stream-idmp-duration", None, 100, |limits, n| limits.stream.retention.seconds = entries(n))
        .between(1, Retention::MAX.seconds as i32),
    limit("stream-idmp-maxsize", None, 100, |limits, n| limits.stream.retention.messages = entries(n))
        .between(1, Retention::MAX.messages as i32),
    limit("bf-error-rate", None, 0.01f64.to_bits() as i64, |limits, n| limits.bloom_error_rate = entries(n))
        .fraction(),
    limit("bf-initial-size", None, 100, |limits, n| limits.bloom_capacity = n as u32).between(1, 1 << 30),
    limit("bf-expansion-factor", None, 2, |limits, n| limits.bloom_expansion = n as u32).between(0, 32_768),
];

pub const COUNT: usize = 16;

/// Converts values in the order of [`LIMITS`] into encoding limits; a missing value keeps its default.
pub fn from_numbers(numbers: &[i64]) -> EncodingLimits {
    let mut limits = EncodingLimits::default();
    for (limit, &number) in LIMITS.iter().zip(numbers) {
        (limit.set)(&mut limits, number.clamp(limit.min, limit.max));
    }
    limits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_are_those_of_the_data_types() {
        let defaults: Vec<i64> = LIMITS.iter().map(|limit| limit.default).collect();
        assert_eq!(from_numbers(&defaults), EncodingLimits::default());
        assert_eq!(from_numbers(&[]), EncodingLimits::default());
    }

    #[test]
    fn each_parameter_changes_the_limits() {
        for at in 0..COUNT {
            let mut numbers: Vec<i64> = LIMITS.iter().map(|limit| limit.default).collect();
            numbers[at] = 3;
            assert_ne!(from_numbers(&numbers), EncodingLimits::default(), "{}", LIMITS[at].name);
        }
        assert_eq!(from_numbers(&[-5]).hash.entries, 0);
    }
}
