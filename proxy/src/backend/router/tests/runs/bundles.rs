//! Tests when pipelines go in bundles, and what follows a cut or a cancellation.

use commands::wire::bundle::place;

use super::*;

const PIPELINE: &str = "a,b,d,f";
const LEGS: [&str; 2] = ["1 leg: b,f", "2 leg: a,d"];

fn bundling(format: u32, bundle_commands: usize) -> Worker {
    let mut worker = Worker::new(format, AcrossGroups::Strict);
    worker.router.limits.bundle_commands = bundle_commands;
    worker
}

#[test]
fn only_enough_bookable_writes_are_bundled() {
    for (least, id) in [(0, Id::Incr), (5, Id::Incr), (4, Id::Move)] {
        let mut worker = bundling(FORMAT, least);
        worker.submit(id, PIPELINE);
        worker.sends(&["2 queued: a,b,d,f"]);
    }
    let mut worker = bundling(FORMAT, 4);
    worker.submit(Id::Get, PIPELINE);
    worker.sends(&["1: b,f", "2: a,d"]);
}

#[test]
fn the_runs_that_wait_for_a_bundle_form_the_next() {
    let mut worker = bundling(FORMAT, 4);
    worker.submit(Id::Incr, PIPELINE);
    let first = worker.sends(&LEGS);
    for client in [2, 3] {
        worker.client = client;
        worker.submit(Id::Incr, PIPELINE);
        worker.sends(&[]);
    }
    first.iter().for_each(|batch| worker.answer(batch, &[OK]));
    let second = worker.exchange(&["1 leg: b,f,b,f", "2 leg: a,d,a,d"], &[OK]);
    let leg = second[1].leg.as_ref().unwrap();
    assert_eq!((leg.home, leg.legs), (1, 2));
    assert_eq!(leg.places, [place(0, 0), place(0, 2), place(1, 0), place(1, 2)]);
    assert_eq!(second[1].follows, [0, 1, 0, 1][..]);
    worker.has_answered_all();
}

#[test]
fn a_bundle_without_a_reply_holds_the_next_back_only_for_a_while() {
    let mut worker = bundling(FORMAT, 4);
    worker.submit(Id::Incr, PIPELINE);
    worker.sends(&LEGS);
    worker.client = 2;
    worker.submit(Id::Incr, PIPELINE);
    worker.sends(&[]);
    worker.now_ms = DEADLINE_MS / 2;
    worker.sequencer.wake_stalled();
    worker.sends(&LEGS);
}

#[test]
fn a_cut_command_goes_alone_and_after_a_second_cut_the_rest_goes_without_a_bundle() {
    let mut worker = bundling(FORMAT, 4);
    worker.submit(Id::Incr, "a,b,f,a,b,d,f");
    worker.exchange(&["1 leg: b,f,b,f", "2 leg: a,a,d"], &[OK, DEFERRED]);
    worker.exchange(&["1 queued: f"], &[OK]);
    worker.exchange(&LEGS, &[DEFERRED]);
    worker.exchange(&["2 queued: a,b,d,f"], &[OK]);
    worker.has_answered_all();
}

#[test]
fn one_cancelled_leg_frees_the_whole_bundle_and_a_silent_group_gets_no_further_one() {
    for refusal in [Refusal::None, Refusal::DiskFull] {
        let mut worker = bundling(FORMAT, 4);
        worker.submit(Id::Incr, PIPELINE);
        let legs = worker.sends(&LEGS);
        worker
            .router
            .reply(0, BatchReply { id: legs[0].id, refusal: refusal.into(), ..BatchReply::default() });
        worker.exchange(&["2 queued: a,b,d,f"], &[OK]);
        worker.now_ms = DEADLINE_MS / 2;
        worker.submit(Id::Incr, PIPELINE);
        worker.exchange(&["2 queued: a,b,d,f"], &[OK]);
        worker.router.reply(worker.now_ms, BatchReply { id: legs[1].id, ..BatchReply::default() });
        worker.submit(Id::Incr, PIPELINE);
        worker.exchange(&LEGS, &[OK]);
        worker.has_answered_all();
    }
}

fn refuse(worker: &mut Worker, batch: &Batch, refusal: Refusal) {
    let reply = BatchReply { id: batch.id, refusal: refusal.into(), ..BatchReply::default() };
    worker.router.reply(worker.now_ms, reply);
}

#[test]
fn a_leg_is_withdrawn_once_one_of_its_clients_has_got_unknown() {
    let mut worker = bundling(FORMAT, 4);
    worker.submit(Id::Incr, PIPELINE);
    worker.client = 2;
    worker.now_ms = DEADLINE_MS / 2;
    worker.submit(Id::Incr, PIPELINE);
    for leg in worker.sends(&["1 leg: b,f,b,f", "2 leg: a,d,a,d"]) {
        refuse(&mut worker, &leg, Refusal::UnknownOutcome);
    }
    worker.now_ms = DEADLINE_MS;
    worker.router.tick(worker.now_ms);
    worker.exchange(&["1 leg: ", "2 leg: "], &[OK]);
    assert_eq!(worker.answers, [2, 4, 1, 3].map(|number| (number, Err(RouteError::Unknown))));
    worker.sends(&["2 queued: a,b,d,f"]);
}

#[test]
fn a_run_that_has_waited_behind_a_script_in_its_bundle_is_not_late() {
    let mut worker = bundling(FORMAT, 4);
    worker.submit(Id::Incr, PIPELINE);
    let legs = worker.sends(&LEGS);
    worker.now_ms = 2 * DEADLINE_MS;
    worker.router.script_running(worker.now_ms, GroupId(1));
    worker.router.reply(worker.now_ms, BatchReply { id: legs[0].id, ..BatchReply::default() });
    worker.exchange(&["2 queued: a,b,d,f"], &[OK]);
    worker.has_answered_all();
}

#[test]
fn a_home_without_a_leader_gets_no_further_bundle() {
    let mut worker = bundling(FORMAT, 4);
    worker.submit(Id::Incr, PIPELINE);
    let legs = worker.sends(&LEGS);
    worker.client = 2;
    worker.submit(Id::Incr, PIPELINE);
    worker.sends(&[]);
    refuse(&mut worker, &legs[0], Refusal::NotLeader);
    worker.now_ms = DEADLINE_MS / 2;
    worker.sequencer.wake_stalled();
    worker.sends(&["2: a", LEGS[0]]);
}

#[test]
fn a_shared_maxmemory_limits_the_bundles_in_flight() {
    let mut worker = bundling(FORMAT, 4);
    for queue in &mut worker.router.queues {
        queue.write_bytes_max = Some(queue.backlog.batch_bytes_max / 2);
    }
    worker.submit(Id::Incr, PIPELINE);
    let legs = worker.sends(&LEGS);
    worker.client = 2;
    worker.now_ms = DEADLINE_MS / 2;
    worker.submit(Id::Incr, PIPELINE);
    worker.sends(&[]);
    legs.iter().for_each(|leg| worker.answer(leg, &[OK]));
    worker.exchange(&LEGS, &[OK]);
    worker.has_answered_all();
}

#[test]
fn beside_bundles_a_short_pipeline_goes_to_wait_queues_only_one_by_one() {
    let mut worker = bundling(FORMAT, 4);
    worker.submit(Id::Incr, PIPELINE);
    worker.sends(&LEGS);
    worker.client = 2;
    worker.submit(Id::Incr, "b,f,a");
    worker.exchange(&["1: b,f"], &[DEFERRED]);
    for batch in ["1 queued: b", "1 queued: f", "2: a"] {
        worker.exchange(&[batch], &[OK]);
    }
}

#[test]
fn a_worker_keeps_bundling_after_a_slow_bundle() {
    let mut worker = bundling(FORMAT, 5);
    worker.submit(Id::Incr, "a,b,d,f,a");
    let legs = worker.sends(&["1 leg: b,f", "2 leg: a,d,a"]);
    worker.now_ms = DEADLINE_MS / 2;
    legs.iter().for_each(|leg| worker.answer(leg, &[OK]));
    worker.submit(Id::Incr, PIPELINE);
    worker.exchange(&LEGS, &[OK]);
    worker.has_answered_all();
}
