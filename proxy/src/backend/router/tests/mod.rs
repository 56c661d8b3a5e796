//! Tests of the router against scripted replies, and against a model of the storage nodes with random
//! failures.

mod busy;
mod chaos;
mod contact;
mod early;
mod progress;
mod runs;
mod scripted;
mod unlogged;

use std::sync::Arc;

use bytes::Bytes;
use commands::wire;
use topology::{
    ClusterState, Group, GroupId, Replica, ReplicaId, Slot, SlotSet, StorageNode, StoreId, Version,
};

use super::{BatchRouter, Effects, Limits, Numbered, Recipient, Sequencer};
use crate::{
    backend_api::{ClientId, Outgoing, Target},
    routing::{RouteError, Routes},
};

/// A test double for a reply sink, which identifies a command by client and number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct Tag {
    client: u64,
    number: u64,
}

impl Recipient for Tag {
    fn client(&self) -> ClientId {
        self.client
    }
}

/// The last format in which commands go straight to the router although there are several groups.
const FORMAT_WITHOUT_RUNS: u32 = 10;
/// A command id that is not in the command table, so that the router finds no keys in the arguments.
const WRITE: u16 = 0x7FFF - 1;
const READ: u16 = 0x7FFF;

fn slot(number: u16) -> Slot {
    Slot::new(number).expect("a valid slot")
}

/// Builds a routing table from a list of (group id, slots, store ids).
fn routes(version: u64, groups: &[(u64, &[u16], &[u64])]) -> Arc<Routes> {
    let mut state =
        ClusterState { version: Version(version), format: FORMAT_WITHOUT_RUNS, ..ClusterState::default() };
    for &(id, slots, stores) in groups {
        let replicas =
            stores.iter().map(|&s| Replica { id: ReplicaId(id * 100 + s), store: StoreId(s) }).collect();
        let slots = SlotSet::from_slots(slots.iter().map(|&s| slot(s)));
        state.groups.insert(GroupId(id), Group { slots, replicas, formed: true, ..Group::default() });
        for &store in stores {
            let node = StorageNode {
                name: format!("s{store}"),
                rpc_addr: format!("s{store}:1"),
                ..StorageNode::default()
            };
            state.stores.insert(StoreId(store), node);
        }
    }
    Arc::new(Routes::of(state, &topology::ProxyId::of_address("h", 1)))
}

fn submit(router: &mut BatchRouter<Tag>, now_ms: u64, at: u16, tag: Tag, write: bool) {
    with_command(at, tag, write, |command| router.submit(now_ms, command, tag));
}

fn with_command(at: u16, tag: Tag, write: bool, submit: impl FnOnce(&Outgoing<'_>)) {
    let args: [&[u8]; 3] = [&at.to_le_bytes(), &tag.client.to_le_bytes(), &tag.number.to_le_bytes()];
    let id = if write { WRITE } else { READ };
    let command = Outgoing {
        promise: None,
        slots: None,
        target: Target::Slot(slot(at)),
        id,
        flags: 0,
        db: 0,
        args: &args,
        write,
        writer: 0,
        announced: false,
    };
    submit(&command);
}

fn effects(router: &mut BatchRouter<Tag>) -> Effects<Tag> {
    let mut effects = Effects::default();
    router.take_effects(&mut effects);
    effects
}

type Answer = (Tag, Result<Bytes, RouteError>);

fn answers(router: &mut BatchRouter<Tag>) -> Vec<Answer> {
    effects(router).replies
}

/// Lets a sequencer plan all that is due, and returns the results for the clients.
fn settled(
    sequencer: &mut Sequencer<Tag>,
    router: &mut BatchRouter<Numbered<Tag>>,
    now_ms: u64,
) -> Vec<Answer> {
    let mut answers = Vec::new();
    loop {
        sequencer.settle(router, now_ms);
        answers.extend(router.effects.replies.drain(..).map(|(to, result)| (to.sink, result)));
        if !sequencer.is_due() {
            return answers;
        }
        sequencer.plan(router, now_ms);
    }
}

/// Encodes one reply for each command of a batch, as computed by `reply`.
fn replies_to(commands: &[u8], mut reply: impl FnMut(&wire::WireCommand<'_>) -> Vec<u8>) -> Bytes {
    let mut out = Vec::new();
    for command in wire::commands(commands) {
        wire::put_bytes(&mut out, &reply(&command.expect("well formed")));
    }
    out.into()
}
