//! The threads on which the jobs of a process run, and the memory that they share.
//!
//! The kernel divides the cores among the jobs, so a short one never waits for a long one. It prefers all other threads.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    sync::{Arc, LazyLock},
    time::Duration,
};

use parking_lot::{Condvar, Mutex};
use tokio::runtime::{Builder, Runtime};

use super::Link;

/// The most jobs that run at once. Further ones wait for a thread.
const THREADS_MAX: usize = 64;
/// The amount by which a job's thread is nicer than the process. It still gets a quarter of a core that a leader saturates.
const NICENESS: i32 = 5;
/// The bytes that a job may use without a reservation, and in which its reservation grows.
const STEP_BYTES: u64 = 2 << 20;
/// The interval at which a job that waits for memory checks whether it is cancelled.
const POLL: Duration = Duration::from_millis(50);

static THREADS: LazyLock<Runtime> = LazyLock::new(|| {
    Builder::new_current_thread()
        .thread_name("job")
        .thread_stack_size(scripting::STACK_BYTES)
        .max_blocking_threads(THREADS_MAX)
        .on_thread_start(|| _ = rustix::process::nice(NICENESS))
        .build()
        .expect("a runtime without drivers needs no resources")
});

/// The reserved bytes of each job, by its id.
static RESERVED: Mutex<BTreeMap<u64, u64>> = Mutex::new(BTreeMap::new());
static FREED: Condvar = Condvar::new();

thread_local! {
    static RESERVATION: RefCell<Option<Reservation>> = const { RefCell::new(None) };
}

/// Runs a job on another thread. All jobs together may [`reserve`] `share_bytes` of memory.
pub fn spawn(link: Arc<Link>, share_bytes: u64, job: impl FnOnce() + Send + 'static) {
    THREADS.spawn_blocking(move || {
        RESERVATION.set(Some(Reservation { link, bytes: STEP_BYTES, share_bytes }));
        job();
        RESERVATION.set(None);
    });
}

/// Waits until the job on this thread may use `bytes`. The job with the largest reservation never waits, so that one always ends.
#[inline]
pub fn reserve(bytes: u64) {
    if bytes > STEP_BYTES {
        RESERVATION.with_borrow_mut(|own| {
            own.iter_mut().filter(|own| bytes > own.bytes).for_each(|own| own.grow(bytes + STEP_BYTES))
        });
    }
}

/// The part that one job has of the memory for all jobs.
struct Reservation {
    link: Arc<Link>,
    bytes: u64,
    share_bytes: u64,
}

impl Reservation {
    fn grow(&mut self, bytes: u64) {
        let mut reserved = RESERVED.lock();
        loop {
            let others =
                || reserved.iter().filter(|(id, _)| **id != self.link.id).map(|(id, bytes)| (*bytes, *id));
            let fits = others().map(|(bytes, _)| bytes).sum::<u64>() + bytes <= self.share_bytes;
            if fits || others().all(|other| other < (self.bytes, self.link.id)) || self.link.is_cancelled() {
                break;
            }
            FREED.wait_for(&mut reserved, POLL);
        }
        self.bytes = bytes;
        reserved.insert(self.link.id, bytes);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.bytes > STEP_BYTES {
            RESERVED.lock().remove(&self.link.id);
            FREED.notify_all();
        }
    }
}
