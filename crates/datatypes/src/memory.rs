//! Lets a command ask before it allocates more than it has read, as for a repeated element or a parsed document (ADR 56).
//!
//! Memory belongs to the process, and so its meter is installed once, like an allocator. A program without a meter grants
//! up to a fixed size.

use std::sync::OnceLock;

use crate::StoreError;

/// The most bytes that are granted at once, whatever the meter says.
pub const BYTES_MAX: usize = 1 << 30;

/// The memory that a command asks for.
#[derive(Debug, Clone, Copy)]
pub enum Request {
    Bytes(usize),
    /// The bytes of many values, each of which takes the command some time.
    Values(usize),
}

static METER: OnceLock<fn(Request) -> bool> = OnceLock::new();

/// Installs the function that returns true if the calling thread's command may allocate so much more.
pub fn set_meter(meter: fn(Request) -> bool) {
    METER.get_or_init(|| meter);
}

fn ask(request @ (Request::Bytes(bytes) | Request::Values(bytes)): Request) -> Result<(), StoreError> {
    let is_granted = METER.get().is_none_or(|meter| meter(request)) && bytes <= BYTES_MAX;
    if is_granted { Ok(()) } else { Err(StoreError::LimitExceeded) }
}

/// Fails unless the running command may allocate `bytes` in addition to what it holds.
pub fn check(bytes: usize) -> Result<(), StoreError> {
    ask(Request::Bytes(bytes))
}

/// Fails unless the running command may allocate `count` values of this type.
pub fn check_for<T>(count: usize) -> Result<(), StoreError> {
    ask(Request::Values(count.saturating_mul(size_of::<T>())))
}
