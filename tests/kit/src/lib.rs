//! Helpers for the tests of all crates. This crate depends on no part of the product.

pub mod fuzzer;
#[cfg(feature = "lockstep")]
pub mod lockstep;
mod noise;
mod skips;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

pub use self::{
    noise::noise,
    skips::{is_abandoned, named_program, require, skip, tool},
};

/// The longest wait for something that must happen. A test that passes never waits for it, so it allows for a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// Returns a test's number of rounds or amount of data, for the tier that `./run test` names in the environment. Plain
/// `cargo test` counts as the quick tier.
pub fn rounds<T>(quick: T, full: T, slow: T) -> T {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| value != "0");
    if is_set("MIRAFT_SLOW_TESTS") {
        slow
    } else if is_set("MIRAFT_FULL_TESTS") {
        full
    } else {
        quick
    }
}

/// Returns `slow` in the slow tier, and otherwise `normal`.
pub fn by_tier<T>(normal: T, slow: T) -> T {
    if rounds(false, false, true) { slow } else { normal }
}

/// Returns the number of cases that a random test runs in this tier, out of the slow tier's `all`.
pub fn cases(all: u32) -> u32 {
    rounds(all.div_ceil(16), all.div_ceil(4), all)
}

/// Returns the path of a file or directory of the repository. The checkout is looked up when the test runs, because
/// another checkout may have built the test program (ADR 6).
pub fn repository_path(relative: &str) -> PathBuf {
    let package =
        std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo names the directory of the tested package");
    let root = Path::new(&package).ancestors().find(|directory| directory.join("Cargo.lock").exists());
    root.expect("a package is within the repository").join(relative)
}

/// Returns the text of a file of the repository.
pub fn repository_text(relative: &str) -> String {
    std::fs::read_to_string(repository_path(relative)).unwrap_or_else(|error| panic!("{relative}: {error}"))
}
