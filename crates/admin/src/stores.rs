//! The checks that keep an operator from losing data with a storage node, for the command line and for meta's typed calls.

use anyhow::{bail, ensure};
use topology::{ClusterState, GroupId, StorageNode, StoreId};

use crate::{Health, names, replicas};

/// The storage nodes before a change.
pub struct Stores {
    pub state: ClusterState,
    pub health: Health,
}

impl Stores {
    /// Finds a storage node by name, address or id. If several match, prefers an active node to a waiting
    /// one, and that to one that is gone.
    pub fn find(&self, name: &str) -> anyhow::Result<StoreId> {
        let is_meant = |(id, node): &(&StoreId, &StorageNode)| {
            [&node.name, &node.rpc_addr, &id.to_string()].into_iter().any(|word| word == name)
        };
        let rank = |node: &StorageNode| (node.gone, node.waits_for.is_some());
        let mut found: Vec<_> = self.state.stores.iter().filter(is_meant).collect();
        if found.is_empty() {
            found
                .extend(self.state.stores.iter().filter(|(_, node)| names::is_host_of(name, &node.rpc_addr)));
        }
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
    pub fn owner(&self, store: StoreId) -> StoreId {
        self.state.stores[&store].waits_for.unwrap_or(store)
    }

    pub fn name(&self, store: StoreId) -> String {
        names::store(&self.state, store)
    }

    pub fn is_up(&self, store: StoreId) -> bool {
        self.health.is_up(store)
    }

    /// Returns the groups that have a replica on the storage node.
    pub fn groups_on(&self, store: StoreId) -> Vec<GroupId> {
        replicas::groups_on(&self.state, store).map(|(&id, _)| id).collect()
    }

    /// Returns an error if giving up the store's data would cost a group its last replica or its majority.
    pub fn check_no_loss(&self, store: StoreId) -> anyhow::Result<()> {
        let loss = replicas::Loss::of(&self.state, Some(&self.health), store);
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
            loss.others(&self.state, Some(&self.health))
        );
        Ok(())
    }

    /// Returns the reason why accepting an older copy of the store is unnecessary, or `None` if it should
    /// proceed.
    pub fn unnecessary_because(&self, store: StoreId, lose_data: bool) -> Option<String> {
        let name = self.name(store);
        let loss = replicas::Loss::of(&self.state, Some(&self.health), store);
        if self.state.stores[&store].gone {
            Some(format!(
                "the data of {name} was already given up, and its storage node restarts empty automatically"
            ))
        } else if self.is_up(store) {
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

    /// Returns an error if the node cannot be drained: it is gone, waiting or down, or too few other nodes can
    /// take its replicas.
    pub fn check_drainable(&self, store: StoreId) -> anyhow::Result<()> {
        let name = self.name(store);
        let node = &self.state.stores[&store];
        ensure!(!node.gone, "{name} is no longer part of the cluster");
        ensure!(
            node.waits_for.is_none(),
            "{name} holds no replicas: remove it with `miraft cluster storage remove {name}`"
        );
        let most = replicas::groups_on(&self.state, store).map(|(_, group)| group.replicas.len()).max();
        let Some(wanted) = most else { return Ok(()) };
        ensure!(
            self.is_up(store),
            "{name} is down: start it first. If it will not come back, `miraft cluster storage remove {name} \
             --lost` rebuilds its replicas on other nodes"
        );
        let mut others = replicas::target_stores(&self.state, Some(&self.health));
        others.remove(&store);
        ensure!(
            others.len() >= wanted,
            "{} would remain for {wanted} replicas of a group: start another one first",
            names::count(others.len(), "storage node")
        );
        Ok(())
    }

    /// Returns an error if the store still has replicas, unless it is down, `lost` is set, and no group needs
    /// them.
    pub fn check_removable(&self, store: StoreId, lost: bool) -> anyhow::Result<()> {
        let name = self.name(store);
        let groups = self.groups_on(store);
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
    use super::*;
    use crate::{Overview, sample};

    /// Builds the storage nodes of the sample cluster, as modified by `change`.
    fn cluster(change: impl FnOnce(&mut Overview)) -> Stores {
        let mut seen = sample::seen();
        change(&mut seen);
        Stores { state: seen.snapshot.state, health: seen.health.unwrap() }
    }

    fn without(silent: &[u64]) -> Stores {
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

    #[test]
    fn a_node_is_emptied_only_onto_others() {
        let message =
            |cluster: &Stores, store| cluster.check_drainable(StoreId(store)).unwrap_err().to_string();
        let three = cluster(|_| {});
        assert!(message(&three, 3).starts_with("2 storage nodes would remain for 3 replicas of a group"));
        let four = cluster(|seen| sample::add_store(&mut seen.snapshot, seen.health.as_mut(), 4));
        assert!(four.check_drainable(StoreId(3)).is_ok() && four.check_drainable(StoreId(4)).is_ok());
        let silent = cluster(|seen| {
            sample::add_store(&mut seen.snapshot, seen.health.as_mut(), 4);
            sample::silence(seen.health.as_mut(), 3);
        });
        assert!(message(&silent, 3).contains("remove storage-3 --lost"));
        assert!(message(&silent, 2).starts_with("2 storage nodes would remain"), "storage-3 is away");
    }
}
