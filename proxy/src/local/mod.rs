//! Commands that the proxy executes itself instead of forwarding them to a group, with one file for each
//! command family. [`table`] names the function of each command.

mod acl;
pub mod all_servers;
mod asynchronous;
mod changes;
mod client;
mod client_filter;
mod cluster;
pub mod config;
mod connection;
mod cursors;
mod function;
mod hot_keys;
pub(crate) mod import;
mod info;
mod journal;
mod latency;
mod logs;
mod migrate;
mod pubsub;
mod replicas;
mod replication;
mod save;
mod script;
pub mod sentinel;
mod slots;
mod standalone;
mod standbys;
mod sync;
mod table;
mod tracking;
mod transaction;
mod watch;

use commands::{CommandError, Spec, introspect};
use resp::Reply;

pub use self::{
    changes::read_changes,
    table::{Handler, handler},
    transaction::{abort, queue},
};
use crate::{connection::ClientContext, worker::Call};

/// Executes a proxy-local command outside a transaction.
pub fn run(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    match handler(call.spec) {
        _ if all_servers::concerns(ctx, call.spec) => all_servers::run(ctx, args, call),
        Some(Handler::MayWait(run, _) | Handler::Async(run, _) | Handler::Unqueued(run)) => {
            run(ctx, args, call)
        }
        Some(Handler::TopologyChange) => cluster::change(ctx, args, call),
        Some(Handler::Immediate(_) | Handler::Help) | None => reply_at_once(ctx, args, call.spec),
    }
}

fn reply_at_once(ctx: &mut ClientContext, args: &[&[u8]], spec: &Spec) {
    let reply = immediate(ctx, args, spec);
    ctx.reply(&reply);
}

/// Returns the reply of a proxy-local command without waiting for meta or a group.
fn immediate(ctx: &mut ClientContext, args: &[&[u8]], spec: &Spec) -> Reply {
    match handler(spec) {
        Some(Handler::Immediate(run) | Handler::MayWait(_, run)) => {
            run(ctx, args).unwrap_or_else(|error| error)
        }
        Some(Handler::Help) => introspect::help(spec),
        _ => Reply::error("ERR the command cannot be executed here"),
    }
}

/// The result of a local command: a normal reply, or an error reply.
type Outcome = Result<Reply, Reply>;

fn is(text: &[u8], word: &str) -> bool {
    text.eq_ignore_ascii_case(word.as_bytes())
}

fn syntax_error() -> Reply {
    CommandError::Syntax.into()
}

/// Returns the error reply for a subcommand, named first in `args`, that has too many arguments.
fn too_many_args(container: &'static str, args: &[&[u8]]) -> Reply {
    CommandError::Subcommand { container, name: args[0].to_vec() }.into()
}

fn integer(text: &[u8]) -> Result<i64, Reply> {
    resp::number::parse_i64(text).ok_or_else(|| CommandError::NotInteger.into())
}
