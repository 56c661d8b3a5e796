//! Tests batches that wait for the disk: which later batches may pass them, and what they see.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use commands::Id;
use proto::v1::Batch;
use tokio::sync::Notify;

use super::{Command, Leader, encoded, reply, text, until};
use crate::{
    engine::Miss,
    group::{ReplyQueue, execution::Footprint, observers::Observers},
};

fn conflict(first: (u64, &[Command<'_>]), second: (u64, &[Command<'_>])) -> bool {
    let [first, second] = [first, second].map(|(session, commands)| {
        let batch =
            Batch { session, seq: session.min(1), commands: encoded(commands).into(), ..Batch::default() };
        Footprint::of(&batch, &[], &Observers::new(1, &Default::default()))
    });
    assert_eq!(first.conflicts_with(&second), second.conflicts_with(&first));
    first.conflicts_with(&second)
}

#[test]
fn batches_conflict_by_a_written_key_a_session_or_keys_that_they_do_not_name() {
    let (get, set): (&[Command<'_>], &[Command<'_>]) =
        (&[(Id::Mget, 0, &["a", "b"])], &[(Id::Set, 0, &["b", "1"])]);
    let other: &[Command<'_>] = &[(Id::Set, 0, &["c", "1"])];
    assert!(
        !conflict((0, get), (0, get)) && !conflict((0, get), (1, other)) && !conflict((1, set), (2, other))
    );
    assert!(conflict((0, get), (1, set)) && conflict((1, set), (2, set)) && conflict((1, set), (1, other)));
    let count: &[Command<'_>] = &[(Id::Dbsize, 0, &[])];
    assert!(!conflict((0, count), (0, get)) && conflict((0, count), (1, other)));
    for anything in [(Id::Flushall, 0, &[][..]), (Id::Eval, 0, &["return 1", "0"]), (Id::Sort, 0, &["c"])] {
        assert!(conflict((1, &[anything]), (0, get)), "{anything:?}");
    }
}

impl Leader {
    /// Moves all data from memory to RocksDB's files.
    fn write_out(&self) {
        let mut state = self.replica.shared().state.lock();
        state.start_flush().run().unwrap();
        state.finish_flush();
        state.db().flush().unwrap();
        state.records = Some(self.replica.shared().node.records.open());
    }
}

#[tokio::test]
async fn a_cold_read_is_passed_by_other_keys_but_not_by_a_write_of_its_own() {
    let leader = Leader::start().await;
    // The leader's own scans would bring the key's block into the cache.
    leader.config.engine.resize_cache(0);
    leader.write(1, Id::Set, &["cold", "old"]).await;
    leader.write_out();
    leader.write(2, Id::Set, &["hot", "1"]).await;
    let release = leader.replica.shared().node.fetcher.as_ref().unwrap().occupy();
    let cold = leader.send(0, 0, &[(Id::Mget, 0, &["cold"; 600])]);
    until(|| leader.replica.shared().stats.fetches.load(Relaxed) > 0).await;
    let write = leader.send(3, 1, &[(Id::Set, 0, &["cold", "new"])]);
    let after_write = leader.send(0, 0, &[(Id::Get, 0, &["cold"])]);
    assert_eq!(leader.write(4, Id::Incr, &["hot"]).await, ":2\r\n");
    assert_eq!(leader.read(Id::Get, &["hot"]).await, "$1\r\n2\r\n");
    assert!([&cold, &write, &after_write].iter().all(|sink: &&Arc<ReplyQueue>| sink.take().is_empty()));
    release();
    assert_eq!(text(reply(&cold).await), format!("*600\r\n{}", "$3\r\nold\r\n".repeat(600)));
    assert_eq!(text(reply(&write).await), "+OK\r\n");
    assert_eq!(text(reply(&after_write).await), "$3\r\nnew\r\n");
}

#[tokio::test]
async fn independent_reads_of_cached_keys_neither_wait_for_the_disk_nor_hold_writes_back() {
    let leader = Leader::start().await;
    leader.config.engine.resize_cache(0);
    leader.write(1, Id::Set, &["cold", "old"]).await;
    leader.write_out();
    leader.write(2, Id::Set, &["hot", "1"]).await;
    let release = leader.replica.shared().node.fetcher.as_ref().unwrap().occupy();
    let commands = encoded(&[(Id::Mget, 0, &["cold"; 600]), (Id::Get, 0, &["hot"])]).into();
    let sink = leader.submit_batch(Batch { group: 1, commands, are_independent: true, ..Batch::default() });
    let early = reply(&sink).await;
    assert_eq!(early.early.as_ref().unwrap().commands, [1]);
    assert_eq!(text(early), "$1\r\n1\r\n");
    assert_eq!(leader.write(3, Id::Incr, &["hot"]).await, ":2\r\n");
    release();
    let whole = reply(&sink).await;
    assert!(whole.early.is_none() && whole.replies.ends_with(b"old\r\n\x07$1\r\n1\r\n"));
}

#[tokio::test]
async fn a_fetched_value_is_not_read_after_its_deletion() {
    for is_flushed in [false, true] {
        let leader = Leader::start().await;
        leader.write(1, Id::Set, &["cold", "old"]).await;
        leader.write_out();
        let (shared, done, head) =
            (leader.replica.shared(), Arc::new(Notify::new()), datatypes::key::head(0, b"cold"));
        let misses = vec![Miss::Key(head[..].into())];
        let _fetch = shared.state.lock().fetch(shared.node.fetcher.as_ref().unwrap(), misses, done.clone());
        done.notified().await;
        assert!(shared.state.lock().records.as_ref().unwrap().peek_fetched(&head).flatten().is_some());
        // FLUSHALL does not read the key, so the fetched value stays in the cache.
        leader.write(2, Id::Flushall, &[]).await;
        if is_flushed {
            let mut state = shared.state.lock();
            state.start_flush().run().unwrap();
            state.finish_flush();
        }
        assert_eq!(leader.read(Id::Get, &["cold"]).await, "$-1\r\n");
    }
}

#[tokio::test]
async fn a_range_that_the_cache_does_not_keep_is_fetched_once() {
    let leader = Leader::start().await;
    leader.config.engine.resize_cache(0);
    leader.write(1, Id::Set, &["cold", "old"]).await;
    leader.write_out();
    // So many arguments get the batch a dry run.
    let sink = leader.send(0, 0, &[(Id::Keys, 0, &["c*"]), (Id::Exists, 0, &["cold"; 600])]);
    assert!(reply(&sink).await.replies.ends_with(b":600\r\n"));
    assert_eq!(leader.replica.shared().stats.fetches.load(Relaxed), 2);
}
