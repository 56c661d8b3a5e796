//! A minimal server for script tests: an in-memory store, an engine and libraries.

use std::rc::Rc;

use commands::{Args, Cx, Handler, Reach, resolve};
use datatypes::EncodingLimits;
use datatypes::mem::MemKv;
use resp::{Protocol, Reply};
use scripting::{
    Engine, Libraries, LibraryError, Limits, LogLevel, Request, ScriptError, Supervisor, TableHost,
};

pub struct MemoryServer {
    pub kv: MemKv,
    pub cx: Cx,
    pub engine: Engine,
    pub libraries: Libraries,
    pub log: Vec<String>,
    pub supervisor: Rc<dyn Supervisor>,
}

/// A supervisor that never stops a script.
pub struct NeverStop;

impl Supervisor for NeverStop {
    fn keep_going(&self) -> bool {
        true
    }
}

impl Default for MemoryServer {
    fn default() -> Self {
        Self::with(Limits::default())
    }
}

impl MemoryServer {
    pub fn with(limits: Limits) -> Self {
        let cx = Cx {
            now_ms: 1_700_000_000_000,
            ttl_margin_ms: 0,
            spool: None,
            has_read_time: false,
            databases: 16,
            db: 0,
            seed: 1,
            protocol: Protocol::Resp2,
            in_script: false,
            reach: Reach::Slot,
            limits: EncodingLimits::default(),
        };
        Self {
            kv: MemKv::default(),
            cx,
            engine: Engine::new(limits).unwrap(),
            libraries: Libraries::default(),
            log: Vec::new(),
            supervisor: Rc::new(NeverStop),
        }
    }

    /// Executes a command and returns its reply as a RESP2 client parses it. Failures are rolled back, except
    /// a script's own errors.
    pub fn run(&mut self, argv: &[&[u8]]) -> Reply {
        let mut encoded = Vec::new();
        resp::encode(&self.reply(argv), Protocol::Resp2, &mut encoded);
        resp::parse(&encoded.into(), Protocol::Resp2).unwrap().unwrap().0
    }

    /// Executes a command and returns its reply without encoding it.
    pub fn reply(&mut self, argv: &[&[u8]]) -> Reply {
        let name = String::from_utf8_lossy(argv[0]).to_ascii_lowercase();
        match name.as_str() {
            "eval" | "eval_ro" | "evalsha" | "evalsha_ro" | "fcall" | "fcall_ro" => {
                self.script(&name, &argv[1..]).unwrap_or_else(Reply::from)
            }
            "script" => self.scripts(&argv[1..]).unwrap_or_else(Reply::from),
            "function" => self.functions(&argv[1..]).unwrap_or_else(Reply::from),
            _ => self.command(argv),
        }
    }

    /// Executes EVAL with `script`, followed by `words` (numkeys, keys and arguments).
    pub fn eval(&mut self, script: &str, words: &[&str]) -> Reply {
        let mut argv: Vec<&[u8]> = vec![b"EVAL", script.as_bytes()];
        argv.extend(words.iter().map(|word| word.as_bytes()));
        self.run(&argv)
    }

    fn command(&mut self, argv: &[&[u8]]) -> Reply {
        let spec = match resolve(argv) {
            Ok(spec) => spec,
            Err(error) => return error.into(),
        };
        let (args, cx) = (Args::new(&argv[1..]), self.cx);
        let result = match spec.handler() {
            Some(Handler::Read(read)) => read(&mut self.kv, &args, &cx),
            Some(Handler::Write(write)) => self.kv.transact(|kv| write(kv, &args, &cx)),
            None => Ok(Reply::Simple("left to the proxy")),
        };
        result.unwrap_or_else(Reply::from)
    }

    fn script(&mut self, name: &str, args: &[&[u8]]) -> Result<Reply, ScriptError> {
        let is_function = name.starts_with("fcall");
        if is_function && self.libraries.function(args[0]).is_none() {
            return Err(ScriptError::NoFunction);
        }
        let (keys, rest) = Request::split(&args[1..]).map_err(|error| match error {
            ScriptError::NotInteger if is_function => ScriptError::BadKeys,
            error => error,
        })?;
        self.cx.seed += 1;
        let request = Request {
            keys,
            args: rest,
            read_only: name.ends_with("_ro"),
            cluster: false,
            is_out_of_memory: false,
            seed: self.cx.seed,
            supervisor: Rc::clone(&self.supervisor),
        };
        let Self { kv, cx, engine, libraries, log, .. } = self;
        let slot = keys.first().map(|key| datatypes::slot_of(key));
        let mut note = |_: LogLevel, text: &[u8]| log.push(String::from_utf8_lossy(text).into_owned());
        kv.transact(|kv| {
            let mut host = TableHost::new(kv, *cx, slot, &|_| true, &mut note).across_slots(true);
            match name {
                "eval" | "eval_ro" => engine.eval(&mut host, args[0], &request),
                "evalsha" | "evalsha_ro" => engine.eval_sha(&mut host, args[0], &request),
                _ => libraries.function(args[0]).ok_or(scripting::ScriptError::NoFunction).and_then(
                    |(library, info)| engine.call_library(library, &mut host, &info.name, &request),
                ),
            }
        })
    }

    fn scripts(&mut self, args: &[&[u8]]) -> Result<Reply, ScriptError> {
        Ok(match args[0].to_ascii_lowercase().as_slice() {
            b"load" => Reply::bulk(self.engine.load(args[1])?),
            b"exists" => {
                let is_cached = |digest: &&[u8]| self.engine.is_cached(&String::from_utf8_lossy(digest));
                Reply::Array(args[1..].iter().map(|digest| Reply::Int(is_cached(digest).into())).collect())
            }
            _ => {
                self.engine.flush_scripts();
                Reply::OK
            }
        })
    }

    fn functions(&mut self, args: &[&[u8]]) -> Result<Reply, LibraryError> {
        let supervisor = Rc::clone(&self.supervisor);
        let rest = &args[1..];
        let has = |word: &str| rest.iter().any(|arg| arg.eq_ignore_ascii_case(word.as_bytes()));
        Ok(match args[0].to_ascii_lowercase().as_slice() {
            b"load" => {
                let code = rest[rest.len() - 1];
                let replace = rest.len() > 1;
                Reply::Bulk(self.libraries.load(&mut self.engine, code, replace, supervisor)?)
            }
            b"dump" => Reply::Bulk(self.libraries.dump()),
            b"restore" => {
                self.libraries = Libraries::read(&mut self.engine, rest[0], &supervisor)?;
                Reply::OK
            }
            _ => {
                let named = rest.iter().position(|arg| arg.eq_ignore_ascii_case(b"LIBRARYNAME"));
                self.libraries.list(named.map(|at| rest[at + 1]), has("WITHCODE"))
            }
        })
    }
}
