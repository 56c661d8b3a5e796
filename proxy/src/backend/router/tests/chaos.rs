//! Tests the router against a model of the storage nodes with random failures. In every run each command is
//! answered once, each write is executed once, and the executions whose replies a client gets are in its order.
//!
//! In runs with short deadlines a command may fail. A command that timed out was never executed; one with an
//! unknown outcome was executed at most once.

use std::collections::{BTreeMap, HashMap, HashSet};

use commands::Random;
use proto::v1::{Batch, BatchReply, Refusal};

use super::*;

const SLOTS: u16 = 4;
const CLIENTS: u64 = 3;
const STORES: [u64; 4] = [1, 2, 3, 4];
/// The number of random steps in the run for one seed.
const STEPS: usize = 3000;
/// A command deadline, in milliseconds, that no run reaches, so that any failed command is a bug.
const DEADLINE_MS: u64 = 100_000_000;
/// The command deadline, in milliseconds, for runs in which commands should time out: a few steps of the
/// clock.
const SHORT_DEADLINE_MS: u64 = 60;
/// Every so many commands, one is long.
const LONG_EVERY: u64 = 13;

/// The model of a group. All replicas share one state, and one of them is the leader.
#[derive(Default)]
struct ModelGroup {
    leader: u64,
    stores: Vec<u64>,
    owned: HashSet<u16>,
    sessions: HashMap<u64, BTreeMap<u64, Bytes>>,
}

/// The kinds of faults that a run injects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Faults {
    /// True if streams break, leaders change, and batches are refused or get an unknown outcome.
    failures: bool,
    /// True if requests on a broken stream may still arrive later.
    stragglers: bool,
    /// True if slots move between groups.
    moves: bool,
    /// True if the deadline is so short that commands time out.
    deadlines: bool,
}

/// The outcome that the client of a failed write was given.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Failed {
    NotExecuted,
    Unknown,
}

/// The commands that the groups have executed.
#[derive(Default)]
struct Executed {
    /// The numbers of the writes, in execution order, for each (slot, client).
    writes: HashMap<(u16, u64), Vec<u64>>,
    /// The number of executions, of reads too.
    count: u64,
}

impl ModelGroup {
    /// Processes a batch at the replica on store `at`, and returns the reply.
    fn receive(&mut self, at: u64, batch: &Batch, version: u64, executed: &mut Executed) -> BatchReply {
        let refuse = |refusal: Refusal| BatchReply {
            id: batch.id,
            refusal: refusal.into(),
            leader_hint: self.leader,
            topology_version: version,
            ..BatchReply::default()
        };
        if at != self.leader {
            return refuse(Refusal::NotLeader);
        }
        let last = self.sessions.get(&batch.session).and_then(|s| s.keys().last().copied()).unwrap_or(0);
        if batch.seq > 0 && batch.seq <= last {
            let replies = self.sessions[&batch.session][&batch.seq].clone();
            return BatchReply { id: batch.id, replies, ..BatchReply::default() };
        }
        let mut unacknowledged =
            self.sessions.get(&batch.session).into_iter().flat_map(|it| it.range(batch.acked_seq + 1..));
        let follows_cut = batch.seq > 0 && unacknowledged.any(|(_, replies)| wire::Outcome::are_cut(replies));
        if batch.seq > last + 1 || follows_cut && !batch.commands.is_empty() {
            return refuse(Refusal::OutOfOrder);
        }
        let is_own = |c: &wire::WireCommand<'_>| self.owned.contains(&parts(c).0);
        if !wire::commands(&batch.commands).all(|c| c.is_ok_and(|c| is_own(&c))) {
            return refuse(Refusal::WrongGroup);
        }
        let mut follows = batch.follows.iter();
        let mut is_behind_long = false;
        let replies = replies_to(&batch.commands, |command| {
            let follows = follows.next();
            is_behind_long &= follows != Some(&0);
            let is_long = batch.defers_long && parts(command).2.is_multiple_of(LONG_EVERY);
            let outcome = match follows {
                _ if !is_long && !is_behind_long => return execute(command, executed),
                None => wire::Outcome::Cut,
                Some(_) if is_behind_long => wire::Outcome::Deferred,
                Some(_) => wire::Outcome::Long,
            };
            is_behind_long = true;
            let mut encoded = Vec::new();
            outcome.encode(0, &mut encoded);
            encoded
        });
        if batch.seq > 0 {
            let session = self.sessions.entry(batch.session).or_default();
            session.insert(batch.seq, replies.clone());
            session.extend((batch.seq + 1..=batch.withdraws_through).map(|seq| (seq, Bytes::new())));
        }
        BatchReply { id: batch.id, replies, ..BatchReply::default() }
    }
}

fn parts(command: &wire::WireCommand<'_>) -> (u16, u64, u64) {
    let number = |at: usize| u64::from_le_bytes(command.args[at].try_into().expect("eight bytes"));
    (u16::from_le_bytes(command.args[0].try_into().expect("two bytes")), number(1), number(2))
}

/// Executes one command in the model. Its reply has its number and its place among all executions.
fn execute(command: &wire::WireCommand<'_>, executed: &mut Executed) -> Vec<u8> {
    let (slot, client, number) = parts(command);
    if command.id == WRITE {
        executed.writes.entry((slot, client)).or_default().push(number);
    }
    executed.count += 1;
    [b"+", [number, executed.count].map(u64::to_le_bytes).as_flattened()].concat()
}

struct World {
    rng: Random,
    router: BatchRouter<Numbered<Tag>>,
    sequencer: Sequencer<Tag>,
    now_ms: u64,
    groups: BTreeMap<u64, ModelGroup>,
    version: u64,
    executed: Executed,
    /// The messages in transit to each store, in order.
    requests: HashMap<u64, Vec<Vec<Batch>>>,
    replies: HashMap<u64, Vec<BatchReply>>,
    /// The requests from broken streams that may still arrive.
    stragglers: Vec<(u64, Batch)>,
    /// The slot of each unanswered command.
    expected: HashMap<Tag, u16>,
    /// The place among all executions of each answered command, by the slots that keep their order together.
    places: BTreeMap<(u16, Tag), u64>,
    faults: Faults,
    writes: HashMap<(u16, u64), Vec<u64>>,
    failed: HashMap<u64, Failed>,
    next: u64,
}

impl World {
    fn new(seed: u64, faults: Faults) -> Self {
        let group = |stores: &[u64], owned: &[u16]| ModelGroup {
            leader: stores[0],
            stores: stores.to_vec(),
            owned: owned.iter().copied().collect(),
            sessions: HashMap::new(),
        };
        let deadline_ms = if faults.deadlines { SHORT_DEADLINE_MS } else { DEADLINE_MS };
        let limits = Limits { deadline_ms, batch_bytes_max: 120, ..Limits::default() };
        let mut world = Self {
            rng: Random::new(seed),
            router: BatchRouter::new(limits, seed),
            sequencer: Sequencer::default(),
            now_ms: 0,
            groups: BTreeMap::from([(7, group(&[1, 2, 3], &[0, 1])), (8, group(&[2, 3, 4], &[2, 3]))]),
            version: 1,
            executed: Executed::default(),
            places: BTreeMap::new(),
            requests: HashMap::new(),
            replies: HashMap::new(),
            stragglers: Vec::new(),
            expected: HashMap::new(),
            faults,
            writes: HashMap::new(),
            failed: HashMap::new(),
            next: 0,
        };
        world.publish();
        world
    }

    fn pick(&mut self, bound: usize) -> usize {
        (self.rng.next_u64() % bound as u64) as usize
    }

    /// Gives the router the model's current topology, unless a slot is in the middle of a move.
    fn publish(&mut self) {
        let owned: Vec<(u64, Vec<u16>, Vec<u64>)> = self
            .groups
            .iter()
            .map(|(&id, g)| (id, g.owned.iter().copied().collect(), g.stores.clone()))
            .collect();
        let groups: Vec<_> = owned.iter().map(|(id, s, r)| (*id, s.as_slice(), r.as_slice())).collect();
        let missing = usize::from(SLOTS) - owned.iter().map(|(_, s, _)| s.len()).sum::<usize>();
        if missing == 0 {
            self.router.routes_changed(self.now_ms, routes(self.version, &groups));
        }
    }

    fn submit(&mut self) {
        let tag = Tag { client: self.rng.next_u64() % CLIENTS + 1, number: self.next };
        self.next += 1;
        let at = self.pick(usize::from(SLOTS)) as u16;
        let write = self.pick(2) == 0;
        if write {
            self.writes.entry((at, tag.client)).or_default().push(tag.number);
        }
        self.expected.insert(tag, at);
        with_command(at, tag, write, |command| {
            self.sequencer.submit(&mut self.router, self.now_ms, command, tag)
        });
    }

    fn store(&mut self) -> u64 {
        STORES[self.pick(STORES.len())]
    }

    fn collect(&mut self, store: u64) {
        let batches = self.router.collect(self.now_ms, StoreId(store));
        if !batches.is_empty() {
            self.requests.entry(store).or_default().push(batches);
        }
    }

    fn receive(&mut self, store: u64, batch: &Batch) -> BatchReply {
        let group = self.groups.get_mut(&batch.group).expect("a known group");
        group.receive(store, batch, self.version, &mut self.executed)
    }

    /// Lets a store process the oldest message in transit to it.
    fn serve(&mut self, store: u64, faults: bool) {
        let queue = self.requests.entry(store).or_default();
        if queue.is_empty() {
            return;
        }
        let message = queue.remove(0);
        let fault = self.pick(if faults { 20 } else { 1 });
        for batch in message {
            self.execute(store, &batch, fault);
            if faults && self.pick(4) == 0 {
                self.straggle();
            }
        }
    }

    fn execute(&mut self, store: u64, batch: &Batch, fault: usize) {
        let refuse =
            |refusal: Refusal| BatchReply { id: batch.id, refusal: refusal.into(), ..Default::default() };
        let reply = match fault {
            18 => refuse(Refusal::Overloaded),
            19 => {
                // The batch may or may not be executed, and the leader cannot say which.
                if self.pick(2) == 0 {
                    self.receive(store, batch);
                }
                refuse(Refusal::UnknownOutcome)
            }
            _ => self.receive(store, batch),
        };
        self.replies.entry(store).or_default().push(reply);
    }

    /// Delivers one reply from `store` to the router. Replies may overtake each other, since reads do not
    /// wait for commits, but none overtakes a refusal, which is sent immediately.
    fn answer(&mut self, store: u64) {
        let waiting = self.replies.entry(store).or_default();
        if !waiting.is_empty() {
            let refused = waiting.iter().position(|r| r.refusal != 0).unwrap_or(waiting.len() - 1);
            let at = self.pick(refused + 1);
            let reply = self.replies.get_mut(&store).expect("just seen").remove(at);
            self.router.reply(self.now_ms, reply);
        }
    }

    fn cut(&mut self, store: u64) {
        let lost = self.requests.remove(&store).unwrap_or_default();
        let lost = if self.faults.stragglers { lost } else { Vec::new() };
        self.stragglers.extend(lost.into_iter().flatten().map(|batch| (store, batch)));
        self.replies.remove(&store);
        self.router.disconnected(self.now_ms, StoreId(store));
    }

    fn straggle(&mut self) {
        if !self.stragglers.is_empty() {
            let at = self.pick(self.stragglers.len());
            let (store, batch) = self.stragglers.remove(at);
            self.receive(store, &batch);
        }
    }

    fn elect(&mut self) {
        let id = if self.pick(2) == 0 { 7 } else { 8 };
        let choice = self.pick(3);
        let group = self.groups.get_mut(&id).expect("a known group");
        group.leader = group.stores[choice];
    }

    /// Removes a random slot from its group; `open_slots` later assigns it to a group again.
    fn close_slot(&mut self) {
        let slot = self.pick(usize::from(SLOTS)) as u16;
        self.groups.values_mut().for_each(|g| {
            g.owned.remove(&slot);
        });
    }

    fn open_slots(&mut self) {
        for slot in 0..SLOTS {
            if self.groups.values().all(|g| !g.owned.contains(&slot)) {
                let to = if self.pick(2) == 0 { 7 } else { 8 };
                self.groups.get_mut(&to).expect("a known group").owned.insert(slot);
                self.version += 1;
            }
        }
    }

    fn step(&mut self) {
        let store = self.store();
        let Faults { failures, stragglers, moves, .. } = self.faults;
        match self.pick(40) {
            0..=11 => self.submit(),
            12..=19 => self.collect(store),
            20..=26 => self.serve(store, failures),
            27..=32 => self.answer(store),
            33 if failures => self.cut(store),
            34 if stragglers => self.straggle(),
            35 if failures => self.elect(),
            36 if moves => self.close_slot(),
            37 if moves => self.open_slots(),
            38 => self.publish(),
            _ => {
                self.now_ms += self.rng.next_u64() % 30;
                self.router.tick(self.now_ms);
                self.sequencer.wake_stalled();
            }
        }
        self.check_answers();
    }

    /// Runs the model without further faults until every command has been answered.
    fn settle(&mut self) {
        self.open_slots();
        self.publish();
        let mut rounds = 0;
        while !self.expected.is_empty() {
            rounds += 1;
            assert!(rounds < 10_000, "{} commands are stuck: {:#?}", self.expected.len(), self.router);
            self.now_ms += 5;
            self.router.tick(self.now_ms);
            self.sequencer.wake_stalled();
            for store in STORES {
                self.collect(store);
                while !self.requests.entry(store).or_default().is_empty() {
                    self.serve(store, false);
                }
                while !self.replies.entry(store).or_default().is_empty() {
                    self.answer(store);
                }
            }
            self.check_answers();
        }
        while !self.stragglers.is_empty() {
            self.straggle();
        }
    }

    fn note_failure(&mut self, tag: Tag, error: &RouteError) {
        let failed = match error {
            RouteError::Timeout => Failed::NotExecuted,
            RouteError::Unknown => Failed::Unknown,
            error => panic!("{tag:?} failed: {error}"),
        };
        assert!(self.faults.deadlines, "{tag:?} failed: {error}");
        self.failed.insert(tag.number, failed);
    }

    /// Returns true if `executed` contains, in order, every successful write and otherwise only writes with
    /// an unknown outcome.
    fn may_have(&self, executed: &[u64], submitted: &[u64]) -> bool {
        let mut executed = executed.iter().peekable();
        let fits = |number: &u64| match (executed.next_if_eq(&number), self.failed.get(number)) {
            (Some(_), failed) => failed != Some(&Failed::NotExecuted),
            (None, failed) => failed.is_some(),
        };
        submitted.iter().all(fits) && executed.next().is_none()
    }

    fn check_answers(&mut self) {
        for (tag, result) in settled(&mut self.sequencer, &mut self.router, self.now_ms) {
            let slot = self.expected.remove(&tag).unwrap_or_else(|| panic!("{tag:?} answered twice"));
            let reply = match result {
                Ok(reply) => reply,
                Err(error) => {
                    self.note_failure(tag, &error);
                    continue;
                }
            };
            let (number, place) = reply[1..].split_at(8);
            assert_eq!(number, tag.number.to_le_bytes());
            // Without moves, each group keeps its two slots.
            let slots = if self.faults.moves { slot } else { slot / 2 };
            self.places.insert((slots, tag), u64::from_le_bytes(place.try_into().expect("eight bytes")));
        }
    }
}

fn run(seed: u64, faults: Faults) {
    let mut world = World::new(seed, faults);
    for _ in 0..STEPS {
        world.step();
    }
    world.settle();
    for (key, submitted) in &world.writes {
        let executed = world.executed.writes.get(key).cloned().unwrap_or_default();
        let failed = &world.failed;
        assert!(world.may_have(&executed, submitted), "{key:?}: {executed:?} of {submitted:?}, {failed:?}");
    }
    for (((slots, tag), place), ((next_slots, next), next_place)) in
        world.places.iter().zip(world.places.iter().skip(1))
    {
        assert!(
            (slots, tag.client) != (next_slots, next.client) || place < next_place,
            "{next:?} overtook {tag:?}"
        );
    }
    assert_eq!(world.router.queued_bytes(), 0);
}

fn run_all(faults: Faults) {
    for seed in 0..test_kit::rounds(8, 60, 1000) {
        assert!(std::panic::catch_unwind(|| run(seed, faults)).is_ok(), "seed {seed}, {faults:?}");
    }
}

#[test]
fn stragglers_change_nothing() {
    run_all(Faults { failures: true, stragglers: true, moves: false, deadlines: false });
}

#[test]
fn moving_slots_under_failures_keeps_the_order() {
    run_all(Faults { failures: true, stragglers: false, moves: true, deadlines: false });
}

#[test]
fn all_faults_together_lose_duplicate_and_reorder_nothing() {
    run_all(Faults { failures: true, stragglers: true, moves: true, deadlines: false });
}

#[test]
fn timed_out_writes_are_executed_at_most_once() {
    for (stragglers, moves) in [(false, false), (true, false), (false, true), (true, true)] {
        run_all(Faults { failures: true, stragglers, moves, deadlines: true });
    }
}

#[test]
fn without_failures_reads_are_exact() {
    run_all(Faults { failures: false, stragglers: false, moves: false, deadlines: false });
}

// To debug a failure, paste its seed and faults here.
#[test]
fn one_seed() {
    run(0, Faults { failures: true, stragglers: true, moves: true, deadlines: false });
}
