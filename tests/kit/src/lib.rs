//! Helpers for the tests of all crates. This crate depends on no part of the product.

pub mod fuzzer;
mod noise;
mod skips;

pub use self::{
    noise::noise,
    skips::{is_abandoned, named_program, require, skip, tool},
};

/// Returns a test's number of rounds or amount of data: `slow` in the slow tier, and otherwise `normal`.
pub fn by_tier<T>(normal: T, slow: T) -> T {
    if std::env::var_os("MIRAFT_SLOW_TESTS").is_some_and(|value| value != "0") { slow } else { normal }
}
