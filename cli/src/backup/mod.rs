//! `miraft backup`: makes, lists, checks, restores and deletes backups, and sets their schedule (ADR 40).
//!
//! Calls to an archive block and must not be made inside a runtime. The commands are therefore plain functions,
//! which start a runtime only for their calls to the cluster.

mod keygen;
mod source;
mod time;

use clap::Subcommand;
use daemon::process;
use topology::ClusterState;

use crate::{Outcome, cluster, target::Target};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Make a key pair for encrypted backups: write the secret key to a file, and print the public key.
    Keygen(keygen::Args),
}

pub(crate) fn run(command: Command) -> anyhow::Result<Outcome> {
    match command {
        Command::Keygen(args) => keygen::run(&args),
    }
}

/// Reads the cluster state from meta.
fn cluster_state(target: &Target) -> anyhow::Result<ClusterState> {
    process::block_on(async { Ok(cluster::admin(target)?.snapshot().await?.state) })?
}
