//! A sandboxed Lua VM: its globals, its limits, and how it runs a script.
//!
//! The globals are those of Redis and Lua 5.1, and scripts cannot change them: every reachable table is
//! read-only, including metatables. A VM runs one script at a time to completion, in time slices.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use mlua::{Function, Lua, LuaOptions, Result, StdLib, Table, Thread, Value};
use resp::Reply;

use crate::api::run_state::{Registered, RunState};
use crate::api::{self, API_CONSTANTS, LOG_CONSTANTS};
use crate::collector::Collector;
use crate::compile::{self, CompileError, CompilerMemory};
use crate::error::StopReason;
use crate::host::{CallSettings, Host};
use crate::interrupt::Supervisor;
use crate::stack::{self, Context, Item, Stack};
use crate::{dialect, to_lua, to_reply};

/// The resource limits of scripts.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The memory limit in bytes of each of the two Lua VMs: one for scripts, one for functions.
    pub memory_bytes: usize,
    pub compiler: CompilerMemory,
    /// The maximum number of steps (loop iterations and calls) of one run.
    pub steps_max: u64,
    pub reply_bytes_max: usize,
    /// The maximum number of compiled scripts in the cache.
    pub scripts_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            memory_bytes: 128 << 20,
            compiler: CompilerMemory { assured_bytes: usize::MAX, free_bytes: || 0 },
            steps_max: u64::MAX,
            reply_bytes_max: 128 << 20,
            scripts_max: 500,
        }
    }
}

/// The kind of code that a Lua VM runs, which decides its globals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VmKind {
    /// The VM runs EVAL scripts, which get `KEYS` and `ARGV` as globals.
    Scripts,
    /// The VM runs function libraries, which see little more than `redis.register_function` while they load.
    Functions,
}

/// The Luau globals that stay visible to scripts.
const GLOBALS: &[&str] = &[
    "_VERSION",
    "assert",
    "coroutine",
    "error",
    "gcinfo",
    "getmetatable",
    "ipairs",
    "math",
    "next",
    "pairs",
    "rawequal",
    "rawget",
    "rawset",
    "select",
    "setmetatable",
    "string",
    "table",
    "tonumber",
    "type",
];

/// The members of Luau's standard libraries that stay visible to scripts.
const LIBRARIES: &[(&str, &[&str])] = &[
    ("coroutine", &["create", "resume", "running", "status", "wrap", "yield"]),
    (
        "math",
        &[
            "abs", "acos", "asin", "atan", "atan2", "ceil", "cos", "cosh", "deg", "exp", "floor", "fmod",
            "frexp", "huge", "ldexp", "log", "log10", "max", "min", "modf", "pi", "pow", "rad", "sin",
            "sinh", "sqrt", "tan", "tanh",
        ],
    ),
    (
        "string",
        &[
            "byte", "char", "find", "format", "gmatch", "gsub", "len", "lower", "match", "rep", "reverse",
            "sub", "upper",
        ],
    ),
    ("table", &["concat", "foreach", "foreachi", "getn", "insert", "maxn", "remove", "sort"]),
];

/// Lua 5.0 function names that Lua 5.1 kept as aliases: (library, old name, new name).
const ALIASES: [(&str, &str, &str); 2] = [("math", "mod", "fmod"), ("string", "gfind", "gmatch")];

const PRELUDE: &str = include_str!("prelude.luau");

/// The most bytes that are kept of a chunk's name, which for `loadstring` is the code itself.
const NAME_BYTES_MAX: usize = 16 << 10;
/// The most bytes of arguments that a script gets without a check of the memory limit.
const UNLIMITED_BYTES_MAX: usize = 16 << 10;

pub struct Vm {
    lua: Lua,
    state: Rc<RunState>,
    memory_bytes: usize,
    collector: Collector,
    compiler: CompilerMemory,
    /// The prelude's `run` function, which calls a function and returns a success flag and its result.
    runner: Function,
    /// The environment table of compiled code. For scripts it is the globals table itself.
    environment: Table,
    loading: Option<LibraryGlobals>,
    /// The Lua coroutine of the last completed run, kept for reuse.
    spare_thread: Cell<Option<Thread>>,
}

/// The two sets of globals between which a function VM switches: one for loading libraries, one for calling
/// functions.
struct LibraryGlobals {
    metatable: Table,
    globals: Table,
    load_globals: Table,
}

/// The result of a run: the reply for its returned value, or an error table with `err` and the source position.
pub type RunResult = std::result::Result<Reply, Value>;

/// A run in progress, held as a Lua coroutine so that it can be suspended and resumed.
pub struct Coroutine {
    /// The coroutine; `None` after the run.
    thread: Option<Thread>,
    settings: CallSettings,
}

impl Vm {
    pub fn new(vm_kind: VmKind, limits: &Limits) -> Result<Self> {
        compile::configure();
        let libraries = StdLib::COROUTINE | StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::DEBUG;
        let lua = Lua::new_with(libraries, LuaOptions::default())?;
        lua.set_memory_limit(limits.memory_bytes)?;
        lua.set_compiler(compile::compiler());
        let state = Rc::new(RunState::new());
        state.json.bytes_max.set(limits.memory_bytes);
        stack::set_interrupt(&lua)?;
        Builder::new(&lua, &state, limits)?.build(vm_kind)
    }

    /// Compiles Lua code without running it; `source` is the chunk name shown in error messages.
    pub fn compile(&self, code: &[u8], source: &str) -> std::result::Result<Function, CompileError> {
        let environment = self.loading.is_some().then_some(&self.environment);
        compile::function(&self.lua, code, &format!("={source}"), environment, self.compiler)
    }

    /// Removes the globals `KEYS` and `ARGV`. They must be unset while a script is compiled, or Luau would
    /// cache their values.
    fn clear_arguments(&self, stack: &mut Stack<'_>) {
        for name in [c"KEYS", c"ARGV"].into_iter().filter(|_| self.loading.is_none()) {
            stack.push_nil();
            stack.set_global(name);
        }
    }

    /// Lifts the memory limit for `work`, which allocates little and runs no Lua code.
    fn without_limit<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        let limit = self.lua.set_memory_limit(0)?;
        let result = work();
        self.lua.set_memory_limit(limit)?;
        result
    }

    /// Lowers the memory limit for `work` to the room that the supervisor gives.
    fn within_room<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        let Some(room) = self.state.interrupter.memory_room() else { return work() };
        self.lua.set_memory_limit(self.memory_bytes.min(self.used_bytes() + room))?;
        let result = work();
        self.lua.set_memory_limit(self.memory_bytes)?;
        if let Err(mlua::Error::MemoryError(_)) = result {
            self.state.interrupter.note_lack_of_memory(dialect::NO_MEMORY);
        }
        result
    }

    /// Resets the per-run state, and starts counting steps for a new run.
    pub fn start(&self, seed: u64, supervisor: Rc<dyn Supervisor>, steps_max: u64) {
        self.state.reset(seed);
        self.collector.schedule(0);
        self.state.interrupter.start(supervisor, steps_max);
    }

    /// Creates the coroutine for a run. A script gets its keys and arguments as globals, and a function as parameters.
    pub fn begin(
        &self,
        settings: CallSettings,
        function: &Function,
        keys: &[&[u8]],
        args: &[&[u8]],
    ) -> Result<Coroutine> {
        let begin = || {
            let thread =
                self.spare_thread.take().map_or_else(|| self.lua.create_thread(self.runner.clone()), Ok)?;
            stack::protected::<()>(&self.lua, (&thread, &self.runner, function), |stack| {
                stack.push_copy(2);
                stack.push_copy(3);
                to_lua::strings(stack, keys);
                to_lua::strings(stack, args);
                if self.loading.is_none() {
                    stack.set_global(c"ARGV");
                    stack.set_global(c"KEYS");
                }
                stack.start(1, stack.top() - stack.args());
            })?;
            Ok(Coroutine { thread: Some(thread), settings })
        };
        let bytes: usize = keys.iter().chain(args).map(|word| word.len() + size_of::<Value>()).sum();
        if bytes <= UNLIMITED_BYTES_MAX {
            self.without_limit(begin)
        } else {
            if self.collector.is_due(self.used_bytes() + bytes) {
                self.collect_garbage();
            }
            begin().or_else(|error| self.abandon().and(Err(error)))
        }
    }

    /// Cleans up after a run that an error of the VM has ended.
    fn abandon(&self) -> Result<()> {
        self.without_limit(|| stack::protected(&self.lua, (), |stack| self.clear_arguments(stack)))
    }

    /// Runs the next time slice of a run. Returns its result, or `None` if it was suspended.
    pub fn resume(
        &self,
        coroutine: &mut Coroutine,
        host: &mut dyn Host,
        reply_bytes_max: usize,
    ) -> Result<Option<RunResult>> {
        let interrupter = &self.state.interrupter;
        interrupter.begin_slice();
        let thread = coroutine.thread.take().ok_or(mlua::Error::CoroutineUnresumable)?;
        let mut has_ended = false;
        let mut reply = None;
        let run = |stack: &mut Stack<'_>| {
            has_ended = stack.resume(1);
            if has_ended {
                self.clear_arguments(stack);
            }
            if stack.get(2) == Item::Boolean(true) {
                reply = Some(
                    to_reply::Builder::new(interrupter, self.state.protocol.get(), reply_bytes_max)
                        .build(stack),
                );
                stack.pop(2);
            }
        };
        let resume =
            || self.with_host(host, coroutine.settings, || stack::protected(&self.lua, &thread, run));
        match self.within_room(resume) {
            Ok(_) if !has_ended => {
                coroutine.thread = Some(thread);
                Ok(None)
            }
            Ok(results) => {
                self.spare_thread.set(Some(thread));
                reply.map_or_else(|| self.ran(Ok(results)), |reply| Ok(Ok(reply))).map(Some)
            }
            failed => self.abandon().and(self.ran(failed)).map(Some),
        }
    }

    /// Runs `work` with `host` installed as the target of `redis.call` and the other host functions.
    fn with_host<T>(&self, host: &mut dyn Host, settings: CallSettings, work: impl FnOnce() -> T) -> T {
        stack::with_context(
            &Context {
                interrupter: &self.state.interrupter,
                collector: &self.collector,
                host: RefCell::new(host),
                settings,
            },
            work,
        )
    }

    /// Interprets the results of the prelude's `run`, leaving out a returned value.
    fn ran(&self, results: Result<(bool, Value)>) -> Result<RunResult> {
        let (done, value) = match results {
            // The run was stopped inside the prelude, outside any error handler.
            Err(_) if self.state.interrupter.is_stopped() => (false, Value::Nil),
            results => results?,
        };
        if !done && !value.is_table() {
            // The prelude's error handler returns a table, unless it has run out of memory or stack itself.
            self.state.interrupter.note_lack_of_memory(dialect::NO_MEMORY);
        }
        Ok(if done { Ok(Reply::Null) } else { Err(value) })
    }

    /// Runs a library's code, and returns its result with the functions that it registered.
    pub fn register(&self, host: &mut dyn Host, code: Function) -> Result<(RunResult, Vec<Registered>)> {
        let settings = CallSettings { read_only: true, cross_slot: false, is_out_of_memory: false };
        self.state.registering.replace(Some(Vec::new()));
        self.expose(true)?;
        // Run it without a coroutine, so that it cannot be suspended while the restricted globals are in
        // place.
        let ran = self.ran(self.with_host(host, settings, || self.runner.call(code)));
        let exposed = self.expose(false);
        let registered = self.state.registering.take().unwrap_or_default();
        exposed?;
        Ok((ran?, registered))
    }

    /// Switches the libraries' globals: a restricted set while one is `loading`, or else the full set.
    fn expose(&self, loading: bool) -> Result<()> {
        let Some(parts) = &self.loading else { return Ok(()) };
        let globals = if loading { &parts.load_globals } else { &parts.globals };
        parts.metatable.set_readonly(false);
        let result = parts.metatable.raw_set("__index", globals);
        parts.metatable.set_readonly(true);
        result
    }

    /// Ends a run. Returns the reason if it was stopped, even while its reply was built.
    pub fn finish(&self) -> Option<StopReason> {
        self.state.interrupter.end()
    }

    /// Takes the error text of the last run's first refusal.
    pub fn take_refusal(&self) -> Option<Vec<u8>> {
        self.state.interrupter.take_refusal()
    }

    pub fn used_bytes(&self) -> usize {
        self.lua.used_memory()
    }

    pub fn collect_garbage(&self) {
        // This can fail only for lack of memory, which the next allocation reports anyway.
        let _ = self.lua.gc_collect();
    }
}

/// Sets up the globals and libraries of a new Lua VM.
struct Builder<'a> {
    lua: &'a Lua,
    state: &'a Rc<RunState>,
    limits: &'a Limits,
    bridge: Table,
    libraries: Table,
    /// The table that becomes the global `redis`.
    api: Table,
    prelude: Table,
}

impl<'a> Builder<'a> {
    fn new(lua: &'a Lua, state: &'a Rc<RunState>, limits: &'a Limits) -> Result<Self> {
        let bridge = lua.create_table()?;
        let shared = Rc::clone(state);
        bridge.raw_set("explain", lua.create_function(move |lua, failed| explain(lua, &shared, failed))?)?;
        let shared = Rc::clone(state);
        let note_refusal = move |_: &Lua, text: String| {
            shared.interrupter.note_refusal(text);
            Ok(())
        };
        bridge.raw_set("note_refusal", lua.create_function(note_refusal)?)?;
        let shared = Rc::clone(state);
        bridge.raw_set("new_json", lua.create_function(move |lua, ()| api::new_json(lua, &shared))?)?;
        bridge.raw_set("find_plain", api::find_plain(lua)?)?;
        let libraries = api::libraries(lua, state)?;
        let api = lua.create_table()?;
        // The prelude needs `compile` to exist; a function VM later replaces it by one with the libraries'
        // environment.
        bridge.raw_set("compile", compile_function(lua, state, limits, None)?)?;
        let prelude = lua.load(PRELUDE).set_name("=prelude").into_function()?;
        let prelude = prelude.call((&bridge, &libraries))?;
        Ok(Self { lua, state, limits, bridge, libraries, api, prelude })
    }

    fn build(self, vm_kind: VmKind) -> Result<Vm> {
        let globals = self.lua.globals();
        self.install(&globals, vm_kind)?;
        self.refuse_unknown(&globals)?;
        protect(&globals)?;
        protect(&self.prelude.raw_get("metatable_of_strings")?)?;
        let (environment, loading) = match vm_kind {
            VmKind::Scripts => (globals, None),
            VmKind::Functions => {
                let (environment, loading) = self.loading(globals)?;
                (environment, Some(loading))
            }
        };
        Ok(Vm {
            runner: self.prelude.raw_get("run")?,
            lua: self.lua.clone(),
            state: Rc::clone(self.state),
            compiler: self.limits.compiler,
            memory_bytes: self.limits.memory_bytes,
            collector: Collector::new(self.limits.memory_bytes),
            environment,
            loading,
            spare_thread: Cell::default(),
        })
    }

    /// Replaces Luau's globals by those that Redis offers to scripts.
    fn install(&self, globals: &Table, vm_kind: VmKind) -> Result<()> {
        keep(globals, GLOBALS)?;
        for (library, names) in LIBRARIES {
            keep(&globals.raw_get(*library)?, names)?;
        }
        copy(&self.libraries.raw_get("math")?, &globals.raw_get("math")?)?;
        for library in ["bit", "cjson", "cmsgpack", "os", "struct"] {
            globals.raw_set(library, self.libraries.raw_get::<Table>(library)?)?;
        }
        copy(&self.prelude.raw_get("globals")?, globals)?;
        for library in ["coroutine", "string", "table"] {
            copy(&self.prelude.raw_get(library)?, &globals.raw_get(library)?)?;
        }
        for (library, alias, name) in ALIASES {
            let library: Table = globals.raw_get(library)?;
            library.raw_set(alias, library.raw_get::<Value>(name)?)?;
        }
        self.complete_api(vm_kind)?;
        globals.raw_set("redis", &self.api)?;
        globals.raw_set("server", self.server_library(&self.api)?)?;
        let metatable: Table = self.prelude.raw_get("metatable_of_libraries")?;
        globals.for_each(|_: Value, value: Value| {
            value.as_table().map_or(Ok(()), |library| library.set_metatable(Some(metatable.clone())))
        })?;
        globals.raw_set("_G", globals)?;
        globals.raw_set("_VERSION", "Lua 5.1")
    }

    fn server_library(&self, redis: &Table) -> Result<Table> {
        crate::api::server_library(self.lua, redis, &self.prelude.raw_get("server")?)
    }

    fn complete_api(&self, vm_kind: VmKind) -> Result<()> {
        copy(&self.libraries.raw_get("redis")?, &self.api)?;
        if vm_kind == VmKind::Functions {
            for name in ["breakpoint", "debug", "replicate_commands"] {
                self.api.raw_set(name, Value::Nil)?;
            }
        }
        API_CONSTANTS
            .iter()
            .chain(&LOG_CONSTANTS)
            .try_for_each(|(name, value)| self.api.raw_set(*name, *value))
    }

    /// Makes reading a missing field of `table` an error, as Redis does for undefined globals.
    fn refuse_unknown(&self, table: &Table) -> Result<()> {
        let metatable = self.lua.create_table()?;
        metatable.raw_set("__index", self.prelude.raw_get::<Function>("nonexistent")?)?;
        table.set_metatable(Some(metatable))
    }

    /// Builds the environment table of function libraries, and the restricted globals that they see while
    /// loading.
    fn loading(&self, globals: Table) -> Result<(Table, LibraryGlobals)> {
        let api: Table = self.libraries.raw_get("loading")?;
        api.raw_set("log", self.api.raw_get::<Function>("log")?)?;
        api.raw_set("REDIS_VERSION", self.api.raw_get::<Value>("REDIS_VERSION")?)?;
        LOG_CONSTANTS.iter().try_for_each(|(name, value)| api.raw_set(*name, *value))?;
        self.refuse_unknown(&api)?;
        let load_globals = self.lua.create_table()?;
        let server = self.server_library(&api)?;
        self.refuse_unknown(&server)?;
        load_globals.raw_set("server", server)?;
        load_globals.raw_set("redis", api)?;
        self.refuse_unknown(&load_globals)?;
        protect(&load_globals)?;
        let environment = self.lua.create_table()?;
        let metatable = self.lua.create_table()?;
        metatable.raw_set("__index", &globals)?;
        environment.set_metatable(Some(metatable.clone()))?;
        self.bridge
            .raw_set("compile", compile_function(self.lua, self.state, self.limits, Some(&environment))?)?;
        protect(&environment)?;
        Ok((environment, LibraryGlobals { metatable, globals, load_globals }))
    }
}

/// Builds the compiler behind `loadstring` and `load`, which returns a function, or nil and an error message.
fn compile_function(
    lua: &Lua,
    state: &Rc<RunState>,
    limits: &Limits,
    environment: Option<&Table>,
) -> Result<Function> {
    let state = Rc::clone(state);
    let environment = environment.cloned();
    let memory = limits.compiler;
    lua.create_function(move |lua, (code, name): (mlua::LuaString, Option<mlua::LuaString>)| {
        let name = name.as_ref().unwrap_or(&code).as_bytes();
        // The chunk name ends at a zero byte, as it does in C.
        let name: Vec<u8> = name.iter().copied().take(NAME_BYTES_MAX).take_while(|&byte| byte != 0).collect();
        let name = String::from_utf8_lossy(&name);
        let code = code.as_bytes();
        state.interrupter.charge_bytes(code.len());
        let compiled = compile::function(lua, &code, &name, environment.as_ref(), memory);
        if let Err(error @ (CompileError::NoMemory | CompileError::Luau(mlua::Error::MemoryError(_)))) =
            &compiled
        {
            state.interrupter.note_lack_of_memory(error);
        }
        Ok(match compiled {
            Ok(function) => (Value::Function(function), Value::Nil),
            Err(error) => (Value::Nil, Value::String(lua.create_string(error.to_string())?)),
        })
    })
}

/// The arguments of `explain`: an error value, the script's source position, and the failed function's name.
type Failed = (Value, Option<mlua::LuaString>, Option<mlua::LuaString>);

/// Converts an error value to what a script should see: a message in Lua 5.1's wording. Other values are
/// unchanged. A lack of memory is noted as a refusal.
fn explain(lua: &Lua, state: &RunState, (failure, here, name): Failed) -> Result<Value> {
    note_lack_of_memory(state, &failure);
    let known = |text: Option<mlua::LuaString>| text.map(|text| text.to_string_lossy()).unwrap_or_default();
    let here = known(here);
    let name = known(name);
    let words = match &failure {
        Value::Error(error) => Some(dialect::message(error)),
        Value::String(text) => text.to_str().ok().and_then(|text| dialect::translate(&text, &here, &name)),
        _ => None,
    };
    match words {
        Some(words) => lua.create_string(words).map(Value::String),
        None => Ok(failure),
    }
}

/// Notes a refusal if `failure` is the error of the VM's memory limit.
fn note_lack_of_memory(state: &RunState, failure: &Value) {
    let lacks_memory = match failure {
        Value::Error(error) => dialect::message(error) == dialect::NO_MEMORY,
        Value::String(text) => *text.as_bytes() == *dialect::NO_MEMORY.as_bytes(),
        _ => false,
    };
    if lacks_memory {
        state.interrupter.note_lack_of_memory(dialect::NO_MEMORY);
    }
}

/// Removes all fields of `table` except those in `names`.
fn keep(table: &Table, names: &[&str]) -> Result<()> {
    let mut others = Vec::new();
    table.for_each(|key: Value, _: Value| {
        let known =
            key.as_string().is_some_and(|key| names.iter().any(|name| key.as_bytes() == name.as_bytes()));
        if !known {
            others.push(key);
        }
        Ok(())
    })?;
    others.into_iter().try_for_each(|key| table.raw_set(key, Value::Nil))
}

fn copy(from: &Table, to: &Table) -> Result<()> {
    from.for_each(|key: Value, value: Value| to.raw_set(key, value))
}

/// Makes a table read-only, with all tables and metatables that are reachable from it.
fn protect(table: &Table) -> Result<()> {
    if table.is_readonly() {
        return Ok(());
    }
    table.set_readonly(true);
    table.for_each(|_: Value, value: Value| value.as_table().map_or(Ok(()), protect))?;
    table.metatable().as_ref().map_or(Ok(()), protect)
}
