//! Tests of the way of long commands.

use super::*;

const CUT: &[u8] = b"\x06";
const LONG: &[u8] = b"\x07";

fn of_one_group() -> Worker {
    let mut worker = Worker::new(FORMAT_WITHOUT_RUNS, AcrossGroups::Strict);
    let mut state = routes(2, &[(1, &Vec::from_iter(0..topology::SLOT_COUNT), &[1])]).state.clone();
    state.format = FORMAT;
    worker.router.routes_changed(0, Arc::new(Routes::of(state, &topology::ProxyId::of_address("h", 1))));
    worker
}

#[test]
fn a_cut_begins_runs_in_which_a_long_command_holds_up_only_its_own_client() {
    let mut worker = of_one_group();
    worker.submit(Id::Incr, "a,long,b");
    worker.client = 2;
    worker.submit(Id::Incr, "c");
    let shared = worker.sends(&["1: a,long,b,c"]).remove(0);
    worker.submit(Id::Incr, "d");
    let later = worker.sends(&["1: d"]).remove(0);
    assert!(shared.defers_long && shared.follows.is_empty());
    worker
        .router
        .reply(0, BatchReply { id: later.id, refusal: Refusal::OutOfOrder.into(), ..BatchReply::default() });
    worker.answer(&shared, &[OK, CUT]);
    let withdrawal = worker.exchange(&["1: "], &[OK]).remove(0);
    assert_eq!((withdrawal.seq, withdrawal.acked_seq), (2, 0), "the cut is not acknowledged before");
    worker.exchange(&["1: long,b,c,d"], &[LONG, DEFERRED, OK]);
    let job = worker.sends(&["1 job: long"]).remove(0);
    worker.submit(Id::Incr, "e");
    worker.exchange(&["1: e"], &[OK]);
    worker.answer(&job, &[OK]);
    assert!(!worker.exchange(&["1: b"], &[OK])[0].follows.is_empty());
    worker.sends(&[]);
    worker.now_ms = 2000;
    worker.router.tick(worker.now_ms);
    worker.submit(Id::Incr, "f");
    assert!(worker.exchange(&["1: f"], &[OK])[0].follows.is_empty(), "the runs have ended");
    worker.has_answered_all();
}

#[test]
fn the_leader_executes_a_long_command_that_cannot_be_a_job() {
    let mut worker = Worker::new(FORMAT, AcrossGroups::Strict);
    worker.submit(Id::Incr, "b");
    worker.exchange(&["1: b"], &[LONG]);
    worker.exchange(&["1 job: b"], &[DEFERRED]);
    assert!(!worker.exchange(&["1 queued: b"], &[OK])[0].defers_long);
    worker.has_answered_all();
}

#[test]
fn the_runs_after_a_long_command_begin_small() {
    let mut worker = Worker::new(FORMAT, AcrossGroups::Strict);
    let key = format!("{{b}}{}", "x".repeat(9000));
    let keys = |count| vec![key.as_str(); count].join(",");
    worker.submit(Id::Incr, &format!("b,{}", keys(4)));
    worker.exchange(&[&format!("1: b,{}", keys(4))], &[LONG, DEFERRED, DEFERRED, DEFERRED, DEFERRED]);
    worker.exchange(&["1 job: b"], &[OK]);
    worker.exchange(&[&format!("1: {}", keys(1))], &[OK]);
    worker.exchange(&[&format!("1: {}", keys(3))], &[OK; 3]);
    worker.has_answered_all();
}

#[test]
fn a_job_over_groups_runs_in_the_group_of_its_result() {
    let mut worker = Worker::new(FORMAT, AcrossGroups::Strict);
    worker.submit(Id::Sunionstore, "a b f");
    assert!(worker.exchange(&["1 queued: a b f"], &[LONG])[0].defers_long);
    worker.exchange(&["2 job: a b f"], &[OK]);
    worker.submit(Id::Copy, "b a");
    worker.exchange(&["1 queued: b a"], &[LONG]);
    worker.exchange(&["2 job: b a"], &[OK]);
    worker.has_answered_all();
}

#[test]
fn a_long_command_in_a_double_read_becomes_a_job() {
    let mut worker = Worker::new(FORMAT, AcrossGroups::Strict);
    worker.submit(Id::Hgetall, "b,a,f");
    let halves = worker.sends(&["1: b,f", "2: a"]);
    worker.answer(&halves[0], &[STAMPED]);
    worker.answer(&halves[1], &[LONG]);
    for expected in ["1: b", "2 job: a", "1: f"] {
        worker.exchange(&[expected], &[OK]);
    }
    worker.has_answered_all();
}

#[test]
fn the_followers_of_a_long_command_wait_for_the_replies_of_other_groups() {
    let mut worker = Worker::new(FORMAT, AcrossGroups::Fast);
    worker.submit(Id::Incr, "b,a,f,d");
    let batches = worker.sends(&["1: b,f", "2: a,d"]);
    worker.answer(&batches[1], &[LONG, DEFERRED]);
    worker.sends(&[]);
    worker.answer(&batches[0], &[OK, DEFERRED]);
    worker.exchange(&["2 job: a"], &[OK]);
    worker.exchange(&["1: f", "2: d"], &[OK]);
    worker.has_answered_all();
}
