//! The version and commit of the running program, and the report in which a process tells them to others.
//!
//! Only a program's `main` knows the commit, so that a new commit compiles no library again.

use std::sync::{LazyLock, OnceLock};

use proto::v1::{CertificateExpiry, ProcessInfo};

use crate::env::Env;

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

fn commit() -> &'static str {
    COMMIT.get().copied().unwrap_or("unknown")
}

/// Returns the version and the commit, as `--version` prints them.
pub fn version() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| format!("{VERSION} (commit {})", commit()));
    &TEXT
}

/// Returns this process's version and commit, and the times at which its certificates expire.
pub fn process_info(env: &Env) -> ProcessInfo {
    let certificates = env.security.expiries().into_iter().map(|expiry| CertificateExpiry {
        file: expiry.file.display().to_string(),
        is_authority: expiry.is_authority,
        not_after_s: expiry.not_after_s,
    });
    ProcessInfo {
        version: VERSION.to_owned(),
        commit: commit().to_owned(),
        certificates: certificates.collect(),
    }
}
