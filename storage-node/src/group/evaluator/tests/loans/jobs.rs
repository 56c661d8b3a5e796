//! Tests of long commands that use keys of other groups, and of returns with many changes.

use commands::wire::Outcome;
use datatypes::System;

use super::{
    bundles::{join, leg},
    searches::search,
    *,
};

const MEMBERS: usize = 3000;
const RECORDS: fn(&Body) -> bool = |body| matches!(body, Body::Records(_));
const FILL: &str =
    "for at = 1, ARGV[1] do redis.call('HSET', KEYS[1], at, at) end redis.call('HSET', KEYS[1], 't', 'x')";

fn options() -> Options {
    Options { short_work: 64, ..Options::default() }
}

/// Returns groups with the large sets `b`, `c` and `a`, each of which shares half of its members with the next.
async fn with_sets() -> Groups {
    let groups = Groups::start_with(options).await;
    for (group, key) in (1..).zip(["b", "c", "a"]) {
        let first = group as usize * MEMBERS / 2;
        let members = Vec::from_iter((first..first + MEMBERS).map(|member| format!("member:{member}")));
        let words = Vec::from_iter([key].into_iter().chain(members.iter().map(String::as_str)));
        groups.ask(group, run(1, any_slots(Id::Sadd, &words))).await;
    }
    groups
}

fn job(session: u64, id: Id, args: &[&str]) -> Batch {
    Batch { is_job: true, ..in_wait_queue(run(session, any_slots(id, args))) }
}

impl Groups {
    fn jobs(&self, group: u64) -> u64 {
        self.leader(group).replica.shared().stats.jobs.load(Ordering::Relaxed)
    }

    /// Returns true if a group has lent any key, and true if it has begun to write the changes of one.
    fn loans(&self, group: u64) -> (bool, bool) {
        let (all, mut found) = (System::Loan.range(), (false, false));
        let visit = &mut |_: &[u8], value: &[u8]| {
            found = (true, found.1 || value.len() % 8 == 1);
            std::ops::ControlFlow::Continue(())
        };
        self.leader(group).replica.shared().state.lock().scan_applied(&all.from, &all.to, visit).unwrap();
        found
    }

    /// Starts a job in the first group that waits for records of `a`.
    async fn start_union(&mut self, batch: Batch) -> Arc<ReplyQueue> {
        let replies = self.submit(1, batch);
        let has_asked = |groups: &Self| groups.last(RECORDS).filter(|_| groups.jobs(1) == 1);
        self.carry_until(RECORDS, has_asked).await;
        replies
    }

    async fn finish(&mut self, replies: &ReplyQueue) -> String {
        text(self.carry_until(NONE, |_| arrived(replies)).await)
    }
}

fn union() -> Batch {
    job(5, Id::Sunionstore, &["{b}all", "b", "a"])
}

#[tokio::test]
async fn a_command_on_large_borrowed_values_is_long_and_its_job_gives_the_same_result() {
    let mut groups = with_sets().await;
    let mut long = Vec::new();
    Outcome::Long.encode(0, &mut long);
    let commands: [(Id, &[&str], usize); 5] = [
        (Id::Sunionstore, &["{b}all", "c", "a"], 3 * MEMBERS / 2),
        (Id::Sintercard, &["2", "c", "a"], MEMBERS / 2),
        (Id::Zinterstore, &["{b}scores", "2", "b", "c"], MEMBERS / 2),
        (Id::Sdiffstore, &["{a}rest", "b", "c"], MEMBERS / 2),
        (Id::Zrangestore, &["{c}last", "{b}scores", "0", "999", "REV"], 1000),
    ];
    for (session, (id, args, count)) in (10..).zip(commands) {
        let first = Batch { defers_long: true, ..run(session, any_slots(id, args)) };
        assert_eq!(groups.execute(1, first, NONE).await.as_bytes(), long, "{id:?}");
        let jobs = groups.leader(1).replica.shared().stats.begun_jobs.load(Ordering::Relaxed);
        assert_eq!(groups.execute(1, job(session + 10, id, args), NONE).await, format!(":{count}\r\n"));
        assert!(groups.leader(1).replica.shared().stats.begun_jobs.load(Ordering::Relaxed) > jobs);
    }
    assert_eq!(groups.execute(1, job(30, Id::Rename, &["{c}last", "{b}last"]), NONE).await, "+OK\r\n");
    assert_eq!(
        groups.execute(3, job(31, Id::Zintercard, &["2", "{b}last", "{b}scores"]), NONE).await,
        ":1000\r\n"
    );
    assert_eq!(groups.execute(2, job(32, Id::Sintercard, &["2", "{a}rest", "b"]), NONE).await, ":1500\r\n");
    assert_eq!(groups.execute(2, run(0, any_slots(Id::Exists, &["{c}last"])), NONE).await, ":0\r\n");
    groups.carry_until(NONE, |groups| (1..=3).all(|group| !groups.loans(group).0).then_some(())).await;
}

#[tokio::test]
async fn a_job_keeps_only_its_own_keys_from_others_and_outlasts_the_leader_of_its_lender() {
    let mut groups = with_sets().await;
    let union = groups.start_union(union()).await;
    for (group, key) in [(1, "{b}n"), (3, "{a}n")] {
        assert_eq!(groups.ask(group, incr(6, key)).await, ":1\r\n");
    }
    assert_eq!(groups.execute(1, incr(7, "{a}n"), RECORDS).await, ":2\r\n");
    let add = |session| in_wait_queue(run(session, any_slots(Id::Sadd, &["a", "late"])));
    let adding = groups.submit(1, add(8));
    groups.restart(3).await;
    groups.carry_a_while(RECORDS).await;
    assert_eq!((arrived(&union), arrived(&adding)), (None, None));
    assert_eq!(groups.finish(&union).await, format!(":{}\r\n", 2 * MEMBERS));
    assert_eq!(groups.finish(&adding).await, ":1\r\n");
}

#[tokio::test]
async fn the_keys_of_a_job_come_back_after_its_leader_has_died() {
    let mut groups = with_sets().await;
    let _lost = groups.start_union(union()).await;
    groups.restart(1).await;
    groups.carry_until(NONE, |groups| (!groups.loans(3).0).then_some(())).await;
    assert_eq!(groups.ask(1, run(0, any_slots(Id::Exists, &["{b}all"]))).await, ":0\r\n");
    assert_eq!(groups.execute(1, union(), NONE).await, format!(":{}\r\n", 2 * MEMBERS));
}

#[tokio::test]
async fn a_job_fails_without_effect_if_its_lender_falls_silent() {
    let mut groups = with_sets().await;
    let union = groups.start_union(Batch { queue_wait_ms: 500, ..union() }).await;
    let error = text(groups.carry_until(|_| true, |_| arrived(&union)).await);
    assert!(error.starts_with("-CLUSTERDOWN Group 3 has not sent"), "{error}");
    assert_eq!(groups.ask(1, run(6, any_slots(Id::Sadd, &["{b}all", "x"]))).await, ":1\r\n");
    groups.carry_until(NONE, |groups| (!groups.loans(3).0).then_some(())).await;
}

#[tokio::test]
async fn a_job_gives_way_to_a_move_of_its_lender() {
    let mut groups = with_sets().await;
    let _union = groups.start_union(union()).await;
    let listed = Move { slots: SlotSet::from_slots([topology::slot_of(b"a")]), ..moves::listed() };
    let give = async {
        loop {
            let listed = listed.clone();
            if groups
                .leader(3)
                .replica
                .shared()
                .load(move |group| source::give(group, &listed))
                .await
                .unwrap()
                .is_ok()
            {
                return;
            }
            groups.carry_until(RECORDS, |_| Some(())).await;
        }
    };
    timeout(TIMEOUT, give).await.expect("the slots are given while the job gets no records");
}

#[tokio::test]
async fn a_job_serves_the_commands_that_are_blocked_on_a_borrowed_key_in_its_own_group() {
    let mut groups = with_sets().await;
    let blocked = groups.submit(1, run(9, encoded(&[(Id::Blpop, FLAG_BLOCK, &["{b}none", "{a}list", "0"])])));
    groups.carry_a_while(NONE).await;
    groups.execute(1, job(5, Id::Sort, &["b", "ALPHA", "STORE", "{a}list"]), NONE).await;
    let reminders: fn(&Body) -> bool = |body| matches!(body, Body::AwaitChange(_));
    assert!(text(groups.carry_until(reminders, |_| arrived(&blocked)).await).contains("member:1500"));
}

#[tokio::test]
async fn nobody_sees_a_part_of_a_long_return_whoever_leads() {
    let mut groups = Groups::start_with(options).await;
    groups.execute(1, run(4, any_slots(Id::FtCreate, &["idx", "SCHEMA", "t", "TAG"])), NONE).await;
    let fill = job(5, Id::Eval, &[FILL, "1", "a", "3000"]);
    assert_eq!(groups.execute(1, fill, STORED_RETURNS).await, "$-1\r\n");
    groups.carry_until(NONE, |groups| groups.loans(3).1.then_some(())).await;
    assert_eq!(groups.ask(3, incr(6, "{a}n")).await, ":1\r\n");
    groups.restart(3).await;
    assert_eq!(groups.loans(3), (true, true));
    let length = groups.submit(3, in_wait_queue(Batch { seq: 0, ..run(7, any_slots(Id::Hlen, &["a"])) }));
    let found = groups.submit(3, in_wait_queue(search(8)));
    assert_eq!(groups.finish(&length).await, ":3001\r\n");
    assert!(groups.carry_until(NONE, |_| arrived(&found)).await.replies.contains(&b'x'));
    assert_eq!(groups.ask(3, run(0, any_slots(Id::Hget, &["a", "777"]))).await, "$3\r\n777\r\n");
    assert_eq!(groups.loans(3), (false, false));
}

#[tokio::test]
async fn a_long_command_cuts_its_run_in_a_bundle() {
    let mut groups = with_sets().await;
    join(&mut groups, 1).await;
    join(&mut groups, 3).await;
    let commands: [(Id, &[&str], bool); 2] =
        [(Id::Sunionstore, &["{a}all", "a"], true), (Id::Srandmember, &["a"], false)];
    for (session, (id, args, is_long)) in (5..).zip(commands) {
        let first = groups.submit(3, leg(run(session, any_slots(id, args)), 0));
        let second = groups.submit(1, leg(incr(session, "{b}n"), 1));
        for replies in [first, second] {
            assert_eq!(groups.finish(&replies).await == DEFERRED, is_long, "{id:?}");
        }
    }
    assert_eq!(groups.ask(3, run(0, any_slots(Id::Exists, &["{a}all"]))).await, ":0\r\n");
}
