//! Tests of suspending and resuming scripts at every possible point.

use std::rc::Rc;
use std::time::Duration;
use std::{assert_matches, cell::Cell};

use command_kit::script::{self, Step};
use command_kit::text::show;
use commands::{Cx, Reach};
use datatypes::EncodingLimits;
use datatypes::mem::MemKv;
use resp::{Protocol, Reply};
use scripting::{Engine, Limits, LogLevel, Request, ScriptContext, ScriptError, Supervisor, TableHost};

use crate::memory::MemoryServer;

/// A supervisor that ends the time slice at every poll.
#[derive(Default)]
struct AlwaysSuspend {
    polls: Cell<u64>,
    killed: Cell<bool>,
}

impl Supervisor for AlwaysSuspend {
    fn keep_going(&self) -> bool {
        self.polls.set(self.polls.get() + 1);
        !self.killed.get()
    }

    fn slice_is_over(&self) -> bool {
        true
    }
}

#[test]
#[ignore = "full: computes for several seconds"]
fn slicing_does_not_change_replies() {
    let mut failures = Vec::new();
    // The supervisor is polled every 16 steps, so try each of the 16 offsets.
    for phase in 0..16 {
        // Skip the scenario about digests, because the added prefix changes them.
        for scenario in script::all().iter().filter(|scenario| scenario.name != "digests") {
            let mut local =
                MemoryServer { supervisor: Rc::new(AlwaysSuspend::default()), ..MemoryServer::default() };
            for step in &scenario.steps {
                let Step::Command { line, argv, expected } = step else { panic!("commands only") };
                let mut argv = argv.clone();
                if argv[0].eq_ignore_ascii_case(b"eval") && !argv[1].starts_with(b"#!") {
                    argv[1].splice(0..0, format!("for _ = 1, {phase} do end ").into_bytes());
                }
                let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
                let got = show(&local.run(&argv));
                // Ignore the script's digest in error messages, because the added prefix changes it.
                let shown = |text: &str| text.split(" script: ").next().unwrap_or_default().to_owned();
                if shown(&got) != shown(expected) {
                    failures.push(format!(
                        "{phase} {}\n> {line}\n  expected {expected}\n  got      {got}",
                        scenario.name
                    ));
                }
            }
        }
    }
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

/// Runs a script in slices, calling `between` after each, which may kill it. Returns the result and the
/// number of slices.
fn sliced(script: &str, between: impl Fn(&AlwaysSuspend)) -> (Result<Reply, ScriptError>, u64) {
    let mut engine = Engine::new(Limits::default()).unwrap();
    let supervisor = Rc::new(AlwaysSuspend::default());
    let request = Request {
        keys: &[b"k"],
        args: &[b"a"],
        read_only: false,
        cluster: true,
        is_out_of_memory: false,
        seed: 1,
        supervisor: supervisor.clone(),
    };
    let protocol = Protocol::Resp2;
    let cx = Cx {
        now_ms: 1,
        ttl_margin_ms: 0,
        spool: None,
        has_read_time: false,
        databases: 16,
        db: 0,
        seed: 1,
        protocol,
        in_script: false,
        reach: Reach::Slot,
        limits: EncodingLimits::default(),
    };
    let mut context = ScriptContext::new(cx, None);
    let mut run = engine.begin(script.as_bytes(), &request).unwrap();
    let mut log = |_: LogLevel, _: &[u8]| {};
    let mut slices = 0;
    let result = MemKv::default().transact(|kv| {
        loop {
            slices += 1;
            let time_offset = Duration::from_secs(u64::saturating_sub(slices, 3));
            let host = TableHost::resuming(kv, context, &|_| true, &mut log);
            let mut host = host.across_slots(true).time_offset(time_offset);
            let result = engine.resume(&mut run, &mut host);
            context = host.context();
            match result {
                Some(result) => break result,
                None => between(&supervisor),
            }
        }
    });
    (result, slices)
}

fn reply_of(script: &str) -> (String, u64) {
    let (result, slices) = sliced(script, |_| {});
    (show(&result.unwrap_or_else(Reply::from)), slices)
}

#[test]
fn a_script_that_polls_time_sees_it_advance() {
    let script =
        "local t = redis.call('time') while tonumber(redis.call('time')[1]) < t[1] + 2 do end return t";
    let (got, slices) = reply_of(script);
    // From the fourth slice on, TIME advances by one second for each slice.
    assert_eq!((got.as_str(), slices), (r#"["0", "1000"]"#, 5));
}

#[test]
fn scripts_are_suspended_in_loops_pcall_and_coroutines() {
    for (script, reply) in [
        ("local n = 0 for i = 1, 1000 do n = n + i end return n", ":500500"),
        ("for i = 1, 1000 do redis.call('incr', KEYS[1]) end return redis.call('get', KEYS[1])", "\"1000\""),
        (
            "redis.call('select', 1) for i = 1, 1000 do end redis.call('set', 'x', 1) redis.call('select', 0) \
          return redis.call('exists', 'x')",
            ":0",
        ),
        ("redis.setresp(3) for i = 1, 1000 do end return redis.call('set', 'x', 1)", "+OK"),
        (
            "return pcall(function() for i = 1, 1000 do end return KEYS[1] .. ARGV[1] end) and 'done'",
            "\"done\"",
        ),
        (
            "local ok, e = pcall(function() for i = 1, 1000 do end error({err = 'mine'}) end) return e",
            "\"mine\"",
        ),
        (
            "local ok, e = pcall(function() for i = 1, 1000 do end return nil + 1 end) return e",
            "\"user_script:1: attempt to perform arithmetic on a nil value\"",
        ),
        (
            "local co = coroutine.wrap(function(a) for i = 1, 1000 do a = a + coroutine.yield(a) end return 'end' end) \
          local n = co(1) for i = 1, 999 do n = co(i) end return n",
            ":499501",
        ),
        (
            "local function deep(n) if n == 0 then for i = 1, 1000 do end coroutine.yield('deep') return 'x' end \
          local co = coroutine.create(deep) local r = {} \
          while coroutine.status(co) == 'suspended' do local ok, v = coroutine.resume(co, n - 1) r[#r + 1] = tostring(v) \
          if coroutine.status(co) == 'suspended' then coroutine.yield(v) end end return table.concat(r, ',') end \
          local co = coroutine.create(deep) local all = {} \
          while true do local ok, v = coroutine.resume(co, 5) all[#all + 1] = tostring(v) \
          if coroutine.status(co) ~= 'suspended' then break end end return all",
            "[\"deep\", \"deep,deep,deep,deep,deep,x\"]",
        ),
        (
            "local co = coroutine.wrap(function() for i = 1, 1000 do end error('mine') end) \
          local ok, e = pcall(co) return e",
            "\"user_script:1: mine\"",
        ),
    ] {
        let (got, slices) = reply_of(script);
        assert!(slices > 3, "{script}: {slices}");
        assert_eq!(got.split(" script:").next().unwrap(), reply, "{script}");
    }
}

#[test]
fn callbacks_from_c_run_without_suspension() {
    for (script, reply) in [
        (
            "local t = {} for i = 1, 200 do t[i] = 200 - i end \
          table.sort(t, function(a, b) for i = 1, 50 do end return a < b end) return t[1]",
            ":0",
        ),
        ("return (string.gsub('aaaa', 'a', function() for i = 1, 1000 do end return 'b' end))", "\"bbbb\""),
        (
            "local t = setmetatable({}, {__index = function(_, k) for i = 1, 1000 do end return k end}) return t.x",
            "\"x\"",
        ),
        (
            "local t = {3, 1, 2} local co = coroutine.wrap(function(a, b) while true do for i = 1, 1000 do end \
          a, b = coroutine.yield(a < b) end end) table.sort(t, function(a, b) return co(a, b) end) return t",
            "[:1, :2, :3]",
        ),
    ] {
        let (got, _) = reply_of(script);
        assert_eq!(got, reply, "{script}");
    }
}

#[test]
fn a_scripts_own_yields_are_unaffected() {
    for (script, reply) in [
        (
            "local co = coroutine.create(function() coroutine.yield() end) \
          return {select('#', coroutine.resume(co)), coroutine.status(co)}",
            "[:1, \"suspended\"]",
        ),
        (
            "local co = coroutine.create(function(...) return select('#', ...) end) \
          return {select('#', coroutine.resume(co, nil, nil)), coroutine.status(co)}",
            "[:2, \"dead\"]",
        ),
        (
            "local co = coroutine.create(function() return select('#', coroutine.yield(nil, 2, nil)) end) \
          local n = select('#', coroutine.resume(co)) return {n, select(2, coroutine.resume(co, nil, nil))}",
            "[:4, :2]",
        ),
        ("return tostring(coroutine.running())", "\"nil\""),
        (
            "local ok, e = pcall(coroutine.yield, 1) return e",
            "\"attempt to yield across metamethod/C-call boundary\"",
        ),
        (
            "local ok, e = pcall(coroutine.resume, 1) return e",
            "\"bad argument #1 to 'resume' (coroutine expected)\"",
        ),
    ] {
        assert_eq!(reply_of(script).0, reply, "{script}");
    }
}

#[test]
fn a_script_is_stopped_between_two_slices() {
    for script in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local f = function() while 1 do redis.call('ping') end end while 1 do pcall(f) end",
        "coroutine.wrap(function() while true do end end)()",
        "coroutine.wrap(function() while true do pcall(function() while true do end end) end end)()",
    ] {
        let slices = Cell::new(0);
        let (result, _) = sliced(script, |supervisor| {
            slices.set(slices.get() + 1);
            supervisor.killed.set(slices.get() == 100);
        });
        assert_matches!(result, Err(ScriptError::Stopped(_)), "{script}: {result:?}");
    }
}
