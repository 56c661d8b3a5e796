//! The limit on the requests, replies and messages that wait for all clients together.

use std::{
    cmp::Reverse,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{ClientInfo, Clients, HeldBytes, subscriber::MessageQueue};

/// The unit in which buffers are counted, so that the short commands of most clients change no shared counter.
const UNIT_BYTES: usize = 4 << 10;

/// The bytes that all clients hold, and their limit.
pub struct ClientMemory {
    held: HeldBytes,
    limit: usize,
    /// The units that are left for long requests to arrive in.
    arriving: Arc<Semaphore>,
}

impl ClientMemory {
    pub fn new(limit: usize) -> Self {
        Self {
            held: HeldBytes::default(),
            limit,
            arriving: Arc::new(Semaphore::new(Self::arriving_units(limit) as usize)),
        }
    }

    /// Returns the part of a limit that is for long requests. The rest is for the other clients.
    fn arriving_units(limit: usize) -> u32 {
        u32::try_from(limit / UNIT_BYTES / 4 * 3).unwrap_or(u32::MAX)
    }

    /// Returns the bytes that all clients hold. Two threads that charge one client can make the count negative for a moment.
    fn used(&self) -> usize {
        self.held.0.load(Relaxed).cast_signed().max(0).cast_unsigned()
    }

    /// Records the bytes that a client holds now. Returns true if it has grown, and all together exceed the limit.
    fn charge(&self, client: &ClientInfo, bytes: usize) -> bool {
        let change = bytes.wrapping_sub(client.buffers.charged_bytes.swap(bytes, Relaxed));
        let used = self.held.0.fetch_add(change, Relaxed).wrapping_add(change);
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

    /// Waits in order until a request of this length fits beside the other long ones that are arriving, or is the only one.
    pub fn room_for_request(
        &self,
        bytes: usize,
    ) -> impl Future<Output = Option<OwnedSemaphorePermit>> + use<> {
        let units = u32::try_from(bytes / UNIT_BYTES)
            .unwrap_or(u32::MAX)
            .min(ClientMemory::arriving_units(self.memory.limit));
        let arriving = self.memory.arriving.clone();
        async move { arriving.acquire_many_owned(units).await.ok() }
    }

    /// Returns the count to which frames are charged.
    pub fn held(&self) -> &HeldBytes {
        &self.memory.held
    }

    /// Closes clients as [`Self::charge`] does. Must be called after frames have been queued.
    pub fn keep_within_limit(&self, now_ms: impl FnOnce() -> u64) {
        if self.memory.used() > self.memory.limit {
            self.close_largest(now_ms());
        }
    }

    /// Returns true if any client holds enough to be counted.
    pub fn hold_memory(&self) -> bool {
        self.memory.used() != 0
    }

    /// Returns true if all clients together hold more than half of their limit.
    pub fn are_short_of_memory(&self) -> bool {
        self.memory.used() > self.memory.limit / 2
    }

    fn close_largest(&self, now_ms: u64) {
        let limit = self.memory.limit;
        // A frame counts once, so each of its holders answers for a part of it.
        let frames = |client: &ClientInfo| {
            client.buffers.frame_holders.lock().share_of(client.buffers.frame_bytes.load(Relaxed))
        };
        let unwritten = |client: &ClientInfo| client.buffers.charged_bytes.load(Relaxed) + frames(client);
        let (killed, mut clients): (Vec<_>, Vec<_>) = self
            .by_id
            .lock()
            .values()
            .filter(|client| unwritten(client) > 0)
            .cloned()
            .partition(|client| client.is_killed());
        // The frames in a client's output are freed once its task has run. If others still hold them, a later call goes on.
        let mut leaving: usize = killed.iter().map(|client| frames(client)).sum();
        if self.memory.used().saturating_sub(leaving) <= limit {
            return;
        }
        clients.sort_by_cached_key(|client| {
            let held = unwritten(client) + client.existing_message_queue().map_or(0, MessageQueue::share);
            let silent_ms = now_ms.saturating_sub(client.active_ms.load(Relaxed));
            (client.flags.no_evict.load(Relaxed), Reverse((held as u64).saturating_mul(silent_ms + 1)))
        });
        let mut closed = 0;
        for client in &clients {
            if self.memory.used().saturating_sub(leaving) <= limit / 4 * 3 {
                break;
            }
            leaving += frames(client);
            client.kill();
            self.memory.charge(client, 0);
            if let Some(queue) = client.existing_message_queue() {
                queue.close();
            }
            closed += 1;
        }
        if closed == 0 {
            return;
        }
        tracing::warn!(
            closed,
            limit,
            "closed the clients that held the most requests and replies, to stay within `clients_memory_bytes`"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clients::{OutputLimits, subscriber::tests::subscriber};

    #[test]
    fn a_shared_message_is_divided_among_its_receivers() {
        let clients = Clients::new(0).within(1 << 20);
        let written = clients.held().frame(vec![0; 300_000]);
        let queued = clients.held().frame(vec![0; 300_000]);
        let readers: Vec<_> = (1..=20).map(|id| (subscriber(id), written.clone())).collect();
        for (reader, output) in &readers {
            clients.insert(reader.info.clone());
            reader.info.buffers.frame_bytes.store(output.bytes(), Relaxed);
            *reader.info.buffers.frame_holders.lock() = output.holders();
            reader.push(&queued, OutputLimits { hard_bytes: 0, soft_bytes: 0, soft_ms: 0 }, 0);
        }
        let others = [21, 22].map(|id| subscriber(id).info.clone());
        for other in &others {
            clients.insert(other.clone());
            clients.charge(other, 250_000, || 0);
        }
        assert!(others.iter().all(|other| other.is_killed()));
        assert!(readers.iter().all(|(reader, _)| !reader.info.is_killed()));
    }
}
