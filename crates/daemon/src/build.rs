//! The version and commit of the running program.
//!
//! Only a program's `main` knows the commit, so that a new commit compiles no library again.

use std::sync::{LazyLock, OnceLock};

/// The version of Miraft.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

static COMMIT: OnceLock<&str> = OnceLock::new();

/// Expands to the commit from which the calling program is built: the variable `MIRAFT_COMMIT` of the build, else
/// git's short hash, else `unknown`. The caller must depend on `git-version`.
#[macro_export]
macro_rules! commit {
    () => {
        match option_env!("MIRAFT_COMMIT") {
            Some(commit) if !commit.is_empty() => commit,
            _ => git_version::git_version!(
                args = ["--always", "--exclude=*", "--dirty=-modified"],
                fallback = "unknown"
            ),
        }
    };
}

/// Records the program's [`commit!`](crate::commit). `main` calls this before anything else.
pub fn set_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

pub(crate) fn commit() -> &'static str {
    COMMIT.get().copied().unwrap_or("unknown")
}

/// Returns the version and the commit, as `--version` prints them.
pub fn version() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| format!("{VERSION} (commit {})", commit()));
    &TEXT
}
