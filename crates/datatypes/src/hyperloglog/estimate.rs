//! Estimates the cardinality of a HyperLogLog from its registers.
//!
//! The estimator is algorithm 6 of Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog
//! sketches" (arXiv:1702.01284). Sums are taken term by term in double precision, which gives the same estimates
//! as Redis.

use std::iter::successors;

use super::{INDEX_BITS, REGISTERS, Registers};

/// The number of hash bits left after the register index, which is the largest register value minus one.
const RUN_MAX: usize = (u64::BITS - INDEX_BITS) as usize;
/// The estimator's constant alpha for infinitely many registers: 1 / (2 ln 2).
const ALPHA_INFINITY: f64 = 0.721_347_520_444_481_7;
/// The result of C's conversion of an out-of-range double to an integer, on the machines that Redis runs on.
const TOO_LARGE: u64 = 1 << 63;

/// The number of HyperLogLog registers that hold each possible value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Histogram {
    registers: [u32; 64],
}

impl Default for Histogram {
    fn default() -> Self {
        Self { registers: [0; 64] }
    }
}

impl Histogram {
    /// Counts the values of all registers. Neighbours have counters of their own, so that no increment waits for the last.
    pub fn of(registers: &Registers) -> Self {
        let mut counters = [[0u16; 64]; 8];
        for eight in registers.as_chunks::<8>().0 {
            counters.iter_mut().zip(eight).for_each(|(counts, value)| counts[usize::from(value % 64)] += 1);
        }
        let sum = |value: usize| counters.iter().map(|counts| u32::from(counts[value])).sum();
        Self { registers: std::array::from_fn(sum) }
    }

    /// Adds `registers` registers with the 6-bit `value` to the histogram.
    pub fn add(&mut self, value: u8, registers: usize) {
        self.registers[usize::from(value % 64)] += registers as u32;
    }

    pub fn estimate(&self) -> u64 {
        let m = REGISTERS as f64;
        let with = |value: usize| f64::from(self.registers[value]);
        let saturated = m * tau(1.0 - with(RUN_MAX + 1) / m);
        let empty = m * sigma(with(0) / m);
        // Horner's method gives each register the weight 2^-value.
        let used = (1..=RUN_MAX).map(with).rfold(saturated, |higher, registers| (higher + registers) / 2.0);
        let estimate = (ALPHA_INFINITY * m * m / (used + empty)).round();
        if estimate < TOO_LARGE as f64 { estimate as u64 } else { TOO_LARGE }
    }
}

/// Computes the function sigma of Ertl's estimator: x + Σ x^(2^k) 2^(k-1).
fn sigma(x: f64) -> f64 {
    let squares = successors(Some(x * x), |square| Some(square * square));
    limit(x, squares.zip(geometric(1.0, 2.0)).map(|(square, weight)| square * weight))
}

/// Computes the function tau of Ertl's estimator: (1 - x - Σ (1 - x^(2^-k))² 2^-k) / 3.
fn tau(x: f64) -> f64 {
    let gaps = successors(Some(x.sqrt()), |root| Some(root.sqrt())).map(|root| 1.0 - root);
    limit(1.0 - x, gaps.zip(geometric(-0.5, 0.5)).map(|(gap, weight)| gap * gap * weight)) / 3.0
}

fn geometric(first: f64, ratio: f64) -> impl Iterator<Item = f64> {
    successors(Some(first), move |term| Some(term * ratio))
}

/// Adds `terms` to `sum` until one no longer changes it. A series that diverges ends at infinity.
fn limit(mut sum: f64, terms: impl Iterator<Item = f64>) -> f64 {
    for term in terms {
        if sum + term == sum {
            break;
        }
        sum += term;
    }
    sum
}
