//! `miraft cluster`: commands that set up, inspect and check a cluster. They read and change everything
//! through meta; only the doctor also contacts other processes.

mod announce;
mod convert;
pub(crate) mod doctor;
mod erase;
mod groups;
mod leaders;
mod metaraft;
mod moves;
mod namespaces;
mod nodes;
mod password;
mod retire;
mod settings;
mod setup;
mod slots;
pub(crate) mod status;
mod storage;
mod verify;

use admin::{Admin, Overview};
use clap::Subcommand;
use serde::Serialize;

use crate::{Outcome, target::Target};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Form a cluster from unconfigured proxies: introduce them to each other, assign all slots and add
    /// announced replicas. Safe to run again.
    #[command(visible_alias = "create")]
    Setup(setup::Args),
    /// Show a summary of the cluster's state.
    #[command(visible_alias = "info")]
    Status(status::Args),
    /// Check the cluster for problems and suggest fixes.
    #[command(visible_alias = "check")]
    Doctor(doctor::Args),
    /// List all processes: meta nodes, storage nodes and proxies.
    Nodes(Target),
    /// List the Raft groups with their slots, replicas and leaders.
    Groups(Target),
    /// Show each slot range's master proxy and storage group, or rebalance the slots among the proxies.
    Slots(slots::Args),
    /// Show or change whether one proxy or every proxy is announced as a master.
    Announce(announce::Args),
    /// Show where the groups' leaders are, keep them in a zone, or hand them over.
    Leaders(leaders::Args),
    /// Read all files of all nodes for damage, and compare the replicas.
    Verify(Target),
    /// Remove data that was deleted earlier from the files of all storage nodes. Deletes no key. Safe to run again.
    Erase(erase::Args),
    /// Give a user a new password without knowing the present one, and turn the user on.
    ResetPassword(password::Args),
    /// List the settings that the cluster stores, or undo a CONFIG SET. Needs no client connection.
    Settings(settings::Args),
    /// Make one group for every three servers, and with --spread also spread the clients over them. Safe to run again.
    Grow(moves::Grow),
    /// Merge groups until one is left, or as many as you ask for. Safe to run again.
    Shrink(moves::Shrink),
    /// Move half of a group's slots, with their keys, into a new group.
    Split(moves::Split),
    /// Move all keys of two groups into the one with the lower id. Safe to run again.
    Merge(moves::Merge),
    /// Move slots, with their keys, into a group. Safe to run again.
    Move(moves::Move),
    /// Show the moves of slots between groups, or cancel them.
    Moves(moves::List),
    /// Take a server out of the cluster: move its replicas and its vote in meta to others, and remove its proxy.
    /// Safe to run again.
    Retire(retire::Args),
    /// Replace, drain and remove storage nodes.
    #[command(subcommand)]
    Storage(storage::Command),
    /// Short for `storage drain`.
    Drain(storage::Drain),
    /// Short for `storage remove`.
    Remove(storage::Remove),
    /// List and change namespaces: hashes whose fields are spread over all groups.
    #[command(subcommand, visible_alias = "ns")]
    Namespaces(namespaces::Command),
    /// List and change the members of meta's own Raft group.
    #[command(subcommand, visible_alias = "meta")]
    Metaraft(metaraft::Command),
}

pub(crate) async fn run(command: Command) -> anyhow::Result<Outcome> {
    match command {
        Command::Setup(args) => setup::run(args).await,
        Command::Status(args) => status::run(&args.target).await,
        Command::Doctor(args) => doctor::run(args).await,
        Command::Nodes(target) => nodes::run(&target).await,
        Command::Groups(target) => groups::run(&target).await,
        Command::Slots(args) => slots::run(&args).await,
        Command::Announce(args) => announce::run(&args).await,
        Command::Verify(target) => verify::run(&target).await,
        Command::Erase(args) => erase::run(&args).await,
        Command::ResetPassword(args) => password::run(&args).await,
        Command::Settings(args) => settings::run(&args).await,
        Command::Grow(args) => args.run().await,
        Command::Shrink(args) => args.run().await,
        Command::Leaders(args) => leaders::run(args).await,
        Command::Split(args) => args.run().await,
        Command::Merge(args) => args.run().await,
        Command::Move(args) => args.run().await,
        Command::Moves(args) => args.run().await,
        Command::Retire(args) => retire::run(args).await,
        Command::Storage(command) => storage::run(command).await,
        Command::Drain(args) => storage::run(storage::Command::Drain(args)).await,
        Command::Remove(args) => storage::run(storage::Command::Remove(args)).await,
        Command::Namespaces(command) => namespaces::run(command).await,
        Command::Metaraft(command) => metaraft::run(command).await,
    }
}

async fn overview(target: &Target) -> anyhow::Result<Overview> {
    Ok(Overview::of(&admin(target)?).await?)
}

pub(crate) fn admin(target: &Target) -> anyhow::Result<Admin> {
    Ok(Admin::new(target.env()?, target.meta_addresses()?, target.timeout()))
}

/// Prints a report to stdout: as JSON with `--json`, or else as text.
pub(crate) fn print(
    target: &Target,
    report: &impl Serialize,
    text: impl FnOnce() -> String,
) -> anyhow::Result<()> {
    match target.json {
        true => println!("{}", serde_json::to_string_pretty(report)?),
        false => print!("{}", text()),
    }
    Ok(())
}
