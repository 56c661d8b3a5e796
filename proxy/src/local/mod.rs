//! Commands that the proxy executes itself instead of forwarding them to a group, with one file for each
//! command family.

mod acl;
mod asynchronous;
mod client;
mod cluster;
mod config;
mod connection;
mod function;
mod info;
mod latency;
mod logs;
mod migrate;
mod pubsub;
mod replication;
mod script;
mod standalone;
mod tracking;
mod transaction;
mod undeclared;
mod watch;

use commands::{ApartCommand, Args, CommandError, Id, ProxyCommand, Spec, introspect, memory};
use resp::Reply;

pub use logs::check_mode as check_monitor;
pub use pubsub::{check_mode, leave as leave_pubsub, only_listens};
pub use script::eval_sha;
pub use tracking::leave as leave_tracking;
pub use transaction::{Transaction, abort, own_args, queue};
pub use undeclared::run as run_undeclared;
pub use watch::Watching;

use crate::{command::Front, connection::Call};

/// Executes a proxy-local command; `args` exclude the command's name, and begin with the subcommand's name if
/// there is one.
pub fn run(front: &mut Front, command: ProxyCommand, args: &[&[u8]], call: Call) {
    use ProxyCommand as P;
    match command {
        P::Later(command) => asynchronous::run(front, command, args, call),
        P::Apart(command) => run_apart(front, command, args, call),
        // These may wait for meta or for another client. Inside a transaction `immediate` answers them.
        P::AclDryRun | P::AclGetUser | P::AclList | P::AclUsers => acl::tell(front, command, args, call),
        P::Auth | P::Hello => connection::log_in(front, command, args, call),
        P::ClientUnblock => client::unblock(front, args, call),
        P::ConfigSet => config::set(front, args, call),
        _ => {
            let reply = immediate(front, command, args, call.spec).unwrap_or_else(|error| error);
            front.reply(&reply);
        }
    }
}

fn run_apart(front: &mut Front, command: ApartCommand, args: &[&[u8]], call: Call) {
    use ApartCommand as A;
    match command {
        A::AclDelUser => acl::delete_users(front, args, call),
        A::AclLoad => acl::load(front, call),
        A::AclSave => acl::save(front, call),
        A::AclSetUser => acl::set_user(front, args, call),
        A::ClientReply => client::reply_mode(front, args),
        A::ClientTracking => tracking::switch(front, args, call),
        A::ClusterChange => cluster::change(front, args, call),
        A::ClusterMetaRaft => cluster::meta_raft(front, args, call),
        A::ClusterMigration => cluster::migrate(front, args, call),
        A::Exec => transaction::exec(front, call),
        A::FunctionKill => script::kill(front, b"function", call),
        A::Migrate => migrate::run(front, args, call),
        A::Monitor => logs::monitor(front),
        A::Quit => connection::quit(front),
        A::ScriptKill => script::kill(front, b"script", call),
        A::Watch => watch::watch(front, args, call),
    }
}

/// Executes a proxy-local command that can reply at once, without waiting for meta or a group.
fn immediate(front: &mut Front, command: ProxyCommand, args: &[&[u8]], spec: &Spec) -> Outcome {
    use ProxyCommand as P;
    let table = Args::new(args);
    match command {
        P::Alone => {
            standalone::run(args, spec, front.session.side, front.conn.worker.shared.env.clock.now_ms())
        }
        P::Auth => connection::auth(front, args),
        P::Hello => connection::hello(front, args),
        P::Role => Ok(connection::role(front).reply()),
        P::AclCat
        | P::AclDryRun
        | P::AclGenPass
        | P::AclGetUser
        | P::AclList
        | P::AclLog
        | P::AclUsers
        | P::AclWhoAmI => acl::immediate(front, command, args),
        P::Ping if pubsub::only_listens(front) => pubsub::ping(args),
        P::Ping => connection::ping(args),
        P::Echo => Ok(Reply::bulk(args[0])),
        P::Reset => connection::reset(front),
        P::Select => connection::select(front, args),
        P::Asking | P::ReadOnly | P::ReadWrite => connection::cluster_mode(front, command),
        P::ClientCaching | P::ClientGetRedir | P::ClientTrackingInfo => tracking::run(front, command, args),
        P::ClientGetName
        | P::ClientId
        | P::ClientInfo
        | P::ClientKill
        | P::ClientList
        | P::ClientNoEvict
        | P::ClientNoTouch
        | P::ClientPause
        | P::ClientSetInfo
        | P::ClientSetName
        | P::ClientUnblock
        | P::ClientUnpause => client::run(front, command, args),
        P::Multi => transaction::multi(front),
        P::Discard => transaction::discard(front),
        P::Unwatch => watch::unwatch(front),
        P::Command => Ok(introspect::all_info()),
        P::CommandCount => Ok(introspect::count()),
        P::CommandDocs => introspect::docs(&table).map_err(Reply::from),
        P::CommandGetKeys => introspect::get_keys(&table).map_err(Reply::from),
        P::CommandGetKeysAndFlags => introspect::get_keys_and_flags(&table).map_err(Reply::from),
        P::CommandInfo => introspect::info(&table).map_err(Reply::from),
        P::CommandList => introspect::list(&table).map_err(Reply::from),
        P::MemoryDoctor => Ok(memory::doctor()),
        P::MemoryMallocStats => Ok(memory::malloc_stats()),
        P::MemoryPurge => Ok(memory::purge()),
        P::Debug => Err(CommandError::DebugDisabled.into()),
        P::ScriptDebug => script::debug(args),
        P::Help if spec.id == Id::ClusterHelp => cluster::help(front, spec),
        P::Help => Ok(introspect::help(spec)),
        P::ConfigGet => Ok(config::get(front, args)),
        P::ConfigSet => config::set_here(front, args),
        P::Time => Ok(logs::time(front)),
        P::SlowlogGet | P::SlowlogLen | P::SlowlogReset => logs::run(front, command, args),
        P::LatencyDoctor
        | P::LatencyGraph
        | P::LatencyHistogram
        | P::LatencyHistory
        | P::LatencyLatest
        | P::LatencyReset => latency::run(front, command, args),
        // These commands are asynchronous; `run` and `Later` execute them.
        P::Later(_) | P::Apart(_) => Err(Reply::error("ERR the command cannot be executed here")),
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
fn surplus(container: &'static str, args: &[&[u8]]) -> Reply {
    CommandError::Subcommand { container, name: args[0].to_vec() }.into()
}

fn integer(text: &[u8]) -> Result<i64, Reply> {
    resp::number::parse_i64(text).ok_or_else(|| CommandError::NotInteger.into())
}
