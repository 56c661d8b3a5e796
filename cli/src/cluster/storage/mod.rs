//! `miraft cluster storage`: replaces, drains and removes storage nodes.

mod drain;

use clap::Subcommand;
use serde::Serialize;
use topology::{Command as Change, GroupId, StoreId};

pub(super) use drain::waiting_for;

use admin::{Admin, names, replicas, stores::Stores};

use super::{Outcome, Target};
use crate::styles;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Give up a storage node's data. Its replicas are rebuilt from the other replicas, and a node that waits
    /// to replace it takes its place.
    Replace(Replace),
    /// Let a storage node continue with an older copy of its data directory, such as a backup, when no newer
    /// data exists.
    Accept(Accept),
    /// Move all replicas off a storage node, so that it can be removed.
    Drain(Drain),
    /// Remove a storage node from the cluster permanently.
    #[command(visible_alias = "rm")]
    Remove(Remove),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Replace {
    /// Proceed even if keys are lost.
    #[arg(long)]
    lose_data: bool,
    #[command(flatten)]
    node: Node,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Accept {
    /// Proceed even if the cluster has newer data.
    #[arg(long)]
    lose_data: bool,
    #[command(flatten)]
    node: Node,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Drain {
    /// Cancel the drain: the node keeps its replicas and may get new ones.
    #[arg(long)]
    undo: bool,
    #[command(flatten)]
    node: Node,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Remove {
    /// The node has replicas and will not come back: rebuild them from the other replicas.
    #[arg(long)]
    lost: bool,
    #[command(flatten)]
    node: Node,
}

/// The arguments that name the storage node on which a subcommand acts.
#[derive(Debug, clap::Args)]
struct Node {
    /// Name or address of the storage node, or of a node that waits to replace it.
    name: String,
    #[command(flatten)]
    target: Target,
}

pub(super) async fn run(command: Command) -> anyhow::Result<Outcome> {
    let (Command::Replace(Replace { node, .. })
    | Command::Accept(Accept { node, .. })
    | Command::Drain(Drain { node, .. })
    | Command::Remove(Remove { node, .. })) = &command;
    let Node { name, target } = node;
    let cluster = Cluster::ask(target).await?;
    let store = cluster.stores.find(name)?;
    let report = match &command {
        Command::Replace(args) => cluster.replace(cluster.stores.owner(store), args.lose_data).await?,
        Command::Accept(args) => cluster.accept(cluster.stores.owner(store), args.lose_data).await?,
        Command::Drain(args) if args.undo => drain::undo(&cluster, store).await?,
        Command::Drain(_) => drain::run(&cluster, store, target.json).await?,
        Command::Remove(args) => cluster.remove(store, args.lost).await?,
    };
    super::print(target, &report, || outcome_text(&report.done, &report.next))?;
    Ok(Outcome::Fine)
}

/// The result of a storage subcommand, as `--json` prints it.
#[derive(Debug, Serialize)]
struct Report {
    /// The store id as a decimal string.
    id: String,
    name: String,
    /// A sentence that describes the outcome.
    done: String,
    /// The recommended next steps, in order.
    next: Vec<String>,
}

/// Formats the outcome of a command and the next steps as lines of text.
pub(super) fn outcome_text(done: &str, next: &[String]) -> String {
    let next = next.iter().map(|line| format!("{} {line}\n", styles::FAINT.apply_to("next:")));
    format!("{done}\n{}", next.collect::<String>())
}

/// The storage nodes before the change, and the client for making it.
struct Cluster {
    admin: Admin,
    stores: Stores,
}

impl Cluster {
    async fn ask(target: &Target) -> anyhow::Result<Self> {
        let admin = super::admin(target)?;
        let state = admin.settled().await?.state;
        let health = admin.health().await?;
        Ok(Self { admin, stores: Stores { state, health } })
    }

    fn report(&self, store: StoreId, done: String, next: &[String]) -> Report {
        Report { id: store.to_string(), name: self.stores.name(store), done, next: next.to_vec() }
    }

    async fn replace(&self, store: StoreId, lose_data: bool) -> anyhow::Result<Report> {
        let name = self.stores.name(store);
        if self.stores.state.stores[&store].gone {
            return Ok(self.report(store, format!("the data of {name} was already given up"), &[]));
        }
        if !lose_data {
            self.stores.check_no_loss(store)?;
        }
        self.admin.apply(&Change::GiveUpStore { store }).await?;
        let loss = replicas::Loss::of(&self.stores.state, Some(&self.stores.health), store);
        let is_kept = |group: &GroupId| !loss.last.contains(group) && !loss.majority.contains(group);
        let kept: Vec<GroupId> = self.stores.groups_on(store).into_iter().filter(is_kept).collect();
        let mut done = format!("the data of {name} is given up");
        if !kept.is_empty() {
            done +=
                &format!("; its replicas of {} are rebuilt from the other replicas", names::groups(&kept));
        }
        if !loss.last.is_empty() {
            let verb = if loss.last.len() == 1 { "restarts" } else { "restart" };
            done += &format!("; {} {verb} empty", names::groups(&loss.last));
        }
        let mut next = self.after_loss(store, &kept);
        if !loss.majority.is_empty() {
            let groups = names::groups(&loss.majority);
            let others = loss.others(&self.stores.state, Some(&self.stores.health));
            next.insert(
                0,
                format!("there is no majority left of {groups}: start {others}, or give up their data, too"),
            );
        }
        Ok(self.report(store, done, &next))
    }

    /// Returns the steps that an operator should take so that `groups` get back the replicas lost with
    /// `store`.
    fn after_loss(&self, store: StoreId, groups: &[GroupId]) -> Vec<String> {
        let health = Some(&self.stores.health);
        let has_successor = self.stores.state.stores.values().any(|node| node.waits_for == Some(store));
        let has_target_store = |id: &GroupId| {
            replicas::has_target_store(&self.stores.state, health, &self.stores.state.groups[id])
        };
        let watch = "`miraft doctor` reports no problems once every group has its replicas again".to_owned();
        match has_successor || groups.iter().all(has_target_store) {
            true => vec![watch],
            false => {
                vec![
                    "start a storage node with an empty data directory: it gets the replicas".to_owned(),
                    watch,
                ]
            }
        }
    }

    async fn accept(&self, store: StoreId, lose_data: bool) -> anyhow::Result<Report> {
        let name = self.stores.name(store);
        if let Some(why) = self.stores.unnecessary_because(store, lose_data) {
            return Ok(self.report(store, format!("nothing is changed: {why}"), &[]));
        }
        self.admin.apply(&Change::AcceptStore { store }).await?;
        let done = format!(
            "{name} may continue with an older copy of its data; later writes are lost unless another \
             storage node has them"
        );
        let next = [
            "start the storage node if it is stopped; a running one continues within seconds".to_owned(),
            "`miraft doctor` reports any remaining problems".to_owned(),
        ];
        Ok(self.report(store, done, &next))
    }

    async fn remove(&self, store: StoreId, lost: bool) -> anyhow::Result<Report> {
        self.stores.check_removable(store, lost)?;
        self.admin.apply(&Change::RemoveStore { store }).await?;
        let refused = "stop its process if it still runs: it is refused from now on, unless its data directory is empty";
        let mut next = vec![refused.to_owned()];
        let groups = self.stores.groups_on(store);
        if !groups.is_empty() {
            next.extend(self.after_loss(store, &groups));
        }
        Ok(self.report(store, format!("{} was removed from the cluster", self.stores.name(store)), &next))
    }
}
