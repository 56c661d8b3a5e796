//! The map of the replicas that run on a storage node.

use std::{collections::BTreeMap, sync::Arc};

use arc_swap::ArcSwap;
use topology::GroupId;

use crate::group::Replica;

/// The replicas that run on this node, by group id. Reads take no lock.
#[derive(Clone, Default)]
pub struct Replicas(Arc<ArcSwap<BTreeMap<GroupId, Arc<Replica>>>>);

impl Replicas {
    pub fn get(&self, group: GroupId) -> Option<Arc<Replica>> {
        self.0.load().get(&group).cloned()
    }

    pub fn all(&self) -> Vec<Arc<Replica>> {
        self.0.load().values().cloned().collect()
    }

    pub fn insert(&self, group: GroupId, replica: Arc<Replica>) {
        self.0.rcu(|map| {
            let mut map = BTreeMap::clone(map);
            map.insert(group, replica.clone());
            map
        });
    }

    pub fn remove(&self, group: GroupId) {
        self.0.rcu(|map| {
            let mut map = BTreeMap::clone(map);
            map.remove(&group);
            map
        });
    }
}
