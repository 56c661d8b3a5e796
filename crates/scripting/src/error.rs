//! Errors that prevent a script from starting or completing.

use std::borrow::Cow;

use resp::Reply;

/// An error after which a script must leave no effects. A script that raises a Lua error instead returns an
/// error reply and keeps its earlier writes, as in Redis.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", String::from_utf8_lossy(&self.text()))]
pub enum ScriptError {
    /// No script with this digest is cached.
    NoScript,
    NoFunction,
    InvalidShebang,
    InvalidEngine,
    /// The shebang names an engine other than Lua; holds that word.
    UnexpectedEngine(Vec<u8>),
    UnexpectedFlag(Vec<u8>),
    UnknownOption(Vec<u8>),
    /// The script does not compile; holds the compiler's message.
    Compile(Vec<u8>),
    NegativeKeys,
    TooManyKeys,
    /// FCALL's number of keys is not an integer.
    BadKeys,
    /// EVAL's number of keys is not an integer.
    NotInteger,
    /// The script declares `no-cluster` but was called in cluster mode.
    NoCluster,
    /// The script declares flags but not `allow-oom`, and the stored data exceeds `maxmemory`.
    OverMaxmemory,
    /// The script does not declare `no-writes` but was called by a read-only command.
    MayWrite,
    Stopped(Stopped),
    /// The script has effects, but the server refused one of its steps; holds the text of the error reply.
    Refused(Vec<u8>),
    /// The Lua VM itself failed, for example by running out of memory.
    Vm(String),
}

/// The details of a run that was killed or hit a limit. The caller must discard its writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stopped {
    pub why: StopReason,
    /// The script's SHA1 digest, or the function's name.
    pub name: String,
    /// The `source:line` at which the script was stopped, if known.
    pub place: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopReason {
    /// The script was killed: [`crate::Supervisor::keep_going`] returned false.
    Killed,
    /// The script exceeded [`crate::Limits::steps_max`] or the caller's time limit.
    Limit,
}

impl StopReason {
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Killed => "Script killed by user with SCRIPT KILL...",
            Self::Limit => "Script stopped: it ran for too long",
        }
    }
}

impl From<ScriptError> for Reply {
    fn from(error: ScriptError) -> Self {
        Reply::Error(error.text().into_owned().into())
    }
}

impl From<mlua::Error> for ScriptError {
    fn from(error: mlua::Error) -> Self {
        Self::Vm(crate::dialect::message(&error))
    }
}

impl ScriptError {
    /// Returns the text of the error reply, without the leading `-` and without line breaks.
    pub fn text(&self) -> Cow<'static, [u8]> {
        let text: &'static str = match self {
            Self::UnexpectedEngine(word) => {
                return quoting("ERR Unexpected engine in script shebang: ", word);
            }
            Self::UnexpectedFlag(flag) => return quoting("ERR Unexpected flag in script shebang: ", flag),
            Self::UnknownOption(word) => return quoting("ERR Unknown lua shebang option: ", word),
            Self::Compile(message) => {
                return quoting("ERR Error compiling script (new function): ", message);
            }
            Self::Stopped(stopped) => return quoting("ERR ", stopped.text().as_bytes()),
            Self::Refused(text) => return quoting("", text),
            Self::Vm(message) => return quoting("ERR ", message.as_bytes()),
            Self::NoScript => "NOSCRIPT No matching script. Please use EVAL.",
            Self::NoFunction => "ERR Function not found",
            Self::InvalidShebang => "ERR Invalid script shebang",
            Self::InvalidEngine => "ERR Invalid engine in script shebang",
            Self::NegativeKeys => "ERR Number of keys can't be negative",
            Self::TooManyKeys => "ERR Number of keys can't be greater than number of args",
            Self::BadKeys => "ERR Bad number of keys provided",
            Self::NotInteger => "ERR value is not an integer or out of range",
            Self::NoCluster => "ERR Can not run script on cluster, 'no-cluster' flag is set.",
            Self::OverMaxmemory => {
                "OOM allow-oom flag is not set on the script, can not run it when used memory > 'maxmemory'"
            }
            Self::MayWrite => "ERR Can not execute a script with write flag using *_ro command.",
        };
        Cow::Borrowed(text.as_bytes())
    }
}

impl Stopped {
    fn text(&self) -> String {
        match &self.place {
            Some(place) => format!("{} script: {}, on {place}.", self.why.text(), self.name),
            None => format!("{} script: {}", self.why.text(), self.name),
        }
    }
}

/// Concatenates a fixed text and a quoted value into one line, replacing line breaks by spaces.
pub(crate) fn quoting(text: &str, quoted: &[u8]) -> Cow<'static, [u8]> {
    let mut line = [text.as_bytes(), quoted].concat();
    flatten(&mut line);
    Cow::Owned(line)
}

/// Replaces CR and LF bytes by spaces.
pub(crate) fn flatten(line: &mut [u8]) {
    for byte in line {
        if matches!(byte, b'\r' | b'\n') {
            *byte = b' ';
        }
    }
}
