//! Tests of the sequencer against scripted replies. The keys `b` and `f` are in group 1, and `a` and `d` in group 2.

mod bundles;
mod jobs;

use commands::Id;
use proto::v1::{Batch, BatchReply, Refusal};
use topology::{AcrossGroups, FORMAT, SlotSet, slot_of};

use super::*;

const DEADLINE_MS: u64 = 1000;
const DEFERRED: &[u8] = b"\x04";
const STAMPED: &[u8] = b"\x05\x07\0\0\0\0\0\0\0:1\r\n";
const OK: &[u8] = b"+OK\r\n";

struct Worker {
    router: BatchRouter<Numbered<Tag>>,
    sequencer: Sequencer<Tag>,
    now_ms: u64,
    /// The client that submits the next commands, their flags and their own promise.
    client: ClientId,
    flags: wire::Flags,
    promise: Option<AcrossGroups>,
    submitted: u64,
    answers: Vec<(u64, Result<Bytes, RouteError>)>,
}

impl Worker {
    fn new(format: u32, promise: AcrossGroups) -> Self {
        let router = BatchRouter::new(Limits { deadline_ms: DEADLINE_MS, ..Limits::default() }, 1);
        let mut worker = Self {
            router,
            sequencer: Sequencer::default(),
            now_ms: 0,
            client: 1,
            flags: wire::FLAG_ANY_SLOTS,
            promise: None,
            submitted: 0,
            answers: Vec::new(),
        };
        worker.switch_to(1, format, promise);
        worker
    }

    fn switch_to(&mut self, version: u64, format: u32, promise: AcrossGroups) {
        let [one, two] =
            [["b", "f"], ["a", "d"]].map(|keys| keys.map(|key| slot_of(key.as_bytes()).number()));
        self.switch_to_slots(version, [&one, &two], format, promise);
    }

    fn switch_to_slots(&mut self, version: u64, [one, two]: [&[u16]; 2], format: u32, promise: AcrossGroups) {
        let mut state = routes(version, &[(1, one, &[1]), (2, two, &[1])]).state.clone();
        (state.format, state.settings.across_groups) = (format, promise);
        self.router
            .routes_changed(self.now_ms, Arc::new(Routes::of(state, &topology::ProxyId::of_address("h", 1))));
    }

    /// Submits the command once for each of the comma-separated lists of keys.
    fn submit(&mut self, id: Id, commands: &str) {
        for keys in commands.split(',') {
            let args = Vec::from_iter(keys.split(' ').map(str::as_bytes));
            self.submit_to(Target::Slot(slot_of(args[0])), id, &args, None);
        }
    }

    fn submit_to(&mut self, target: Target, id: Id, args: &[&[u8]], slots: Option<&SlotSet>) {
        let (write, id, flags) = (id.spec().is_write(), id as u16, self.flags);
        let command = Outgoing {
            slots,
            target,
            id,
            flags,
            db: 0,
            args,
            write,
            writer: 0,
            announced: false,
            promise: self.promise,
        };
        self.submitted += 1;
        let tag = Tag { client: self.client, number: self.submitted };
        self.sequencer.submit(&mut self.router, self.now_ms, &command, tag);
    }

    /// Returns the batches that are sent now, after checking their groups, ways and keys.
    #[track_caller]
    fn sends(&mut self, expected: &[&str]) -> Vec<Batch> {
        let answers = settled(&mut self.sequencer, &mut self.router, self.now_ms);
        self.answers.extend(answers.into_iter().map(|(tag, result)| (tag.number, result)));
        let batches = self.router.collect(self.now_ms, StoreId(1));
        let show = |batch: &Batch| {
            let commands = wire::commands(&batch.commands).map(Result::unwrap);
            let keys = Vec::from_iter(commands.map(|it| String::from_utf8(it.args.join(&b' ')).unwrap()));
            format!(
                "{}{}: {}",
                batch.group,
                if batch.leg.is_some() {
                    " leg"
                } else if batch.is_job {
                    " job"
                } else if batch.queue_wait_ms > 0 {
                    " queued"
                } else {
                    ""
                },
                keys.join(",")
            )
        };
        assert_eq!(Vec::from_iter(batches.iter().map(show)), expected);
        batches
    }

    /// Answers the commands of a batch with `outcomes`, of which the last is repeated.
    fn answer(&mut self, batch: &Batch, outcomes: &[&[u8]]) {
        let mut outcomes = outcomes.iter().chain(std::iter::repeat(outcomes.last().unwrap()));
        let replies = replies_to(&batch.commands, |_| outcomes.next().unwrap().to_vec());
        self.router.reply(self.now_ms, BatchReply { id: batch.id, replies, ..BatchReply::default() });
    }

    #[track_caller]
    fn exchange(&mut self, expected: &[&str], outcomes: &[&[u8]]) -> Vec<Batch> {
        let batches = self.sends(expected);
        batches.iter().for_each(|batch| self.answer(batch, outcomes));
        batches
    }

    #[track_caller]
    fn has_answered_all(mut self) {
        self.sends(&[]);
        assert!(
            self.answers.len() as u64 == self.submitted
                && self.answers.iter().all(|(_, result)| result.is_ok())
        );
        assert_eq!(self.router.queued_bytes(), 0);
    }
}

#[test]
fn a_pipeline_goes_piece_by_piece_or_to_a_wait_queue_whose_session_is_used_again() {
    let mut worker = Worker::new(FORMAT, AcrossGroups::Strict);
    worker.submit(Id::Incr, "b,f,a,b");
    assert_eq!(worker.exchange(&["1: b,f"], &[OK])[0].follows, [0, 1][..]);
    worker.exchange(&["2: a"], &[OK]);
    worker.exchange(&["1: b"], &[OK]);
    worker.submit(Id::Incr, "a,b,d,f,a");
    let first = worker.exchange(&["2 queued: a,b,d,f,a"], &[OK, OK, DEFERRED]);
    let second = worker.exchange(&["2 queued: d,f,a"], &[OK]);
    assert_eq!((second[0].session, second[0].seq), (first[0].session, 2));
    worker.has_answered_all();
}

#[test]
fn the_commands_of_a_run_that_a_wait_queue_defers_as_a_whole_go_to_their_own_groups() {
    let mut worker = Worker::new(FORMAT, AcrossGroups::Strict);
    worker.submit(Id::Incr, "a,b,d,f");
    worker.exchange(&["2 queued: a,b,d,f"], &[DEFERRED]);
    worker.submit(Id::Incr, "a,b,d,f");
    for expected in ["2 queued: a", "1 queued: b", "2 queued: d", "1 queued: f", "2 queued: a,b,d,f"] {
        worker.exchange(&[expected], &[OK]);
    }
    worker.has_answered_all();
}

#[test]
fn a_command_that_has_waited_in_a_long_queue_still_goes_to_the_wait_queue() {
    let mut worker = Worker::new(FORMAT, AcrossGroups::Strict);
    worker.submit(Id::Incr, "a");
    let batches = worker.sends(&["2: a"]);
    worker.now_ms = 5 * DEADLINE_MS;
    worker.answer(&batches[0], &[DEFERRED]);
    assert!(worker.exchange(&["2 queued: a"], &[OK])[0].queue_wait_ms > DEADLINE_MS / 2);
    worker.has_answered_all();
}

#[test]
fn a_command_that_has_waited_behind_a_script_still_goes_to_the_wait_queue() {
    let mut worker = Worker::new(FORMAT, AcrossGroups::Strict);
    worker.submit(Id::Incr, "a");
    let batches = worker.sends(&["2: a"]);
    worker.now_ms = 2 * DEADLINE_MS;
    worker.router.script_running(worker.now_ms, topology::GroupId(2));
    worker.answer(&batches[0], &[DEFERRED]);
    worker.exchange(&["2 queued: a"], &[OK]);
    worker.has_answered_all();
}

#[test]
fn under_fast_only_a_command_over_groups_waits_for_the_other_group() {
    let mut worker = Worker::new(FORMAT, AcrossGroups::Fast);
    worker.submit(Id::Del, "b,a,f,a b,d");
    let batches = worker.sends(&["1: b,f", "2: a"]);
    worker.answer(&batches[0], &[OK]);
    worker.sends(&[]);
    worker.answer(&batches[1], &[OK]);
    worker.exchange(&["2 queued: a b"], &[OK]);
    worker.exchange(&["2: d"], &[DEFERRED]);
    worker.exchange(&["2 queued: d"], &[OK]);
    worker.has_answered_all();
}

#[test]
fn a_change_of_the_promise_within_a_pipeline_lets_no_command_pass_it() {
    use AcrossGroups::{Fast, Strict};
    for of_cluster in AcrossGroups::ALL {
        let mut worker = Worker::new(FORMAT, of_cluster);
        for (promise, keys) in [(Strict, "b,a"), (Fast, "b,a,f,d"), (Strict, "f,d")] {
            worker.promise = Some(promise).filter(|own| *own != of_cluster);
            worker.submit(Id::Incr, keys);
        }
        worker.exchange(&["1: b"], &[OK]);
        worker.exchange(&["2: a"], &[OK]);
        let fast = worker.sends(&["1: b,f", "2: a,d"]);
        worker.answer(&fast[0], &[OK]);
        worker.sends(&[]);
        worker.answer(&fast[1], &[OK]);
        worker.exchange(&["1: f"], &[OK]);
        worker.exchange(&["2: d"], &[OK]);
        assert_eq!(worker.sequencer.counts.piped_across_groups, if of_cluster == Fast { 6 } else { 2 });
        worker.has_answered_all();
    }
}

#[test]
fn reads_are_answered_once_they_are_confirmed_and_go_piece_by_piece_after_two_failures() {
    let mut worker = Worker::new(FORMAT, AcrossGroups::Strict);
    let halves = ["1: b,f", "2: a"];
    worker.submit(Id::Get, "b,a,f");
    worker.exchange(&halves, &[STAMPED]);
    let second = worker.exchange(&halves, &[OK]);
    assert!(
        worker.answers.is_empty() && wire::commands(&second[0].commands).all(|it| it.unwrap().writer == 7)
    );
    worker.submit(Id::Get, "b,a,f");
    for _ in 0..2 {
        worker.exchange(&halves, &[STAMPED]);
        worker.exchange(&halves, &[OK, DEFERRED]);
    }
    assert_eq!(worker.answers, [1, 2, 3].map(|number| (number, Ok(Bytes::from_static(b":1\r\n")))));
    worker.exchange(&["1: b"], &[OK]);
    worker.exchange(&["2: a"], &[DEFERRED]);
    worker.exchange(&["2 queued: a"], &[OK]);
    worker.submit(Id::Get, "a,b");
    worker.exchange(&["1: f"], &[OK]);
    worker.exchange(&["2: a"], &[OK]);
    worker.exchange(&["1: b"], &[OK]);
    worker.submit(Id::Get, "b,a,f");
    worker.exchange(&halves, &[STAMPED]);
    worker.exchange(&halves, &[OK]);
    worker.has_answered_all();
}

#[test]
fn while_the_wait_queues_have_many_piped_commands_only_those_with_keys_of_several_groups_join_them() {
    let mut worker = Worker::new(FORMAT, AcrossGroups::Strict);
    let (long, mut crowd) = (["b,a"; 64].join(","), Vec::new());
    for (client, keys) in [(2, &long[..]), (3, "b,a,b,a")] {
        worker.client = client;
        worker.submit(Id::Incr, keys);
        crowd.extend(worker.sends(&[&format!("1 queued: {keys}")]));
    }
    worker.client = 1;
    worker.submit(Id::Del, "b,a,a b,b a,f,d,b,a");
    worker.exchange(&["1: b"], &[OK]);
    worker.exchange(&["2: a"], &[OK]);
    worker.exchange(&["1 queued: a b,b a"], &[OK]);
    worker.answer(&crowd[0], &[OK]);
    worker.answer(&crowd[1], &[OK]);
    let rest = worker.sends(&["1: f"]);
    worker.answer(&rest[0], &[OK]);
    worker.submit(Id::Del, "f");
    worker.exchange(&["1 queued: d,b,a,f"], &[OK]);
    worker.has_answered_all();
}

#[test]
fn commands_from_before_there_were_runs_come_first() {
    let mut worker = Worker::new(FORMAT_WITHOUT_RUNS, AcrossGroups::Strict);
    worker.submit(Id::Incr, "b");
    let unmarked = worker.sends(&["1: b"]).remove(0);
    assert!(unmarked.follows.is_empty());
    worker.switch_to(2, FORMAT, AcrossGroups::Strict);
    worker.submit(Id::Incr, "f,a");
    worker.sends(&[]);
    worker.router.reply(
        0,
        BatchReply { id: unmarked.id, refusal: Refusal::WrongGroup.into(), ..BatchReply::default() },
    );
    worker.now_ms = 100;
    worker.exchange(&["1: "], &[OK]);
    worker.exchange(&["1: b,f"], &[OK]);
    worker.exchange(&["2: a"], &[OK]);
    worker.has_answered_all();
}

#[test]
fn a_pipeline_is_late_only_if_none_of_its_commands_is_answered_for_a_deadline() {
    let mut worker = Worker::new(FORMAT, AcrossGroups::Strict);
    worker.submit(Id::Incr, "b,a,b");
    let first = worker.sends(&["1: b"]);
    worker.now_ms = DEADLINE_MS - 1;
    worker.answer(&first[0], &[OK]);
    worker.sends(&["2: a"]);
    for (now_ms, answered) in [(2 * DEADLINE_MS - 2, 1), (2 * DEADLINE_MS - 1, 3)] {
        worker.now_ms = now_ms;
        worker.router.tick(now_ms);
        worker.sends(&[]);
        assert_eq!(worker.answers.len(), answered);
    }
    assert_eq!(worker.answers[1..], [(2, Err(RouteError::Unknown)), (3, Err(RouteError::Timeout))]);
}

#[test]
fn a_long_script_extends_only_the_deadlines_of_the_clients_that_it_holds_up() {
    let [held_up_ms, other_ms] = [1, 2].map(|group_of_script| {
        let mut worker = Worker::new(FORMAT, AcrossGroups::Strict);
        worker.submit(Id::Incr, "b");
        let batches = worker.sends(&["1: b"]);
        worker.now_ms = DEADLINE_MS / 10;
        worker.router.script_running(worker.now_ms, GroupId(group_of_script));
        worker.answer(&batches[0], &[DEFERRED]);
        worker.sends(&["1 queued: b"])[0].queue_wait_ms
    });
    assert!(held_up_ms > other_ms, "{held_up_ms} ms beside {other_ms} ms");
}

fn slots_of(keys: &str) -> SlotSet {
    SlotSet::from_slots(keys.split(' ').map(|key| slot_of(key.as_bytes())))
}

/// Returns the slots that the first command of the first batch names.
fn named(batches: &[Batch]) -> SlotSet {
    SlotSet::from_bytes(wire::commands(&batches[0].commands).next().unwrap().unwrap().slots)
}

#[test]
fn a_command_whose_slots_a_move_has_divided_visits_each_route_before_later_commands() {
    for (promise, id) in [(AcrossGroups::Strict, Id::Dbsize), (AcrossGroups::Fast, Id::Flushall)] {
        let mut worker = Worker::new(FORMAT, promise);
        worker.submit_to(Target::Group(GroupId(1)), id, &[], Some(&slots_of("b f a")));
        worker.submit(Id::Incr, "a");
        assert_eq!(named(&worker.exchange(&["1: "], &[DEFERRED])), slots_of("b f"));
        assert_eq!(named(&worker.exchange(&["1 queued: "], &[OK])), slots_of("b f"));
        let expected = if promise == AcrossGroups::Fast { "2: ,a" } else { "2: " };
        assert_eq!(named(&worker.exchange(&[expected], &[OK])), slots_of("a"));
        if promise == AcrossGroups::Strict {
            worker.exchange(&["2: a"], &[OK]);
        }
        worker.has_answered_all();
    }
}

#[test]
fn a_divided_command_ends_with_the_error_of_a_part() {
    let mut worker = Worker::new(FORMAT, AcrossGroups::Fast);
    worker.submit_to(Target::Group(GroupId(1)), Id::Flushall, &[], Some(&slots_of("b a")));
    worker.exchange(&["1: "], &[b"-MISCONF full\r\n"]);
    worker.sends(&[]);
    assert_eq!(worker.answers, [(1, Ok(Bytes::from_static(b"-MISCONF full\r\n")))]);
}

#[test]
fn under_strict_a_flush_from_before_the_first_split_stays_whole() {
    let mut worker = Worker::new(FORMAT, AcrossGroups::Strict);
    let [one, two] = [0..8192, 8192..16384].map(Vec::from_iter);
    worker.switch_to_slots(2, [&one, &two], FORMAT, AcrossGroups::Strict);
    worker.submit_to(Target::Group(GroupId(1)), Id::Flushall, &[], Some(&SlotSet::all()));
    assert!(named(&worker.exchange(&["1: "], &[DEFERRED])).is_empty());
    assert!(named(&worker.exchange(&["1 queued: "], &[OK])).is_empty());
    worker.has_answered_all();
}

#[test]
fn a_pinned_command_whose_keys_a_move_has_divided_borrows_them_and_keeps_its_place() {
    for promise in [AcrossGroups::Strict, AcrossGroups::Fast] {
        let mut worker = Worker::new(FORMAT, promise);
        worker.flags = 0;
        worker.submit(Id::Del, "a,b f a,b a d,b");
        worker.exchange(&["2: a"], &[OK]);
        let borrowing = worker.exchange(&["1 queued: b f a"], &[OK]);
        assert!(wire::commands(&borrowing[0].commands).all(|it| it.unwrap().may_borrow()));
        worker.exchange(&["2 queued: b a d"], &[OK]);
        worker.exchange(&["1: b"], &[OK]);
        worker.has_answered_all();
    }
}

#[test]
fn a_pipeline_takes_one_long_run_while_a_group_is_held_up() {
    let mut worker = Worker::new(FORMAT, AcrossGroups::Strict);
    let keys = ["b,a"; 200].join(",");
    worker.submit(Id::Get, &keys);
    let [first, second] = ["b", "a"].map(|key| [key; 200].join(","));
    for batch in worker.sends(&[&format!("1: {first}"), &format!("2: {second}")]) {
        let replies = replies_to(&batch.commands, |_| DEFERRED.to_vec());
        worker
            .router
            .reply(0, BatchReply { id: batch.id, replies, is_held_up: true, ..BatchReply::default() });
    }
    worker.exchange(&[&format!("1 queued: {keys}")], &[OK]);
    worker.has_answered_all();
}
