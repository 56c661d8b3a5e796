//! Checks that every change of a value is visible to WATCH and to blocked clients. A command must write the
//! key's head record or call [`datatypes::Events::signal_modified`], even if it changes only part of a large value.

use command_kit::shard::Shard;
use datatypes::collection::ListpackLimits;
use datatypes::{ListLimit, key};

use super::recording::record;

/// Executes a command and returns true if it signals a change of the key `k` to watchers.
fn signals_change(shard: &mut Shard, line: &str) -> bool {
    record(shard, line).signalled.contains(&key::head(shard.cx.db, b"k"))
}

/// Runs a script of commands. A line starting with `+` must signal a change, one with `-` must not, and other
/// lines are setup.
fn check(script: &str) {
    let mut shard = Shard::default();
    let small = ListpackLimits { entries: 2, value_bytes: 64 };
    (shard.cx.limits.hash, shard.cx.limits.set, shard.cx.limits.sorted_set) = (small, small, small);
    (shard.cx.limits.intset_entries, shard.cx.limits.list) = (2, ListLimit::of_option(2));
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (expected, command) = match line.split_at(1) {
            ("+", command) => (Some(true), command.trim()),
            ("-", command) => (Some(false), command.trim()),
            _ => (None, line),
        };
        let signalled = signals_change(&mut shard, command);
        assert!(expected.is_none_or(|expected| expected == signalled), "{line}");
    }
}

#[test]
fn hash_writes_signal_watchers() {
    check(
        "HSET k a 1 b 2 c 3 d 4
        + HSET k b 5
        + HINCRBY k b 1
        - HDEL k none
        - HSETNX k b 7
        + HDEL k b
        + HPEXPIRE k 5000 FIELDS 1 a
        + HPERSIST k FIELDS 1 a
        - HPERSIST k FIELDS 1 a",
    );
}

#[test]
fn set_writes_signal_watchers() {
    check(
        "SADD k a b c d
        - SADD k a
        + SADD k e
        - SREM k none
        + SREM k a
        + SPOP k",
    );
}

#[test]
fn list_writes_signal_watchers() {
    let elements: Vec<String> = (0..2000).map(|at| format!("element-{at}")).collect();
    check(&format!(
        "RPUSH k {}
        + LSET k 1000 other
        + LSET k 0 other
        + LSET k -1 other
        - LINSERT k BEFORE none other
        + LINSERT k AFTER element-900 other
        - LREM k 0 none
        + LREM k 0 element-950
        + LPOP k
        + RPUSH k more
        + LTRIM k 5 -5
        + LTRIM k 0 -1
        + LMOVE k k LEFT RIGHT",
        elements.join(" ")
    ));
}

#[test]
fn sorted_set_writes_signal_watchers() {
    check(
        "ZADD k 1 a 2 b 3 c 4 d
        + ZADD k 5 a
        - ZADD k 5 a
        - ZADD k NX 6 a
        + ZADD k XX 5.5 a
        + ZINCRBY k 1 b
        + ZADD k 7 e
        - ZREM k none
        + ZREM k e
        + ZPOPMIN k
        - ZREMRANGEBYSCORE k 100 200
        + ZREMRANGEBYRANK k 0 0",
    );
    check(
        "GEOADD k 13.361389 38.115556 a 15.087269 37.502669 b 1 1 c 2 2 d
        + GEOADD k 14 38 a
        - GEOADD k 14 38 a",
    );
}

#[test]
fn stream_writes_signal_watchers() {
    check(
        "XADD k 1-1 f v
        + XADD k 2-1 f v
        + XADD k 3-1 f v
        + XGROUP CREATE k g 0
        + XGROUP CREATECONSUMER k g a
        - XGROUP CREATECONSUMER k g a
        XREADGROUP GROUP g a STREAMS k >
        + XACK k g 1-1
        - XACK k g 1-1
        + XCLAIM k g b 0 2-1
        + XAUTOCLAIM k g c 0 0
        + XGROUP DELCONSUMER k g a
        + XGROUP SETID k g 1
        - XGROUP SETID k g 1
        - XDEL k 9-9
        + XDEL k 1-1
        - XTRIM k MAXLEN 5
        + XTRIM k MAXLEN 1
        + XSETID k 9-9
        + XGROUP DESTROY k g
        - XGROUP DESTROY k g",
    );
}
