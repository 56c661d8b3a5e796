//! Limits the memory that one command allocates, using the allocator's per-thread counters.
//!
//! A command builds its whole reply in memory, and a collection can be larger than memory. Reading such a
//! collection would kill the node, and then the next leader. So the reads and writes of a command fail once
//! it exceeds its quota. Without jemalloc there is no limit.

use std::cell::RefCell;

use parking_lot::{Mutex, MutexGuard};
use tikv_jemalloc_ctl::thread::{ThreadLocal, allocatedp, deallocatedp};

/// The allocator's counters of all bytes that this thread has allocated and freed.
#[derive(Clone, Copy)]
struct Counters {
    allocated: ThreadLocal<u64>,
    freed: ThreadLocal<u64>,
}

thread_local! {
    static COUNTERS: Option<Counters> =
        allocatedp::read().ok().zip(deallocatedp::read().ok()).map(|(allocated, freed)| Counters { allocated, freed });
}

impl Counters {
    fn held(self) -> u64 {
        self.allocated.get().wrapping_sub(self.freed.get())
    }
}

/// The divisor of a command's quota that gives the memory from which on it is large.
const LARGE_DIVISOR: u64 = 16;

/// The lock that lets only one thread at a time run a large command, so that all of them share one quota.
static LARGE_COMMAND: Mutex<()> = Mutex::new(());

thread_local! {
    static TURN: RefCell<Option<MutexGuard<'static, ()>>> = const { RefCell::new(None) };
}

/// A guard that lets other threads run a large command once this thread's command has ended or paused.
pub struct Turn;

impl Drop for Turn {
    fn drop(&mut self) {
        TURN.set(None);
    }
}

/// The memory that one command may still allocate on this thread.
#[derive(Clone, Copy)]
pub struct MemoryQuota {
    counters: Option<Counters>,
    /// The thread's usage when the command began.
    floor: u64,
    bytes: u64,
}

impl MemoryQuota {
    /// Creates a quota of `bytes` beyond the thread's current usage; 0 means no limit.
    pub fn new(bytes: u64) -> Self {
        let counters = COUNTERS.with(|counters| *counters).filter(|_| bytes > 0);
        Self { counters, floor: counters.map_or(0, Counters::held), bytes }
    }

    /// Returns true if the command holds more than its quota. A large command first waits for its [`Turn`].
    pub fn is_used_up(&self) -> bool {
        let held = self.counters.map_or(0, |counters| counters.held().wrapping_sub(self.floor).cast_signed());
        let held = held.max(0).cast_unsigned();
        if held <= self.bytes / LARGE_DIVISOR {
            return false;
        }
        TURN.with_borrow_mut(|turn| _ = turn.get_or_insert_with(|| LARGE_COMMAND.lock()));
        held > self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[global_allocator]
    static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

    #[test]
    fn freed_memory_does_not_count() {
        let quota = MemoryQuota::new(1 << 20);
        for _ in 0..10 {
            drop(std::hint::black_box(vec![1u8; 512 << 10]));
        }
        assert!(!quota.is_used_up());
        let held = std::hint::black_box(vec![1u8; 2 << 20]);
        assert!(quota.is_used_up() && !MemoryQuota::new(0).is_used_up());
        drop(held);
        assert!(!quota.is_used_up());
    }
}
