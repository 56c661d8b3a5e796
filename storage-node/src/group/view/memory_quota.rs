//! Limits the memory that one command allocates, using the allocator's per-thread counters.
//!
//! A command builds its whole reply in memory, and a collection can be larger than memory. Reading such a
//! collection would kill the node, and then the next leader. So the reads and writes of a command fail once
//! it exceeds its quota. What a handler builds between two reads, it [asks for](datatypes::memory) first. Without jemalloc
//! there is no limit.

use std::cell::{Cell, RefCell};

use datatypes::memory::Request;
use parking_lot::{Mutex, MutexGuard};
use tikv_jemalloc_ctl::thread::{ThreadLocal, allocatedp, deallocatedp};

use super::Overlay;
use crate::group::jobs;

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
    #[allow(unsafe_code)]
    fn held(self) -> u64 {
        // SAFETY: the counters cannot leave their thread, and no destructor of a thread-local value reads them.
        unsafe { self.allocated.get().wrapping_sub(self.freed.get()) }
    }
}

/// The divisor of a command's quota that gives the memory from which on it is large.
const LARGE_DIVISOR: u64 = 16;

/// The most memory of a command that is not long, and the most that it may ask for to work on many values.
const SHORT_BYTES_MAX: u64 = 8 << 20;
const SHORT_VALUES_BYTES_MAX: usize = 1 << 20;

/// The lock that lets only one thread at a time run a large command, so that all of them share one quota.
static LARGE_COMMAND: Mutex<()> = Mutex::new(());

thread_local! {
    static LARGE_COMMAND_GUARD: RefCell<Option<MutexGuard<'static, ()>>> = const { RefCell::new(None) };
    /// The quota of this thread's running command.
    static RUNNING: Cell<Option<MemoryQuota>> = const { Cell::new(None) };
    /// True if that command has asked for more than its quota.
    static IS_REFUSED: Cell<bool> = const { Cell::new(false) };
}

/// A guard that applies a quota to this thread's command. Once that has ended or paused, other threads may run a large one.
pub struct QuotaGuard(());

impl QuotaGuard {
    pub fn begin(quota: MemoryQuota) -> Self {
        datatypes::memory::set_meter(|request| RUNNING.get().is_none_or(|quota| quota.answer(request)));
        RUNNING.set(Some(quota));
        IS_REFUSED.set(false);
        Self(())
    }

    /// Returns true if the command has asked for more memory than it may have.
    pub fn is_refused(&self) -> bool {
        IS_REFUSED.get()
    }

    pub fn set_refused(&self, is_refused: bool) {
        IS_REFUSED.set(is_refused);
    }
}

impl Drop for QuotaGuard {
    fn drop(&mut self) {
        RUNNING.set(None);
        LARGE_COMMAND_GUARD.set(None);
    }
}

/// The memory that one command may still allocate on this thread.
#[derive(Clone, Copy)]
pub struct MemoryQuota {
    counters: Option<Counters>,
    /// The thread's usage when the command began.
    floor: u64,
    bytes: u64,
    /// The bytes from which on the command is large, unless it is a job. Jobs [reserve](jobs::reserve) their memory instead.
    large: u64,
    is_job: bool,
    /// True if the command becomes a job when it is refused.
    is_short: bool,
}

impl MemoryQuota {
    /// Creates a quota of `bytes` beyond the thread's current usage; 0 means no limit.
    pub fn new(bytes: u64) -> Self {
        let counters = COUNTERS.with(|counters| *counters).filter(|_| bytes > 0);
        Self {
            counters,
            floor: counters.map_or(0, Counters::held),
            bytes,
            large: bytes / LARGE_DIVISOR,
            is_job: false,
            is_short: false,
        }
    }

    /// Creates the quota of a command whose limit is `bytes`, in a view of this overlay.
    #[inline]
    pub fn of_view(bytes: u64, overlay: &Overlay) -> Self {
        let quota = Self::new(bytes);
        let is_short = overlay.meter.is_short();
        let bytes = if is_short { bytes.min(SHORT_BYTES_MAX) } else { bytes };
        Self { bytes, is_short, is_job: overlay.job.is_some(), ..quota }
    }

    /// Runs `work` without counting its memory towards this quota, which must be that of the running command.
    pub fn exempt(&mut self, work: impl FnOnce()) {
        let before = self.usage();
        work();
        self.exempt_since(before);
    }

    /// Returns the thread's present usage, for [`Self::exempt_since`].
    #[inline]
    pub fn usage(&self) -> u64 {
        self.counters.map_or(0, Counters::held)
    }

    /// Exempts what the thread has allocated and freed since it had this usage.
    #[inline]
    pub fn exempt_since(&mut self, usage: u64) {
        let change = self.usage().wrapping_sub(usage);
        if change != 0 {
            self.floor = self.floor.wrapping_add(change);
            RUNNING.set(Some(*self));
        }
    }

    pub fn is_used_up(&self) -> bool {
        !self.grants(0)
    }

    fn answer(&self, request: Request) -> bool {
        match request {
            Request::Values(bytes) if self.is_short && bytes > SHORT_VALUES_BYTES_MAX => {
                self.grants(usize::MAX)
            }
            Request::Bytes(bytes) | Request::Values(bytes) => self.grants(bytes),
        }
    }

    /// Returns true if the command may allocate `bytes` more, and otherwise marks it as refused. A large command first waits
    /// for its turn.
    fn grants(&self, bytes: usize) -> bool {
        let Some(counters) = self.counters else { return true };
        let held = counters.held().wrapping_sub(self.floor).cast_signed().max(0).cast_unsigned();
        let wanted = held.saturating_add(bytes as u64);
        if wanted > self.bytes {
            IS_REFUSED.set(true);
        } else if self.is_job {
            jobs::reserve(wanted);
        } else if wanted > self.large {
            LARGE_COMMAND_GUARD
                .with_borrow_mut(|guard| _ = guard.get_or_insert_with(|| LARGE_COMMAND.lock()));
        }
        wanted <= self.bytes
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
