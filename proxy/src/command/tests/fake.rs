//! A fake backend with two groups that store strings in memory. Tests can hold its replies back and release
//! them in any order.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    sync::Arc,
};

use bytes::Bytes;
use commands::{
    Id, by_id,
    wire::{FLAG_RESP3, FLAG_USER},
};
use resp::{Protocol, Reply, encode};
use topology::{AcrossGroups, GroupId, SLOT_COUNT, Slot, SlotSet, slot_of};

use crate::{
    backend_api::{Outgoing, ReplyTarget, RouteError, Sink, Submit, Target},
    routing,
};

const LEFT: GroupId = GroupId(1);
const RIGHT: GroupId = GroupId(2);

type Answer = (Sink, Result<Bytes, RouteError>);

/// The stored values, by database and key.
type Data = BTreeMap<(u8, Vec<u8>), Vec<u8>>;

#[derive(Default)]
pub struct FakeBackend {
    data: RefCell<Data>,
    /// True if replies are held back until `release` is called.
    pub holding: Cell<bool>,
    held: RefCell<Vec<Answer>>,
    /// The number of commands received; each part of a split command counts separately.
    pub received: Cell<usize>,
    /// The own promise of each command received.
    pub promises: RefCell<Vec<Option<AcrossGroups>>>,
    /// The error with which every command fails, if set.
    pub failure: RefCell<Option<RouteError>>,
    /// True if `groups` reports only the left group.
    pub is_one_group: Cell<bool>,
    /// True if commands fail as unserved until `catch_up` is called.
    pub is_behind: Cell<bool>,
    /// True if no group serves any slot.
    pub is_unserved: Cell<bool>,
    /// True if the backend reports congestion to clients that have pending replies.
    pub is_congested: Cell<bool>,
    /// True if this proxy is announced as a replica of the master of the left group's slots.
    pub is_replica: Cell<bool>,
    /// True if this proxy is announced as knowing no other node and has no slots.
    pub is_stranger: Cell<bool>,
    /// A callback that runs at the next `catch_up`.
    pub on_catch_up: Cell<Option<Box<dyn FnOnce()>>>,
    /// The announced topology that cluster clients see; `None` if none is known.
    pub announced: RefCell<Option<routing::Announced>>,
}

/// Counts the keys of one database that belong to `group`.
fn count(data: &Data, group: Target, db: u8) -> i64 {
    let mine = |key: &[u8]| Target::Group(group_of(slot_of(key))) == group;
    data.keys().filter(|(at, key)| *at == db && mine(key)).count() as i64
}

impl FakeBackend {
    pub fn held(&self) -> usize {
        self.held.borrow().len()
    }

    /// Reports every held reply as late, passing `command` as its encoded command.
    pub fn report_late(&self, command: &[u8]) {
        self.held.borrow().iter().for_each(|(sink, _)| sink.to.report_slow(sink.token, command));
    }

    /// Delivers the held replies, in reverse order if `reversed`, then flushes each target once.
    pub fn release(&self, reversed: bool) {
        let mut held = std::mem::take(&mut *self.held.borrow_mut());
        if reversed {
            held.reverse();
        }
        deliver(held);
    }

    /// Delivers the held replies and runs the callback before any of them is written.
    pub fn release_and(&self, before_flush: impl FnOnce()) {
        let held = std::mem::take(&mut *self.held.borrow_mut());
        crate::backend_api::deliver(held.into_iter(), true, before_flush);
    }

    /// Delivers the held reply at index `at`.
    pub fn release_one(&self, at: usize) {
        let answer = self.held.borrow_mut().remove(at);
        deliver(vec![answer]);
    }

    fn execute(&self, command: &Outgoing<'_>) -> Reply {
        let spec = by_id(command.id).unwrap();
        let db = command.db;
        let mut data = self.data.borrow_mut();
        let place = |key: &[u8]| (db, key.to_vec());
        let args = command.args;
        match spec.id {
            Id::Get => data.get(&place(args[0])).map_or(Reply::Null, Reply::bulk),
            Id::Set => {
                data.insert(place(args[0]), args[1].to_vec());
                Reply::OK
            }
            Id::Mset => {
                for pair in args.chunks(2) {
                    data.insert(place(pair[0]), pair[1].to_vec());
                }
                Reply::OK
            }
            Id::Mget => Reply::Array(
                args.iter().map(|key| data.get(&place(key)).map_or(Reply::Null, Reply::bulk)).collect(),
            ),
            Id::Del => {
                Reply::Int(args.iter().filter(|key| data.remove(&place(key)).is_some()).count() as i64)
            }
            Id::Rename => {
                let value = data.remove(&place(args[0])).unwrap();
                data.insert(place(args[1]), value);
                Reply::OK
            }
            Id::Blpop => match data.get(&place(args[0])) {
                Some(value) => Reply::Array(vec![Reply::bulk(args[0]), Reply::bulk(value)]),
                None => {
                    let mut outcome = Vec::new();
                    commands::wire::Outcome::WouldBlock { args: Vec::new() }
                        .encode(command.flags, &mut outcome);
                    Reply::Raw(Bytes::from(outcome))
                }
            },
            Id::Dbsize => Reply::Int(count(&data, command.target, db)),
            Id::Figures => {
                let is_here = !command.announced || command.target == Target::Group(LEFT);
                let keys = |db| if is_here { count(&data, command.target, db) } else { 0 };
                let counts = (0..commands::DATABASES_DEFAULT).flat_map(|db| [keys(db), 0]);
                Reply::Array([1, 2, 3, 4].into_iter().chain(counts).map(Reply::Int).collect())
            }
            // Every group has every script.
            Id::KnowScripts => Reply::Array(args.iter().map(|_| Reply::bulk("return 1")).collect()),
            Id::Evalsha => {
                let own = args.len() - usize::from(command.flags & FLAG_USER != 0);
                let keys: usize = std::str::from_utf8(args[1]).unwrap().parse().unwrap();
                match 2 + keys > own {
                    true => Reply::error("ERR Number of keys can't be greater than number of args"),
                    false => Reply::Int(1),
                }
            }
            Id::Replication => {
                let replicas = if command.target == Target::Group(LEFT) { 2 } else { 1 };
                Reply::Array([7, replicas, 1, 1].map(Reply::Int).into())
            }
            Id::Marker => Reply::bulk(""),
            Id::Scan => {
                let Target::Slot(first) = command.target else { panic!("SCAN goes to a slot") };
                let end: u16 = std::str::from_utf8(args[1]).unwrap().parse().unwrap();
                let run = first.number()..end;
                let keys = data.keys().filter(|(at, key)| *at == db && run.contains(&slot_of(key).number()));
                let keys = keys.map(|(_, key)| Reply::bulk(key)).collect();
                Reply::Array(vec![Reply::bulk("0"), Reply::Array(keys)])
            }
            other => panic!("the fake does not know {other:?}"),
        }
    }
}

fn group_of(slot: Slot) -> GroupId {
    if slot.number() < SLOT_COUNT / 2 { LEFT } else { RIGHT }
}

fn deliver(answers: Vec<Answer>) {
    let mut to_flush: Vec<Rc<dyn ReplyTarget>> = Vec::new();
    for (sink, result) in answers {
        if sink.to.reply(sink.token, result) {
            to_flush.push(sink.to);
        }
    }
    to_flush.into_iter().for_each(|target| target.flush());
}

impl Submit for FakeBackend {
    fn submit(&self, command: Outgoing<'_>, sink: Sink) {
        self.received.set(self.received.get() + 1);
        self.promises.borrow_mut().push(command.promise);
        let is_unserved = self.is_behind.get() || self.is_unserved.get();
        let unserved = is_unserved.then_some(RouteError::ClusterDown("Hash slot not served"));
        let failure = unserved.or_else(|| self.failure.borrow().clone());
        let result = failure.map_or_else(
            || {
                let protocol =
                    if command.flags & FLAG_RESP3 != 0 { Protocol::Resp3 } else { Protocol::Resp2 };
                let mut bytes = Vec::new();
                encode(&self.execute(&command), protocol, &mut bytes);
                Ok(bytes.into())
            },
            Err,
        );
        if self.holding.get() {
            self.held.borrow_mut().push((sink, result));
        } else {
            // Like the real backend, deliver the reply later rather than from within `submit`.
            tokio::task::spawn_local(async move { deliver(vec![(sink, result)]) });
        }
    }

    fn group_of(&self, slot: Slot) -> Option<GroupId> {
        (!self.is_unserved.get()).then(|| group_of(slot))
    }

    fn groups(&self) -> Vec<GroupId> {
        if self.is_one_group.get() { vec![LEFT] } else { vec![LEFT, RIGHT] }
    }

    fn visible_slots(&self, writes: bool) -> Arc<SlotSet> {
        let has_none = self.is_stranger.get() || writes && self.is_replica.get();
        Arc::new(if has_none { SlotSet::default() } else { SlotSet::share(0, 2) })
    }

    fn with_announced(&self, visit: &mut dyn FnMut(&routing::Announced)) {
        if let Some(announced) = &*self.announced.borrow() {
            visit(announced);
        }
    }

    fn is_congested(&self, waits: bool) -> bool {
        waits && self.is_congested.get()
    }

    fn catch_up(&self) {
        self.is_behind.set(false);
        if let Some(happens) = self.on_catch_up.take() {
            happens();
        }
    }
}
