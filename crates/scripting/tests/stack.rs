//! Fuzzes the unsafe bridge to Lua with values of any shape, while the VM runs out of memory or steps at any point.

use command_kit::text::show;
use proptest::prelude::*;
use scripting::Limits;

use crate::memory::MemoryServer;

/// Generates a Lua expression that passes values through the bridge.
fn expression() -> impl Strategy<Value = String> {
    let leaves = vec![
        "nil",
        "true",
        "-1",
        "0/0",
        "2^53",
        "''",
        "'ok'",
        "'err'",
        "'map'",
        "ARGV[1]",
        "ARGV",
        "cjson.null",
        "type",
        "('x'):rep(20000)",
        "coroutine.create(type)",
        "ring",
        "deep",
        "unpack(wide)",
        "collectgarbage()",
        "redis.setresp(3)",
        "error({})",
    ];
    let forms = vec![
        "{@, #}",
        "{[@] = #}",
        "{map = {@, #}}",
        "{set = {k = (@)}}",
        "setmetatable({@}, {__index = (#)})",
        "cjson.encode(@)",
        "cjson.decode(@)",
        "cjson.decode(cjson.encode({@, #}))",
        "cmsgpack.pack(@, #)",
        "cmsgpack.unpack(@)",
        "cmsgpack.unpack(cmsgpack.pack(@, #))",
        "cmsgpack.unpack_limit(@, #)",
        "redis.call(@, #)",
        "redis.call('rpush', 'l', @, #)",
        "redis.pcall('hset', 'h', @, #)",
        "{@, redis.call('lrange', 'l', 0, -1)}",
        "{@, redis.call('hgetall', 'h')}",
        "pcall(function() return @ end)",
        "coroutine.wrap(function() return @, # end)()",
    ];
    prop::sample::select(leaves).prop_map(str::to_owned).prop_recursive(4, 24, 2, move |inner| {
        (prop::sample::select(forms.clone()), inner.clone(), inner)
            .prop_map(|(form, a, b)| form.replace('@', &a).replace('#', &b))
    })
}

const VALUES: &str = "local ring, deep, wide = {}, {}, {} ring[1] = ring \
    for i = 1, 200 do deep = {deep} wide[i] = i end";

proptest! {
    #![proptest_config(ProptestConfig { cases: test_kit::cases(256), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn fuzz_values_through_the_bridge(
        expressions in prop::collection::vec(expression(), 8),
        noise in prop::collection::vec(any::<u8>(), 0..40),
        free_bytes in prop::option::of(0..60_000),
        steps_max in 200..20_000u64,
    ) {
        let mut server = MemoryServer::with(Limits { memory_bytes: 2 << 20, steps_max, ..Limits::default() });
        let ballast = free_bytes.map_or(String::new(), |free| {
            format!("local ballast = ('x'):rep(math.max(0, 2^21 - 1024 * collectgarbage('count') - 120000 - {free}))")
        });
        for expression in expressions {
            let script = format!("{VALUES} {ballast} return {expression}");
            server.reply(&[b"EVAL", script.as_bytes(), b"0", &noise]);
            let reply = server.eval("return cjson.decode(cjson.encode(ARGV))[1]", &["0", "alive"]);
            prop_assert_eq!(show(&reply), "\"alive\"", "after {}", script);
        }
    }
}

#[test]
fn a_panic_below_a_script_reaches_the_caller_and_the_vm_can_be_dropped() {
    struct Panics;
    impl scripting::Supervisor for Panics {
        fn keep_going(&self) -> bool {
            panic!("deliberate")
        }
    }
    let run = || {
        let mut server = MemoryServer { supervisor: std::rc::Rc::new(Panics), ..MemoryServer::default() };
        server.eval("for i = 1, 1e6 do pcall(redis.call, 'ping') end", &["0"])
    };
    assert!(std::panic::catch_unwind(run).is_err());
}
