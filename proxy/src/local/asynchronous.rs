//! Executes the commands of a transaction that must wait for meta or for groups, such as INFO and PUBLISH. They
//! run one by one after the key commands, and see their effects.

use std::rc::Rc;

use commands::{Kind, Merge, Spec, args::cursor};
use resp::Reply;

use super::{
    Handler, function::FunctionExecutor, handler, info::InfoContext, pubsub, replication::ReplicationPoller,
};
use crate::{
    clients::ListenerKind,
    connection::ClientContext,
    forward::SearchClient,
    requests::{
        internal::{Caller, broadcast_merged, send_request},
        scan,
        scope::Scope,
        search,
    },
    worker::Worker,
};

/// One asynchronous command of a transaction.
pub struct AsyncCall<'a> {
    pub spec: &'a Spec,
    pub caller: Caller,
    pub args: &'a [&'a [u8]],
}

/// The client context needed to execute a transaction's asynchronous proxy commands.
pub struct AsyncContext {
    pub pubsub: pubsub::PubsubContext,
    pub info: InfoContext,
    pub replicas: ReplicationPoller,
    caller: Caller,
    pub listener: ListenerKind,
    scope: Scope,
    pub functions: FunctionExecutor,
    search: SearchClient,
    pub worker: Rc<Worker>,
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
            search: SearchClient::of(ctx),
            worker: ctx.worker.clone(),
        }
    }

    /// Executes one asynchronous command of a transaction; `db` is the database selected at that point of the
    /// transaction.
    pub async fn execute(&self, spec: &Spec, db: u8, args: &[&[u8]]) -> Reply {
        let caller = Caller { db, ..self.caller };
        match handler(spec) {
            Some(Handler::Async(_, run)) => run(self, AsyncCall { spec, caller, args }).await,
            Some(_) => super::all_servers::execute(&self.worker, caller.client, spec, args).await,
            _ if spec.is_search() => self.search.execute(caller, spec.id.spec(), args).await,
            _ => self.on_all_keys(spec, caller, args).await,
        }
    }

    async fn on_all_keys(&self, spec: &Spec, caller: Caller, args: &[&[u8]]) -> Reply {
        let backend = &self.worker.backend;
        if let Kind::Broadcast { merge, .. } = spec.kind
            && merge != Merge::Scan
        {
            let answer = broadcast_merged(&**backend, caller, &self.scope, spec, args, merge).await;
            let parts = self.scope.parts(spec.id, &**backend);
            if answer.as_ref().is_ok_and(|reply| reply.starts_with(b"+"))
                && let Some(further) = search::beside_flush(&**backend, caller, (spec.id, args), &parts)
            {
                return send_request(&**backend, &further, 0).await.map_or_else(Reply::from, Reply::Raw);
            }
            return answer.map_or_else(Reply::from, Reply::Raw);
        }
        match cursor(args[0]) {
            Ok(cursor) => scan::keys(backend.clone(), caller, self.scope.clone(), cursor, &args[1..]).await,
            Err(error) => error.into(),
        }
    }
}
