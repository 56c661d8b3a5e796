//! Reads records from the disk on several threads, so that they are in memory when a command needs them.
//!
//! A range stays in the block cache, and a single record is also handed to the caller. Errors are left for the command
//! to meet.

use std::{
    cell::Cell,
    collections::VecDeque,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use parking_lot::{Condvar, Mutex};
use rocksdb::perf::PerfMetric;
use tokio::sync::Notify;

use super::{COUNTERS, GroupDb, long_keys};

/// The most reads that a node has under way at once.
const THREADS_MAX: usize = 16;
/// The time after which a thread without work ends.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// The nice value of each thread, at which all together weigh about as much as one other thread. With less weight,
/// writes time out on a machine that other programs keep busy.
#[cfg(target_os = "linux")]
const NICE: i32 = 13;

/// A read that memory could not answer.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Miss {
    Key(Box<[u8]>),
    /// The first `pairs` pairs of a range, or the last ones.
    Range {
        from: Box<[u8]>,
        to: Box<[u8]>,
        is_backward: bool,
        pairs: usize,
    },
}

/// A function that takes a fetched key and its value, on the thread that has read them.
pub type Keep = Box<dyn Fn(&[u8], Option<&[u8]>) + Send + Sync>;

/// The reads for one batch. Those that have not begun are left out once it is dropped.
pub struct Fetch {
    db: GroupDb,
    keep: Option<Keep>,
    waiting: Mutex<Vec<Miss>>,
    unfinished: AtomicUsize,
    has_read_disk: AtomicBool,
    done: Arc<Notify>,
}

impl Fetch {
    pub fn is_done(&self) -> bool {
        self.unfinished.load(Ordering::Acquire) == 0
    }

    /// Returns true if any read had to wait for the disk, and not only for the page cache.
    pub fn has_read_disk(&self) -> bool {
        self.has_read_disk.load(Ordering::Relaxed)
    }

    fn read(&self, miss: Miss) {
        match miss {
            Miss::Key(key) => {
                let read = long_keys::get(&self.db.db, &key, &self.db.read_options);
                if let (Ok(value), Some(keep)) = (read, &self.keep) {
                    keep(&key, value.as_deref());
                }
            }
            Miss::Range { from, to, is_backward, pairs } => {
                let reader = self.db.reader();
                let mut stored =
                    if is_backward { reader.range_back(&from, &to) } else { reader.range(&from, &to) };
                for _ in 0..pairs {
                    match stored.valid() {
                        false => break,
                        true if is_backward => stored.prev(),
                        true => stored.next(),
                    }
                }
            }
        }
        if !self.has_read_disk() && has_read_disk() {
            self.has_read_disk.store(true, Ordering::Relaxed);
        }
        if self.unfinished.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.done.notify_one();
        }
    }
}

/// The queue of a node's fetches, which take turns so that a long one does not delay a short one.
#[derive(Clone, Default)]
pub struct Fetcher {
    /// The limit of [`Queue::reading_bytes`], or 0 for none.
    bytes_max: usize,
    queue: Arc<Mutex<Queue>>,
    /// Wakes a thread that has found the queue empty.
    queued: Arc<Condvar>,
    /// The blocks that were found in the cache, and those that were read from files.
    blocks: Arc<[AtomicU64; 2]>,
}

#[derive(Default)]
struct Queue {
    fetches: VecDeque<Weak<Fetch>>,
    threads: usize,
    /// The bytes that the reads under way may need for long pairs.
    reading_bytes: usize,
}

impl Queue {
    /// Takes the next read that has room in memory, and returns it with the bytes that it counts.
    fn take(&mut self, bytes_max: usize) -> Option<(Arc<Fetch>, Miss, usize)> {
        for _ in 0..self.fetches.len() {
            let queued = self.fetches.pop_front()?;
            let Some(fetch) = queued.upgrade() else { continue };
            let bytes = fetch.db.longest.bytes().min(bytes_max);
            if self.reading_bytes + bytes > bytes_max {
                self.fetches.push_back(queued);
                continue;
            }
            let Some(miss) = fetch.waiting.lock().pop() else { continue };
            self.fetches.push_back(queued);
            self.reading_bytes += bytes;
            return Some((fetch, miss, bytes));
        }
        None
    }
}

impl Fetcher {
    /// Creates a fetcher that reads only so many pairs at once as fit into `bytes_max`, if each is the longest of its database.
    pub fn within(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    /// Begins to read `misses`, and notifies `done` after the last one. Returns `None` if no thread can be started.
    pub fn start(
        &self,
        db: &GroupDb,
        misses: Vec<Miss>,
        keep: Option<Keep>,
        done: Arc<Notify>,
    ) -> Option<Arc<Fetch>> {
        let count = misses.len();
        let waiting = Mutex::new(misses);
        let fetch = Arc::new(Fetch {
            db: db.clone(),
            keep,
            waiting,
            unfinished: count.into(),
            has_read_disk: false.into(),
            done,
        });
        let mut queue = self.queue.lock();
        queue.fetches.push_back(Arc::downgrade(&fetch));
        for _ in 0..count.min(THREADS_MAX) {
            if !self.queued.notify_one() && queue.threads < THREADS_MAX {
                let fetcher = self.clone();
                let thread = thread::Builder::new().name("fetch".to_owned()).spawn(move || fetcher.work());
                queue.threads += usize::from(thread.is_ok());
            }
        }
        (queue.threads > 0).then_some(fetch)
    }

    /// Counts the blocks that the calling thread has used since its last call.
    pub fn count_blocks(&self) {
        thread_local!(static COUNTED: Cell<[u64; 2]> = const { Cell::new([0; 2]) });
        let metrics = [PerfMetric::BlockCacheHitCount, PerfMetric::BlockReadCount];
        let now = COUNTERS.with(|counters| metrics.map(|metric| counters.metric(metric)));
        for ((total, now), before) in self.blocks.iter().zip(now).zip(COUNTED.replace(now)) {
            if now > before {
                total.fetch_add(now - before, Ordering::Relaxed);
            }
        }
    }

    /// Returns the numbers of blocks that commands have found in the cache, and that they have read from files.
    pub fn blocks(&self) -> [u64; 2] {
        self.blocks.each_ref().map(|count| count.load(Ordering::Relaxed))
    }

    /// Acts as if all threads were busy, until the returned function is called.
    #[cfg(test)]
    pub fn occupy(&self) -> impl FnOnce() + use<> {
        self.queue.lock().threads += THREADS_MAX;
        let fetcher = self.clone();
        move || {
            fetcher.queue.lock().threads -= THREADS_MAX - 1;
            thread::spawn(move || fetcher.work());
        }
    }

    fn work(&self) {
        // With busy cores, the threads that serve cached keys would otherwise take turns with all of these.
        #[cfg(target_os = "linux")]
        let _ = rustix::process::setpriority_process(None, NICE);
        let mut freed_bytes = 0;
        while let Some((fetch, miss, bytes)) = self.next(freed_bytes) {
            fetch.read(miss);
            freed_bytes = bytes;
            self.count_blocks();
        }
    }

    /// Ends the thread's last read, and waits for the next. The thread must end if none comes.
    fn next(&self, freed_bytes: usize) -> Option<(Arc<Fetch>, Miss, usize)> {
        let mut queue = self.queue.lock();
        queue.reading_bytes -= freed_bytes;
        loop {
            if let Some(read) = queue.take(self.bytes_max) {
                return Some(read);
            }
            if self.queued.wait_for(&mut queue, IDLE_MAX).timed_out() && queue.fetches.is_empty() {
                queue.threads -= 1;
                return None;
            }
        }
    }
}

/// Returns true if RocksDB has read a block on this thread since the last call, and the thread has read from a disk
/// meanwhile.
pub fn has_read_disk() -> bool {
    thread_local! {
        static BLOCKS: Cell<u64> = const { Cell::new(0) };
        static SECTORS: Cell<i64> = const { Cell::new(0) };
    }
    let blocks = COUNTERS.with(|counters| counters.metric(PerfMetric::BlockReadCount));
    if BLOCKS.replace(blocks) == blocks {
        return false;
    }
    // Where the system does not tell, every block counts as read from the disk.
    sectors_read().is_none_or(|sectors| SECTORS.replace(sectors) != sectors)
}

/// Returns the number of sectors that this thread has read past the page cache.
#[cfg(target_os = "linux")]
#[allow(unsafe_code)]
fn sectors_read() -> Option<i64> {
    let mut usage = std::mem::MaybeUninit::<libc::rusage>::zeroed();
    // SAFETY: `usage` is an rusage of the right size, and all zeros is a valid one.
    unsafe {
        (libc::getrusage(libc::RUSAGE_THREAD, usage.as_mut_ptr()) == 0)
            .then(|| usage.assume_init().ru_inblock)
    }
}

#[cfg(not(target_os = "linux"))]
fn sectors_read() -> Option<i64> {
    None
}
