//! The command table, which defines every command in one row, and the handlers that execute the commands.
//!
//! ```text
//! spec, keyspec, flags, doc   the types of a row and their builders
//! table/<family>.rs           the rows
//! lookup                      finds a row by name or id
//! handler/<family>            the handlers: pure functions over a `ReadView`
//! indexes                     the handlers of the commands on search indexes
//! introspect                  renders COMMAND …, HELP and docs/commands.md from the rows
//! blocking                    the timeouts of blocking commands
//! limits                      the CONFIG parameters that limit compact encodings
//! functions                   the arguments and replies of FUNCTION
//! options                     parses options that name keys, such as STORE
//! memory                      the replies of MEMORY about the proxy process
//! namespace                   runs commands on hashes that are distributed over groups
//! journal                     records writes in a form that gives another server the same data
//! replicated                  executes the commands that another server has recorded
//! replication                 the conditions of WAIT and WAITAOF
//! wire                        encodes commands and replies between proxy and storage node
//! ```
//!
//! Handlers are synchronous and pure: time, randomness and storage are parameters. When a handler fails, its
//! caller discards the handler's writes.

pub mod absent;
mod administrative;
pub mod args;
pub mod blocking;
pub mod doc;
pub mod error;
pub mod flags;
pub mod functions;
pub mod handler;
mod id;
pub mod indexes;
pub mod introspect;
pub mod journal;
pub mod keyspec;
pub mod limits;
pub mod lookup;
pub mod memory;
pub mod namespace;
pub mod options;
pub mod replicated;
pub mod replication;
pub mod spec;
pub mod table;
pub mod wire;

pub use args::Args;
pub use error::{CommandError, Null};
pub use id::Id;
pub use lookup::{by_id, lookup, named, resolve};
pub use spec::{Cx, GroupCommand, Handler, Kind, Merge, Reach, ReadFn, ScriptCommand, Spec, Spool, WriteFn};

pub use datatypes::{
    Random,
    database::{DATABASES_DEFAULT, DATABASES_MAX},
    glob,
    hyperloglog::self_test as hyperloglog_self_test,
    rdb::export as rdb_export,
    stream::StreamId,
};

/// The newest versions of Redis and of Valkey whose commands the table has.
pub const REDIS_VERSION: &str = "8.8.0";
pub const VALKEY_VERSION: &str = "9.1.0";
