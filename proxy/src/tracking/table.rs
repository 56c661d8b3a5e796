//! The tracking table: which clients have read which keys or follow which prefixes. It does no I/O; its
//! methods return the invalidations to send.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    ops::Bound::{Excluded, Unbounded},
    sync::Arc,
};

use bytes::Bytes;
use daemon::memory::{Holder, Purpose, Quota};
use smallvec::SmallVec;

use crate::clients::Subscriber;

/// The maximum memory of the table in bytes, regardless of the number of keys.
const BYTES_MAX: usize = 256 << 20;
/// The approximate memory overhead in bytes of one key; the next constant is that of each client recorded for
/// a key.
const KEY_OVERHEAD_BYTES: usize = 96;
const ITEM_BYTES: usize = 64;

/// A client that has tracking turned on, with its options.
pub struct TrackingClient {
    pub subscriber: Arc<Subscriber>,
    /// The index of the worker that serves the client.
    pub worker: usize,
    /// The id of the client that receives the invalidations (REDIRECT); 0 for this client itself.
    pub redirect: u64,
    pub broadcast: bool,
    /// The writer id that identifies the client's own changes under NOLOOP; 0 without NOLOOP.
    pub writer: u64,
}

struct ClientEntry {
    member: TrackingClient,
    keys: HashSet<Bytes>,
    prefixes: BTreeSet<Bytes>,
}

impl ClientEntry {
    fn invalidation(&self, keys: Option<Vec<Bytes>>) -> Invalidation {
        Invalidation { to: self.member.subscriber.clone(), redirect: self.member.redirect, keys }
    }

    fn wants_change_by(&self, writer: u64) -> bool {
        self.member.writer == 0 || self.member.writer != writer
    }
}

/// An invalidation message to send to one client.
pub struct Invalidation {
    pub to: Arc<Subscriber>,
    /// The id of the client that receives the message instead (REDIRECT); 0 if there is none.
    pub redirect: u64,
    /// The invalidated keys; `None` invalidates all keys.
    pub keys: Option<Vec<Bytes>>,
}

/// The sizes of the tracking table, as INFO shows them.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct TableSizes {
    pub clients: usize,
    pub keys: usize,
    pub items: usize,
    pub prefixes: usize,
}

/// The tracking clients, indexed by the keys that they have read and the prefixes that they follow.
pub struct Table {
    clients: BTreeMap<u64, ClientEntry>,
    /// The ids of the clients that have read each key, in ascending order.
    keys: BTreeMap<Bytes, SmallVec<u64, 2>>,
    prefixes: BTreeMap<Bytes, BTreeSet<u64>>,
    items: usize,
    memory: Holder,
    /// The key that was evicted last; the next eviction continues after it.
    evicted: Bytes,
}

impl Table {
    pub fn new(quota: &Quota) -> Self {
        Self {
            clients: BTreeMap::new(),
            keys: BTreeMap::new(),
            prefixes: BTreeMap::new(),
            items: 0,
            memory: quota.holder(Purpose::ClientCaches, BYTES_MAX),
            evicted: Bytes::new(),
        }
    }

    /// Adds a tracking client, or updates its options while keeping the keys that it has read.
    pub fn join(&mut self, member: TrackingClient, prefixes: &[Bytes]) {
        let id = member.subscriber.info.id;
        for prefix in prefixes {
            self.prefixes.entry(prefix.clone()).or_default().insert(id);
        }
        match self.clients.get_mut(&id) {
            Some(entry) => {
                entry.member = member;
                entry.prefixes.extend(prefixes.iter().cloned());
            }
            None => {
                let prefixes = prefixes.iter().cloned().collect();
                self.clients.insert(id, ClientEntry { member, keys: HashSet::new(), prefixes });
            }
        }
    }

    /// Removes a client. Returns the prefixes that no client follows any more.
    pub fn leave(&mut self, client: u64) -> Vec<Bytes> {
        self.forget_reads(client);
        let Some(entry) = self.clients.remove(&client) else { return Vec::new() };
        let mut unused = Vec::new();
        for prefix in entry.prefixes {
            let clients = self.prefixes.get_mut(&prefix);
            let is_last = clients.is_some_and(|clients| clients.remove(&client) && clients.is_empty());
            if is_last {
                self.prefixes.remove(&prefix);
                unused.push(prefix);
            }
        }
        unused
    }

    /// Records that a client has read `key`. Returns the invalidations for any keys evicted to make room.
    pub fn record_read(&mut self, client: u64, key: &[u8], keys_max: usize) -> Vec<Invalidation> {
        let Some(entry) = self.clients.get_mut(&client).filter(|entry| !entry.member.broadcast) else {
            return Vec::new();
        };
        if entry.keys.contains(key) {
            return Vec::new();
        }
        let key = match self.keys.get_key_value(key) {
            Some((known, _)) => known.clone(),
            None => {
                self.memory.grow(key.len() + KEY_OVERHEAD_BYTES);
                Bytes::copy_from_slice(key)
            }
        };
        entry.keys.insert(key.clone());
        let clients = self.keys.entry(key).or_default();
        if let Err(at) = clients.binary_search(&client) {
            clients.insert(at, client);
            self.items += 1;
            self.memory.grow(ITEM_BYTES);
        }
        self.trim(keys_max)
    }

    /// Evicts keys until the table is within `keys_max` (0: unlimited) and its memory limit. Returns their
    /// invalidations.
    pub fn trim(&mut self, keys_max: usize) -> Vec<Invalidation> {
        let mut invalidations = Vec::new();
        while keys_max > 0 && self.keys.len() > keys_max || !self.memory.fits(0) {
            let after = (Excluded(self.evicted.clone()), Unbounded);
            let next = self.keys.range(after).next().or_else(|| self.keys.iter().next());
            let Some(key) = next.map(|(key, _)| key.clone()) else { break };
            for client in self.take_key(&key) {
                self.invalidate_key(client, &key, 0, &mut invalidations);
            }
            self.evicted = key;
        }
        invalidations
    }

    /// Removes changed keys for the clients of `worker` and returns their invalidations.
    pub fn changed(&mut self, worker: usize, keys: &[Bytes], writers: &[u64]) -> Vec<Invalidation> {
        let mut invalidations = Vec::new();
        for (at, key) in keys.iter().enumerate() {
            let writer = writers.get(at).copied().unwrap_or(0);
            let (concerned, others): (SmallVec<u64, 2>, SmallVec<u64, 2>) =
                self.take_key(key).into_iter().partition(|client| self.is_on_worker(*client, worker));
            for client in concerned {
                self.invalidate_key(client, key, writer, &mut invalidations);
            }
            if !others.is_empty() {
                self.items += others.len();
                self.memory.grow(key.len() + KEY_OVERHEAD_BYTES + others.len() * ITEM_BYTES);
                self.keys.insert(Bytes::copy_from_slice(key), others);
            }
        }
        invalidations
    }

    fn is_on_worker(&self, client: u64, worker: usize) -> bool {
        self.clients.get(&client).is_some_and(|entry| entry.member.worker == worker)
    }

    fn take_key(&mut self, key: &Bytes) -> SmallVec<u64, 2> {
        let Some(clients) = self.keys.remove(key) else { return SmallVec::new() };
        self.items -= clients.len();
        self.memory.shrink(key.len() + KEY_OVERHEAD_BYTES + clients.len() * ITEM_BYTES);
        clients
    }

    fn invalidate_key(
        &mut self,
        client: u64,
        key: &Bytes,
        writer: u64,
        invalidations: &mut Vec<Invalidation>,
    ) {
        let Some(entry) = self.clients.get_mut(&client) else { return };
        entry.keys.remove(key);
        if entry.wants_change_by(writer) {
            invalidations.push(entry.invalidation(Some(vec![Bytes::copy_from_slice(key)])));
        }
    }

    /// Invalidates the whole cache of each client of `worker` that has tracked keys.
    pub fn invalidate_worker(&mut self, worker: usize) -> Vec<Invalidation> {
        let has_read =
            |(_, entry): &(&u64, &ClientEntry)| entry.member.worker == worker && !entry.keys.is_empty();
        let clients: Vec<u64> = self.clients.iter().filter(has_read).map(|(&client, _)| client).collect();
        clients.into_iter().filter_map(|client| self.invalidate_client(client)).collect()
    }

    /// Forgets all keys of a client and returns the invalidation of its whole cache; `None` for a BCAST or
    /// unknown client.
    pub fn invalidate_client(&mut self, client: u64) -> Option<Invalidation> {
        self.forget_reads(client);
        let entry = self.clients.get(&client).filter(|entry| !entry.member.broadcast)?;
        Some(entry.invalidation(None))
    }

    fn forget_reads(&mut self, client: u64) {
        let Some(entry) = self.clients.get_mut(&client) else { return };
        for key in std::mem::take(&mut entry.keys) {
            let Some(clients) = self.keys.get_mut(&key) else { continue };
            if let Ok(at) = clients.binary_search(&client) {
                clients.remove(at);
                self.items -= 1;
                self.memory.shrink(ITEM_BYTES);
            }
            if clients.is_empty() {
                self.keys.remove(&key);
                self.memory.shrink(key.len() + KEY_OVERHEAD_BYTES);
            }
        }
    }

    /// Returns the invalidations of changed keys for the BCAST clients that follow `prefix`.
    pub fn broadcast(&self, prefix: &[u8], keys: &[Bytes], writers: &[u64]) -> Vec<Invalidation> {
        let invalidate = |entry: &ClientEntry| {
            let is_wanted =
                |(at, _): &(usize, &Bytes)| entry.wants_change_by(writers.get(*at).copied().unwrap_or(0));
            let keys: Vec<Bytes> =
                keys.iter().enumerate().filter(is_wanted).map(|(_, key)| key.clone()).collect();
            (!keys.is_empty()).then(|| entry.invalidation(Some(keys)))
        };
        self.followers(prefix).filter_map(invalidate).collect()
    }

    /// Returns a whole-cache invalidation for each client that follows `prefix`, after changes may have been
    /// missed.
    pub fn invalidate_prefix(&self, prefix: &[u8]) -> Vec<Invalidation> {
        self.followers(prefix).map(|entry| entry.invalidation(None)).collect()
    }

    fn followers(&self, prefix: &[u8]) -> impl Iterator<Item = &ClientEntry> {
        let clients = self.prefixes.get(prefix).into_iter().flatten();
        clients.filter_map(|client| self.clients.get(client))
    }

    /// Returns a whole-cache invalidation for every BCAST client.
    pub fn invalidate_broadcast_clients(&self) -> Vec<Invalidation> {
        let broadcasts = |entry: &&ClientEntry| entry.member.broadcast;
        self.clients.values().filter(broadcasts).map(|entry| entry.invalidation(None)).collect()
    }

    pub fn sizes(&self) -> TableSizes {
        TableSizes {
            clients: self.clients.len(),
            keys: self.keys.len(),
            items: self.items,
            prefixes: self.prefixes.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clients::subscriber::tests::subscriber;

    fn member(id: u64, worker: usize) -> TrackingClient {
        TrackingClient { subscriber: subscriber(id), worker, redirect: 0, broadcast: false, writer: 0 }
    }

    fn bytes(names: &[&'static str]) -> Vec<Bytes> {
        names.iter().map(|name| Bytes::from(*name)).collect()
    }

    /// Converts invalidations to pairs of client id and keys, for assertions.
    fn shown(invalidations: impl IntoIterator<Item = Invalidation>) -> Vec<(u64, Option<Vec<Bytes>>)> {
        invalidations.into_iter().map(|invalidation| (invalidation.to.info.id, invalidation.keys)).collect()
    }

    fn read(table: &mut Table, client: u64, keys: &[&str]) {
        for key in keys {
            assert!(table.record_read(client, key.as_bytes(), 1000).is_empty());
        }
    }

    #[test]
    fn readers_of_a_key_get_one_invalidation() {
        let mut table = Table::new(&Quota::default());
        (1..=3).for_each(|id| table.join(member(id, usize::from(id == 3)), &[]));
        read(&mut table, 1, &["a", "b", "a"]);
        read(&mut table, 2, &["a"]);
        read(&mut table, 3, &["a"]);
        read(&mut table, 4, &["a"]);
        assert_eq!(table.sizes(), TableSizes { clients: 3, keys: 2, items: 4, prefixes: 0 });
        let expected = |keys: &[&'static str]| Some(bytes(keys));
        let invalidations = table.changed(0, &bytes(&["a", "c"]), &[]);
        assert_eq!(shown(invalidations), [(1, expected(&["a"])), (2, expected(&["a"]))]);
        assert!(table.changed(0, &bytes(&["a"]), &[]).is_empty());
        assert_eq!(shown(table.changed(1, &bytes(&["a"]), &[])), [(3, expected(&["a"]))]);
        assert_eq!(table.sizes(), TableSizes { clients: 3, keys: 1, items: 1, prefixes: 0 });
    }

    #[test]
    fn noloop_suppresses_invalidations_of_own_changes() {
        let mut table = Table::new(&Quota::default());
        table.join(TrackingClient { writer: 7, ..member(1, 0) }, &[]);
        table.join(member(2, 0), &[]);
        read(&mut table, 1, &["a", "b"]);
        read(&mut table, 2, &["a"]);
        let invalidations = table.changed(0, &bytes(&["a", "b"]), &[7, 8]);
        assert_eq!(shown(invalidations), [(2, Some(bytes(&["a"]))), (1, Some(bytes(&["b"])))]);
        assert_eq!((table.items, table.memory.bytes()), (0, 0));
    }

    #[test]
    fn lost_tracking_state_invalidates_the_whole_cache() {
        let mut table = Table::new(&Quota::default());
        (1..=3).for_each(|id| table.join(member(id, usize::from(id == 3)), &[]));
        read(&mut table, 1, &["a", "b"]);
        read(&mut table, 3, &["a"]);
        assert_eq!(shown(table.invalidate_worker(0)), [(1, None)]);
        assert!(table.invalidate_worker(0).is_empty(), "nothing was read since");
        assert_eq!(shown(table.invalidate_client(2)), [(2, None)]);
        assert!(table.invalidate_client(9).is_none());
        assert_eq!(table.sizes(), TableSizes { clients: 3, keys: 1, items: 1, prefixes: 0 });
    }

    #[test]
    #[ignore = "full: fills the whole table"]
    fn evicted_keys_are_invalidated() {
        let mut table = Table::new(&Quota::default());
        table.join(member(1, 0), &[]);
        read(&mut table, 1, &["a", "b", "c"]);
        assert_eq!(shown(table.trim(2)), [(1, Some(bytes(&["a"])))]);
        assert_eq!(shown(table.record_read(1, b"d", 2)), [(1, Some(bytes(&["b"])))]);
        assert!(table.trim(0).is_empty());
        assert_eq!(table.sizes().keys, 2);
        let large = vec![b'x'; 100 << 20];
        let evicted: usize =
            (0..5).map(|n| table.record_read(1, &[&large[..], &[n]].concat(), 0).len()).sum();
        assert!(evicted >= 3 && table.memory.bytes() <= BYTES_MAX);
        assert!(table.leave(1).is_empty());
        assert_eq!((table.sizes(), table.memory.bytes()), (TableSizes::default(), 0));
    }

    #[test]
    fn prefix_changes_reach_their_followers() {
        let mut table = Table::new(&Quota::default());
        let broadcast = |id, writer| TrackingClient { broadcast: true, writer, ..member(id, 0) };
        table.join(broadcast(1, 0), &bytes(&["a:", "b:"]));
        table.join(broadcast(2, 7), &bytes(&["a:"]));
        table.join(member(3, 0), &[]);
        assert!(table.record_read(1, b"a:1", 10).is_empty());
        let invalidations = table.broadcast(b"a:", &bytes(&["a:1", "a:2"]), &[7, 0]);
        assert_eq!(shown(invalidations), [(1, Some(bytes(&["a:1", "a:2"]))), (2, Some(bytes(&["a:2"])))]);
        assert_eq!(shown(table.broadcast(b"a:", &bytes(&["a:1"]), &[7])), [(1, Some(bytes(&["a:1"])))]);
        assert_eq!(shown(table.invalidate_broadcast_clients()), [(1, None), (2, None)]);
        assert_eq!(shown(table.invalidate_prefix(b"b:")), [(1, None)]);
        assert_eq!(table.sizes(), TableSizes { clients: 3, keys: 0, items: 0, prefixes: 2 });
        assert_eq!(table.leave(1), bytes(&["b:"]));
        assert_eq!(table.leave(2), bytes(&["a:"]));
    }

    #[test]
    fn a_small_budget_evicts_keys_sooner() {
        let quota = Quota::of(&daemon::memory::Budget::of(512 << 20));
        let mut table = Table::new(&quota);
        table.join(member(1, 0), &[]);
        let third = quota.bytes_max(Purpose::ClientCaches) / 3;
        assert_eq!([1, 2, 3].map(|byte| table.record_read(1, &vec![byte; third], 0).len()), [0, 0, 1]);
    }
}
