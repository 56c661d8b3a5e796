//! Lets a command ask before it allocates more than it has read, as for a repeated element or a parsed document (ADR 56).
//!
//! Memory belongs to the process, and so its meter is installed once, like an allocator. A program without a meter grants
//! up to a fixed size.

use std::sync::OnceLock;

use crate::StoreError;

/// The most bytes that are granted at once, whatever the meter says.
pub const BYTES_MAX: usize = 1 << 30;

static METER: OnceLock<fn(usize) -> bool> = OnceLock::new();

/// Installs the function that returns true if the calling thread's command may allocate so many more bytes.
pub fn set_meter(meter: fn(usize) -> bool) {
    METER.get_or_init(|| meter);
}

/// Fails unless the running command may allocate `bytes` in addition to what it holds.
pub fn check(bytes: usize) -> Result<(), StoreError> {
    let is_granted = METER.get().is_none_or(|meter| meter(bytes)) && bytes <= BYTES_MAX;
    if is_granted { Ok(()) } else { Err(StoreError::LimitExceeded) }
}

/// Fails unless the running command may allocate `count` values of this type.
pub fn check_for<T>(count: usize) -> Result<(), StoreError> {
    check(count.saturating_mul(size_of::<T>()))
}
