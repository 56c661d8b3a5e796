//! The carriers: queues that each carry one run to a group's wait queue, under a session of their own (ADR 76).
//!
//! A run may wait there for long, and the batches of one session are executed in order. So runs cannot share a session.

use std::collections::{BTreeMap, BTreeSet};

use topology::GroupId;

use super::{BatchRouter, Recipient, queue::Queue};

/// The most carriers to one group, and to all groups. A batch id has room for the indexes of 65,536 queues.
const OF_GROUP_MAX: usize = 1024;
const OF_ALL_MAX: usize = 48 << 10;

/// The indexes of the carriers to one group.
#[derive(Debug, Default)]
struct Pool {
    idle: Vec<usize>,
    busy: BTreeSet<usize>,
}

/// The carriers of a worker. They are used again, so that groups need not keep a session for each run.
#[derive(Debug, Default)]
pub(super) struct Carriers(BTreeMap<GroupId, Pool>);

impl Carriers {
    pub fn all(&self) -> impl Iterator<Item = usize> {
        self.0.values().flat_map(|pool| pool.idle.iter().chain(&pool.busy)).copied()
    }

    pub fn all_busy(&self) -> impl Iterator<Item = usize> {
        self.0.values().flat_map(|pool| &pool.busy).copied()
    }

    pub fn busy(&self, group: GroupId) -> impl Iterator<Item = usize> {
        self.0.get(&group).into_iter().flat_map(|pool| &pool.busy).copied()
    }

    /// Gives up the carriers to the groups that are gone, unless one is still in use.
    pub fn retain(&mut self, exists: impl Fn(GroupId) -> bool) {
        self.0.retain(|group, pool| exists(*group) || !pool.busy.is_empty());
    }
}

impl<S: Recipient> BatchRouter<S> {
    /// Returns the index of an idle carrier to the group of queue `of`, or `None` if too many are in use.
    pub(super) fn take_carrier(&mut self, of: usize) -> Option<usize> {
        let group = self.queues[of].group;
        let pool = self.carriers.0.entry(group).or_default();
        let at = match pool.idle.pop() {
            Some(at) => at,
            None if pool.busy.len() >= OF_GROUP_MAX || self.queues.len() >= OF_ALL_MAX => return None,
            None => {
                self.queues.push(Queue::carrier(group, self.rng.next_u64(), &self.limits));
                self.queues.len() - 1
            }
        };
        pool.busy.insert(at);
        let [carrier, of] = self.queues.get_disjoint_mut([at, of]).expect("a route's queue is no carrier");
        carrier.learn_from(of);
        Some(at)
    }

    /// Puts a carrier back if its batch is answered. The group's own queue learns where the leader is.
    pub(super) fn release_carrier(&mut self, at: usize) {
        let group = self.queues[at].group;
        let Some(pool) = self.carriers.0.get_mut(&group).filter(|_| self.queues[at].is_idle()) else {
            return;
        };
        if !pool.busy.remove(&at) {
            return;
        }
        pool.idle.push(at);
        if self.queues[at].leg.take().is_some() {
            self.legs.remove(at);
        }
        self.has_released = true;
        match self.by_group.get(&group).map(|&own| self.queues.get_disjoint_mut([at, own])) {
            Some(Ok([carrier, own])) => carrier.park(Some(own)),
            _ => self.queues[at].park(None),
        }
    }
}
