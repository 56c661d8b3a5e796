//! Shared helpers for the tests that run a complete cluster.
//!
//! - [`browser`]: a headless Chromium.
//! - [`chain`]: a script that follows a chain of keys.
//! - [`clock`]: shifted wall clocks for child processes.
//! - [`disk`]: small file systems that fill up, fail and lose power.
//! - [`formats`]: data directories written by earlier builds.
//! - [`heavy`]: long commands on sets that a counter must match.
//! - [`history`]: recorded client operations and the linearizability check.
//! - [`hosts`]: simulated hosts that each run `miraft server`.
//! - [`http`]: a minimal HTTP client.
//! - [`instant`]: reads of all keys, which must see one instant.
//! - [`interpreter`]: Python, Node, PHP and Ruby with their Redis clients.
//! - [`joiner`]: a meta node that waits to be added.
//! - [`keys`]: keys that must survive faults.
//! - [`load`]: clients that keep sending commands during faults.
//! - [`network`]: hosts in network namespaces, with links that drop packets.
//! - [`resp`]: a minimal Redis client that shares no code with the product.
//! - [`real_redis`]: a real redis-server for comparisons.
//! - [`relay`]: a slow or broken network link between two processes.
//! - [`rng`]: random numbers from a seed.
//! - [`stall`]: a measure of how long the machine stood still.
//! - [`cluster`]: a cluster in a temporary directory.
//! - [`python`]: the Python interpreter that the tests use.
//! - [`wait`]: waiting for a condition, with a timeout.

pub mod browser;
pub mod chain;
pub mod clock;
pub mod cluster;
pub mod control_group;
pub mod damage;
pub mod disk;
pub mod distance;
pub mod formats;
pub mod heavy;
pub mod history;
pub mod hosts;
pub mod http;
pub mod instant;
pub mod interpreter;
pub mod joiner;
pub mod keys;
pub mod load;
pub mod memory_limit;
pub mod network;
pub mod python;
pub mod real_redis;
pub mod relay;
pub mod resp;
pub mod rng;
pub mod slow_disk;
pub mod stall;
pub mod wait;

use std::{
    ffi::OsStr,
    path::{Path, PathBuf},
    process::Command,
};

/// Returns the path of one of this repository's programs: in the directory that `MIRAFT_PROGRAMS` names, or else in the
/// target directory. Panics if it has not been built.
pub fn binary(name: &str) -> PathBuf {
    let beside_tests = || std::env::current_exe().unwrap().ancestors().nth(2).unwrap().to_owned();
    let binary = std::env::var_os("MIRAFT_PROGRAMS").map_or_else(beside_tests, PathBuf::from).join(name);
    assert!(binary.is_file(), "{} is missing; `./run test` and `cargo build` make it", binary.display());
    binary
}

/// Returns a loopback port that no other test takes while this process lives, and that the kernel gives to no
/// outgoing connection.
pub fn free_port() -> u16 {
    let mut ports = std::mem::ManuallyDrop::new(local_cluster::Ports::default());
    ports.free("127.0.0.1").unwrap()
}

/// Runs `miraft` with these arguments. Returns its standard output on success, and its exit status and all
/// output on failure.
pub fn miraft<A: AsRef<OsStr>>(arguments: impl IntoIterator<Item = A>) -> Result<String, String> {
    let output = Command::new(binary("miraft")).args(arguments).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match output.status.success() {
        true => Ok(text(&output.stdout)),
        false => Err(format!("{}: {}{}", output.status, text(&output.stdout), text(&output.stderr))),
    }
}

/// Copies a directory recursively, preserving file attributes.
pub fn copy_directory(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").args([from, to]).status().unwrap();
    assert!(copied.success(), "{} cannot be copied", from.display());
}
