//! The scripting commands: each one either starts a script, or reads or changes the stored scripts and
//! libraries.

use std::rc::Rc;

use commands::{CommandError, Cx, ScriptCommand, Spec, flags::flag, functions};
use datatypes::kv::StoreError;
use resp::Reply;
use scripting::{Engine, Libraries, LibraryError, Request, ScriptContext, ScriptError};
use topology::{Slot, slot_of};

use super::{
    ActiveScript, Scripts, SideEffects, cache,
    deadline::Deadline,
    engines::{self, Lua, with_engine},
    libraries,
};
use crate::group::view::View;

/// The length of a script's SHA-1 digest in hexadecimal digits.
const DIGEST_BYTES: usize = 40;

/// The error with which a scripting command fails. All its writes are rolled back.
pub(super) enum Failure {
    Script(ScriptError),
    Library(LibraryError),
    Command(CommandError),
}

impl Failure {
    /// Returns true if the server is the cause, and not a mistake in the command.
    pub(super) fn is_refusal(&self) -> bool {
        match self {
            Self::Script(error) => matches!(error, ScriptError::Vm(_)),
            Self::Library(_) => false,
            Self::Command(error) => error.is_refusal(),
        }
    }
}

impl From<ScriptError> for Failure {
    fn from(error: ScriptError) -> Self {
        Self::Script(error)
    }
}

impl From<LibraryError> for Failure {
    fn from(error: LibraryError) -> Self {
        Self::Library(error)
    }
}

impl From<CommandError> for Failure {
    fn from(error: CommandError) -> Self {
        Self::Command(error)
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        Self::Script(ScriptError::Vm(error.to_string()))
    }
}

impl From<Failure> for Reply {
    fn from(failed: Failure) -> Self {
        match failed {
            Failure::Script(error) => error.into(),
            Failure::Library(error) => error.into(),
            Failure::Command(error) => error.into(),
        }
    }
}

/// A scripting command with its arguments and settings.
pub(super) struct ScriptRequest<'a> {
    pub spec: &'a Spec,
    pub args: &'a [&'a [u8]],
    pub cx: Cx,
    pub deadline: Rc<Deadline>,
    /// True if EVAL stores its script for later EVALSHA.
    pub stores_script: bool,
    /// True if the script may use keys from different slots of this group.
    pub any_slots: bool,
    pub in_transaction: bool,
    pub is_out_of_memory: bool,
}

impl ScriptRequest<'_> {
    /// Starts the script of EVAL, EVALSHA or FCALL. Returns `None` for a command that runs no script.
    pub(super) fn begin(
        &self,
        what: ScriptCommand,
        scripts: &mut Scripts,
        view: &mut View<'_>,
    ) -> Option<Result<ActiveScript, Failure>> {
        let Scripts { digests, recent, libraries, .. } = scripts;
        Some(match what {
            ScriptCommand::Eval => self.eval(recent.of(self.args[0]), digests, view),
            ScriptCommand::EvalSha => self.eval_sha(digests, view),
            ScriptCommand::Call => {
                let libraries = libraries.of(view).map_err(Failure::from);
                libraries.and_then(|libraries| self.call_function(libraries))
            }
            _ => return None,
        })
    }

    /// Executes a scripting command that runs no script, such as SCRIPT LOAD or FUNCTION LIST.
    pub(super) fn execute(
        &self,
        what: ScriptCommand,
        scripts: &mut Scripts,
        view: &mut View<'_>,
    ) -> Result<Reply, Failure> {
        let Scripts { digests, libraries, .. } = scripts;
        match what {
            ScriptCommand::Store => {
                let digest = with_engine(|engine| engine.load(self.args[0]))?;
                digests.load(view, &digest, self.args[0])?;
                Ok(Reply::bulk(digest))
            }
            ScriptCommand::Exists => {
                let found = self.args.iter().map(|digest| cache::script(view, digest));
                let found = found.map(|script| script.map(|body| body.map_or(Reply::Null, Reply::Bulk)));
                Ok(Reply::Array(found.collect::<Result<_, _>>()?))
            }
            ScriptCommand::Flush => {
                digests.drop_all(view);
                with_engine(|engine| {
                    engine.flush_scripts();
                    Ok::<_, ScriptError>(())
                })?;
                Ok(Reply::OK)
            }
            ScriptCommand::ListLibraries => Ok(libraries::list(libraries.of(view)?, self.args)?),
            ScriptCommand::DumpLibraries => Ok(Reply::Bulk(libraries.of(view)?.dump())),
            ScriptCommand::LibraryStats => Ok(functions::stats(Reply::Null, libraries.of(view)?.engines())),
            ScriptCommand::ReadLibrary => {
                Ok(libraries::read_one(libraries.of(view)?, self.args, self.deadline.clone())?)
            }
            ScriptCommand::ReadLibraries => Ok(libraries::read_payload(self.args[0], self.deadline.clone())?),
            // A kill command gets here only when no script is running; otherwise the evaluator answers it
            // earlier.
            _ => Err(CommandError::NotBusy.into()),
        }
    }

    fn eval(
        &self,
        digest: String,
        digests: &mut cache::StoredDigests,
        view: &mut View<'_>,
    ) -> Result<ActiveScript, Failure> {
        let body = self.args[0];
        let request = self.request(Request::split(&self.args[1..])?);
        if self.stores_script {
            digests.store(view, &digest, body)?;
        }
        match self.begin_script(&digest, body, &request) {
            Ok(active) => Ok(ActiveScript { stored: Some(digest), ..active }),
            Err(failed) => {
                digests.forget(&digest);
                Err(failed)
            }
        }
    }

    fn eval_sha(&self, digests: &cache::StoredDigests, view: &mut View<'_>) -> Result<ActiveScript, Failure> {
        // Reject a digest of the wrong length before validating the number of keys.
        if self.args[0].len() != DIGEST_BYTES {
            return Err(ScriptError::NoScript.into());
        }
        let request = self.request(Request::split(&self.args[1..])?);
        let digest = String::from_utf8_lossy(self.args[0]).to_ascii_lowercase();
        let is_compiled = || with_engine(|engine| Ok::<_, ScriptError>(engine.is_cached(&digest)));
        if digests.contains(&digest) && is_compiled()? {
            return self.begin_run(|engine| engine.begin_cached(digest.as_bytes(), &request));
        }
        let body = cache::script(view, digest.as_bytes())?.ok_or(ScriptError::NoScript)?;
        self.begin_script(&digest, &body, &request)
    }

    fn begin_script(
        &self,
        digest: &str,
        body: &[u8],
        request: &Request<'_>,
    ) -> Result<ActiveScript, Failure> {
        self.begin_run(|engine| match engine.begin_cached(digest.as_bytes(), request) {
            Err(ScriptError::NoScript) => engine.begin(body, request),
            begun => begun,
        })
    }

    fn call_function(&self, libraries: &Libraries) -> Result<ActiveScript, Failure> {
        let (library, info) = libraries.function(self.args[0]).ok_or(ScriptError::NoFunction)?;
        let words = Request::split(&self.args[1..]).map_err(|error| match error {
            ScriptError::NotInteger => ScriptError::BadKeys,
            error => error,
        })?;
        let request = self.request(words);
        let active = self.begin_run(|engine| engine.begin_call(library, &info.name, &request))?;
        Ok(ActiveScript { is_function: true, ..active })
    }

    fn request<'r>(&self, (keys, args): (&'r [&'r [u8]], &'r [&'r [u8]])) -> Request<'r> {
        Request {
            keys,
            args,
            read_only: self.spec.flags.has(flag::READONLY),
            cluster: true,
            is_out_of_memory: self.is_out_of_memory,
            seed: self.cx.seed,
            supervisor: self.deadline.clone(),
        }
    }

    /// Returns the slot of the script's first declared key.
    fn slot(&self) -> Result<Option<Slot>, CommandError> {
        if !self.any_slots {
            return self.spec.slot(self.args);
        }
        Ok(self.spec.key_positions(self.args).next().map(|at| slot_of(self.args[at])))
    }

    fn begin_run(
        &self,
        begin: impl FnOnce(&mut Engine) -> Result<scripting::Run, ScriptError>,
    ) -> Result<ActiveScript, Failure> {
        let context = ScriptContext::new(self.cx, self.slot()?).in_transaction(self.in_transaction);
        let mut engine = engines::take()?;
        let run = match begin(&mut engine) {
            Ok(run) => run,
            Err(error) => {
                engines::put_back(engine);
                return Err(error.into());
            }
        };
        let lua = Lua { engine, run, deadline: self.deadline.clone() };
        let side_effects = SideEffects::default();
        let (stored, words, is_function, time_offset) = Default::default();
        Ok(ActiveScript { lua, context, stored, side_effects, words, is_function, time_offset })
    }
}
