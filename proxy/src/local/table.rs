//! The table from each command that the proxy executes itself to its function. The kind of handler also
//! decides what becomes of the command between MULTI and EXEC.
//!
//! A function's `args` exclude the command's name, and begin with the subcommand's name if there is one.

use commands::{Args, CommandError, Id, Spec, introspect, memory};
use futures::future::LocalBoxFuture;
use resp::Reply;

use super::{
    Outcome, acl,
    asynchronous::{AsyncCall, AsyncContext},
    changes, client,
    client_filter::Asker,
    cluster, config, connection, cursors, function, hot_keys, import, info, latency, logs, migrate, pubsub,
    replication, save, script, sentinel, slots, standalone, standbys, sync, tracking, transaction, watch,
};
use crate::{connection::ClientContext, worker::Call};

/// A function that returns the command's reply at once.
type ImmediateFn = fn(&mut ClientContext, &[&[u8]]) -> Outcome;
/// A function that replies to the client itself, at once or later.
type ReplyingFn = fn(&mut ClientContext, &[&[u8]], Call);
/// A function that executes the command in a transaction, after the transaction's key commands.
type AsyncFn = for<'a> fn(&'a AsyncContext, AsyncCall<'a>) -> LocalBoxFuture<'a, Reply>;

/// The way the proxy executes a command. Of two functions, the second is for transactions.
pub enum Handler {
    /// The command never waits.
    Immediate(ImmediateFn),
    /// The command may wait for meta or for another client, but not in a transaction.
    MayWait(ReplyingFn, ImmediateFn),
    /// The command waits for meta or for groups, also in a transaction.
    Async(ReplyingFn, AsyncFn),
    /// The command is never queued. After MULTI, the proxy runs EXEC, WATCH and QUIT at once and refuses the
    /// others.
    Unqueued(ReplyingFn),
    /// The command changes the topology. A transaction that has such a command may have no other kind.
    TopologyChange,
    /// The command lists the subcommands of its container.
    Help,
}

/// Returns the handler of a command, or `None` if the proxy does not execute the command itself.
pub fn handler(spec: &Spec) -> Option<Handler> {
    use Handler::*;
    use Id::*;
    Some(match spec.id {
        AclCat => Immediate(|_, args| acl::categories(args)),
        AclDeluser => Unqueued(acl::delete_users),
        AclDryrun => MayWait(acl::read_users, acl::dry_run),
        AclGenpass => Immediate(acl::generate_password),
        AclGetuser => MayWait(acl::read_users, acl::get_user),
        AclList => MayWait(acl::read_users, |ctx, _| Ok(acl::list(ctx))),
        AclLoad => Unqueued(|ctx, _, call| acl::load(ctx, call)),
        AclLog => Immediate(|ctx, args| acl::log(&ctx.worker.shared, args)),
        AclSave => Unqueued(|ctx, _, call| acl::save(ctx, call)),
        AclSetuser => Unqueued(acl::set_user),
        AclUsers => MayWait(acl::read_users, |ctx, _| Ok(acl::users(ctx))),
        AclWhoami => Immediate(|ctx, _| Ok(Reply::Bulk(ctx.session.access.account().name.clone()))),

        ClientAcrossGroups => Immediate(client::across_groups),
        ClientCaching => Immediate(|ctx, args| tracking::caching(ctx, args[1])),
        ClientCapa => Immediate(client::capabilities),
        ClientGetname => Immediate(|ctx, _| Ok(client::name(ctx))),
        ClientGetredir => Immediate(|ctx, _| Ok(Reply::Int(ctx.conn.info.tracking.redirect()))),
        ClientId => Immediate(|ctx, _| Ok(Reply::Int(ctx.conn.info.id as i64))),
        ClientInfo => Immediate(|ctx, _| Ok(client::info(ctx))),
        ClientKill => Immediate(client::kill),
        ClientList => Immediate(|ctx, args| {
            client::publish_own_entry(ctx);
            client::list(Asker::of(ctx), args)
        }),
        ClientMaintNotifications => Immediate(client::maintenance),
        ClientNoEvict => Immediate(|ctx, args| client::set_flag(&ctx.conn.info.flags.no_evict, args[1])),
        ClientNoTouch => Immediate(|ctx, args| client::no_touch(ctx, args[1])),
        ClientPause => Immediate(|ctx, args| client::pause(&ctx.worker.shared, args)),
        ClientReply => Unqueued(|ctx, args, _| client::reply_mode(ctx, args)),
        ClientSetinfo => Immediate(|ctx, args| client::set_info(&ctx.conn.info, args[1], args[2])),
        ClientSetname => Immediate(client::set_name),
        ClientTracking => Unqueued(tracking::switch),
        ClientTrackinginfo => Immediate(|ctx, _| Ok(tracking::info(ctx))),
        ClientUnblock => {
            MayWait(client::unblock, |ctx, args| client::unblock_at_once(&ctx.worker.shared, args))
        }
        ClientUnpause => Immediate(|ctx, _| Ok(client::unpause(&ctx.worker.shared))),

        Asking => Immediate(|ctx, _| connection::cluster_mode(ctx, None)),
        Readonly => Immediate(|ctx, _| connection::cluster_mode(ctx, Some(true))),
        Readwrite => Immediate(|ctx, _| connection::cluster_mode(ctx, Some(false))),
        ClusterHelp => Immediate(|ctx, _| cluster::help(ctx)),
        ClusterFlushslot | ClusterSlotStats | Clusterscan => Async(slots::run, |cx, call| {
            Box::pin(slots::execute(&cx.worker, cx.listener, call.caller, call.spec.id, call.args))
        }),
        ClusterMetaraft => Unqueued(cluster::meta_raft),
        ClusterCancelslotmigrations | ClusterGetslotmigrations | ClusterMigrateslots | ClusterMigration => {
            Unqueued(cluster::migrate)
        }
        ClusterAddslots
        | ClusterAddslotsrange
        | ClusterBumpepoch
        | ClusterDelslots
        | ClusterDelslotsrange
        | ClusterFailover
        | ClusterFlushslots
        | ClusterForget
        | ClusterMeet
        | ClusterReplicate
        | ClusterReset
        | ClusterSaveconfig
        | ClusterSetConfigEpoch
        | ClusterSetslot => TopologyChange,
        ClusterCountFailureReports
        | ClusterCountkeysinslot
        | ClusterGetkeysinslot
        | ClusterInfo
        | ClusterKeyslot
        | ClusterLinks
        | ClusterMyid
        | ClusterMyshardid
        | ClusterNodes
        | ClusterReplicas
        | ClusterShards
        | ClusterSlaves
        | ClusterSlots => Async(cluster::run, |cx, call| {
            Box::pin(cluster::run_in_transaction(
                &cx.worker,
                cx.listener,
                call.caller,
                call.spec.id,
                call.args,
            ))
        }),

        Command => Immediate(|_, _| Ok(introspect::all_info())),
        CommandCount => Immediate(|_, _| Ok(introspect::count())),
        CommandDocs => Immediate(|_, args| Ok(introspect::docs(&Args::new(args))?)),
        CommandGetkeys => Immediate(|_, args| Ok(introspect::get_keys(&Args::new(args))?)),
        CommandGetkeysandflags => Immediate(|_, args| Ok(introspect::get_keys_and_flags(&Args::new(args))?)),
        CommandInfo => Immediate(|_, args| Ok(introspect::info(&Args::new(args))?)),
        CommandList => Immediate(|_, args| Ok(introspect::list(&Args::new(args))?)),

        ConfigGet => Immediate(|ctx, args| Ok(config::get(ctx, args))),
        ConfigResetstat => Async(info::reset_stat, |cx, _| Box::pin(cx.info.reset_stat())),
        ConfigRewrite => {
            Async(config::rewrite, |cx, _| Box::pin(config::rewrite_file(cx.worker.shared.clone())))
        }
        ConfigSet => MayWait(config::set, config::set_in_transaction),

        Auth => MayWait(connection::log_in, connection::auth),
        Echo => Immediate(|_, args| Ok(Reply::bulk(args[0]))),
        Hello => MayWait(connection::log_in, connection::hello),
        Ping => Immediate(connection::ping),
        Quit => Unqueued(|ctx, _, _| ctx.reply_and_close(&Reply::OK)),
        Reset => Immediate(|ctx, _| connection::reset(ctx)),
        Role => MayWait(import::role::run, |ctx, _| Ok(connection::role_reply(ctx))),
        Select => Immediate(connection::select),
        Sentinel => MayWait(sentinel::run_after_election, |ctx, args| sentinel::run(ctx, args)),

        FtCursorDel => Immediate(cursors::delete),
        FtCursorRead => Immediate(cursors::read),

        FunctionKill => Unqueued(|ctx, _, call| script::kill(ctx, b"function", call)),
        FunctionDelete | FunctionDump | FunctionFlush | FunctionList | FunctionLoad | FunctionRestore
        | FunctionStats => {
            Async(function::run, |cx, call| Box::pin(cx.functions.execute(call.spec, call.args)))
        }
        ScriptDebug => Immediate(|_, args| script::debug(args)),
        ScriptShow => Async(script::show, |cx, call| {
            Box::pin(script::source(cx.worker.backend.clone(), call.caller, call.args[1].to_vec().into()))
        }),
        ScriptKill => Unqueued(|ctx, _, call| script::kill(ctx, b"script", call)),
        ScriptExists | ScriptFlush | ScriptLoad => Async(script::run, |cx, call| {
            Box::pin(script::run_in_transaction(&cx.worker, call.caller, call.spec.id, call.args))
        }),

        Info => Async(info::run, |cx, call| Box::pin(cx.info.info(call.args))),
        LatencyDoctor => {
            Immediate(|ctx, _| Ok(Reply::Verbatim(*b"txt", latency::doctor(&ctx.worker.shared).into())))
        }
        LatencyGraph => Immediate(|ctx, args| latency::graph(&ctx.worker.shared, args[1])),
        LatencyHistogram => Immediate(|ctx, args| Ok(latency::histogram(&ctx.worker.shared, &args[1..]))),
        LatencyHistory => Immediate(|ctx, args| Ok(latency::history(&ctx.worker.shared, args[1]))),
        LatencyLatest => Immediate(|ctx, _| Ok(latency::latest(&ctx.worker.shared))),
        LatencyReset => Immediate(|ctx, args| Ok(latency::reset(&ctx.worker.shared, &args[1..]))),
        MemoryDoctor => Immediate(|_, _| Ok(memory::doctor())),
        MemoryMallocStats => Immediate(|_, _| Ok(memory::malloc_stats())),
        MemoryPurge => Immediate(|_, _| Ok(memory::purge())),
        MemoryStats => Async(info::memory_stats, |cx, _| Box::pin(cx.info.memory_stats())),
        Monitor => Unqueued(|ctx, _, call| logs::monitor(ctx, call)),
        SlowlogGet => Immediate(|ctx, args| logs::get(&ctx.worker.shared, SlowlogGet, args)),
        CommandlogGet => Immediate(|ctx, args| logs::get(&ctx.worker.shared, CommandlogGet, args)),
        SlowlogLen | CommandlogLen => Immediate(|ctx, args| logs::len(&ctx.worker.shared, args)),
        SlowlogReset | CommandlogReset => Immediate(|ctx, args| logs::reset(&ctx.worker.shared, args)),
        HotkeysGet => Immediate(|ctx, _| Ok(hot_keys::get(ctx))),
        HotkeysReset => Immediate(|ctx, _| hot_keys::reset(ctx)),
        HotkeysStart => Immediate(hot_keys::start),
        HotkeysStop => Immediate(|ctx, _| Ok(hot_keys::stop(ctx))),
        Time => Immediate(|ctx, _| Ok(logs::time(ctx))),

        Psubscribe | Publish | PubsubChannels | PubsubNumpat | PubsubNumsub | PubsubShardchannels
        | PubsubShardnumsub | Punsubscribe | Spublish | Ssubscribe | Subscribe | Sunsubscribe
        | Unsubscribe => Async(pubsub::run, |cx, call| Box::pin(cx.pubsub.execute(call.spec.id, call.args))),

        Bgsave | Save => {
            Async(save::run, |cx, call| Box::pin(save::run_in_transaction(&cx.worker, call.args)))
        }
        Lastsave => Immediate(|ctx, _| Ok(save::last_save(&ctx.worker))),
        Migrate => Unqueued(migrate::run),
        Psync | Sync => Unqueued(sync::sync),
        Replconf => Unqueued(|ctx, args, _| sync::replconf(ctx, args)),
        Wait | Waitaof => {
            Async(replication::run, |cx, call| Box::pin(cx.replicas.poll_once(call.spec.id, call.args)))
        }

        Bgrewriteaof => Immediate(|_, _| Ok(standalone::rewrite_log())),
        Debug => Immediate(|_, _| Err(CommandError::DebugDisabled.into())),
        Failover => Immediate(|_, _| Err(standalone::not_allowed("FAILOVER"))),
        Lolwut => Immediate(|ctx, args| standalone::lolwut(&ctx.worker.shared.settings.version, args)),
        ModuleList => Immediate(|_, _| Ok(standalone::module_list())),
        ModuleLoad | ModuleLoadex | ModuleUnload => {
            Immediate(|_, _| Err(Reply::error("ERR modules cannot be loaded here")))
        }
        Pfselftest => Immediate(|_, _| standalone::hyperloglog_self_test()),
        MiraftChanges => Unqueued(changes::steer),
        MiraftImport => Unqueued(import::run),
        MiraftStandby => Unqueued(standbys::run),
        Replicaof => MayWait(import::replica_of, |ctx, args| {
            standalone::replica_of("REPLICAOF", args, ctx.session.keyspace)
        }),
        Shutdown => Immediate(|_, args| Err(standalone::shutdown(args))),
        Slaveof => MayWait(import::replica_of, |ctx, args| {
            standalone::replica_of("SLAVEOF", args, ctx.session.keyspace)
        }),

        Discard => Immediate(|ctx, _| transaction::discard(ctx)),
        Exec => Unqueued(|ctx, _, call| transaction::exec(ctx, call)),
        Multi => Immediate(|ctx, _| transaction::multi(ctx)),
        Unwatch => Immediate(|ctx, _| watch::unwatch(ctx)),
        Watch => Unqueued(watch::watch),

        _ if spec.name() == "help" => Help,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use commands::{Kind, table};

    use super::*;

    #[test]
    fn exactly_the_local_rows_have_a_function() {
        for spec in table::all() {
            let name = spec.full_name;
            if matches!(spec.kind, Kind::Local) {
                assert!(handler(spec).is_some(), "{name} has a local row, but no function in local/table.rs");
            } else {
                assert!(handler(spec).is_none(), "{name} has a function in local/table.rs, but no local row");
            }
        }
    }
}
