//! Tests when pipelines go in bundles, and what follows a cut or a cancellation.

use commands::wire::bundle::place;

use super::*;

const PIPELINE: &str = "a,b,d,f";
const SHARES: [&str; 2] = ["1 share: b,f", "2 share: a,d"];

fn bundling(format: u32, bundle_commands: usize) -> Worker {
    let mut worker = Worker::new(format, AcrossGroups::Strict);
    worker.router.limits.bundle_commands = bundle_commands;
    worker
}

#[test]
fn only_enough_bookable_writes_are_bundled_once_the_format_allows_it() {
    for (format, least, id) in
        [(FORMAT, 0, Id::Incr), (FORMAT, 5, Id::Incr), (12, 4, Id::Incr), (FORMAT, 4, Id::Move)]
    {
        let mut worker = bundling(format, least);
        worker.submit(id, PIPELINE);
        worker.sends(&["2 line: a,b,d,f"]);
    }
    let mut worker = bundling(FORMAT, 4);
    worker.submit(Id::Get, PIPELINE);
    worker.sends(&["1: b,f", "2: a,d"]);
}

#[test]
fn the_runs_that_wait_for_a_bundle_form_the_next() {
    let mut worker = bundling(FORMAT, 4);
    worker.submit(Id::Incr, PIPELINE);
    let first = worker.sends(&SHARES);
    for origin in [2, 3] {
        worker.origin = origin;
        worker.submit(Id::Incr, PIPELINE);
        worker.sends(&[]);
    }
    first.iter().for_each(|batch| worker.answer(batch, &[OK]));
    let second = worker.exchange(&["1 share: b,f,b,f", "2 share: a,d,a,d"], &[OK]);
    let share = second[1].share.as_ref().unwrap();
    assert_eq!((share.home, share.shares), (1, 2));
    assert_eq!(share.places, [place(0, 0), place(0, 2), place(1, 0), place(1, 2)]);
    assert_eq!(second[1].follows, [0, 1, 0, 1][..]);
    worker.has_answered_all();
}

#[test]
fn a_bundle_without_a_reply_holds_the_next_back_only_for_a_while() {
    let mut worker = bundling(FORMAT, 4);
    worker.submit(Id::Incr, PIPELINE);
    worker.sends(&SHARES);
    worker.origin = 2;
    worker.submit(Id::Incr, PIPELINE);
    worker.sends(&[]);
    worker.now_ms = DEADLINE_MS / 2;
    worker.sequencer.wake_stalled();
    worker.sends(&SHARES);
}

#[test]
fn a_cut_command_goes_alone_and_after_a_second_cut_the_rest_goes_without_a_bundle() {
    let mut worker = bundling(FORMAT, 4);
    worker.submit(Id::Incr, "a,b,f,a,b,d,f");
    worker.exchange(&["1 share: b,f,b,f", "2 share: a,a,d"], &[OK, PUT_OFF]);
    worker.exchange(&["1 line: f"], &[OK]);
    worker.exchange(&SHARES, &[PUT_OFF]);
    worker.exchange(&["2 line: a,b,d,f"], &[OK]);
    worker.has_answered_all();
}

#[test]
fn one_cancelled_share_frees_the_whole_bundle_and_a_silent_group_gets_no_further_one() {
    for refusal in [Refusal::None, Refusal::DiskFull] {
        let mut worker = bundling(FORMAT, 4);
        worker.submit(Id::Incr, PIPELINE);
        let shares = worker.sends(&SHARES);
        worker
            .router
            .reply(0, BatchReply { id: shares[0].id, refusal: refusal.into(), ..BatchReply::default() });
        worker.exchange(&["2 line: a,b,d,f"], &[OK]);
        worker.now_ms = DEADLINE_MS / 2;
        worker.submit(Id::Incr, PIPELINE);
        worker.exchange(&["2 line: a,b,d,f"], &[OK]);
        worker.router.reply(worker.now_ms, BatchReply { id: shares[1].id, ..BatchReply::default() });
        worker.submit(Id::Incr, PIPELINE);
        worker.exchange(&SHARES, &[OK]);
        worker.has_answered_all();
    }
}
