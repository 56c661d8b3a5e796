//! The interfaces through which a script calls the server.

use commands::{CommandError, Spec};
use resp::{Protocol, Reply};

/// The server that executes a running script's commands.
pub trait Host {
    /// Executes a command and returns its reply. A refused or failed command returns [`Reply::Error`] and has
    /// no effects; the effects of earlier commands stay.
    fn call(&mut self, argv: &[&[u8]], call: Call) -> Reply;

    /// Executes a command like [`call`](Self::call), or returns `None` without any effect. The script is then suspended,
    /// and repeats the call when it is resumed.
    fn call_or_wait(&mut self, argv: &[&[u8]], call: Call) -> Option<Reply> {
        Some(self.call(argv, call))
    }

    /// Takes the error text of the last call if it was a [refusal](CommandError::is_refusal).
    fn take_refusal(&mut self) -> Option<Vec<u8>> {
        None
    }

    /// Returns true if the run has written or published, so that it would be left half done by a refusal.
    fn has_effects(&self) -> bool {
        false
    }

    /// Returns whether the script's user may run the command, or `None` if there is no such command.
    fn may_call(&mut self, argv: &[&[u8]]) -> Option<bool>;

    fn log(&mut self, level: LogLevel, text: &[u8]);
}

/// The ACL permissions of the user on whose behalf a script runs.
pub trait Rights {
    /// Checks that the user may run the command, or returns the error text; `args` exclude the command's
    /// name.
    fn check(&self, db: u8, spec: &Spec, args: &[&[u8]]) -> Result<(), Vec<u8>>;

    /// Checks that the server can execute the command now, whoever the user is.
    fn check_available(&self, spec: &Spec) -> Result<(), CommandError> {
        let _ = spec;
        Ok(())
    }

    /// Reports that the script called a command that `check` denied, so that it can be logged. Returns true if the user lacks a
    /// permission.
    fn refused(&self, db: u8, spec: &Spec, args: &[&[u8]]) -> bool {
        let _ = (db, spec, args);
        false
    }
}

/// The restrictions that apply to all commands of one script run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CallSettings {
    pub read_only: bool,
    pub cross_slot: bool,
    /// True if `maxmemory` refuses the script's first write.
    pub is_out_of_memory: bool,
}

/// The options under which one command of a script is executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Call {
    /// The RESP version that the script chose with `redis.setresp`, which may differ from its client's.
    pub protocol: Protocol,
    /// True if write commands must be refused.
    pub read_only: bool,
    /// True if the script may access keys of several slots.
    pub cross_slot: bool,
    /// True if commands that may store more must be refused, unless the script has written already.
    pub is_out_of_memory: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogLevel {
    Debug,
    Verbose,
    Notice,
    Warning,
}

impl LogLevel {
    pub(crate) fn of(number: f64) -> Option<Self> {
        match number as i64 {
            0 => Some(Self::Debug),
            1 => Some(Self::Verbose),
            2 => Some(Self::Notice),
            3 => Some(Self::Warning),
            _ => None,
        }
    }
}
