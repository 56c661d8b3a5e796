//! The allocator and the start of each of the four programs.
//!
//! This module is not part of the library, which would then be compiled again after every commit.

#![allow(unexpected_cfgs, reason = "only tools/release.sh sets `instrumented`")]

use std::process::ExitCode;

use daemon::build::{self, Build, Kind};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The options of jemalloc, which reads this symbol as a C string. The layers in memory and RocksDB's memtables are
/// looked up at random, so large pages save a tenth of a storage node's time under load.
#[allow(unsafe_code)]
// SAFETY: jemalloc's own definition of the symbol is weak, and is also a pointer to text that ends in a zero byte.
#[unsafe(export_name = "malloc_conf")]
#[used]
static ALLOCATOR_OPTIONS: &u8 = &b"thp:always,metadata_thp:auto\0"[0];

/// The commit of this build: the variable `MIRAFT_COMMIT`, else git's short hash, else `unknown`.
const COMMIT: &str = match option_env!("MIRAFT_COMMIT") {
    Some(commit) if !commit.is_empty() => commit,
    _ => git_version::git_version!(
        args = ["--always", "--exclude=*", "--dirty=-modified"],
        fallback = "unknown"
    ),
};

/// The kind of this build. Debug assertions are on in cargo's dev profile, which is the quick build.
const KIND: Kind = if cfg!(debug_assertions) {
    Kind::Quick
} else if planted::Planted::IS_POSSIBLE {
    Kind::Development
} else {
    Kind::Product
};

/// Runs `main`, and ends the process with its status.
pub fn run(main: impl FnOnce() -> ExitCode) -> ! {
    build::record(Build { commit: COMMIT, kind: KIND });
    daemon::console::install(&web_console::WebConsole);
    let status = main();
    #[cfg(instrumented)]
    write_profile();
    daemon::process::exit(status)
}

/// Writes the counts of a build with `-Cprofile-generate`. LLVM would do that in a handler of `exit`, which the programs skip.
#[cfg(instrumented)]
#[allow(unsafe_code)]
fn write_profile() {
    // SAFETY: LLVM's runtime declares the function as `int __llvm_profile_write_file(void)`, and it only reads the counters.
    unsafe extern "C" {
        safe fn __llvm_profile_write_file() -> std::ffi::c_int;
    }
    __llvm_profile_write_file();
}
