//! Helpers for the tests of all crates. This crate depends on no part of the product.

pub mod fuzzer;
mod noise;
mod skips;

pub use self::{
    noise::noise,
    skips::{is_abandoned, is_on_path, named_program, require, skip, tool},
};

/// Returns true in the slow tier, where tests take more rounds and more data.
pub fn is_slow_tier() -> bool {
    std::env::var_os("MIRAFT_SLOW_TESTS").is_some_and(|value| value != "0")
}
