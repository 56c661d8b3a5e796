//! Tests that a leader's own proposals share deferred syncs while its followers commit them in time.

mod common;

use std::{io, sync::Arc, time::Duration};

use common::{append, cluster::until, entry, id};
use openraft::{RaftLogReader, storage::RaftLogStorage, type_config::TypeConfigExt};
use parking_lot::Mutex;
use raft_rocks::*;
use tokio::time::timeout;

fn open(disk: &SimDisk) -> LogStore {
    let disk = Arc::new(disk.clone());
    LogStore::open_on(disk, LogOptions::default(), InlineExecutor::immediate()).expect("opened")
}

/// Appends an entry proposed by replica 1, lets the writer run, and returns a future for the entry's
/// acknowledgement.
async fn propose(log: &mut GroupLog, index: u64) -> impl Future<Output = io::Result<()>> + use<> {
    let (tx, rx) = TypeConfig::oneshot();
    log.append(vec![entry(1, index, b"a proposal")], IOFlushed::signal(tx)).await.expect("appended");
    tokio::task::yield_now().await;
    async move { rx.await.map_err(io::Error::other)? }
}

#[tokio::test]
async fn proposals_that_others_commit_share_syncs() {
    let disk = SimDisk::default();
    let store = open(&disk);
    let mut log = store.group(1).of_replica(1);
    let before = disk.syncs();
    let mut flushed = Vec::new();
    for index in 0..1000 {
        flushed.push(propose(&mut log, index).await);
        log.save_committed(Some(id(1, index))).await.expect("saved");
    }
    let syncs = disk.syncs() - before;
    assert!(syncs < 100, "{syncs} syncs of 1000 proposals");
    for flushed in flushed {
        timeout(Duration::from_secs(20), flushed).await.expect("told in time").expect("synced");
    }
    disk.power_loss();
    drop((log, store));
    let found = open(&disk).group(1).try_get_log_entries(..).await.expect("read");
    assert_eq!(found.len(), 1000);
}

#[tokio::test]
async fn uncommitted_proposals_are_synced_soon() {
    let disk = SimDisk::default();
    let store = open(&disk);
    let mut log = store.group(1).of_replica(1);
    for index in 0..100 {
        let flushed = propose(&mut log, index).await;
        timeout(Duration::from_secs(20), flushed).await.expect("told in time").expect("synced");
    }
    disk.power_loss();
    drop((log, store));
    assert_eq!(open(&disk).group(1).try_get_log_entries(..).await.expect("read").len(), 100);
}

#[tokio::test]
async fn a_power_loss_drops_only_unacknowledged_entries() {
    for count in [10, 30, 100] {
        let disk = SimDisk::default();
        let store = open(&disk);
        let mut log = store.group(1).of_replica(1);
        let mut flushed = Vec::new();
        for index in 0..count {
            flushed.push(Box::pin(propose(&mut log, index).await));
            log.save_committed(Some(id(1, index))).await.expect("saved");
        }
        disk.power_loss();
        let mut acks = 0;
        for flushed in &mut flushed {
            acks += usize::from(matches!(futures::poll!(flushed), std::task::Poll::Ready(Ok(()))));
        }
        drop((log, store));
        let found = open(&disk).group(1).try_get_log_entries(..).await.expect("read");
        assert!(acks <= found.len() && found.len() < count as usize, "{acks} {}", found.len());
    }
}

#[tokio::test]
async fn votes_and_follower_appends_are_synced_at_once() {
    let disk = SimDisk::default();
    let store = open(&disk);
    // All test entries are proposed by replica 1, so replica 2 acts as a follower.
    let (mut follower, mut other) = (store.group(1).of_replica(2), store.group(2).of_replica(1));
    for index in 0..100 {
        let before = disk.syncs();
        append(&mut follower, vec![entry(1, index, b"of another")]).await.expect("appended");
        other.save_vote(&Vote::new(index + 1, 1)).await.expect("saved");
        assert_eq!(disk.syncs() - before, 2);
    }
    let mut proposals = Vec::new();
    for index in 0..100 {
        proposals.push(propose(&mut other, index).await);
    }
    // The sync for a vote also covers the proposals that were queued before it.
    other.save_vote(&Vote::new(1000, 1)).await.expect("saved");
    for flushed in proposals {
        assert!(futures::poll!(Box::pin(flushed)).is_ready());
    }
}

#[tokio::test]
async fn a_sync_acknowledges_nothing_that_was_written_after_it() {
    let disk = SimDisk::default();
    // The simulated delays before a sync, and between the sync and its callbacks.
    let delays = Arc::new(Mutex::new((Duration::ZERO, Duration::ZERO)));
    let of_disk = delays.clone();
    let executor = InlineExecutor::new(move || *of_disk.lock());
    let store = LogStore::open_on(Arc::new(disk.clone()), LogOptions::default(), executor).expect("opened");
    let (mut log, mut other) = (store.group(1).of_replica(1), store.group(2));
    let (mut proposals, mut syncs) = (Vec::new(), 0);
    // Propose entries until the writer defers the sync of one.
    while syncs < disk.syncs() {
        syncs = disk.syncs();
        let flushed = propose(&mut log, proposals.len() as u64).await;
        proposals.push(flushed);
    }
    *delays.lock() = (Duration::ZERO, Duration::from_millis(100));
    until("the later sync", || (disk.syncs() > syncs).then_some(())).await;
    *delays.lock() = (Duration::from_millis(200), Duration::ZERO);
    other.save_vote(&Vote::new(7, 1)).await.expect("saved");
    disk.power_loss();
    drop((log, other, store));
    assert_eq!(open(&disk).group(2).read_vote().await.expect("read"), Some(Vote::new(7, 1)));
}

#[tokio::test]
async fn entries_count_until_they_are_synced() {
    let disk = SimDisk::default();
    let store = open(&disk);
    let mut log = store.group(1);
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
