//! The size limits up to which collections use their compact encoding.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};

use commands::limits::{self, LIMITS, Limit};

/// The size limits of the compact encodings, such as `hash-max-listpack-entries`. Each batch carries them to
/// the storage node.
#[derive(Debug)]
pub struct EncodingLimits {
    numbers: [AtomicI64; limits::COUNT],
    /// True if any limit differs from its default.
    changed: AtomicBool,
}

impl Default for EncodingLimits {
    fn default() -> Self {
        let numbers = std::array::from_fn(|at| AtomicI64::new(LIMITS[at].default));
        Self { numbers, changed: AtomicBool::new(false) }
    }
}

impl EncodingLimits {
    /// Returns the limits in the order of [`LIMITS`], or an empty list if all have their defaults.
    pub fn numbers(&self) -> Vec<i64> {
        if !self.changed.load(Relaxed) {
            return Vec::new();
        }
        self.numbers.iter().map(|number| number.load(Relaxed)).collect()
    }

    pub fn get(&self, at: usize) -> i64 {
        self.numbers[at].load(Relaxed)
    }

    pub fn set(&self, at: usize, number: i64) {
        self.numbers[at].store(number, Relaxed);
        let is_default = |(number, limit): (&AtomicI64, &Limit)| number.load(Relaxed) == limit.default;
        self.changed.store(!self.numbers.iter().zip(&LIMITS).all(is_default), Relaxed);
    }
}
