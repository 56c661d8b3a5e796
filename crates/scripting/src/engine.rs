//! The scripting engine: compiles and runs scripts and functions.

use std::collections::HashMap;
use std::rc::Rc;

use datatypes::number::parse_i64;
use mlua::{Function, Value};
use resp::Reply;

use crate::cache::{Cache, Script};
use crate::error::{ScriptError, Stopped, flatten};
use crate::flags::ScriptFlags;
use crate::host::{Call, CallSettings, Host, LogLevel};
use crate::interrupt::Supervisor;
use crate::library::{FunctionInfo, Library};
use crate::library_error::LibraryError;
use crate::to_reply::{field, text};
use crate::vm::{Coroutine, Limits, RunResult, Vm, VmKind};
use crate::{sha1_hex, shebang};

/// The arguments of a command, as byte strings.
type Argv<'a> = &'a [&'a [u8]];

/// The parameters of one script or function call.
#[derive(Clone)]
pub struct Request<'a> {
    pub keys: Argv<'a>,
    pub args: Argv<'a>,
    /// True if the call is read-only: EVAL_RO, EVALSHA_RO or FCALL_RO.
    pub read_only: bool,
    /// True if the client uses cluster mode, in which scripts that declare `no-cluster` are refused.
    pub cluster: bool,
    /// True if the stored data exceeds `maxmemory`, and no key can be evicted.
    pub is_out_of_memory: bool,
    /// The initial seed of `math.random`.
    pub seed: u64,
    pub supervisor: Rc<dyn Supervisor>,
}

impl<'a> Request<'a> {
    /// Splits `numkeys [key ...] [arg ...]` of EVAL or FCALL into the keys and the arguments.
    pub fn split(words: Argv<'a>) -> Result<(Argv<'a>, Argv<'a>), ScriptError> {
        let (count, rest) = words.split_first().ok_or(ScriptError::NotInteger)?;
        let count = parse_i64(count).ok_or(ScriptError::NotInteger)?;
        if count > rest.len() as i64 {
            return Err(ScriptError::TooManyKeys);
        }
        let count = usize::try_from(count).map_err(|_| ScriptError::NegativeKeys)?;
        Ok(rest.split_at(count))
    }
}

/// A script or function call in progress. It must be resumed on the engine that started it.
pub struct Run {
    coroutine: Coroutine,
    vm_kind: VmKind,
    /// The script's SHA1 digest, or the function's name.
    name: String,
}

impl Run {
    /// Returns the script's SHA1 digest, or the function's name.
    pub fn name(&self) -> &str {
        &self.name
    }
}

/// Runs scripts and functions on one thread. The caller must finish one run before it starts another.
pub struct Engine {
    limits: Limits,
    scripts: Vm,
    cache: Cache,
    /// The Lua VM for functions, created when the first function is needed.
    functions: Option<Vm>,
    /// The libraries that are loaded into the VM for functions, by name.
    compiled: HashMap<Vec<u8>, Compiled>,
}

/// The compiled functions of one library.
struct Compiled {
    /// The SHA1 digest of the library's code, to detect that it was replaced.
    digest: String,
    functions: HashMap<Vec<u8>, Function>,
}

impl Engine {
    pub fn new(limits: Limits) -> Result<Self, ScriptError> {
        Ok(Self {
            scripts: Vm::new(VmKind::Scripts, &limits)?,
            cache: Cache::new(limits.scripts_max),
            functions: None,
            compiled: HashMap::new(),
            limits,
        })
    }

    /// Compiles a script into the cache, and returns its SHA1 digest.
    pub fn load(&mut self, body: &[u8]) -> Result<String, ScriptError> {
        let digest = sha1_hex(body);
        if !self.cache.contains(&digest) {
            let script = self.compile(body)?;
            self.cache.insert(digest.clone(), script);
        }
        Ok(digest)
    }

    /// Returns true if the script with this lower-case digest is in the cache.
    pub fn is_cached(&self, digest: &str) -> bool {
        self.cache.contains(digest)
    }

    /// Returns the number of cached scripts.
    pub fn scripts(&self) -> usize {
        self.cache.len()
    }

    /// Removes all scripts from the cache and frees their memory.
    pub fn flush_scripts(&mut self) {
        self.cache.clear();
        self.scripts.collect_garbage();
    }

    /// Compiles and caches a script, and runs it to completion.
    pub fn eval(
        &mut self,
        host: &mut dyn Host,
        body: &[u8],
        request: &Request<'_>,
    ) -> Result<Reply, ScriptError> {
        let run = self.begin(body, request)?;
        self.finish(run, host)
    }

    /// Runs a cached script to completion. The digest may be in either letter case.
    pub fn eval_sha(
        &mut self,
        host: &mut dyn Host,
        digest: &[u8],
        request: &Request<'_>,
    ) -> Result<Reply, ScriptError> {
        let run = self.begin_cached(digest, request)?;
        self.finish(run, host)
    }

    fn finish(&mut self, mut run: Run, host: &mut dyn Host) -> Result<Reply, ScriptError> {
        loop {
            if let Some(result) = self.resume(&mut run, host) {
                return result;
            }
        }
    }

    /// Compiles and caches a script, and prepares a run of it.
    pub fn begin(&mut self, body: &[u8], request: &Request<'_>) -> Result<Run, ScriptError> {
        let digest = self.load(body)?;
        self.begin_script(digest, request)
    }

    /// Prepares a run of a cached script. The digest may be in either letter case.
    pub fn begin_cached(&mut self, digest: &[u8], request: &Request<'_>) -> Result<Run, ScriptError> {
        let digest = std::str::from_utf8(digest).map_err(|_| ScriptError::NoScript)?;
        self.begin_script(digest.to_ascii_lowercase(), request)
    }

    fn begin_script(&mut self, digest: String, request: &Request<'_>) -> Result<Run, ScriptError> {
        let script = self.cache.get(&digest).ok_or(ScriptError::NoScript)?;
        let settings = settings(script.flags, request)?;
        self.scripts.start(request.seed, Rc::clone(&request.supervisor), self.limits.steps_max);
        let coroutine = self.scripts.begin(settings, &script.function, request.keys, request.args)?;
        Ok(Run { coroutine, vm_kind: VmKind::Scripts, name: digest })
    }

    /// Runs the next time slice of a run. Returns its result, or `None` if it was suspended
    /// ([`Supervisor::slice_is_over`]).
    pub fn resume(&mut self, run: &mut Run, host: &mut dyn Host) -> Option<Result<Reply, ScriptError>> {
        match run.vm_kind {
            VmKind::Scripts => self.resume_script(run, host),
            VmKind::Functions => self.resume_function(run, host),
        }
        .transpose()
    }

    fn resume_script(&mut self, run: &mut Run, host: &mut dyn Host) -> Result<Option<Reply>, ScriptError> {
        let ran = self.scripts.resume(&mut run.coroutine, host, self.limits.reply_bytes_max).transpose();
        let Some(ran) = ran else { return Ok(None) };
        let reply = reply(&self.scripts, host, ran, &run.name);
        self.reclaim_script_memory();
        reply.map(Some)
    }

    fn resume_function(&mut self, run: &mut Run, host: &mut dyn Host) -> Result<Option<Reply>, ScriptError> {
        let bytes_max = self.limits.reply_bytes_max;
        let vm = self.function_vm()?;
        let Some(ran) = vm.resume(&mut run.coroutine, host, bytes_max).transpose() else { return Ok(None) };
        let reply = reply(vm, host, ran, &run.name);
        self.reclaim_function_memory();
        reply.map(Some)
    }

    fn compile(&mut self, body: &[u8]) -> Result<Script, ScriptError> {
        let (flags, code) = shebang::of_script(body)?;
        self.reclaim_script_memory();
        let compiled = self.scripts.compile(code, "user_script");
        let function = compiled.map_err(|error| ScriptError::Compile(error.to_string().into_bytes()))?;
        Ok(Script { function, flags })
    }

    /// Collects garbage when the script VM uses over half its memory limit, and empties the script cache if
    /// that is not enough.
    fn reclaim_script_memory(&mut self) {
        let threshold = self.limits.memory_bytes / 2;
        if self.scripts.used_bytes() > threshold {
            self.scripts.collect_garbage();
            if self.scripts.used_bytes() > threshold {
                self.flush_scripts();
            }
        }
    }

    /// Runs a library's code to find out which functions it registers. The code cannot call commands.
    pub fn read_library(
        &mut self,
        body: &[u8],
        supervisor: Rc<dyn Supervisor>,
    ) -> Result<Library, LibraryError> {
        let (name, code) = shebang::of_library(body)?;
        self.reclaim_function_memory();
        let (functions, compiled) = self.run_library(body, code, supervisor)?;
        self.compiled.insert(name.clone(), compiled);
        Ok(Library::new(name.into(), bytes::Bytes::copy_from_slice(body), functions))
    }

    fn run_library(
        &mut self,
        body: &[u8],
        code: &[u8],
        supervisor: Rc<dyn Supervisor>,
    ) -> Result<(Vec<FunctionInfo>, Compiled), LibraryError> {
        let steps_max = self.limits.steps_max;
        let vm = self.function_vm()?;
        let compiled = vm.compile(code, "user_function");
        let code = compiled.map_err(|error| LibraryError::Compile(error.to_string().into_bytes()))?;
        vm.start(0, supervisor, steps_max);
        let (ran, registered) = vm.register(&mut NoHost, code)?;
        if vm.finish().is_some() {
            return Err(LibraryError::Register(b"ERR FUNCTION LOAD timeout".to_vec()));
        }
        if let Err(failure) = ran {
            return Err(LibraryError::Register(failure_text(&failure)));
        }
        if registered.is_empty() {
            return Err(LibraryError::NoFunctions);
        }
        let mut functions = Vec::new();
        let mut compiled = Compiled { digest: sha1_hex(body), functions: HashMap::new() };
        for function in registered {
            compiled.functions.insert(function.name.clone(), function.function);
            functions.push(FunctionInfo {
                name: function.name.into(),
                description: function.description.map(Into::into),
                flags: function.flags,
            });
        }
        Ok((functions, compiled))
    }

    fn function_vm(&mut self) -> Result<&Vm, mlua::Error> {
        if self.functions.is_none() {
            self.functions = Some(Vm::new(VmKind::Functions, &self.limits)?);
        }
        Ok(self.functions.as_ref().expect("made above"))
    }

    /// Runs a function of the given library to completion.
    pub fn call_library(
        &mut self,
        library: &Library,
        host: &mut dyn Host,
        name: &[u8],
        request: &Request<'_>,
    ) -> Result<Reply, ScriptError> {
        let run = self.begin_call(library, name, request)?;
        self.finish(run, host)
    }

    /// Prepares a run of a function of the given library.
    pub fn begin_call(
        &mut self,
        library: &Library,
        name: &[u8],
        request: &Request<'_>,
    ) -> Result<Run, ScriptError> {
        let info = library.function(name).ok_or(ScriptError::NoFunction)?;
        let settings = settings(Some(info.flags), request)?;
        let function = self.compiled_function(library, name, request)?;
        let steps_max = self.limits.steps_max;
        let vm = self.function_vm()?;
        vm.start(request.seed, Rc::clone(&request.supervisor), steps_max);
        let coroutine = vm.begin(settings, &function, request.keys, request.args)?;
        let name = String::from_utf8_lossy(name).into_owned();
        Ok(Run { coroutine, vm_kind: VmKind::Functions, name })
    }

    /// Collects garbage when the function VM uses over half its memory limit, and drops the compiled
    /// libraries if that is not enough.
    fn reclaim_function_memory(&mut self) {
        let threshold = self.limits.memory_bytes / 2;
        let Some(vm) = self.functions.as_ref().filter(|vm| vm.used_bytes() > threshold) else {
            return;
        };
        vm.collect_garbage();
        if vm.used_bytes() > threshold {
            self.drop_function_vm();
        }
    }

    /// Returns a library's compiled function, first loading the library if this engine lacks it or has an
    /// older version.
    fn compiled_function(
        &mut self,
        library: &Library,
        name: &[u8],
        request: &Request<'_>,
    ) -> Result<Function, ScriptError> {
        let is_other = |compiled: &Compiled| compiled.digest != library.digest;
        if self.compiled.get(&library.name[..]).is_none_or(is_other) {
            self.read_library(&library.code, Rc::clone(&request.supervisor))
                .map_err(|error| ScriptError::Vm(error.to_string()))?;
        }
        let compiled = self.compiled.get(&library.name[..]);
        compiled.and_then(|compiled| compiled.functions.get(name)).cloned().ok_or(ScriptError::NoFunction)
    }

    /// Drops the function VM with all compiled libraries. They are compiled again when they are next called.
    fn drop_function_vm(&mut self) {
        self.compiled.clear();
        self.functions = None;
    }
}

/// Checks a script's flags against the request, and returns the restrictions on its commands. A script
/// without flags gets Redis's legacy rules.
fn settings(flags: Option<ScriptFlags>, request: &Request<'_>) -> Result<CallSettings, ScriptError> {
    let Some(flags) = flags else {
        let Request { read_only, is_out_of_memory, .. } = *request;
        return Ok(CallSettings { read_only, cross_slot: true, is_out_of_memory });
    };
    if flags.has(ScriptFlags::NO_CLUSTER) && request.cluster {
        return Err(ScriptError::NoCluster);
    }
    let reads = flags.has(ScriptFlags::NO_WRITES);
    if request.read_only && !reads {
        return Err(ScriptError::MayWrite);
    }
    if request.is_out_of_memory && !reads && !flags.has(ScriptFlags::ALLOW_OOM) {
        return Err(ScriptError::OverMaxmemory);
    }
    let cross_slot = flags.has(ScriptFlags::ALLOW_CROSS_SLOT);
    Ok(CallSettings { read_only: reads, cross_slot, is_out_of_memory: false })
}

/// Ends a run and returns its reply, or the error for which its effects must be rolled back.
fn reply(vm: &Vm, host: &dyn Host, ran: mlua::Result<RunResult>, name: &str) -> Result<Reply, ScriptError> {
    let stopped = vm.finish();
    let result = ran?;
    let place = result.as_ref().err().and_then(place);
    if let Some(why) = stopped {
        return Err(ScriptError::Stopped(Stopped { why, name: name.to_owned(), place }));
    }
    let located = |mut line: Vec<u8>| {
        if let Some(place) = &place {
            line.extend_from_slice(format!(" script: {name}, on {place}.").as_bytes());
        }
        flatten(&mut line);
        line
    };
    if let Some(refusal) = vm.take_refusal().filter(|_| host.has_effects()) {
        return Err(ScriptError::Refused(located(refusal)));
    }
    Ok(result.unwrap_or_else(|failure| Reply::Error(located(failure_text(&failure)).into())))
}

/// Returns the text of a Lua error value as a Redis error, beginning with the error code.
fn failure_text(failure: &Value) -> Vec<u8> {
    let message = match failure {
        Value::Table(table) => text(&field(table, "err")),
        other => text(other).map(|text| [b"ERR ", &text[..]].concat()),
    };
    message.unwrap_or_else(|| b"ERR unknown error".to_vec())
}

/// Returns the `source:line` position stored in a Lua error table.
fn place(failure: &Value) -> Option<String> {
    let table = failure.as_table()?;
    let source = text(&field(table, "source"))?;
    let line = text(&field(table, "line"))?;
    Some(format!("{}:{}", String::from_utf8_lossy(&source), String::from_utf8_lossy(&line)))
}

/// The host used while a library is loaded, which refuses every command.
struct NoHost;

impl Host for NoHost {
    fn call(&mut self, _: &[&[u8]], _: Call) -> Reply {
        Reply::error("ERR redis.call can not be called while a library is loaded")
    }

    fn may_call(&mut self, _: &[&[u8]]) -> Option<bool> {
        None
    }

    fn log(&mut self, _: LogLevel, _: &[u8]) {}
}
