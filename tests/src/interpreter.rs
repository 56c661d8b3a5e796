//! Finds the interpreters that run the client programs of `tests/clients`.

use std::process::Command;

use test_kit::{require, tool};

use crate::python::python;

/// The directory of Debian's packages for Node.
const NODE_PATH: &str = "/usr/share/nodejs";

/// Returns the command for `python`, `node`, `php` or `ruby`. The test [ends](require) if that interpreter or its Redis
/// client is missing.
pub fn interpreter(name: &str) -> Command {
    let load_client = match name {
        "python" => return Command::new(python()),
        "node" => ["-e", "require.resolve('redis')"],
        "php" => ["--ri", "redis"],
        "ruby" => ["-e", "require 'redis'"],
        other => panic!("no client is written for {other}"),
    };
    let command = || {
        let mut command = tool(name);
        command.env("NODE_PATH", NODE_PATH);
        command
    };
    require(
        command().args(load_client).output().unwrap().status.success(),
        &format!("the Redis client of {name}"),
    );
    command()
}
