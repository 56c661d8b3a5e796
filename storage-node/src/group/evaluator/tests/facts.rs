//! Tests of the facts by which a restarted leader works.

use daemon::meta_client::SILENCE_MAX;

use super::*;
use crate::group::Facts;

fn bounded(version: u64, maxmemory: u64) -> Desired {
    Desired::sample(version, SlotSet::all()).with(|facts| facts.settings.maxmemory = maxmemory)
}

impl Leader {
    fn logged_facts(&self) -> Option<Facts> {
        self.replica.shared().with_state(Facts::applied).unwrap()
    }

    /// Returns a restarted leader whose log has a bound of version 5, which its data exceeds.
    async fn restarted_full() -> Self {
        let leader = Self::start().await;
        leader.write(1, Id::Set, &["k", "v"]).await;
        leader.replica.set_desired(bounded(5, 1));
        until(|| leader.logged_facts() == Some(bounded(5, 1).facts)).await;
        let leader = leader.restart().await;
        until(|| leader.replica.is_serving()).await;
        leader
    }

    async fn is_full(&self, session: u64) -> bool {
        self.write(session, Id::Set, &["more", "v"]).await.starts_with("-OOM")
    }
}

#[tokio::test]
async fn logged_facts_hold_until_meta_has_newer_ones() {
    let leader = Leader::restarted_full().await;
    assert!(leader.is_full(2).await);
    leader.replica.set_desired(bounded(4, 0));
    assert!(leader.is_full(3).await);
    leader.replica.set_desired(bounded(6, 0));
    assert!(!leader.is_full(4).await);
    leader.replica.set_desired(bounded(7, 0));
    assert!(!leader.is_full(5).await);
    assert_eq!(leader.logged_facts(), Some(bounded(6, 0).facts), "a version alone is not logged");
}

#[tokio::test]
async fn a_meta_that_stays_behind_the_log_decides_all_but_the_format() {
    let leader = Leader::restarted_full().await;
    leader.replica.set_desired(bounded(4, 0).with(|facts| facts.format = Format(1)));
    leader.replica.shared().meta.note_contact();
    assert!(leader.is_full(2).await);
    // The test's time is simulated.
    sleep(SILENCE_MAX).await;
    leader.replica.shared().meta.note_contact();
    assert!(!leader.is_full(3).await);
    assert_eq!(leader.logged_facts(), Some(bounded(4, 0).facts));
}

#[tokio::test]
async fn a_leader_whose_log_has_no_facts_waits_for_meta() {
    let leader = Leader::start().await;
    leader.write(1, Id::Set, &["k", "v"]).await;
    // A log of a format before 13 has none.
    let forget = |group: &mut crate::group::LoadTarget<'_>| {
        group.kv.delete(datatypes::System::Facts.prefix().to_vec().into());
        Ok(())
    };
    leader.replica.shared().load(forget).await.unwrap().unwrap();
    let leader = leader.restart().await;
    until(|| {
        let metrics = raft_rocks::metrics(leader.replica.raft());
        leader.replica.leads_without_facts()
            && leader.replica.summary().applied_index == metrics.last_log_index
    })
    .await;
    let refused = reply(&leader.send(2, 1, &[(Id::Set, 0, &["k", "other"])])).await;
    assert_eq!(refused.refusal, i32::from(Refusal::NotLeader));
    leader.replica.set_desired(all_slots(topology::FORMAT));
    until(|| leader.replica.is_serving()).await;
    assert_eq!(leader.read(Id::Get, &["k"]).await, "$1\r\nv\r\n");
}

#[test]
fn the_facts_of_format_13_stay_readable() {
    let stored = r#"{
        "version": 9, "cluster_id": "c", "format": 13, "settings": {"maxmemory": 7}, "notifications": "xE",
        "directory": {"groups": [[1, [[0, 16383]]], [2, []]], "started_moves": [], "next_id": 5},
        "addresses": {"stores": {"8": "a:1"}, "groups": {"2": [[8, "a:1"]]}}, "has_moves": true,
        "started_move": {"source": 1, "target": 2, "slots": [[0, 9]], "phase": "started", "since": 9, "started": 9}
    }"#;
    let facts: Facts = serde_json::from_str(stored).unwrap();
    assert_eq!(facts.settings.maxmemory, 7);
    assert_eq!(crate::group::StartedMove::of(&facts).unwrap().target_nodes, [(8, "a:1".to_owned())]);
}
