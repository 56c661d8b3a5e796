//! Tests of the programs as an operator uses them: servers, command lines, deployments and upgrades.

mod binaries;
mod cli;
mod deploy;
mod dev;
mod servers;
