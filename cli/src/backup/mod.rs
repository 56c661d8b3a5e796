//! `miraft backup`: makes, lists, checks, restores and deletes backups, and sets their schedule (ADR 40).
//!
//! Calls to an archive block and must not be made inside a runtime. The commands are therefore plain functions,
//! which start a runtime only for their calls to the cluster.

mod damage;
mod delete;
mod keygen;
mod keys;
mod list;
mod now;
mod policy;
mod rdb;
mod reading;
mod restore;
mod source;
pub(crate) mod time;
mod verify;

use std::time::Duration;

use admin::{Admin, AdminError, Coordinator, Snapshot};
use anyhow::{anyhow, ensure};
use clap::Subcommand;
use daemon::process;
use tokio::time::{Instant, sleep};
use topology::ClusterState;

pub(crate) use self::time::parse_span;
use crate::{Outcome, cluster, target::Target};

/// The time in which the coordinator of a cluster that has just started reports its archive.
const ARCHIVE_REPORTED_WITHIN: Duration = Duration::from_secs(2);
/// The longest wait for the moment before a flush to reach the archive.
const FLUSH_RECORDED_WITHIN: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Make a copy of the whole cluster in its archive, and wait until it is complete.
    Now(now::Args),
    /// List the copies, the times that can be restored, and where many keys vanished.
    #[command(visible_alias = "ls")]
    List(list::Args),
    /// Show or change how often backups are made, and for how long they are kept.
    Policy(policy::Args),
    /// Delete a copy from the archive.
    #[command(visible_alias = "rm")]
    Delete(delete::Args),
    /// Check that the backups are complete, and with --read that they can be restored.
    Verify(verify::Args),
    /// Fill an empty cluster from a backup, or with --keys bring keys back into a running one. Safe to run again after any failure.
    Restore(Box<restore::Args>),
    /// Write a backup as an RDB file, which Redis and Valkey load.
    Rdb(rdb::Args),
    /// Make a key pair for encrypted backups: write the secret key to a file, and print the public key.
    Keygen(keygen::Args),
}

pub(crate) fn run(command: Command) -> anyhow::Result<Outcome> {
    match command {
        Command::Now(args) => now::run(&args),
        Command::List(args) => list::run(&args),
        Command::Policy(args) => policy::run(&args),
        Command::Delete(args) => delete::run(&args),
        Command::Verify(args) => verify::run(&args),
        Command::Restore(args) => restore::run(&args),
        Command::Rdb(args) => rdb::run(&args),
        Command::Keygen(args) => keygen::run(&args),
    }
}

/// Reads the cluster state from meta.
fn cluster_state(target: &Target) -> anyhow::Result<ClusterState> {
    process::block_on(async { Ok(snapshot_with_archive(&cluster::admin(target)?).await?.state) })?
}

/// Reads the cluster state, and waits a little if it names no archive yet.
async fn snapshot_with_archive(admin: &Admin) -> anyhow::Result<Snapshot> {
    let deadline = Instant::now() + ARCHIVE_REPORTED_WITHIN;
    loop {
        let snapshot = admin.snapshot().await?;
        if !snapshot.state.backups.archive.is_empty() || Instant::now() >= deadline {
            return Ok(snapshot);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the report of the running cluster's backup coordinator, if it answers. Waits a little for a flush that has
/// just happened to show in the archive.
fn coordinator(target: &Target) -> Option<Coordinator> {
    let ask = async {
        let admin = cluster::admin(target).ok()?;
        let deadline = Instant::now() + FLUSH_RECORDED_WITHIN;
        loop {
            let report = admin.coordinator(&admin.snapshot().await.ok()?).await?;
            if report.unrecorded_flushes == 0 || !report.error.is_empty() || Instant::now() >= deadline {
                return Some(report);
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    process::block_on(ask).ok()?
}

/// Fails unless the cluster can make backups.
fn check_archive(state: &ClusterState) -> anyhow::Result<()> {
    ensure!(
        !state.backups.archive.is_empty(),
        "the cluster has no archive; set the option `archive` on all storage nodes"
    );
    Ok(())
}

/// Removes the prefix that a refusal by meta has for Redis clients.
fn refusal(error: AdminError) -> anyhow::Error {
    match error {
        AdminError::Refused(text) if text.starts_with("ERR ") => anyhow!("{}", &text["ERR ".len()..]),
        error => error.into(),
    }
}
