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
mod save;
mod script;
pub mod sentinel;
mod standalone;
mod sync;
mod tracking;
mod transaction;
mod watch;

use commands::{Args, CommandError, Id, NonTransactionalCommand, ProxyCommand, Spec, introspect, memory};
use resp::Reply;

pub use self::transaction::{abort, queue};
use crate::{clients::ListenerKind, connection::ClientContext, worker::Call};

/// Executes a proxy-local command; `args` exclude the command's name, and begin with the subcommand's name if
/// there is one.
pub fn run(ctx: &mut ClientContext, command: ProxyCommand, args: &[&[u8]], call: Call) {
    use ProxyCommand as P;
    match command {
        P::Async(command) => asynchronous::run(ctx, command, args, call),
        P::NonTransactional(command) => run_non_transactional(ctx, command, args, call),
        // These may wait for meta or for another client. Inside a transaction `immediate` answers them.
        P::AclDryRun | P::AclGetUser | P::AclList | P::AclUsers => acl::read_users(ctx, command, args, call),
        P::Auth | P::Hello => connection::log_in(ctx, command, args, call),
        P::ClientUnblock => client::unblock(ctx, args, call),
        P::ConfigSet => config::set(ctx, args, call),
        _ => {
            let reply = immediate(ctx, command, args, call.spec).unwrap_or_else(|error| error);
            ctx.reply(&reply);
        }
    }
}

fn run_non_transactional(
    ctx: &mut ClientContext,
    command: NonTransactionalCommand,
    args: &[&[u8]],
    call: Call,
) {
    use NonTransactionalCommand as N;
    match command {
        N::AclDelUser => acl::delete_users(ctx, args, call),
        N::AclLoad => acl::load(ctx, call),
        N::AclSave => acl::save(ctx, call),
        N::AclSetUser => acl::set_user(ctx, args, call),
        N::ClientReply => client::reply_mode(ctx, args),
        N::ClientTracking => tracking::switch(ctx, args, call),
        N::ClusterChange => cluster::change(ctx, args, call),
        N::ClusterMetaRaft => cluster::meta_raft(ctx, args, call),
        N::ClusterMigration => cluster::migrate(ctx, args, call),
        N::Exec => transaction::exec(ctx, call),
        N::FunctionKill => script::kill(ctx, b"function", call),
        N::Migrate => migrate::run(ctx, args, call),
        N::Monitor => logs::monitor(ctx),
        N::Quit => connection::quit(ctx),
        N::Replconf => sync::replconf(ctx, args),
        N::ScriptKill => script::kill(ctx, b"script", call),
        N::Sync => sync::sync(ctx, args, call),
        N::Watch => watch::watch(ctx, args, call),
    }
}

/// Executes a proxy-local command that can reply at once, without waiting for meta or a group.
fn immediate(ctx: &mut ClientContext, command: ProxyCommand, args: &[&[u8]], spec: &Spec) -> Outcome {
    use ProxyCommand as P;
    let table = Args::new(args);
    match command {
        P::Standalone => standalone::run(args, spec, ctx.session.keyspace),
        P::Sentinel => sentinel::run(ctx, args),
        P::LastSave => Ok(save::last_save(&ctx.worker)),
        P::Auth => connection::auth(ctx, args),
        P::Hello => connection::hello(ctx, args),
        P::Role if ctx.conn.info.listener == ListenerKind::Sentinel => Ok(sentinel::role(ctx)),
        P::Role => Ok(connection::role(ctx).reply()),
        P::AclCat
        | P::AclDryRun
        | P::AclGenPass
        | P::AclGetUser
        | P::AclList
        | P::AclLog
        | P::AclUsers
        | P::AclWhoAmI => acl::immediate(ctx, command, args),
        P::Ping if ctx.is_in_subscriber_mode() => pubsub::ping(args),
        P::Ping => connection::ping(args),
        P::Echo => Ok(Reply::bulk(args[0])),
        P::Reset => connection::reset(ctx),
        P::Select => connection::select(ctx, args),
        P::Asking | P::ReadOnly | P::ReadWrite => connection::cluster_mode(ctx, command),
        P::ClientCaching | P::ClientGetRedir | P::ClientTrackingInfo => tracking::run(ctx, command, args),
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
        | P::ClientUnpause => client::run(ctx, command, args),
        P::Multi => transaction::multi(ctx),
        P::Discard => transaction::discard(ctx),
        P::Unwatch => watch::unwatch(ctx),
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
        P::Help if spec.id == Id::ClusterHelp => cluster::help(ctx, spec),
        P::Help => Ok(introspect::help(spec)),
        P::ConfigGet => Ok(config::get(ctx, args)),
        P::ConfigSet => config::set_in_transaction(ctx, args),
        P::Time => Ok(logs::time(ctx)),
        P::SlowlogGet | P::SlowlogLen | P::SlowlogReset => logs::run(ctx, command, args),
        P::LatencyDoctor
        | P::LatencyGraph
        | P::LatencyHistogram
        | P::LatencyHistory
        | P::LatencyLatest
        | P::LatencyReset => latency::run(ctx, command, args),
        // These commands are asynchronous; `run` and `AsyncContext` execute them.
        P::Async(_) | P::NonTransactional(_) => Err(Reply::error("ERR the command cannot be executed here")),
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
