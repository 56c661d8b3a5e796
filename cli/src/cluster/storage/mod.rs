//! `miraft cluster storage`: replaces, drains and removes storage nodes.
//!
//! This module refuses operations that would lose data, and suggests alternatives. Meta itself does not check
//! that.

mod drain;

use anyhow::{bail, ensure};
use clap::Subcommand;
use serde::Serialize;
use topology::{ClusterState, Command as Change, GroupId, StorageNode, StoreId};

pub(super) use drain::waiting_for;

use admin::{Admin, Health, names, replicas};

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
    let store = cluster.find(name)?;
    let report = match &command {
        Command::Replace(args) => cluster.replace(cluster.owner(store), args.lose_data).await?,
        Command::Accept(args) => cluster.accept(cluster.owner(store), args.lose_data).await?,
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

/// The cluster's state and health before the change, and the client for making it.
struct Cluster {
    admin: Admin,
    state: ClusterState,
    /// The nodes' health, or `None` if meta is too old to report it.
    health: Option<Health>,
}

impl Cluster {
    async fn ask(target: &Target) -> anyhow::Result<Self> {
        let admin = super::admin(target)?;
        let state = admin.settled().await?.state;
        let health = admin.health().await?;
        Ok(Self { admin, state, health })
    }

    /// Finds a storage node by name, address or id. If several match, prefers an active node to a waiting
    /// one, and that to one that is gone.
    fn find(&self, name: &str) -> anyhow::Result<StoreId> {
        let is_meant = |(id, node): &(&StoreId, &StorageNode)| {
            [&node.name, &node.rpc_addr, &id.to_string()].into_iter().any(|word| word == name)
        };
        let rank = |node: &StorageNode| (node.gone, node.waits_for.is_some());
        let mut found: Vec<_> = self.state.stores.iter().filter(is_meant).collect();
        found.sort_by_key(|(_, node)| rank(node));
        match found.as_slice() {
            [(_, first), (_, second), ..] if !first.gone && rank(first) == rank(second) => {
                bail!(
                    "{} and {} both have the address {name}: use the node's name instead",
                    first.name,
                    second.name
                )
            }
            [(id, _), ..] => Ok(**id),
            [] => {
                let present = self.state.present_stores().map(|id| names::store(&self.state, id));
                bail!(
                    "no storage node has the name or the address `{name}`; there are {}",
                    names::list(present)
                )
            }
        }
    }

    /// Returns the store that `store` is waiting to replace, or `store` itself if it is not waiting.
    fn owner(&self, store: StoreId) -> StoreId {
        self.state.stores[&store].waits_for.unwrap_or(store)
    }

    fn name(&self, store: StoreId) -> String {
        names::store(&self.state, store)
    }

    /// Returns true if the storage node is up, or if meta reports no health.
    fn is_up(&self, store: StoreId) -> bool {
        self.health.as_ref().is_none_or(|health| health.is_up(store))
    }

    /// Returns the groups that have a replica on the storage node.
    fn groups_on(&self, store: StoreId) -> Vec<GroupId> {
        replicas::groups_on(&self.state, store).map(|(&id, _)| id).collect()
    }

    fn report(&self, store: StoreId, done: String, next: &[String]) -> Report {
        Report { id: store.to_string(), name: self.name(store), done, next: next.to_vec() }
    }

    async fn replace(&self, store: StoreId, lose_data: bool) -> anyhow::Result<Report> {
        let name = self.name(store);
        if self.state.stores[&store].gone {
            return Ok(self.report(store, format!("the data of {name} was already given up"), &[]));
        }
        if !lose_data {
            self.check_no_loss(store)?;
        }
        self.admin.apply(&Change::GiveUpStore { store }).await?;
        let loss = replicas::Loss::of(&self.state, self.health.as_ref(), store);
        let is_kept = |group: &GroupId| !loss.last.contains(group) && !loss.majority.contains(group);
        let kept: Vec<GroupId> = self.groups_on(store).into_iter().filter(is_kept).collect();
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
            let (groups, others) =
                (names::groups(&loss.majority), loss.others(&self.state, self.health.as_ref()));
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
        let health = self.health.as_ref();
        let has_successor = self.state.stores.values().any(|node| node.waits_for == Some(store));
        let has_target_store =
            |id: &GroupId| replicas::has_target_store(&self.state, health, &self.state.groups[id]);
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

    /// Returns an error if giving up the store's data would cost a group its last replica or its majority.
    fn check_no_loss(&self, store: StoreId) -> anyhow::Result<()> {
        let loss = replicas::Loss::of(&self.state, self.health.as_ref(), store);
        let name = self.name(store);
        let insist = format!("`miraft cluster storage replace {name} --lose-data`");
        ensure!(
            loss.last.is_empty(),
            "{name} has the last replica of {}: start it with its data directory. If that is permanently \
             lost, {insist} lets the cluster continue without these keys",
            names::groups(&loss.last)
        );
        ensure!(
            loss.majority.is_empty(),
            "without {name} there is no majority of {}: start the storage nodes with the other replicas, \
             {}. If most of them are permanently lost, run `miraft recover DIR` on a machine that still has \
             a replica. If all are lost, {insist} for each of them lets the cluster continue without these \
             keys",
            names::groups(&loss.majority),
            loss.others(&self.state, self.health.as_ref())
        );
        Ok(())
    }

    async fn accept(&self, store: StoreId, lose_data: bool) -> anyhow::Result<Report> {
        let name = self.name(store);
        if let Some(why) = self.unnecessary_because(store, lose_data) {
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

    /// Returns the reason why accepting an older copy of the store is unnecessary, or `None` if it should
    /// proceed.
    fn unnecessary_because(&self, store: StoreId, lose_data: bool) -> Option<String> {
        let name = self.name(store);
        let loss = replicas::Loss::of(&self.state, self.health.as_ref(), store);
        if self.state.stores[&store].gone {
            Some(format!(
                "the data of {name} was already given up, and its storage node restarts empty automatically"
            ))
        } else if self.health.is_some() && self.is_up(store) {
            Some(format!("{name} is already up"))
        } else if loss.is_none() && !lose_data {
            Some(format!(
                "the other replicas are newer than any old copy of {name}: it is rebuilt from them, \
                 automatically or after `miraft cluster storage replace {name}`. To use the older copy \
                 anyway, add --lose-data"
            ))
        } else {
            None
        }
    }

    async fn remove(&self, store: StoreId, lost: bool) -> anyhow::Result<Report> {
        self.check_removable(store, lost)?;
        self.admin.apply(&Change::RemoveStore { store }).await?;
        let refused = "stop its process if it still runs: it is refused from now on, unless its data directory is empty";
        let mut next = vec![refused.to_owned()];
        let groups = self.groups_on(store);
        if !groups.is_empty() {
            next.extend(self.after_loss(store, &groups));
        }
        Ok(self.report(store, format!("{} was removed from the cluster", self.name(store)), &next))
    }

    /// Returns an error if the store still has replicas, unless it is down, `lost` is set, and no group needs
    /// them.
    fn check_removable(&self, store: StoreId, lost: bool) -> anyhow::Result<()> {
        let (name, groups) = (self.name(store), self.groups_on(store));
        if groups.is_empty() || self.state.stores[&store].gone {
            return Ok(());
        }
        let has = format!("{name} has replicas of {}", names::groups(&groups));
        let drain = format!("`miraft cluster storage drain {name}`");
        ensure!(!self.is_up(store), "{has}: move them to other nodes first, with {drain}");
        ensure!(
            lost,
            "{has} and is down: start it, then {drain}. If it will not come back, add --lost to rebuild its \
             replicas on other nodes"
        );
        self.check_no_loss(store)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use admin::{Overview, sample};

    use super::*;

    /// Builds a `Cluster` from the sample cluster as modified by `change`, without a connection to meta.
    pub(super) fn cluster(change: impl FnOnce(&mut Overview)) -> Cluster {
        let mut seen = sample::seen();
        change(&mut seen);
        let admin = Admin::new(daemon::env::Env::real(), Vec::new(), Duration::ZERO);
        Cluster { admin, state: seen.snapshot.state, health: seen.health }
    }

    fn without(silent: &[u64]) -> Cluster {
        cluster(|seen| silent.iter().for_each(|&id| sample::silence(seen.health.as_mut(), id)))
    }

    fn message(refused: anyhow::Result<()>) -> String {
        refused.expect_err("it is refused").to_string()
    }

    #[test]
    fn nodes_are_found_by_name_address_and_id() {
        let cluster = cluster(|seen| sample::replace_directory(&mut seen.snapshot, seen.health.as_mut(), 3));
        for name in ["storage-3", "10.0.0.3:7400", "3"] {
            assert_eq!(cluster.find(name).unwrap(), StoreId(3), "{name}");
        }
        let waiting = cluster.find("storage-3#103").unwrap();
        assert_eq!((waiting, cluster.owner(waiting)), (StoreId(103), StoreId(3)));
        let unknown = cluster.find("storage-9").unwrap_err().to_string();
        assert!(unknown.ends_with("there are storage-1, storage-2 and storage-3"), "{unknown}");
    }

    #[test]
    fn data_that_is_needed_is_not_given_up() {
        assert!(without(&[3]).check_no_loss(StoreId(3)).is_ok());
        let text = message(without(&[2, 3]).check_no_loss(StoreId(3)));
        assert!(text.contains("storage-1 and storage-2 (down)") && text.contains("miraft recover"), "{text}");
        let last = cluster(|seen| {
            for id in [1, 2] {
                seen.snapshot.state.stores.get_mut(&StoreId(id)).unwrap().gone = true;
            }
        });
        let text = message(last.check_no_loss(StoreId(3)));
        assert!(text.contains("last replica of groups 1, 2 and 3") && text.contains("--lose-data"), "{text}");
    }

    #[test]
    fn an_older_copy_is_accepted_only_where_it_is_needed() {
        let one_away = without(&[3]);
        assert!(
            one_away.unnecessary_because(StoreId(3), false).unwrap().contains("storage replace storage-3")
        );
        assert_eq!(one_away.unnecessary_because(StoreId(3), true), None);
        assert_eq!(
            one_away.unnecessary_because(StoreId(1), false).as_deref(),
            Some("storage-1 is already up")
        );
        assert_eq!(without(&[2, 3]).unnecessary_because(StoreId(3), false), None);
    }

    #[test]
    fn only_an_empty_or_lost_node_is_removed() {
        let spare = cluster(|seen| sample::add_store(&mut seen.snapshot, seen.health.as_mut(), 4));
        assert!(spare.check_removable(StoreId(4), false).is_ok());
        for lost in [false, true] {
            assert!(message(spare.check_removable(StoreId(3), lost)).contains("drain storage-3"), "it runs");
        }
        let one_away = without(&[3]);
        assert!(message(one_away.check_removable(StoreId(3), false)).contains("--lost"));
        assert!(one_away.check_removable(StoreId(3), true).is_ok());
        assert!(message(without(&[2, 3]).check_removable(StoreId(3), true)).contains("miraft recover"));
    }
}
