//! Dispatches proxy commands that must wait for meta or for groups, such as INFO and PUBLISH. In a
//! transaction they run one by one after the key commands, and see their effects.

use std::rc::Rc;

use commands::{Kind, LaterCommand, Merge, Spec, args::cursor};
use resp::Reply;

use super::{
    cluster, config,
    function::{self, Librarian},
    info::{self, Inquiry},
    pubsub,
    replication::{self, Asking},
    script,
};
use crate::{
    clients::Side,
    command::Front,
    connection::Call,
    requests::{
        internal::{Asker, ask_all},
        scan,
        scope::Scope,
    },
    worker::Worker,
};

/// Executes an asynchronous proxy command outside a transaction.
pub fn run(front: &mut Front, command: LaterCommand, args: &[&[u8]], call: Call) {
    use LaterCommand as L;
    match command {
        L::ClusterQuestion => cluster::run(front, args, call),
        L::ConfigResetStat => info::reset_stat(front, call),
        L::ConfigRewrite => config::rewrite(front, call),
        L::Function => function::run(front, args, call),
        L::Info => info::run(front, args, call),
        L::MemoryStats => info::memory_stats(front, call),
        L::Message => pubsub::run(front, args, call),
        L::Script => script::run(front, args, call),
        L::Wait => replication::run(front, args, call),
    }
}

/// The client context needed to execute a transaction's asynchronous proxy commands.
pub struct Later {
    messages: pubsub::Client,
    inquiry: Inquiry,
    replicas: Asking,
    asker: Asker,
    side: Side,
    scope: Scope,
    librarian: Librarian,
    worker: Rc<Worker>,
}

impl Later {
    pub fn of(front: &mut Front, has_messages: bool) -> Self {
        Self {
            messages: pubsub::Client::of(front, has_messages),
            inquiry: Inquiry::of(front),
            replicas: Asking::of(front),
            asker: front.asker(),
            side: front.session.side,
            scope: front.scope(false),
            librarian: Librarian::of(front),
            worker: front.conn.worker.clone(),
        }
    }

    /// Executes one asynchronous command of a transaction; `db` is the database selected at that point of the
    /// transaction.
    pub async fn execute(&self, spec: &Spec, command: Option<LaterCommand>, db: u8, args: &[&[u8]]) -> Reply {
        use LaterCommand as L;
        let asker = Asker { db, ..self.asker };
        match command {
            None => self.on_all_keys(spec, asker, args).await,
            Some(L::ClusterQuestion) => {
                cluster::answered(&self.worker, self.side, asker, spec.id, args).await
            }
            Some(L::ConfigResetStat) => self.inquiry.reset_stat().await,
            Some(L::ConfigRewrite) => config::rewritten(self.worker.shared.clone()).await,
            Some(L::Function) => self.librarian.execute(spec, args).await,
            Some(L::Info) => self.inquiry.answer(args).await,
            Some(L::MemoryStats) => self.inquiry.memory_stats().await,
            Some(L::Message) => self.messages.execute(spec.id, args).await,
            Some(L::Script) => script::answered(&self.worker, asker, spec.id, args).await,
            Some(L::Wait) => self.replicas.at_once(spec.id, args).await,
        }
    }

    async fn on_all_keys(&self, spec: &Spec, asker: Asker, args: &[&[u8]]) -> Reply {
        let backend = &self.worker.backend;
        if let Kind::Broadcast { merge, .. } = spec.kind
            && merge != Merge::Scan
        {
            let answer = ask_all(&**backend, asker, &self.scope, spec, args, merge).await;
            return answer.map_or_else(Reply::from, Reply::Raw);
        }
        match cursor(args[0]) {
            Ok(cursor) => scan::keys(backend.clone(), asker, self.scope.clone(), cursor, &args[1..]).await,
            Err(error) => error.into(),
        }
    }
}
