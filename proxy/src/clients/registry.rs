//! The registry of the clients that are connected to this process.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;

use super::{
    ClientInfo,
    blocked_keys::BlockedKeys,
    memory::ClientMemory,
    monitor::{Monitor, Monitors},
    pause::Pause,
    refusals::RefusalLog,
    usage::Usage,
};

/// The mask for the random first client id: a multiple of 2^32 below 2^52, so that JavaScript clients can
/// represent every id.
const FIRST_ID_MASK: u64 = 0xF_FFFF << 32;

/// The connected clients, and the state through which they affect one another.
pub struct Clients {
    next_id: AtomicU64,
    count: AtomicUsize,
    pub(super) by_id: Mutex<BTreeMap<u64, Arc<ClientInfo>>>,
    pub(super) memory: ClientMemory,
    pub blocked_keys: BlockedKeys,
    pub monitors: Monitors,
    pub pause: Pause,
    pub refusals: RefusalLog,
    pub usage: Usage,
}

impl Clients {
    /// Creates an empty registry whose ids start at a random offset. Thus an id from another proxy, sent here
    /// through a load balancer, matches no client rather than the wrong one.
    pub fn new(random: u64) -> Self {
        Self {
            next_id: AtomicU64::new(random & FIRST_ID_MASK),
            count: AtomicUsize::new(0),
            by_id: Mutex::default(),
            memory: ClientMemory::new(usize::MAX),
            blocked_keys: BlockedKeys::default(),
            monitors: Monitors::default(),
            pause: Pause::default(),
            refusals: RefusalLog::default(),
            usage: Usage::default(),
        }
    }

    /// Limits the bytes that all clients together may hold.
    pub fn within(self, bytes: usize) -> Self {
        Self { memory: ClientMemory::new(bytes), ..self }
    }

    /// Reserves a place for a new client and returns its id, or `None` if `max` clients are connected
    /// already.
    pub fn admit(&self, max: usize) -> Option<u64> {
        let admitted = self.count.try_update(Relaxed, Relaxed, |n| (n < max).then_some(n + 1));
        admitted.is_ok().then(|| self.next_id.fetch_add(1, Relaxed) + 1)
    }

    pub fn insert(&self, client: Arc<ClientInfo>) {
        self.by_id.lock().insert(client.id, client);
    }

    /// Removes a client and frees its place. Must be called exactly once for each admitted client.
    pub fn remove(&self, id: u64) {
        let client = self.by_id.lock().remove(&id);
        if let Some(client) = client {
            self.usage.count(&client);
        }
        self.count.fetch_sub(1, Relaxed);
    }

    pub fn len(&self) -> usize {
        self.count.load(Relaxed)
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of clients that are blocked in a command or held back by CLIENT PAUSE.
    pub fn blocked(&self) -> usize {
        let paused = |client: &&Arc<ClientInfo>| client.activity.is_paused();
        self.blocked_keys.counts().clients + self.by_id.lock().values().filter(paused).count()
    }

    pub fn get(&self, id: u64) -> Option<Arc<ClientInfo>> {
        self.by_id.lock().get(&id).cloned()
    }

    /// Returns all clients in order of id, except those that were killed.
    pub fn all(&self) -> Vec<Arc<ClientInfo>> {
        self.by_id.lock().values().filter(|client| !client.is_killed()).cloned().collect()
    }

    /// Queues a line for all clients that run MONITOR.
    pub fn show_to_monitors(&self, line: Vec<u8>, now_ms: impl FnOnce() -> u64) {
        self.monitors.publish(&self.held().frame(line));
        self.keep_within_limit(now_ms);
    }

    /// Queues lines for one client that runs MONITOR.
    pub fn show_to(&self, monitor: &Monitor, lines: Vec<u8>, now_ms: impl FnOnce() -> u64) {
        monitor.push(&self.held().frame(lines));
        self.keep_within_limit(now_ms);
    }

    /// Wakes the task of every connection, so that it re-checks its state.
    pub fn wake_all(&self) {
        self.all().iter().for_each(|client| client.wake());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_more_than_the_limit_are_admitted() {
        let clients = Clients::new(0);
        assert_eq!((clients.admit(2), clients.admit(2), clients.admit(2)), (Some(1), Some(2), None));
        clients.remove(1);
        assert_eq!(clients.admit(2), Some(3));
    }

    #[test]
    fn proxies_give_different_ids_that_every_client_can_count() {
        let first_id = |random| Clients::new(random).admit(1).unwrap();
        assert_ne!(first_id(1 << 32), first_id(2 << 32));
        assert!(first_id(u64::MAX) < 1 << 52);
    }
}
