//! Tests of the programs as an operator uses them: servers, command lines and upgrades.

mod binaries;
mod cli;
mod dev;
mod formats;
mod servers;
