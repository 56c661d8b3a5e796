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
    worker.submit(Id::Del, "b f a");
    assert!(!worker.exchange(&["1 queued: b f a"], &[OK])[0].defers_long, "it borrows a key");
    worker.has_answered_all();
}
