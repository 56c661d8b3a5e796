//! `miraft cluster`: commands that set up, inspect and check a cluster. They read and change everything
//! through meta; only the doctor also contacts other processes.

mod announce;
pub(crate) mod doctor;
mod groups;
mod metaraft;
pub(crate) mod names;
mod namespaces;
mod nodes;
mod replicas;
mod retire;
mod roles;
#[cfg(test)]
mod sample;
mod setup;
mod slots;
pub(crate) mod status;
mod storage;

use clap::Subcommand;
use serde::Serialize;
use topology::{GroupId, StoreId};

use crate::{
    Outcome,
    admin::{Admin, AdminError, Health, Members, MetaNodeReply, Snapshot},
    target::Target,
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Form a cluster from unconfigured proxies: introduce them to each other, assign all slots and add
    /// replicas. Safe to run again.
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
        Command::Retire(args) => retire::run(args).await,
        Command::Storage(command) => storage::run(command).await,
        Command::Drain(args) => storage::run(storage::Command::Drain(args)).await,
        Command::Remove(args) => storage::run(storage::Command::Remove(args)).await,
        Command::Namespaces(command) => namespaces::run(command).await,
        Command::Metaraft(command) => metaraft::run(command).await,
    }
}

/// The data fetched from meta, from which the listing commands build their tables.
#[derive(Debug, Clone, Default)]
pub(crate) struct Overview {
    pub snapshot: Snapshot,
    /// The nodes' health, or `None` if meta is too old to report it.
    pub health: Option<Health>,
    pub members: Members,
    /// The outcome of querying each meta node directly.
    pub metas: Vec<MetaNodeReply>,
}

impl Overview {
    async fn ask(target: &Target) -> anyhow::Result<Self> {
        Ok(Self::of(&admin(target)?).await?)
    }

    async fn of(admin: &Admin) -> Result<Self, AdminError> {
        let (mut snapshot, mut health) = (admin.settled().await?, admin.health().await?);
        if health.as_ref().is_some_and(|health| !health.is_settled()) {
            // Meta's leader has changed between the two calls, and the new one takes running nodes for down.
            (snapshot, health) = (admin.settled().await?, admin.health().await?);
        }
        let metas = admin.query_each().await;
        Ok(Self { snapshot, health, members: admin.best_view(&metas)?, metas })
    }

    /// Returns true if the meta node at `address` replied to a direct query.
    fn reached(&self, address: &str) -> bool {
        self.metas.iter().any(|node| node.address == address && node.answer.is_ok())
    }

    /// Returns true if the group can currently serve reads and writes.
    fn is_served(&self, group: GroupId) -> bool {
        let leads = self.snapshot.leaders.contains_key(&group);
        leads && self.health.as_ref().is_none_or(|health| health.is_served(group))
    }

    /// Returns whether the storage node is up according to meta, or `None` if meta reports no health.
    fn is_up(&self, store: StoreId) -> Option<bool> {
        self.health.as_ref().map(|health| health.is_up(store))
    }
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
