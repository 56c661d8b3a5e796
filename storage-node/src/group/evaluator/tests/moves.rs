//! Tests the rules of moves that only a rare order of events puts to use, which the simulation seldom reaches. Each
//! scenario also runs with the planted bug that breaks its rule.

use std::sync::Arc;

use commands::Id;
use datatypes::key;
use planted::{Bug, Planted};
use proto::v1::{
    Batch, MoveBegin, MovePosition, MoveRequest, MoveState, MoveTake, Refusal, move_request::Step,
};
use topology::{
    FORMAT, GroupId, SlotSet, Version,
    moves::{Move, MovePhase},
};

use super::{Leader, encoded, reply, until};
use crate::{
    group::{Desired, Incoming, ReplyQueue},
    options::Options,
    transfer::moves::{
        mover,
        pieces::{self, Pieces},
        source, target,
    },
};

/// A key in the one slot that moves.
const MOVING: &str = "moving";
/// The topology version at which the move starts.
const STARTED: u64 = 2;

pub fn listed() -> Move {
    Move {
        source: GroupId(1),
        target: GroupId(2),
        slots: SlotSet::from_slots([topology::slot_of(MOVING.as_bytes())]),
        phase: MovePhase::Started,
        since: Version(STARTED),
        started: Version(STARTED),
        cancel: None,
    }
}

/// Asserts that the rule that `holds` checks is kept, and that `holds` finds `bug`.
pub(super) async fn assert_only_broken_by(bug: Bug, holds: impl AsyncFn(Leader) -> bool) {
    let start = |planted| Leader::start_planted(FORMAT, Options::default(), planted);
    assert!(holds(start(Planted::default()).await).await, "the rule is broken");
    assert!(!holds(start(Planted::new(bug)).await).await, "{bug:?} is not found");
}

impl Leader {
    /// Tells the group of a topology that assigns it `slots`, and lists a move whose target cannot be reached.
    async fn hear_of(&self, version: u64, slots: SlotSet, listed: Move) {
        self.replica.set_desired(Desired::sample(version, slots).with(|facts| {
            facts.has_moves = true;
            facts.addresses.groups.insert(listed.target, Vec::new());
            facts.started_move = Some(listed);
        }));
        // The evaluator handles its requests in order, so it has adopted the topology when this one is answered.
        self.replica.shared().load(|_| Ok(())).await.unwrap().unwrap();
    }

    /// Starts the move, and commits the step in which the source gives up the slot.
    async fn give(&self) {
        self.hear_of(STARTED, SlotSet::all(), listed()).await;
        let given = self.replica.shared().load(|group| source::give(group, &listed())).await;
        assert!(given.unwrap().unwrap().is_some());
    }

    /// Returns true if the group refuses a write to the moving key from a proxy that has `topology_version`.
    async fn refuses_moving_key(&self, topology_version: u64) -> bool {
        let replies = Arc::<ReplyQueue>::default();
        let commands = encoded(&[(Id::Set, 0, &[MOVING, "v"])]).into();
        let batch = Batch { group: 1, topology_version, session: 9, seq: 1, commands, ..Batch::default() };
        self.replica.submit(Incoming::new(batch, replies.clone()));
        match reply(&replies).await.refusal() {
            Refusal::WrongGroup => true,
            Refusal::None => false,
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn a_topology_that_has_not_recorded_the_move_does_not_bring_given_slots_back() {
    assert_only_broken_by(Bug::MetaDecidesSlots, async |source| {
        source.give().await;
        source.hear_of(STARTED + 1, SlotSet::all(), listed()).await;
        source.refuses_moving_key(STARTED + 1).await
    })
    .await;
}

/// A proxy tries both groups of a move, so its current topology does not prove that a key belongs here.
#[tokio::test]
async fn a_target_refuses_the_moving_slots_until_it_has_taken_them() {
    assert_only_broken_by(Bug::UncheckedSlots, async |target| {
        let incoming = Move { source: GroupId(2), target: GroupId(1), ..listed() };
        target.hear_of(STARTED, SlotSet::all().difference(&incoming.slots), incoming).await;
        target.refuses_moving_key(STARTED).await
    })
    .await;
}

/// A target that does not answer may have taken the slots.
#[tokio::test]
async fn a_cancelled_move_keeps_given_slots_closed_until_the_target_has_aborted() {
    assert_only_broken_by(Bug::EarlyReopen, async |source| {
        source.give().await;
        let cancelled = Move { cancel: Some("an operator has cancelled it".to_owned()), ..listed() };
        source.hear_of(STARTED + 1, SlotSet::all(), cancelled.clone()).await;
        let has_called_target = || source.replica.shared().meta.move_progress.lock().obstacle.contains("other group");
        tokio::select! {
            () = mover::run(&source.replica, &source.config, cancelled) => panic!("the move ends without its target"),
            () = until(has_called_target) => {}
        }
        source.refuses_moving_key(STARTED + 1).await
    })
    .await;
}

/// The group that serves a key may prolong it, and the other group's records must stay equal to what was copied.
#[tokio::test]
async fn a_group_expires_no_key_in_slots_that_it_does_not_serve() {
    assert_only_broken_by(Bug::HiddenExpiry, async |source| {
        source.write(5, Id::Set, &[MOVING, "v", "EX", "100"]).await;
        source.write(6, Id::Set, &["staying", "v", "EX", "200"]).await;
        source.give().await;
        source.clock.set_ahead_by(300_000);
        let is_stored = |name: &str| {
            source.replica.shared().state.lock().get(&key::head(0, name.as_bytes())).unwrap().is_some()
        };
        until(|| !is_stored("staying")).await;
        is_stored(MOVING)
    })
    .await;
}

impl Leader {
    /// Runs a step of the move as its target.
    async fn receive(&self, step: Step) -> MoveState {
        let request = MoveRequest { group: 1, started: STARTED, step: Some(step) };
        self.replica.shared().load(move |group| target::run(group, &request)).await.unwrap().unwrap()
    }

    /// Sends all that follows `from` to the target, and returns once that has indexed it. With a take, the move ends.
    async fn send_rest(&self, target: &Self, mut from: MovePosition, take: Option<MoveTake>) -> MovePosition {
        let mut pieces = Pieces::new(self.replica.log(), listed().slots, Planted::default());
        loop {
            let piece = self.replica.shared().with_state(|state| pieces.read(state, &from, usize::MAX));
            let mut piece = piece.unwrap().unwrap();
            let is_last = piece.to.as_ref() == Some(&from);
            piece.take = take.clone().filter(|_| is_last);
            let state = target.receive(Step::Piece(piece)).await;
            from = state.position.unwrap();
            if is_last && !state.is_indexing {
                return from;
            }
        }
    }
}

/// A part does not name its key, and the new value leaves the head record of the hash as it was.
#[tokio::test]
async fn the_target_indexes_a_field_of_a_large_hash_that_changes_after_it_was_copied() {
    assert_only_broken_by(Bug::UnnamedParts, async |source| {
        source.write(1, Id::FtCreate, &["idx", "SCHEMA", "t", "TAG"]).await;
        let fill = "for n = 1, 600 do redis.call('hset', KEYS[1], n, n, 't', 'old') end";
        source.write(2, Id::Eval, &[fill, "1", MOVING]).await;
        source.hear_of(STARTED, SlotSet::all(), listed()).await;
        assert!(source.parts_beside(MOVING) > 1);

        let (slots, options) = (SlotSet::all().difference(&listed().slots), Options::default());
        let target =
            Leader::start_group(GroupId(1), Desired::sample(1, slots.clone()), options, Planted::default())
                .await;
        target.hear_of(STARTED, slots, Move { source: GroupId(2), target: GroupId(1), ..listed() }).await;
        let (start, catalog) = source
            .replica
            .shared()
            .with_state(|state| (pieces::start(state), pieces::catalog(state).unwrap()));
        target.receive(Step::Begin(MoveBegin { start: Some(start.clone()), lost: None, catalog })).await;
        let copied = source.send_rest(&target, start, None).await;

        source.write(3, Id::Hset, &[MOVING, "t", "new"]).await;
        let take = source.replica.shared().load(|group| source::give(group, &listed())).await;
        source.send_rest(&target, copied, take.unwrap().unwrap()).await;
        assert_eq!(target.read(Id::Hget, &[MOVING, "t"]).await, "$3\r\nnew\r\n");
        target.matches("@t:{new}").await == "1"
    })
    .await;
}

/// The numbers of single members of a set that takes many steps to copy, and of those in its one pack.
const MEMBERS: usize = 3000;
const PACKED: usize = 130;

impl Leader {
    /// Builds a large set under one name, renames it, and starts the move.
    async fn with_renamed_set(from: &str, to: &str) -> Self {
        let source = Self::start().await;
        for (session, prefix, count) in [(5, "p", PACKED), (1, "m", MEMBERS)] {
            let members: Vec<String> = (0..count).map(|number| format!("{prefix}{number}")).collect();
            let args: Vec<&str> = [from].into_iter().chain(members.iter().map(String::as_str)).collect();
            source.write(session, Id::Sadd, &args).await;
        }
        source.write(2, Id::Rename, &[from, to]).await;
        source.hear_of(STARTED, SlotSet::all(), listed()).await;
        source
    }

    /// Runs one step towards the give. Returns true if the slot is given.
    async fn tries_to_give(&self) -> bool {
        self.replica.shared().load(|group| source::give(group, &listed())).await.unwrap().unwrap().is_some()
    }

    /// Returns the number of parts that are stored in the slot of a key.
    fn parts_beside(&self, name: &str) -> usize {
        let (slot, mut parts) = (topology::slot_of(name.as_bytes()).number(), 0);
        let (range, state) = (key::slots(slot, slot + 1), self.replica.shared().state.lock());
        let mut count = |stored: &[u8], _: &[u8]| {
            parts += usize::from(key::parse_part(stored).is_some());
            std::ops::ControlFlow::Continue(())
        };
        state.scan_applied(&range.from, &range.to, &mut count).unwrap();
        parts
    }
}

#[tokio::test]
async fn a_renamed_value_comes_to_its_key_in_steps_while_it_is_written() {
    let (source, mut steps) = (Leader::with_renamed_set(MOVING, "staying").await, 0);
    let mut expected: Vec<String> = (0..MEMBERS).map(|number| format!("m{number}")).collect();
    while !source.tries_to_give().await {
        let new = format!("new{steps}");
        let old = std::mem::replace(&mut expected[steps], new.clone());
        let swap = (Id::Swapdb, 0, &["0", "1"][..]);
        let packed = format!("p{}", steps.min(10));
        let commands =
            [(Id::Srem, 0, &["staying", &old, &packed][..]), swap, swap, (Id::Sadd, 0, &["staying", &new])];
        reply(&source.send(10 + steps as u64, 1, &commands)).await;
        steps += 1;
    }
    assert!(steps > 10, "{steps}");
    assert_eq!([MOVING, "staying"].map(|name| source.parts_beside(name)), [0, MEMBERS + 1]);
    expected.extend((11..PACKED).map(|number| format!("p{number}")));
    let members = source.read(Id::Smembers, &["staying"]).await;
    let members: std::collections::HashSet<&str> = members.lines().collect();
    assert!(expected.iter().all(|member| members.contains(member.as_str())));
    assert_eq!(members.iter().filter(|line| line.starts_with(['m', 'n', 'p'])).count(), expected.len());
}

#[tokio::test]
async fn a_half_copied_value_that_is_deleted_or_renamed_leaves_nothing_behind() {
    let ends: [(Id, &[&str], usize); 3] =
        [(Id::Del, &[MOVING], 0), (Id::Flushall, &[], 0), (Id::Rename, &[MOVING, "staying"], MEMBERS + 1)];
    for (id, args, left) in ends {
        let source = Leader::with_renamed_set("staying", MOVING).await;
        assert!(!source.tries_to_give().await && source.parts_beside(MOVING) > 0);
        source.write(3, id, args).await;
        while !source.tries_to_give().await {}
        assert_eq!([MOVING, "staying"].map(|name| source.parts_beside(name)), [0, left], "{id:?}");
    }
}

#[tokio::test]
async fn older_values_are_converted_once_the_format_allows_it() {
    let leader = Leader::start_in(7, Options::default()).await;
    let fill = "for n = 1, 2000 do redis.call('zadd', KEYS[1], n, n) end";
    leader.write(1, Id::Eval, &[fill, "1", "board"]).await;
    leader.write(2, Id::Hset, &["job", "data", &"x".repeat(400)]).await;
    assert!(leader.parts_beside("board") > 4000 && leader.parts_beside("job") == 1);
    let watched = reply(&leader.send(0, 0, &[(Id::Watch, 0, &["board", "job"])])).await.replies;
    leader.replica.set_desired(Desired::sample(2, SlotSet::all()));
    until(|| leader.parts_beside("board") < 400 && leader.parts_beside("job") == 0).await;
    assert_eq!(leader.read(Id::Zrank, &["board", "1500"]).await, ":1499\r\n");
    assert_eq!(leader.read(Id::Hstrlen, &["job", "data"]).await, ":400\r\n");
    assert_eq!(reply(&leader.send(0, 0, &[(Id::Watch, 0, &["board", "job"])])).await.replies, watched);
}
