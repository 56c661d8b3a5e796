//! Tests that the log syncs every operation before it acknowledges it.

use std::{io, sync::Arc, time::Duration};

use openraft::{RaftLogReader, storage::RaftLogStorage, type_config::TypeConfigExt};
use parking_lot::Mutex;
use raft_rocks::*;
use topology::GroupId;

use crate::common::{append, cluster::until, entry};

fn options() -> LogOptions {
    LogOptions { segment_bytes: 4 << 20, ..LogOptions::default() }
}

fn open(disk: &SimDisk) -> LogStore {
    let disk = Arc::new(disk.clone());
    LogStore::open_on(disk, options(), InlineExecutor::immediate()).expect("opened")
}

#[tokio::test]
async fn appends_and_votes_are_synced_at_once() {
    let disk = SimDisk::default();
    let store = open(&disk);
    let (mut log, mut other) = (store.group(GroupId(1)), store.group(GroupId(2)));
    for index in 0..100 {
        let before = disk.syncs();
        append(&mut log, vec![entry(1, index, b"value")]).await.expect("appended");
        other.save_vote(&Vote::new(index + 1, 1)).await.expect("saved");
        assert_eq!(disk.syncs() - before, 2);
    }
    disk.power_loss();
    drop((log, other, store));
    assert_eq!(open(&disk).group(GroupId(1)).try_get_log_entries(..).await.expect("read").len(), 100);
}

#[tokio::test(start_paused = true)]
async fn a_sync_acknowledges_nothing_that_was_written_after_it() {
    let disk = SimDisk::default();
    // The simulated delays before a sync, and between the sync and its callbacks.
    let delays = Arc::new(Mutex::new((Duration::ZERO, Duration::ZERO)));
    let of_disk = delays.clone();
    let executor = InlineExecutor::new(move || *of_disk.lock());
    let store = LogStore::open_on(Arc::new(disk.clone()), options(), executor).expect("opened");
    let (mut log, mut other) = (store.group(GroupId(1)), store.group(GroupId(2)));
    let syncs = disk.syncs();
    *delays.lock() = (Duration::ZERO, Duration::from_millis(100));
    let (flushed, _outcome) = TypeConfig::oneshot();
    log.append(vec![entry(1, 0, b"value")], IOFlushed::signal(flushed)).await.expect("appended");
    until("the sync of the entry", || (disk.syncs() > syncs).then_some(())).await;
    *delays.lock() = (Duration::from_millis(200), Duration::ZERO);
    other.save_vote(&Vote::new(7, 1)).await.expect("saved");
    disk.power_loss();
    drop((log, other, store));
    assert_eq!(open(&disk).group(GroupId(2)).read_vote().await.expect("read"), Some(Vote::new(7, 1)));
}

#[tokio::test]
async fn entries_count_until_they_are_synced() {
    let disk = SimDisk::default();
    let store = open(&disk);
    let mut log = store.group(GroupId(1));
    for (index, fails) in [(0, false), (1, true)] {
        if fails {
            disk.fail_next_sync(io::ErrorKind::Other);
        }
        let (tx, rx) = TypeConfig::oneshot();
        log.append(vec![entry(1, index, &[7; 10_000])], IOFlushed::signal(tx)).await.expect("appended");
        assert!((10_000..20_000).contains(&store.unsynced_bytes()));
        assert_eq!(rx.await.expect("told").is_err(), fails);
        assert_eq!(store.unsynced_bytes(), 0);
    }
}
