//! Tests of the limits on scripts' time, memory, stack and reply size, and of the isolation between runs.

use std::cell::Cell;
use std::rc::Rc;

use command_kit::text::show;
use resp::{Protocol, Reply};
use scripting::{CompilerMemory, Limits, Supervisor};

use crate::memory::MemoryServer;

/// A supervisor that kills the script after a given number of polls.
struct KillAfter(Cell<u32>);

impl Supervisor for KillAfter {
    fn keep_going(&self) -> bool {
        let left = self.0.get();
        self.0.set(left.saturating_sub(1));
        left > 0
    }

    fn seconds(&self) -> f64 {
        f64::from(self.0.get())
    }
}

fn killing_after(polls: u32) -> MemoryServer {
    MemoryServer { supervisor: Rc::new(KillAfter(Cell::new(polls))), ..MemoryServer::default() }
}

const KILLED: &str = "-ERR Script killed by user with SCRIPT KILL... script: ";

#[test]
fn a_script_that_is_stopped_leaves_nothing() {
    on_the_stack_of_a_server(stop_endless_scripts);
}

fn stop_endless_scripts() {
    for script in [
        "redis.call('set', 'k', 1) while true do end",
        "redis.call('set', 'k', 1) while true do pcall(function() while true do end end) end",
        "redis.call('set', 'k', 1) local function f() f() end while true do pcall(f) end",
        "redis.call('set', 'k', 1) while true do pcall(redis.call, 'set', 'k', 2) end",
        "redis.call('set', 'k', 1) local f f = function() while true do xpcall(f, f) end end f()",
        "redis.call('set', 'k', 1) pcall(function() while true do end end) return 'went on'",
        "redis.call('set', 'k', 1) local co = coroutine.wrap(function() while true do end end) co()",
        "redis.call('set', 'k', 1) return string.find(string.rep('a', 100), string.rep('a?', 100) .. 'b')",
        "redis.call('set', 'k', 1) while true do collectgarbage() end",
        "redis.call('set', 'k', 1) local t = 'x' for i = 1, 60 do t = {t, t} end return t",
        "redis.call('set', 'k', 1) local t = 'x' for i = 1, 60 do t = {t, t} end return cjson.encode(t)",
        "redis.call('set', 'k', 1) local t = 'x' for i = 1, 15 do t = {t, t, t, t} end return cmsgpack.pack(t)",
        "redis.call('set', 'k', 1) table.sort({3, 2, 1}, function() while true do end end)",
        "redis.call('set', 'k', 1) return cjson.decode('[' .. string.rep('1,', 1000) .. '1]')",
        "redis.call('set', 'k', 1) local s = ('x'):rep(1e5) for i = 1, 5 do redis.sha1hex(s) end return 1",
        "redis.call('set', 'k', 1) local s = '--' .. ('x'):rep(1e5) for i = 1, 5 do loadstring(s) end",
        "redis.call('set', 'k', 1) return cmsgpack.unpack('\\220\\255\\255' .. string.rep('\\1', 65535))",
    ] {
        let mut local = killing_after(3);
        let reply = show(&local.eval(script, &["0"]));
        assert!(reply.starts_with(KILLED), "{script}: {reply}");
        assert_eq!(local.run(&[b"GET", b"k"]), Reply::Null, "{script}");
        local.supervisor = Rc::new(crate::memory::NeverStop);
        assert_eq!(show(&local.eval("return 'alive'", &["0"])), "\"alive\"");
    }
}

#[test]
fn a_stopped_script_reports_its_line() {
    let mut local = killing_after(3);
    let reply = show(&local.eval("\nlocal i = 0\nwhile true do i = i + 1 end", &["0"]));
    assert!(reply.starts_with(KILLED) && reply.ends_with(", on @user_script:3."), "{reply}");
}

#[test]
fn steps_are_bounded() {
    let mut local = MemoryServer::with(Limits { steps_max: 10_000, ..Limits::default() });
    let reply = show(&local.eval("while true do end", &["0"]));
    assert!(reply.starts_with("-ERR Script stopped: it ran for too long script: "), "{reply}");
    assert_eq!(show(&local.eval("local n = 0 for i = 1, 1000 do n = n + i end return n", &["0"])), ":500500");
}

#[test]
fn libraries_are_loaded_in_time() {
    let mut local = killing_after(3);
    let reply = local.run(&[b"FUNCTION", b"LOAD", b"#!lua name=lib\nwhile true do end"]);
    assert_eq!(show(&reply), "-ERR Error registering functions: ERR FUNCTION LOAD timeout");
    assert!(local.libraries.is_empty());
}

#[test]
fn the_clock_is_that_of_the_caller() {
    let mut local = killing_after(7);
    assert_eq!(show(&local.eval("return os.clock()", &["0"])), ":7");
}

#[test]
fn memory_is_bounded() {
    let mut local = MemoryServer::with(Limits { memory_bytes: 4 << 20, ..Limits::default() });
    for script in [
        "local t = {} for i = 1, 1e9 do t[i] = {i} end",
        "local s = 'x' while true do s = s .. s end",
        "return string.rep('x', 1e9)",
        "local t = {} while true do t[#t + 1] = string.rep('x', 1000) end",
        "local s = string.rep('x', 100000) return cjson.encode({s, s, s, s, s, s, s, s, s, s, s, s, s, s, s, s, s, s, \
         s, s, s, s, s, s, s, s, s, s, s, s, s, s, s, s, s, s, s, s, s, s, s, s, s, s, s, s, s, s})",
        "local t = string.rep('x', 1000) for i = 1, 14 do t = {t, t} end return cjson.encode(t)",
        "cjson.encode_sparse_array(false, 0) return cjson.encode({[2^31 - 1] = 1})",
        "local t = string.rep('x', 1000) for i = 1, 14 do t = {t, t, t, t} end return cmsgpack.pack(t)",
        "local t, s = {}, string.rep('x', 1000000) for i = 1, 7900 do t[i] = s end \
         return #struct.pack(string.rep('s', 7900), unpack(t))",
    ] {
        let reply = show(&local.eval(script, &["0"]));
        assert!(reply.contains("not enough memory") || reply.contains("too large"), "{script}: {reply}");
        assert_eq!(show(&local.eval("return 'alive'", &["0"])), "\"alive\"", "{script}");
    }
    let garbage = "for i = 1, 1000 do local s = string.rep('x', 100000) end return 'done'";
    assert_eq!(show(&local.eval(garbage, &["0"])), "\"done\"");
    let caught = "local ok, e = pcall(string.rep, 'x', 1e9) return {tostring(ok), e}";
    assert_eq!(show(&local.eval(caught, &["0"])), "[\"false\", \"not enough memory\"]");
}

#[test]
fn replies_are_bounded() {
    let mut local = MemoryServer::with(Limits { reply_bytes_max: 1000, ..Limits::default() });
    let too_large = "-ERR the reply of the script is too large";
    assert_eq!(show(&local.eval("return string.rep('x', 1001)", &["0"])), too_large);
    assert_eq!(show(&local.eval("local t = {} for i = 1, 100 do t[i] = i end return t", &["0"])), too_large);
    assert_eq!(
        show(&local.eval("local t = 'x' for i = 1, 60 do t = {t, t} end return t", &["0"])),
        too_large
    );
    assert_eq!(show(&local.eval("return {1, 2}", &["0"])), "[:1, :2]");
    let mut local = MemoryServer::default();
    let endless = "local a = {} local b = {a} a[1] = b return a";
    assert!(show(&local.eval(endless, &["0"])).contains("-ERR reached lua stack limit"));
}

/// Checks that deep nesting, long argument lists and recursion give errors instead of crashing the process.
#[test]
fn no_script_takes_the_stack() {
    on_the_stack_of_a_server(run_deep_scripts);
}

/// Runs `test` on the stack that servers have, less an eighth for their own frames.
fn on_the_stack_of_a_server(test: fn()) {
    std::thread::Builder::new()
        .stack_size(scripting::STACK_BYTES / 8 * 7)
        .spawn(test)
        .unwrap()
        .join()
        .unwrap();
}

fn run_deep_scripts() {
    let mut local = MemoryServer::default();
    let nested = |open: &str, inner: &str, close: &str, times: usize| {
        format!("return {}{inner}{}", open.repeat(times), close.repeat(times))
    };
    for script in [
        nested("(", "1", ")", 100_000),
        nested("{", "", "}", 100_000),
        nested("(function() return ", "1", " end)()", 100_000),
        nested("-", "1", "", 100_000),
        nested("not ", "1", "", 100_000),
        nested("1 .. ", "1", "", 100_000),
        nested("1 ^ ", "1", "", 100_000),
        format!("{} {}", "if true then ".repeat(100_000), "end ".repeat(100_000)),
        "local function f() return f() + 1 end return f()".to_owned(),
        "local t = setmetatable({}, {}) getmetatable(t).__index = t return t.x".to_owned(),
        "local t = setmetatable({}, {__index = function(t, k) return t[k + 1] end}) return t[1]".to_owned(),
        "local function f() return pcall(f) end return f()".to_owned(),
        "local function f() return coroutine.wrap(f)() end return f()".to_owned(),
        "return string.gsub(string.rep('(', 1000), '.', function() return {} end)".to_owned(),
        "return string.find('x', string.rep('(', 1000))".to_owned(),
        "local t = {} for i = 1, 7999 do t[i] = 'x' end return redis.call('mset', unpack(t))".to_owned(),
        "local t = {} for i = 1, 7900 do t[i] = 'x' .. i end return #{cmsgpack.unpack(cmsgpack.pack(unpack(t)))}"
            .to_owned(),
        "return #{cmsgpack.unpack(string.rep('\\160', 100000))}".to_owned(),
        "return cmsgpack.unpack(string.rep('\\145', 100000))".to_owned(),
        "return #{struct.unpack(string.rep('s', 100000), string.rep('\\0', 100000))}".to_owned(),
        "return cjson.decode(string.rep('{\"a\":', 100000))".to_owned(),
        "local t = {} for i = 1, 100000 do t[i] = {i} end return #cjson.encode(t)".to_owned(),
        "return select('#', string.byte(string.rep('x', 900000), 1, -1))".to_owned(),
        "return redis.call('mset', string.byte(string.rep('x', 900000), 1, -1))".to_owned(),
        "return bit.bor(string.byte(string.rep('x', 900000), 1, -1))".to_owned(),
        "local function more(...) local c = coroutine.wrap(function(...) coroutine.yield(...) end) return c('x', ...) \
         end local t = {'x'} for i = 1, 7999 do t[i] = 'y' end return redis.call('del', more(more(unpack(t))))"
            .to_owned(),
    ] {
        local.eval(&script, &["0"]);
        assert_eq!(show(&local.eval("return 'alive'", &["0"])), "\"alive\"", "{}", &script[..script.len().min(80)]);
    }
}

/// Checks that a plain substring search takes linear time; a quadratic one would run for hours here.
#[test]
fn plain_text_is_found_at_once() {
    let mut local = MemoryServer::default();
    let script = "local text, wanted = string.rep('a', 4000000), string.rep('a', 2000000)
        return {tostring(text:find(wanted .. 'b', 1, true)), {text:find(wanted .. 'b')}, {text:find(wanted, 5)},
            {text:find(wanted, -2000000, true)}, {text:find(wanted, -5, true)}}";
    assert_eq!(show(&local.eval(script, &["0"])), "[\"nil\", [], [:5, :2000004], [:2000001, :4000000], []]");
}

/// Checks that huge set patterns are refused and that sorting long strings can be killed; otherwise these
/// would run for days.
#[test]
fn long_strings_cannot_block_the_engine() {
    let mut local = MemoryServer::default();
    let text = "local text, set = string.rep('b', 4000000), '[' .. string.rep('a', 1000000) .. 'b]*c'";
    for search in [
        "text:find(set)",
        "text:match(set)",
        "text:gmatch(set)()",
        "string.gfind(text, set)()",
        "text:gsub(set, '')",
    ] {
        let reply = show(&local.eval(&format!("{text} return {search}"), &["0"]));
        assert!(reply.starts_with("-ERR user_script:1: pattern too complex"), "{reply}");
    }
    let mut local = killing_after(30);
    let sort = "local start = string.rep('x', 20000000) local a, b, t = start .. 'a', start .. 'b', {}
        for i = 1, 200 do t[i] = i % 2 == 0 and a or b end table.sort(t)";
    assert!(show(&local.eval(sort, &["0"])).starts_with(KILLED));
}

#[test]
fn sources_are_bounded() {
    let mut local = MemoryServer::default();
    let long = format!("return {{{}}}", "1,".repeat(5 << 20));
    let reply = show(&local.eval(&long, &["0"]));
    assert_eq!(reply, "-ERR Error compiling script (new function): the source is too long");
    let loaded = "return select(2, loadstring('return {' .. string.rep('1,', 5000000) .. '}'))";
    assert_eq!(show(&local.eval(loaded, &["0"])), "\"the source is too long\"");
}

/// Checks the size limits where one large string is passed as thousands of arguments.
#[test]
fn copies_of_one_large_string_are_bounded() {
    let mut local = MemoryServer::default();
    let many = "local t, s = {}, string.rep('x', 1000000) for i = 1, 7900 do t[i] = s end";
    let reply =
        show(&local.eval(&format!("{many} return redis.call('rpush', KEYS[1], unpack(t))"), &["1", "k"]));
    assert!(reply.starts_with("-ERR too much would be written"), "{reply}");
    local.eval(&format!("{many} redis.log(redis.LOG_WARNING, unpack(t))"), &["0"]);
    assert_eq!(local.log[0].len(), 64 << 10);
    let code = "#!lua name=l\nlocal s = 'x' for i = 1, 20 do s = s .. s end for i = 1, 1000 do \
                redis.register_function{function_name = 'f' .. i, description = s, callback = function() end} end";
    let reply = show(&local.run(&[b"FUNCTION", b"LOAD", code.as_bytes()]));
    assert_eq!(reply, "-ERR Error registering functions: ERR the library registers too much");
}

/// Checks that large tables can be converted without exhausting the limited number of references that Rust
/// can hold.
#[test]
#[ignore = "full: computes for several seconds"]
fn large_values_pass() {
    let mut local = MemoryServer::default();
    let script = "local t = {} for i = 1, 50000 do t[i] = 'x' .. i t['k' .. i] = {i} end
        local packed = cmsgpack.pack(t) local json = cjson.encode(cmsgpack.unpack(packed))
        local back = cjson.decode(json) return {back.k777[1], #packed > 0, back['50000'] or back[50000]}";
    assert_eq!(show(&local.eval(script, &["0"])), "[:777, :1, \"x50000\"]");
    let script =
        "for i = 1, 20000 do redis.call('sadd', KEYS[1], i) end return #redis.call('smembers', KEYS[1])";
    assert_eq!(show(&local.eval(script, &["1", "s"])), ":20000");
    assert!(
        matches!(local.eval("return redis.call('smembers', KEYS[1])", &["1", "s"]), Reply::Array(all) if all.len() == 20000)
    );
}

#[test]
fn no_state_survives_a_run() {
    let mut local = MemoryServer::default();
    for (before, after, expected) in [
        ("redis.setresp(3)", "return tostring(redis.call('get', 'none'))", "\"false\""),
        ("cjson.encode_max_depth(1)", "return cjson.encode({{1}})", "\"[[1]]\""),
        ("math.randomseed(5)", "return math.random() == math.random()", "nil"),
        ("return KEYS[1]", "return #KEYS", ":0"),
        ("setmetatable(KEYS, {__len = function() return 7 end})", "return #KEYS", ":0"),
        ("getmetatable('').__index = nil", "return ('x'):rep(2)", "\"xx\""),
        ("string.rep = nil", "return ('x'):rep(2)", "\"xx\""),
        (
            "pcall(function() getmetatable(_G).__index = function() return 1 end end)",
            "return pcall(function() return x end)",
            "nil",
        ),
        ("rawset(redis, 'call', nil)", "return redis.call('ping')", "+PONG"),
        ("table.sort(_G, function() end)", "return 1", ":1"),
        ("collectgarbage('stop')", "return 1", ":1"),
    ] {
        local.eval(before, &["0"]);
        assert_eq!(show(&local.eval(after, &["0"])), expected, "{before}");
    }
}

#[test]
fn scripts_that_are_not_used_are_forgotten() {
    let mut local = MemoryServer::with(Limits { scripts_max: 10, ..Limits::default() });
    let digests: Vec<String> = (0..30)
        .map(|number| {
            local.eval("return 'often'", &["0"]);
            local.engine.load(format!("return {number}").as_bytes()).unwrap()
        })
        .collect();
    assert_eq!(local.engine.scripts(), 10);
    assert!(local.engine.is_cached(&scripting::sha1_hex(b"return 'often'")));
    assert!(!local.engine.is_cached(&digests[0]) && local.engine.is_cached(&digests[29]));
    local.engine.flush_scripts();
    assert_eq!(local.engine.scripts(), 0);
}

#[test]
fn log_lines_reach_the_host() {
    let mut local = MemoryServer::default();
    local.eval("redis.log(redis.LOG_WARNING, 'a', 1.5, {}, 'b')", &["0"]);
    assert_eq!(local.log, ["a 1.5 b"]);
}

/// Checks that a script's RESP3 values, such as maps and doubles, become the corresponding replies.
#[test]
fn resp3_types_go_out_as_they_are() {
    let mut local = MemoryServer::default();
    for (script, expected) in [
        ("return {double = 1.5}", Reply::Double(1.5)),
        ("return {map = {a = 1}}", Reply::Map(vec![(Reply::bulk("a"), Reply::Int(1))])),
        ("return {set = {a = true}}", Reply::Set(vec![Reply::bulk("a")])),
        ("return {big_number = '12'}", Reply::BigNumber("12".into())),
        ("return {verbatim_string = {format = 'txt', string = 'hi'}}", Reply::Verbatim(*b"txt", "hi".into())),
        ("redis.setresp(3) return true", Reply::Bool(true)),
        ("return true", Reply::Int(1)),
    ] {
        assert_eq!(local.reply(&[b"EVAL", script.as_bytes(), b"0"]), expected, "{script}");
    }
    local.cx.protocol = Protocol::Resp3;
    local.run(&[b"HSET", b"h", b"f", b"v"]);
    let script = "redis.setresp(3) local r = redis.call('hgetall', 'h') return {r.map.f, type(r.map)}";
    assert_eq!(show(&local.eval(script, &["0"])), "[\"v\", \"table\"]");
    assert_eq!(show(&local.eval("return #redis.call('hgetall', 'h')", &["0"])), ":2");
}

#[test]
fn a_script_that_meets_a_limit_leaves_nothing_even_if_it_catches_the_error() {
    let limits = Limits { memory_bytes: 4 << 20, reply_bytes_max: 1000, ..Limits::default() };
    let doubled = "local t = string.rep('x', 1000) for i = 1, 14 do t = {t, t} end";
    let many = "local t, s = {}, string.rep('x', 1000000) for i = 1, 7900 do t[i] = s end";
    for (code, error) in [
        ("local t = {} for i = 1, 1e9 do t[i] = {i} end", "not enough memory"),
        ("pcall(function() local t = {} for i = 1, 1e9 do t[i] = {i} end end)", "not enough memory"),
        ("xpcall(function() string.rep('x', 1e9) end, tostring)", "not enough memory"),
        ("xpcall(error, function() string.rep('x', 1e9) end)", "not enough memory"),
        ("xpcall(function() local t for i = 1, 1e9 do t = {t} end end, type)", "not enough memory"),
        ("xpcall(function() local t for i = 1, 1e9 do t = {t, i .. ''} end end, type)", "not enough memory"),
        ("coroutine.resume(coroutine.create(string.rep), 'x', 1e9)", "not enough memory"),
        ("return string.rep('x', 1001)", "the reply of the script is too large"),
        (&format!("{doubled} pcall(cjson.encode, t)"), "the result of cjson.encode is too large"),
        (&format!("{doubled} pcall(cmsgpack.pack, t)"), "the result of pack is too large"),
        (&format!("{many} redis.pcall('rpush', 'l', unpack(t))"), "too much would be written"),
        ("pcall(string.match, ('b'):rep(1e5), '[' .. ('a'):rep(1e5) .. ']')", "pattern too complex"),
    ] {
        let mut local = MemoryServer::with(limits);
        let reply = show(&local.eval(&format!("redis.call('set', 'k', 1) {code}"), &["0"]));
        assert!(reply.starts_with(&format!("-ERR {error}")), "{code}: {reply}");
        assert_eq!(local.run(&[b"GET", b"k"]), Reply::Null, "{code}");
        assert_eq!(show(&local.eval("return redis.call('incr', 'k')", &["0"])), ":1", "{code}");
    }
}

#[test]
fn long_chains_compile() {
    on_the_stack_of_a_server(|| {
        let mut local = MemoryServer::default();
        let mut run = |head: &str, link: &str, tail: &str| {
            let links: String = (1..=2100).map(|number| link.replace('#', &number.to_string())).collect();
            show(&local.eval(&format!("local n = tonumber(ARGV[1]) {head} {links} {tail}"), &["0", "2099"]))
        };
        assert_eq!(run("if n == 0 then", "elseif n == # then return # ", "end"), ":2099");
        assert_eq!(run("return n == 0", "or n == # ", ""), ":1");
        assert_eq!(run("if n ~= 0", "and n ~= -# ", "then return 2 end"), ":2");
    });
}

#[test]
fn chains_may_have_more_links_than_a_function_has_registers() {
    on_the_stack_of_a_server(|| {
        let mut local = MemoryServer::default();
        let names = "local n, t = #ARGV, {n = 7} t.t = t t[1] = t function t.f() return t, 0 end";
        for (head, link, times, tail, expected) in [
            ("return n", "+n", 1900, "", 1901),
            ("return 0", "+1*1*1*1", 900, "", 900),
            ("return -n^2", " - 2*-n --+\n", 300, "", 599),
            ("return 5 - 3", "*n", 300, " - 1", 1),
            ("return #('x' .. n", "+#'+'", 300, ")", 4),
            ("if n <= n", " == true", 300, " then return 2 end", 2),
            ("return t.none", " or n", 900, "", 1),
            ("return t", ".t[n].f():f()", 150, ".n", 7),
            ("local u = t u", ".t", 300, ".n = 8 return t.n", 8),
            ("local function f(...) return 0", "+(...)", 300, " end return f(2)", 600),
            ("local function f(a) return {[1] = 0", "+a", 300, "} end return f(3)[1]", 900),
            ("return 0", "-redis.call('incr', 'k')", 300, "", -45150),
        ] {
            let code = format!("{names} {head}{}{tail}", link.repeat(times));
            assert_eq!(local.eval(&code, &["0", "a"]), Reply::Int(expected), "{head}{link}");
        }
        let lines = "+n\n".repeat(200);
        let reply = show(&local.eval(&format!("{names} return n{lines}+t.no.n{lines}"), &["0"]));
        assert!(reply.contains("user_script:201:"), "{reply}");
    });
}

/// Checks the compiler's later passes too, which only see code that the parser has accepted.
#[test]
fn the_deepest_code_that_parses_fits_the_stack() {
    on_the_stack_of_a_server(|| {
        let mut local = MemoryServer::default();
        for (head, open, inner, close) in [
            ("return ", "(", "x", ")"),
            ("return ", "{", "", "}"),
            ("return ", "x{x=", "x", "}"),
            ("return ", "x:x{", "", "}"),
            ("return ", "x:x(", "", ")"),
            ("return ", "x[", "x", "]"),
            ("return ", "`{", "x", "}`"),
            ("return ", "not ", "x", ""),
            ("return ", "", "x", ":x()"),
            ("return ", "", "x", "()"),
            ("return ", "", "x", ".x"),
            ("return ", "", "x", "+x"),
            ("return ", "if x then x else ", "x", ""),
            ("return ", "function() return ", "x", " end"),
            ("", "local function x() ", "", " end"),
            ("", "for x in x do ", "", " end"),
            ("", "while x do ", "", " end"),
            ("local x: ", "{x:", "x", "}"),
            ("local x: ", "x<", "x", ">"),
            ("local x: ", "()->", "x", ""),
        ] {
            for depth in [1090, 2190] {
                local.eval(&format!("{head}{}{inner}{}", open.repeat(depth), close.repeat(depth)), &["0"]);
            }
            assert_eq!(show(&local.eval("return 'alive'", &["0"])), "\"alive\"");
        }
    });
}

#[test]
fn chains_count_together_only_inside_one_another() {
    on_the_stack_of_a_server(|| {
        let mut local = MemoryServer::default();
        for (open, close, link) in [
            ("(", ")", ".x"),
            ("x(1, ", ", 1)", "''"),
            ("{", "}", "*-x"),
            ("`{", "}`", " and not x"),
            ("function() return ", ", 1 end", " or x"),
            ("(", ")", "::T<a,b> +x"),
        ] {
            let code =
                format!("return {}x{}", open.repeat(200), (close.to_owned() + &link.repeat(500)).repeat(200));
            let reply = show(&local.eval(&code, &["0"]));
            assert!(reply.contains("the expression is too deep"), "{link}: {reply}");
        }
        for statement in
            ["t.n = t.n + 1 ", "type(t) ", "type'' ", "t[1] = t or function() end ", "if t and t then end "]
        {
            let code = format!("local t = {{n = 0}} {} return 1", statement.repeat(5000));
            assert_eq!(local.eval(&code, &["0"]), Reply::Int(1), "{statement}");
        }
        let chain = format!("{}x{}", "(".repeat(20), (" or x()".repeat(105) + ")").repeat(20));
        let nested = format!("{}return {chain}{}", "while x do ".repeat(2050), " end".repeat(2050));
        assert!(show(&local.eval(&nested, &["0"])).contains("nonexistent global"));
    });
}

#[test]
fn garbage_is_collected_before_the_limit() {
    let mut local = MemoryServer::with(Limits { memory_bytes: 16 << 20, ..Limits::default() });
    for (live, rounds, garbage) in
        [(60, 300, "('y'):rep(5e5 + i)"), (110, 300, "('y'):rep(1e5 + i)"), (110, 200_000, "{i}")]
    {
        let script = format!(
            "local live, last = {{}} for i = 1, {live} do live[i] = ('x'):rep(125000 + i) end \
             for i = 1, {rounds} do last = {garbage} end return #live"
        );
        assert_eq!(local.eval(&script, &["0"]), Reply::Int(live), "{garbage}");
    }
}

const OVER_BUDGET: &str = "that this server's memory budget allows";

fn compiling_in(assured_bytes: usize) -> MemoryServer {
    let compiler = CompilerMemory { assured_bytes, free_bytes: || 0 };
    MemoryServer::with(Limits { compiler, ..Limits::default() })
}

/// Returns a short text that takes much memory, because the compiler joins its constant strings.
fn joining(count: usize) -> String {
    let joined: String = (0..count).map(|number| format!("s .. '{number}',")).collect();
    format!("local s = '{}' return #{{{joined}}}", "x".repeat(4000))
}

#[test]
fn the_memory_of_the_compiler_is_bounded() {
    let mut local = compiling_in(1 << 20);
    let table = format!("return {{{}}}", "{1,2},".repeat(20_000));
    for code in [table, joining(1000)] {
        let library = format!("#!lua name=lib\n{code}");
        for reply in [
            local.eval(&code, &["0"]),
            local.run(&[b"SCRIPT", b"LOAD", code.as_bytes()]),
            local.run(&[b"FUNCTION", b"LOAD", library.as_bytes()]),
            local.eval("redis.call('set', 'k', 1) loadstring(ARGV[1])", &["0", &code]),
        ] {
            assert!(show(&reply).contains(OVER_BUDGET), "{}", show(&reply));
        }
        assert_eq!(local.run(&[b"GET", b"k"]), Reply::Null);
    }
    let long = format!("return #'{}'", "x".repeat(100_000));
    assert_eq!(local.eval(&long, &["0"]), Reply::Int(100_000));
}

#[test]
fn the_compiler_can_be_stopped_anywhere() {
    let code = "local t = {a = 'x' .. 'y', 2} local function f(...) for k in pairs(t) do t[k] = `{k}` end end return 7";
    let mut replies =
        (0..).step_by(test_kit::by_tier(256, 8)).map(|bytes| compiling_in(bytes).eval(code, &["0"]));
    assert_eq!(replies.find(|reply| !show(reply).contains(OVER_BUDGET)), Some(Reply::Int(7)));
}

#[test]
fn the_compiler_exceeds_its_share_while_memory_is_free() {
    let compiler = CompilerMemory { assured_bytes: 1 << 20, free_bytes: || 16 << 20 };
    let mut local = MemoryServer::with(Limits { compiler, ..Limits::default() });
    let table = format!("return #{{{}}}", "{1,2},".repeat(20_000));
    assert_eq!(local.eval(&table, &["0"]), Reply::Int(20_000));
    assert!(show(&local.eval(&joining(10_000), &["0"])).contains(OVER_BUDGET));
}

#[test]
fn a_syntax_error_names_the_column_of_the_text_as_it_was_sent() {
    let reply = show(&MemoryServer::default().eval("return (1", &["0"]));
    assert!(reply.contains("'(' at column 8)"), "{reply}");
}
