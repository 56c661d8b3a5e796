//! Redis's Lua scripts and functions, run on Luau inside a storage node's evaluator.
//!
//! ```text
//! engine        the entry point: caches scripts by digest, and runs scripts and functions
//! library       a library's code and registered functions, in a form that can be stored
//! libraries     the set of loaded libraries, for FUNCTION DUMP and LIST
//! host          the interface by which a script calls commands; table_host implements it on a store
//! vm            one sandboxed Lua VM: read-only globals, limits, time slices
//! compile/      turns Lua 5.1's text into Luau's bytecode, within limits
//! collector     when garbage is collected, to stay below the memory limit
//! stack         Luau's C API, behind a safe interface
//! prelude.luau  Lua glue between scripts and the native functions
//! api/          the libraries that scripts can call: redis, cjson, cmsgpack, struct, bit, math.random
//! to_lua, to_reply, dialect   convert between replies and Lua values, and Luau's messages to Lua 5.1's
//! ```
//!
//! The crate is pure: it has no clock, randomness or I/O. Time comes from a [`Supervisor`], and seeds from a
//! [`Request`].
//!
//! Invariants: a run that returns `Ok` keeps its effects, even with an error reply; one that returns `Err`
//! must leave none. A run that has effects and meets a *refusal* (a full disk, a limit on memory or size)
//! returns `Err`, even if the script catches the error. No state outlives a run: globals are read-only, and settings are reset. [`Limits`] bounds
//! memory, steps and reply size, and nesting is bounded too.

mod api;
mod cache;
mod call_stats;
mod collector;
mod compile;
mod dialect;
mod engine;
mod error;
mod flags;
mod format;
mod host;
mod info;
mod interrupt;
mod libraries;
mod library;
mod library_error;
mod random;
mod shebang;
mod stack;
mod table_host;
mod to_lua;
mod to_reply;
mod vm;

pub use call_stats::{CallStats, CommandCalls};
pub use compile::{CompilerMemory, STACK_BYTES};
pub use engine::{Engine, Request, Run};
pub use error::{ScriptError, StopReason, Stopped};
pub use flags::ScriptFlags;
pub use host::{Call, Host, LogLevel, Rights};
pub use info::ServerInfo;
pub use interrupt::Supervisor;
pub use libraries::Libraries;
pub use library::{FunctionInfo, Library};
pub use library_error::LibraryError;
pub use table_host::{Audit, Monitor, Publish, ScriptContext, TableHost};
pub use vm::Limits;

/// Returns the SHA1 digest of `text` in lower-case hex, which is how scripts are identified.
pub fn sha1_hex(text: &[u8]) -> String {
    use sha1::Digest;
    let digits = sha1::Sha1::digest(text).into_iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])).collect()
}
