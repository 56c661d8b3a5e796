//! The HyperLogLog consistency checks that PFSELFTEST runs.

use super::{HllError, HyperLogLog, REGISTERS, SPARSE_BYTES_MAX, estimate};

const ELEMENTS: u64 = 20_000;

/// A failure found by the HyperLogLog self-test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SelfTestError {
    #[error("{count} elements were counted as {estimate}")]
    Estimate { count: u64, estimate: u64 },
    #[error("{count} elements differ in their encodings")]
    Encoding { count: u64 },
    #[error(transparent)]
    Value(#[from] HllError),
}

/// Adds 20,000 elements to a sparse and a dense HyperLogLog, checking that both agree and estimate
/// accurately.
pub fn self_test() -> Result<(), SelfTestError> {
    let mut compact = HyperLogLog::default();
    let mut dense = HyperLogLog::default();
    dense.make_dense()?;
    for count in 1..=ELEMENTS {
        let element = count.to_le_bytes();
        if compact.add(&element, SPARSE_BYTES_MAX)? != dense.add(&element, SPARSE_BYTES_MAX)? {
            return Err(SelfTestError::Encoding { count });
        }
        if count.is_power_of_two() || count == ELEMENTS {
            check(count, &compact, &dense)?;
        }
    }
    Ok(())
}

fn check(count: u64, compact: &HyperLogLog, dense: &HyperLogLog) -> Result<(), SelfTestError> {
    let registers = dense.sketch().registers()?;
    if compact.sketch().registers()? != registers || compact.sketch().estimate()? != estimate(&registers) {
        return Err(SelfTestError::Encoding { count });
    }
    let estimate = estimate(&registers);
    if is_near(estimate, count) { Ok(()) } else { Err(SelfTestError::Estimate { count, estimate }) }
}

/// Returns true if `estimate` is within six standard errors (each 1.04 / sqrt(m)) of the true `count`.
pub(super) fn is_near(estimate: u64, count: u64) -> bool {
    let error = 1.04 / (REGISTERS as f64).sqrt();
    estimate.abs_diff(count) as f64 <= (6.0 * error * count as f64).ceil()
}
