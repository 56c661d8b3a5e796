//! Checks that a namespace replies like a plain hash with the same fields, however its shards are divided
//! among groups.

use std::collections::BTreeMap;

use command_kit::shard::{Shard, expand_bulks};
use commands::{
    Cx, lookup,
    namespace::{Spread, Task, encode_shards, join_replies},
};
use datatypes::{Slot, database};
use resp::Reply;
use topology::namespace::{shard_key, shard_of, shards};

/// An in-memory store that holds all shards of one namespace.
struct Namespace {
    store: Shard,
}

impl Namespace {
    fn of_fields(count: usize) -> Self {
        let mut store = Shard::default();
        store.cx.db = database::shards_of(1);
        for number in 0..count {
            let (field, value) = (format!("f{number}"), number.to_string());
            let key = shard_key(shard_of(field.as_bytes()), b"users");
            store.run(&[b"HSET", &key, field.as_bytes(), value.as_bytes()]);
        }
        Self { store }
    }

    /// Executes `command` as the group that holds `shards` would.
    fn task(&mut self, command: &str, shards: &[Slot]) -> Reply {
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let spec = lookup(words[0]).unwrap();
        let (shards, id) = (encode_shards(shards), (spec.id as u16).to_le_bytes());
        let args: Vec<&[u8]> = [&shards[..], &id].into_iter().chain(words[1..].iter().copied()).collect();
        let task = Task::decode(&args).expect("a task");
        assert_eq!(task.name(), Some(words[1]));
        let cx: Cx = self.store.cx;
        expand_bulks(task.run(&mut self.store.kv, &cx).unwrap())
    }

    /// Executes `command` as three groups would and merges their replies as the proxy does.
    fn ask(&mut self, command: &str) -> Reply {
        let spec = lookup(command.split(' ').next().unwrap().as_bytes()).unwrap();
        let Some(Spread::AllShards(join)) = spec.spread else { panic!("{command} is not about the whole") };
        let all: Vec<Slot> = shards().collect();
        let replies = all.chunks(400).map(|some| self.task(command, some)).collect();
        join_replies(join, replies)
    }
}

fn int(reply: &Reply) -> i64 {
    let Reply::Int(number) = reply else { panic!("{reply:?}") };
    *number
}

#[test]
fn a_namespace_replies_like_one_hash() {
    let mut namespace = Namespace::of_fields(3000);
    assert_eq!(int(&namespace.ask("HLEN users")), 3000);
    assert_eq!(int(&namespace.ask("EXISTS users")), 1);
    assert_eq!(namespace.ask("TYPE users"), Reply::Simple("hash"));
    assert_eq!(int(&namespace.ask("TTL users")), -1);
    let Reply::Map(pairs) = namespace.ask("HGETALL users") else { panic!("a map") };
    assert_eq!(pairs.len(), 3000);
    let Reply::Array(keys) = namespace.ask("HKEYS users") else { panic!("an array") };
    assert_eq!(keys.len(), 3000);
    assert_eq!(int(&namespace.ask("DEL users")), 1);
    assert_eq!(int(&namespace.ask("DEL users")), 0);
    assert_eq!(int(&namespace.ask("HLEN users")), 0);
    assert_eq!(namespace.ask("TYPE users"), Reply::Simple("none"));
    assert_eq!(int(&namespace.ask("TTL users")), -2);
    assert_eq!(namespace.ask("HKEYS users"), Reply::Array(Vec::new()));
    assert!(namespace.store.kv.is_empty(), "nothing is left");
}

#[test]
fn a_scan_visits_every_field_once() {
    for (fields, count) in [(2000, 1), (2000, 100), (3, 10), (0, 10)] {
        let mut namespace = Namespace::of_fields(fields);
        let all: Vec<Slot> = shards().collect();
        let mut found: BTreeMap<Vec<u8>, usize> = BTreeMap::new();
        let mut cursor = "0".to_owned();
        loop {
            let page = namespace.task(&format!("HSCAN users {cursor} COUNT {count}"), &all);
            let Reply::Array(page) = page else { panic!("{page:?}") };
            let [Reply::Bulk(next), Reply::Array(items)] = &page[..] else { panic!("{page:?}") };
            for field in items.chunks(2) {
                let Reply::Bulk(name) = &field[0] else { panic!("{field:?}") };
                *found.entry(name.to_vec()).or_default() += 1;
            }
            cursor = String::from_utf8(next.to_vec()).unwrap();
            if cursor == "0" {
                break;
            }
        }
        assert_eq!(found.len(), fields, "COUNT {count}");
        assert!(found.values().all(|&times| times == 1));
    }
}

#[test]
fn a_scan_without_values_counts_fields_too() {
    let mut namespace = Namespace::of_fields(2000);
    let all: Vec<Slot> = shards().collect();
    let page = namespace.task("HSCAN users 0 COUNT 100 NOVALUES", &all);
    let Reply::Array(page) = page else { panic!("{page:?}") };
    let [_, Reply::Array(names)] = &page[..] else { panic!("{page:?}") };
    assert!((100..120).contains(&names.len()), "{}", names.len());
}

#[test]
fn databases_keep_their_namespaces_apart() {
    let mut namespace = Namespace::of_fields(100);
    let store = &mut namespace.store;
    store.cx.db = 1;
    assert_eq!(int(&store.run(&[b"DBSIZE"])), 0);
    assert_eq!(store.run(&[b"KEYS", b"*"]), Reply::Array(Vec::new()));
    store.cx.db = 2;
    store.run(&[b"SET", b"k", b"v"]);
    assert_eq!(store.run(&[b"FLUSHDB"]), Reply::OK);
    assert_eq!(int(&namespace.ask("HLEN users")), 0, "of database 2");
    namespace.store.cx.db = database::shards_of(1);
    assert_eq!(int(&namespace.ask("HLEN users")), 100);
    namespace.store.cx.db = 0;
    namespace.store.run(&[b"SWAPDB", b"1", b"5"]);
    namespace.store.cx.db = database::shards_of(5);
    assert_eq!(int(&namespace.ask("HLEN users")), 100);
    namespace.store.cx.db = 5;
    namespace.store.run(&[b"FLUSHDB"]);
    assert!(namespace.store.kv.is_empty());
}
