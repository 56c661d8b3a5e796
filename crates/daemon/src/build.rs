//! The version, the commit and the kind of build of the running program.
//!
//! Only the program's `main` knows the commit, so that a new commit compiles no library again.

use std::sync::{LazyLock, OnceLock};

/// The version of Miraft.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The way in which a program was built (ADR 6).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The program is not optimised, and must be neither measured nor shipped.
    Quick,
    /// The program is optimised, and has the cargo features that tests need.
    Development,
    /// The program is optimised, and has no feature of the tests.
    Product,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Kind::Quick => "quick",
            Kind::Development => "development",
            Kind::Product => "product",
        }
    }
}

/// The source of a program.
#[derive(Debug, Clone, Copy)]
pub struct Build {
    pub commit: &'static str,
    pub kind: Kind,
}

static BUILD: OnceLock<Build> = OnceLock::new();

/// Records the program's build. `main` calls this before anything else.
pub fn record(build: Build) {
    BUILD.get_or_init(|| build);
}

/// Returns the recorded build. A test program has none, and counts as a development build.
pub fn current() -> Build {
    BUILD.get().copied().unwrap_or(Build { commit: "unknown", kind: Kind::Development })
}

/// Returns the version and the commit, as `--version` prints them.
pub fn version() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let Build { commit, kind } = current();
        let warning = if kind == Kind::Quick { ", a quick build without optimisation" } else { "" };
        format!("{VERSION} (commit {commit}){warning}")
    });
    &TEXT
}
