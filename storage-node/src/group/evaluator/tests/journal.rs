//! Tests that the journal has the changes that no plain write makes, and none that were rolled back.

use commands::{Id, journal::cursor, wire};
use planted::Bug;
use prost::Message as _;
use proto::v1::{
    ChangeStream, JournalRecord, JournalRequest, JournalWindow, Publication, journal_request::Step,
};
use topology::{EvictionPolicy, Settings, SlotSet};

use super::{Leader, TIMEOUT, moves::assert_only_broken_by, reply, until};
use crate::{
    group::{Desired, journal::Head},
    transfer::freeze::Prepared,
};

impl Leader {
    /// Sends JOURNAL in a batch with the sequence number `seq`, and returns the reply as text.
    async fn ask_journal(&self, seq: u64, step: Step) -> String {
        let (request, mut command) = (JournalRequest { step: Some(step), window: None }, Vec::new());
        wire::put_command(&mut command, Id::Journal as u16, 0, 0, &[&request.encode_to_vec()]);
        String::from_utf8_lossy(&reply(&self.submit(seq.min(1), seq, command)).await.replies).into()
    }

    fn records(&self, from: u64, window: Option<JournalWindow>) -> Vec<JournalRecord> {
        let state = self.replica.shared().state.lock();
        Head::applied(&state).unwrap().records_from(&state, 1, from, window).unwrap().0
    }

    /// Publishes a message, and returns true if it is in the journal once a later write is.
    async fn replicates(&self, session: u64, channel: &'static str) -> bool {
        self.replica.shared().replicate(|| Publication { channel: channel.into(), ..Publication::default() });
        self.write(session, Id::Incr, &["later"]).await;
        self.has_journalled("PUBLISH", channel).await
    }

    async fn begin_journal(&self) {
        self.ask_journal(1, Step::ChangeStream(ChangeStream { bytes_max: 1 << 20, since: 0 })).await;
    }

    /// Returns true if a command of the journal begins with this name and this key.
    async fn has_journalled(&self, name: &str, key: &str) -> bool {
        let words = format!("\r\n{name}\r\n${}\r\n{key}\r\n", key.len());
        self.ask_journal(0, Step::FromStamp(0)).await.contains(&words)
    }
}

#[tokio::test]
async fn a_delivery_to_a_consumer_is_journalled() {
    assert_only_broken_by(Bug::UnjournalledDelivery, async |leader| {
        leader.write(2, Id::Xadd, &["jobs", "1-1", "a", "1"]).await;
        leader.write(3, Id::XgroupCreate, &["create", "jobs", "g", "0"]).await;
        leader.begin_journal().await;
        leader.write(4, Id::Xreadgroup, &["GROUP", "g", "c", "STREAMS", "jobs", ">"]).await;
        leader.has_journalled("XCLAIM", "jobs").await
    })
    .await;
}

#[tokio::test]
async fn a_served_pop_is_journalled() {
    assert_only_broken_by(Bug::UnjournalledPop, async |leader| {
        leader.begin_journal().await;
        let popper = leader.send(2, 1, &[(Id::Blpop, wire::FLAG_BLOCK, &["jobs", "0"])]);
        leader.write(3, Id::Rpush, &["jobs", "a"]).await;
        reply(&popper).await;
        leader.has_journalled("LPOP", "jobs").await
    })
    .await;
}

#[tokio::test]
async fn an_eviction_is_journalled() {
    assert_only_broken_by(Bug::UnjournalledEviction, async |leader| {
        leader.write(2, Id::Set, &["old", "v"]).await;
        leader.begin_journal().await;
        let settings =
            Settings { maxmemory: 1, maxmemory_policy: EvictionPolicy::AllkeysRandom, ..Settings::default() };
        leader
            .replica
            .set_desired(Desired::sample(2, SlotSet::all()).with(|facts| facts.settings = settings));
        until(|| {
            leader.replica.shared().state.lock().get(&datatypes::key::head(0, b"old")).unwrap().is_none()
        })
        .await;
        leader.has_journalled("DEL", "old").await
    })
    .await;
}

#[tokio::test]
async fn a_rolled_back_script_is_not_journalled() {
    assert_only_broken_by(Bug::JournalledRollback, async |leader| {
        leader.begin_journal().await;
        leader.replica.shared().node.disk_space.set(128 << 10);
        let script = "redis.call('SET', KEYS[1], 1) redis.call('SET', KEYS[1], string.rep('x', 100000))";
        assert!(leader.write(2, Id::Eval, &[script, "1", "k"]).await.starts_with("-MISCONF"));
        !leader.has_journalled("SET", "k").await
    })
    .await;
}

#[tokio::test]
async fn a_persisted_field_is_journalled_with_its_value() {
    let leader = Leader::start().await;
    leader.write(2, Id::Hsetex, &["k", "EX", "1000", "FIELDS", "1", "a", "1"]).await;
    leader.begin_journal().await;
    leader.write(3, Id::Hpersist, &["k", "FIELDS", "1", "a"]).await;
    assert!(leader.has_journalled("HSET", "k").await);
}

const LONG_SCRIPT: &str = "for at = 1, 400 do redis.call('SET', KEYS[1], string.rep('x', 1000)) end";

#[tokio::test]
async fn a_reader_gets_only_the_parts_of_a_long_record_that_it_needs() {
    let leader = Leader::start().await;
    leader.begin_journal().await;
    leader.write(2, Id::Eval, &[LONG_SCRIPT, "1", "k"]).await;
    let stamp = leader.records(0, None)[0].stamp;
    for index in 0..400 {
        let after = cursor::id_of(stamp, 1, index.into());
        let parts =
            leader.records(stamp, Some(JournalWindow { after_ms: after.ms, after_seq: after.seq, bytes: 1 }));
        assert!(parts.iter().map(|part| part.commands.len()).sum::<usize>() < 40 << 10);
        let place = parts[0].place.unwrap();
        assert!(place.first_index <= index + 1 && (index + 1 < place.next_index || place.next_index == 0));
        assert_eq!(place.is_in_multi, place.first_index > 0);
    }
}

#[tokio::test]
async fn messages_are_journalled_only_for_a_replica() {
    let leader = Leader::start().await;
    leader.begin_journal().await;
    assert!(!leader.replicates(2, "before").await);
    leader.ask_journal(2, Step::KeepForReplicas(true)).await;
    assert!(leader.replicates(3, "news").await);
}

#[tokio::test]
async fn a_write_during_a_hold_follows_the_stamp_of_the_release() {
    let leader = Leader::start().await;
    leader.begin_journal().await;
    let held = Prepared::to_hold(&leader.replica).hold(TIMEOUT).await.unwrap();
    let waiting = leader.send(2, 1, &[(Id::Incr, 0, &["during"])]);
    let ahead = cursor::stamp_at(held.time_ms + 3_600_000);
    held.release(ahead).await.unwrap();
    reply(&waiting).await;
    assert_eq!(leader.records(0, None)[0].stamp, ahead + 1);
}
