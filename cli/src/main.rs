//! The `miraft` binary, which runs servers and administers clusters.

use daemon::build::{self, Build, Kind};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The commit of this build: the variable `MIRAFT_COMMIT`, else git's short hash, else `unknown`.
const COMMIT: &str = match option_env!("MIRAFT_COMMIT") {
    Some(commit) if !commit.is_empty() => commit,
    _ => git_version::git_version!(
        args = ["--always", "--exclude=*", "--dirty=-modified"],
        fallback = "unknown"
    ),
};

/// The kind of this build. The quick build and cargo's debug profile turn debug assertions on for this crate.
const KIND: Kind = if cfg!(debug_assertions) {
    Kind::Quick
} else if planted::Planted::IS_POSSIBLE {
    Kind::Development
} else {
    Kind::Product
};

fn main() {
    build::record(Build { commit: COMMIT, kind: KIND });
    daemon::console::install(&web_console::WebConsole);
    daemon::process::exit(miraft_cli::main())
}
