//! Limits the memory that one command allocates, using the allocator's per-thread counters.
//!
//! A command builds its whole reply in memory, and a collection can be larger than memory. Reading such a
//! collection would kill the node, and then the next leader. So the reads and writes of a command fail once
//! it exceeds its quota. Without jemalloc there is no limit.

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

/// The memory that one command may still allocate on this thread.
#[derive(Clone, Copy)]
pub struct MemoryQuota {
    counters: Option<Counters>,
    ceiling: u64,
}

impl MemoryQuota {
    /// Creates a quota of `bytes` beyond the thread's current usage; 0 means no limit.
    pub fn new(bytes: u64) -> Self {
        let counters = COUNTERS.with(|counters| *counters).filter(|_| bytes > 0);
        let ceiling = counters.map_or(0, |counters| counters.held().wrapping_add(bytes));
        Self { counters, ceiling }
    }

    pub fn is_used_up(&self) -> bool {
        self.counters.is_some_and(|counters| self.ceiling.wrapping_sub(counters.held()).cast_signed() < 0)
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
