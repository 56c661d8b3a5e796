//! Tests of the commands that scripts run on a store: which are refused, and which effects are kept or rolled
//! back.

use std::rc::Rc;

use command_kit::text::show;
use commands::{Cx, Reach};
use datatypes::mem::MemKv;
use datatypes::{EncodingLimits, Slot, slot_of};
use resp::{Protocol, Reply};
use scripting::{Call, Engine, Host, Limits, LogLevel, Request, ScriptError, TableHost};

use crate::memory::{MemoryServer, NeverStop};

fn cx() -> Cx {
    Cx {
        now_ms: 1_700_000_000_123,
        ttl_margin_ms: 0,
        spool: None,
        has_read_time: false,
        databases: 16,
        db: 0,
        seed: 1,
        protocol: Protocol::Resp3,
        in_script: false,
        reach: Reach::Slot,
        limits: EncodingLimits::default(),
    }
}

/// Runs a script with the given keys on a host that serves only the slots of `{t}` and `{u}`.
fn run(
    script: &str,
    keys: &[&[u8]],
    change: impl FnOnce(&mut Request<'_>),
) -> (Result<Reply, ScriptError>, MemKv) {
    run_in(cx(), script, keys, change)
}

fn run_in(
    cx: Cx,
    script: &str,
    keys: &[&[u8]],
    change: impl FnOnce(&mut Request<'_>),
) -> (Result<Reply, ScriptError>, MemKv) {
    let mut kv = MemKv::default();
    let mut engine = Engine::new(Limits::default()).unwrap();
    let mut request = Request {
        keys,
        args: &[],
        read_only: false,
        cluster: true,
        is_out_of_memory: false,
        seed: 1,
        supervisor: Rc::new(NeverStop),
    };
    change(&mut request);
    let local = [slot_of(b"{t}"), slot_of(b"{u}")];
    let serves = |slot: Slot| local.contains(&slot);
    let mut log = |_: LogLevel, _: &[u8]| {};
    let slot = keys.first().map(|key| slot_of(key));
    let result = kv.transact(|kv| {
        let mut host = TableHost::new(kv, cx, slot, &serves, &mut log);
        engine.eval(&mut host, script.as_bytes(), &request)
    });
    datatypes::check::check_invariants(&kv);
    (result, kv)
}

fn reply_of(script: &str, keys: &[&[u8]]) -> String {
    let shown = show(&run(script, keys, |_| {}).0.unwrap_or_else(Reply::from));
    shown.split(" script: ").next().unwrap().to_owned()
}

#[test]
fn a_set_that_is_not_sorted_is_in_order_for_a_script() {
    let add = "redis.call('sadd', KEYS[1], 'c', 'a', 'd', 'b')";
    let sorted =
        format!("{add} return table.concat(redis.call('sort', KEYS[1], 'by', 'nosort', 'limit', 1, 3))");
    assert_eq!(reply_of(&sorted, &[b"a{t}"]), reply_of("return 'bcd'", &[b"a{t}"]));
}

#[test]
fn keys_must_be_where_the_script_runs() {
    let keys: &[&[u8]] = &[b"a{t}"];
    assert_eq!(reply_of("return redis.call('set', KEYS[1], 1)", keys), "+OK");
    assert_eq!(reply_of("return redis.call('set', 'b{u}', 1)", keys), "+OK");
    assert_eq!(
        reply_of("return redis.call('set', 'elsewhere', 1)", keys),
        "-ERR Script attempted to access a non local key in a cluster node"
    );
    assert_eq!(
        reply_of("return redis.call('mget', 'a{t}', 'a{u}')", keys),
        "-ERR Command 'mget' in script attempted to access keys that don't hash to the same slot"
    );
    assert_eq!(
        reply_of("#!lua\nreturn redis.call('set', 'b{u}', 1)", keys),
        "-ERR Script attempted to access keys that do not hash to the same slot"
    );
    assert_eq!(
        reply_of("#!lua flags=allow-cross-slot-keys\nreturn redis.call('set', 'b{u}', 1)", keys),
        "+OK"
    );
    assert_eq!(
        reply_of("#!lua\nredis.call('set', 'b{u}', 1) return redis.call('set', 'a{t}', 1)", &[]),
        "-ERR Script attempted to access keys that do not hash to the same slot"
    );
}

/// Checks that scripts from the plain listener may mix keys of all slots that the group serves.
#[test]
fn plain_clients_may_mix_all_served_slots() {
    let local = [slot_of(b"{t}"), slot_of(b"{u}")];
    let replies = MemKv::default().transact(|kv| {
        let (serves, mut log) = (|slot: Slot| local.contains(&slot), |_: LogLevel, _: &[u8]| {});
        let mut host = TableHost::new(kv, cx(), None, &serves, &mut log).across_slots(true);
        let call =
            Call { protocol: Protocol::Resp2, read_only: false, cross_slot: false, is_out_of_memory: false };
        let reply_of = |command: &str| {
            let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            show(&host.call(&words, call))
        };
        let commands = [
            "MSET a{t} 1 b{u} 2",
            "RENAME a{t} a{u}",
            "MGET a{u} b{u} a{t}",
            "RPUSH l{t} 2 1",
            "SORT l{t} STORE l{u}",
            "MGET a{u} a{v}",
        ];
        Ok::<_, ()>(commands.map(reply_of))
    });
    let elsewhere = "-ERR Script attempted to access a non local key in a cluster node";
    assert_eq!(replies.unwrap(), ["+OK", "+OK", "[\"1\", \"2\", nil]", ":2", ":2", elsewhere]);
}

#[test]
fn a_cluster_has_one_database_for_scripts_too() {
    let replies = |any_slots: bool| {
        let replies = MemKv::default().transact(|kv| {
            let mut log = |_: LogLevel, _: &[u8]| {};
            let mut host = TableHost::new(kv, cx(), None, &|_| true, &mut log).across_slots(any_slots);
            let call = Call {
                protocol: Protocol::Resp2,
                read_only: false,
                cross_slot: false,
                is_out_of_memory: false,
            };
            let reply_of = |command: &str| {
                let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
                show(&host.call(&words, call))
            };
            let commands = [
                "SET k 1",
                "COPY k l{k} DB 0",
                "SELECT 0",
                "COPY k k DB 1",
                "MOVE k 2",
                "SWAPDB 0 1",
                "SELECT 1",
                "SELECT 99",
            ];
            Ok::<_, ()>(commands.map(reply_of))
        });
        replies.unwrap()
    };
    assert_eq!(
        replies(true),
        ["+OK", ":1", "+OK", ":1", ":1", "+OK", "+OK", "-ERR DB index is out of range"]
    );
    let refused = |what: &str| format!("-ERR {what} is not allowed in cluster mode");
    let names = ["Copying to another database", "MOVE", "SWAPDB", "SELECT"];
    let [copy, moved, swapped, select] = names.map(refused);
    assert_eq!(replies(false), ["+OK", ":1", "+OK", &copy, &moved, &swapped, &select, &select]);
}

#[test]
fn no_cluster_scripts_are_refused_in_cluster_mode() {
    let script = "#!lua flags=no-cluster\nreturn 1";
    assert_eq!(run(script, &[], |_| {}).0, Err(ScriptError::NoCluster));
    assert_eq!(run(script, &[], |request| request.cluster = false).0, Ok(Reply::Int(1)));
}

#[test]
fn a_failed_command_leaves_nothing_and_its_predecessors_stay() {
    let script = "redis.call('hset', 'h{t}', 'f', 'x')
        redis.pcall('hincrby', 'h{t}', 'f', 1)
        redis.pcall('hincrby', 'h{t}', 'g', 'x')
        redis.call('set', 'n{t}', 'x')
        redis.call('incr', 'n{t}')";
    let (result, kv) = run(script, &[], |_| {});
    let Ok(Reply::Error(text)) = result else { panic!("the script fails by itself") };
    assert!(text.starts_with(b"ERR value is not an integer or out of range script: "));
    assert_eq!(kv.clone().pairs().count(), kv.len());
    let mut local = MemoryServer { kv, ..MemoryServer::default() };
    assert_eq!(show(&local.run(&[b"HGETALL", b"h{t}"])), "[\"f\", \"x\"]");
    assert_eq!(show(&local.run(&[b"GET", b"n{t}"])), "\"x\"");
    assert_eq!(show(&local.run(&[b"DBSIZE"])), ":2");
}

#[test]
fn commands_of_the_proxy_mean_something() {
    assert_eq!(reply_of("return redis.call('ping', 'x')", &[]), "\"x\"");
    assert_eq!(reply_of("return redis.call('time')", &[]), "[\"1700000000\", \"123000\"]");
    assert_eq!(
        reply_of("return redis.call('select', 'x')", &[]),
        "-ERR value is not an integer or out of range"
    );
    let range = "-ERR value is out of range, value must between -2147483648 and 2147483647";
    assert_eq!(reply_of("return redis.call('select', 99999999999)", &[]), range);
    let arity = "-ERR wrong number of arguments for 'ping' command";
    assert_eq!(reply_of("return redis.call('ping', 'a', 'b')", &[]), arity);
    assert_eq!(reply_of("redis.call('set', 'k{t}', 1) return redis.call('keys', '*')", &[]), "[\"k{t}\"]");
    assert_eq!(
        reply_of("redis.call('set', 'k{t}', 1) return redis.call('scan', 0)", &[]),
        "[\"0\", [\"k{t}\"]]"
    );
    assert_eq!(
        reply_of("return redis.call('client', 'list')", &[]),
        "-ERR This Redis command is not allowed from script"
    );
    let version = "return string.match(redis.call('info', 'server'), 'redis_version:(%S+)')";
    assert_eq!(reply_of(version, &[]), "\"8.8.0\"");
    assert_eq!(reply_of("return redis.call('info') == redis.call('info', 'ALL') and 1", &[]), ":1");
    assert_eq!(reply_of("return redis.call('info', 'clients')", &[]), "\"\"");
    assert!(reply_of("return redis.call('info', 'memory')", &[]).contains("maxmemory_policy:"));
}

#[test]
fn random_commands_differ_within_a_script() {
    let script = "for i = 1, 100 do redis.call('sadd', 's{t}', i) end
        local first = redis.call('srandmember', 's{t}')
        for i = 1, 20 do if redis.call('srandmember', 's{t}') ~= first then return 'differs' end end";
    assert_eq!(reply_of(script, &[]), "\"differs\"");
}

#[test]
fn a_deadline_gets_the_margin_of_a_ttl_once_its_script_has_read_the_time() {
    let script = "
        local key, when = KEYS[1], 1700000010000
        local function added(...)
            redis.call(...)
            return redis.call('PEXPIRETIME', key) - when
        end
        assert(added('SET', key, 1, 'PXAT', when) == 0)
        local now = redis.call('TIME')[1]
        assert(added('SET', key, 1, 'PXAT', when) == 30000)
        assert(added('EXPIREAT', key, now + 10) == 30000)
        assert(added('RESTORE', key, when, redis.call('DUMP', key), 'REPLACE', 'ABSTTL') == 30000)
        redis.call('EXPIREAT', key, now)
        assert(redis.call('EXISTS', key) == 0)";
    run_in(Cx { ttl_margin_ms: 30_000, ..cx() }, script, &[b"{t}"], |_| {}).0.unwrap();
}
