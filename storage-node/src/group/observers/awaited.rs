//! The keys of this group for which commands are blocked in other groups (ADR 76).

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use tokio::time::Instant;
use topology::GroupId;

/// The time for which a home waits unless it reminds this group.
const LASTS: Duration = Duration::from_secs(3);

/// The homes that wait for a change of each key, and those that have yet to be told of one.
#[derive(Default)]
pub struct Awaited {
    homes: BTreeMap<Bytes, BTreeMap<GroupId, Instant>>,
    pub woken: Vec<(GroupId, Bytes)>,
}

impl Awaited {
    pub fn is_empty(&self) -> bool {
        self.homes.is_empty()
    }

    pub fn add(&mut self, head: Bytes, home: GroupId, now: Instant) {
        self.homes.entry(head).or_default().insert(home, now);
    }

    pub fn changed(&mut self, head: &Bytes) {
        let homes = self.homes.remove(head).unwrap_or_default();
        self.woken.extend(homes.into_keys().map(|home| (home, head.clone())));
    }

    pub fn all_changed(&mut self) {
        Vec::from_iter(self.homes.keys().cloned()).iter().for_each(|head| self.changed(head));
    }

    pub fn forget_old(&mut self, now: Instant) {
        self.homes.retain(|_, homes| {
            homes.retain(|_, heard_at| now < *heard_at + LASTS);
            !homes.is_empty()
        });
    }
}
