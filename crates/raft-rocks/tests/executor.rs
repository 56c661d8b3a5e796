//! Tests that the log is written on the runtime while syncs are fast, and on its own thread while they are
//! slow.

use std::{
    cell::Cell,
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use raft_rocks::{
    log::{Disk, DiskFile, RealDisk},
    *,
};
use topology::GroupId;

/// A disk that can delay its syncs and records the thread on which each one ran.
struct Watched {
    disk: RealDisk,
    watch: Arc<Watch>,
}

#[derive(Default)]
pub struct Watch {
    pub slow: AtomicBool,
    /// True while syncs must block.
    pub stuck: AtomicBool,
    /// One flag per sync, which is true if the sync ran on the writer's own thread.
    syncs: Mutex<Vec<bool>>,
}

struct WatchedFile(Arc<dyn DiskFile>, Arc<Watch>);

impl Disk for Watched {
    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }
    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(WatchedFile(self.disk.create(name, bytes)?, self.watch.clone())))
    }
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open(name)
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(name)
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)
    }
    fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_dir()
    }
    fn salt(&self) -> u64 {
        self.disk.salt()
    }
}

impl DiskFile for WatchedFile {
    fn size(&self) -> io::Result<u64> {
        self.0.size()
    }
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_at(offset, bytes)
    }
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.0.read_at(offset, buf)
    }
    fn grow(&self, bytes: u64) -> io::Result<()> {
        self.0.grow(bytes)
    }
    fn reset_tail(&self, keep: u64, bytes: u64) -> io::Result<()> {
        self.0.reset_tail(keep, bytes)
    }
    #[allow(clippy::disallowed_methods, reason = "it stands for a disk that takes its time")]
    fn sync(&self) -> io::Result<()> {
        let own_thread = std::thread::current().name() == Some("raft-log");
        self.1.syncs.lock().push(own_thread);
        if self.1.slow.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(40));
        }
        while self.1.stuck.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }
}

pub fn open(dir: &Path, watch: &Arc<Watch>) -> LogStore {
    let disk = Watched { disk: RealDisk::open(dir).expect("opened"), watch: watch.clone() };
    LogStore::open_on(Arc::new(disk), LogOptions::default(), AdaptiveExecutor).expect("opened")
}

async fn vote(log: &mut GroupLog, term: u64) {
    use openraft::storage::RaftLogStorage;
    log.save_vote(&Vote::new(term, 1)).await.expect("durable");
}

/// Returns the number of syncs on the writer's own thread and the total number of syncs since the last call.
fn taken(watch: &Watch) -> (usize, usize) {
    let syncs = std::mem::take(&mut *watch.syncs.lock());
    (syncs.iter().filter(|own| **own).count(), syncs.len())
}

#[tokio::test]
async fn slow_syncs_leave_the_runtime_and_fast_ones_return() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let watch = Arc::new(Watch::default());
    let store = open(dir.path(), &watch);
    let mut log = store.group(GroupId(1));
    let mut term = 0;
    // The executor follows an average, which must have settled after this many fast writes in a row.
    const SETTLED: u32 = 100;
    let fast_in_a_row = Cell::new(0);
    let mut syncs_of = async |votes| {
        taken(&watch);
        for _ in 0..votes {
            term += 1;
            assert!(term < 20_000, "the syncs stay on their thread, or this machine keeps stalling");
            let began = tokio::time::Instant::now();
            vote(&mut log, term).await;
            fast_in_a_row.update(|count| if began.elapsed().as_millis() < 1 { count + 1 } else { 0 });
        }
        taken(&watch)
    };
    while syncs_of(5).await != (0, 5) {
        assert!(fast_in_a_row.get() < SETTLED, "fast: on the runtime");
    }
    watch.slow.store(true, Ordering::Relaxed);
    syncs_of(1).await;
    assert_eq!(syncs_of(4).await, (4, 4), "slow: on a thread");
    watch.slow.store(false, Ordering::Relaxed);
    while syncs_of(1).await != (0, 1) {
        assert!(fast_in_a_row.get() < SETTLED, "fast again: back on the runtime");
    }
    drop((log, store));
    let mut again = LogStore::open(dir.path(), LogOptions::default(), AdaptiveExecutor)
        .expect("opened")
        .group(GroupId(1));
    use openraft::RaftLogReader;
    assert_eq!(again.read_vote().await.expect("read"), Some(Vote::new(term, 1)));
}

#[tokio::test]
async fn concurrent_operations_share_a_sync_on_a_slow_disk() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let watch = Arc::new(Watch::default());
    let store = open(dir.path(), &watch);
    watch.slow.store(true, Ordering::Relaxed);
    let mut log = store.group(GroupId(1));
    vote(&mut log, 1).await;
    vote(&mut log, 2).await;
    taken(&watch);
    // One sync holds the writer while four more votes arrive.
    watch.stuck.store(true, Ordering::Relaxed);
    let first = tokio::spawn(async move { vote(&mut log, 3).await });
    while watch.syncs.lock().is_empty() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let [mut a, mut b, mut c, mut d] = [2, 3, 4, 5].map(|group| store.group(GroupId(group)));
    let release = async { watch.stuck.store(false, Ordering::Relaxed) };
    tokio::join!(biased; vote(&mut a, 1), vote(&mut b, 1), vote(&mut c, 1), vote(&mut d, 1), release);
    first.await.expect("voted");
    assert_eq!(taken(&watch), (2, 2), "the four groups share the second sync");
}

#[tokio::test]
async fn a_stuck_sync_does_not_block_the_runtime() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let watch = Arc::new(Watch::default());
    let store = open(dir.path(), &watch);
    watch.slow.store(true, Ordering::Relaxed);
    let mut other = store.group(GroupId(2));
    vote(&mut other, 1).await;
    vote(&mut other, 2).await;
    watch.stuck.store(true, Ordering::Relaxed);
    let voted = tokio::spawn(async move { vote(&mut other, 3).await });
    let rescue = {
        let watch = watch.clone();
        std::thread::spawn(move || {
            std::thread::park_timeout(test_kit::TIMEOUT);
            watch.stuck.swap(false, Ordering::Relaxed)
        })
    };
    // This timer fires only if the stuck sync does not block the runtime.
    tokio::time::sleep(Duration::from_millis(500)).await;
    let goes_on = watch.stuck.swap(false, Ordering::Relaxed);
    rescue.thread().unpark();
    voted.await.expect("voted");
    rescue.join().expect("joined");
    assert!(goes_on, "the runtime waited for the disk");
}
