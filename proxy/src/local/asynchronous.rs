//! Dispatches proxy commands that must wait for meta or for groups, such as INFO and PUBLISH. In a
//! transaction they run one by one after the key commands, and see their effects.

use std::rc::Rc;

use commands::{AsyncCommand, Kind, Merge, Spec, args::cursor};
use resp::Reply;

use super::{
    cluster, config,
    function::{self, FunctionExecutor},
    info::{self, InfoContext},
    pubsub,
    replication::{self, ReplicationPoller},
    save, script,
};
use crate::{
    clients::ListenerKind,
    connection::ClientContext,
    requests::{
        internal::{Caller, broadcast_merged},
        scan,
        scope::Scope,
    },
    worker::{Call, Worker},
};

/// Executes an asynchronous proxy command outside a transaction.
pub fn run(ctx: &mut ClientContext, command: AsyncCommand, args: &[&[u8]], call: Call) {
    use AsyncCommand as A;
    match command {
        A::ClusterQuery => cluster::run(ctx, args, call),
        A::ConfigResetStat => info::reset_stat(ctx, call),
        A::ConfigRewrite => config::rewrite(ctx, call),
        A::Function => function::run(ctx, args, call),
        A::Info => info::run(ctx, args, call),
        A::MemoryStats => info::memory_stats(ctx, call),
        A::PubSub => pubsub::run(ctx, args, call),
        A::Save => save::run(ctx, args, call),
        A::Script => script::run(ctx, args, call),
        A::Wait => replication::run(ctx, args, call),
    }
}

/// The client context needed to execute a transaction's asynchronous proxy commands.
pub struct AsyncContext {
    pubsub: pubsub::PubsubContext,
    info: InfoContext,
    replicas: ReplicationPoller,
    caller: Caller,
    listener: ListenerKind,
    scope: Scope,
    functions: FunctionExecutor,
    worker: Rc<Worker>,
}

impl AsyncContext {
    pub fn of(ctx: &mut ClientContext, has_messages: bool) -> Self {
        Self {
            pubsub: pubsub::PubsubContext::of(ctx, has_messages),
            info: InfoContext::of(ctx),
            replicas: ReplicationPoller::of(ctx),
            caller: ctx.caller(),
            listener: ctx.conn.info.listener,
            scope: ctx.scope(false),
            functions: FunctionExecutor::of(ctx),
            worker: ctx.worker.clone(),
        }
    }

    /// Executes one asynchronous command of a transaction; `db` is the database selected at that point of the
    /// transaction.
    pub async fn execute(&self, spec: &Spec, command: Option<AsyncCommand>, db: u8, args: &[&[u8]]) -> Reply {
        use AsyncCommand as A;
        let caller = Caller { db, ..self.caller };
        match command {
            None => self.on_all_keys(spec, caller, args).await,
            Some(A::ClusterQuery) => {
                cluster::run_in_transaction(&self.worker, self.listener, caller, spec.id, args).await
            }
            Some(A::ConfigResetStat) => self.info.reset_stat().await,
            Some(A::ConfigRewrite) => config::rewrite_file(self.worker.shared.clone()).await,
            Some(A::Function) => self.functions.execute(spec, args).await,
            Some(A::Info) => self.info.info(args).await,
            Some(A::MemoryStats) => self.info.memory_stats().await,
            Some(A::PubSub) => self.pubsub.execute(spec.id, args).await,
            Some(A::Save) => save::run_in_transaction(&self.worker, args).await,
            Some(A::Script) => script::run_in_transaction(&self.worker, caller, spec.id, args).await,
            Some(A::Wait) => self.replicas.poll_once(spec.id, args).await,
        }
    }

    async fn on_all_keys(&self, spec: &Spec, caller: Caller, args: &[&[u8]]) -> Reply {
        let backend = &self.worker.backend;
        if let Kind::Broadcast { merge, .. } = spec.kind
            && merge != Merge::Scan
        {
            let answer = broadcast_merged(&**backend, caller, &self.scope, spec, args, merge).await;
            return answer.map_or_else(Reply::from, Reply::Raw);
        }
        match cursor(args[0]) {
            Ok(cursor) => scan::keys(backend.clone(), caller, self.scope.clone(), cursor, &args[1..]).await,
            Err(error) => error.into(),
        }
    }
}
