//! The limit on the requests and replies that wait for all clients together.

use std::{
    cmp::Reverse,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use super::{ClientInfo, Clients};

/// The unit in which buffers are counted, so that the short commands of most clients change no shared counter.
const UNIT_BYTES: usize = 4 << 10;

/// The bytes that all clients hold, and their limit.
pub struct ClientMemory {
    used: AtomicUsize,
    limit: usize,
}

impl ClientMemory {
    pub fn new(limit: usize) -> Self {
        Self { used: AtomicUsize::new(0), limit }
    }

    /// Records the bytes that a client holds now. Returns true if it has grown, and all together exceed the limit.
    fn charge(&self, client: &ClientInfo, bytes: usize) -> bool {
        let change = bytes.wrapping_sub(client.buffers.charged_bytes.swap(bytes, Relaxed));
        let used = self.used.fetch_add(change, Relaxed).wrapping_add(change);
        change.cast_signed() > 0 && used.cast_signed() > 0 && used > self.limit
    }
}

impl Clients {
    /// Records the bytes that a client holds now. If all clients together hold too much, closes those that have
    /// held the most for the longest, until a quarter of the limit is free.
    #[inline]
    pub fn charge(&self, client: &ClientInfo, bytes: usize, now_ms: impl FnOnce() -> u64) {
        let bytes = if client.is_killed() { 0 } else { bytes / UNIT_BYTES * UNIT_BYTES };
        if bytes != client.buffers.charged_bytes.load(Relaxed) && self.memory.charge(client, bytes) {
            self.close_largest(now_ms());
        }
    }

    /// Returns true if any client holds enough to be counted.
    pub fn hold_memory(&self) -> bool {
        self.memory.used.load(Relaxed) != 0
    }

    /// Returns true if all clients together hold more than half of their limit.
    pub fn are_short_of_memory(&self) -> bool {
        self.memory.used.load(Relaxed).cast_signed() > (self.memory.limit / 2).cast_signed()
    }

    fn close_largest(&self, now_ms: u64) {
        let (ClientMemory { used, limit }, mut clients) = (&self.memory, self.all());
        let held = |client: &ClientInfo| client.buffers.charged_bytes.load(Relaxed) as u64;
        clients.retain(|client| held(client) > 0);
        clients.sort_by_cached_key(|client| {
            let silent_ms = now_ms.saturating_sub(client.active_ms.load(Relaxed));
            (client.flags.no_evict.load(Relaxed), Reverse(held(client).saturating_mul(silent_ms + 1)))
        });
        let mut closed = 0;
        for client in clients.iter().take_while(|_| used.load(Relaxed) > limit / 4 * 3) {
            client.kill();
            self.memory.charge(client, 0);
            closed += 1;
        }
        tracing::warn!(
            closed,
            limit,
            "closed the clients with the most unread replies, to stay within `clients_memory_bytes`"
        );
    }
}
