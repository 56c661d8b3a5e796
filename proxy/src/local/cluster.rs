//! Connects a client's CLUSTER commands to [`crate::cluster`]. A reply may have to wait for the topology, for
//! the group that stores a slot, or for meta.

use std::{rc::Rc, sync::Arc};

use commands::{Id, Merge, Spec, introspect};
use resp::{Protocol, Reply};

use super::Outcome;
use crate::{
    backend_api::Submit,
    clients::ListenerKind,
    cluster::{Cluster, ClusterAnswer, SlotQuery, TopologyRequest, parse_meta_raft, parse_migration},
    connection::{ClientContext, ClusterSigns, Connection, KnownMasters},
    forward::parts,
    requests::{
        internal::{Caller, broadcast_merged, send_command},
        scope::Scope,
    },
    worker::{Call, Worker},
};

/// Executes a read-only CLUSTER subcommand.
pub fn run(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    if ctx.conn.info.listener != ListenerKind::Cluster {
        return ctx.reply(&disabled());
    }
    match ctx.worker.cluster.answer(call.spec.id, args) {
        answer if matches!(call.spec.id, Id::ClusterSlots | Id::ClusterShards | Id::ClusterNodes) => {
            tell_slots(ctx, answer, call)
        }
        ClusterAnswer::Ready(reply) => ctx.reply(&reply),
        pending => {
            let backend = ctx.worker.backend.clone();
            ctx.reply_async(call, resolve(pending, backend, ctx.caller()));
        }
    }
}

/// Replies with the slots, and records that the client has read them.
fn tell_slots(ctx: &ClientContext, answer: ClusterAnswer, call: Call) {
    let worker = ctx.worker.clone();
    let caller = ctx.caller();
    let connection = ctx.conn.info.clone();
    let command = call.spec.id;
    let work = async move {
        let reply = resolve(answer, worker.backend.clone(), caller).await;
        match reply {
            Reply::Error(_) => (reply, None),
            _ => (reply, Some(parts::record_reading(&worker, connection, command).await)),
        }
    };
    ctx.reply_after(call, work, |ctx, (reply, masters)| {
        if let Some(masters) = masters {
            ctx.session.known_masters = KnownMasters::Confirmed(masters);
            ctx.session.cluster_signs = ClusterSigns::Enough;
        }
        reply
    });
}

/// Executes a read-only CLUSTER subcommand inside a transaction, after the transaction's key commands.
pub async fn run_in_transaction(
    worker: &Worker,
    listener: ListenerKind,
    caller: Caller,
    id: Id,
    args: &[&[u8]],
) -> Reply {
    match listener {
        ListenerKind::Plain | ListenerKind::Sentinel => disabled(),
        ListenerKind::Cluster => {
            resolve(worker.cluster.answer(id, args), worker.backend.clone(), caller).await
        }
    }
}

pub fn disabled() -> Reply {
    Reply::error("ERR This instance has cluster support disabled")
}

/// Executes CLUSTER HELP. As in Redis, it fails where cluster support is disabled (the plain listener).
pub fn help(ctx: &ClientContext) -> Outcome {
    match ctx.conn.info.listener {
        ListenerKind::Plain | ListenerKind::Sentinel => Err(disabled()),
        ListenerKind::Cluster => Ok(introspect::help(Id::ClusterHelp.spec())),
    }
}

/// Executes a CLUSTER subcommand that changes the topology, such as MEET or ADDSLOTS.
pub fn change(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    let request = match ctx.conn.info.listener {
        ListenerKind::Cluster => Cluster::parse_change(call.spec.id, args),
        ListenerKind::Plain | ListenerKind::Sentinel => Err(disabled()),
    };
    match request {
        Err(reply) => ctx.reply(&reply),
        Ok(request) => {
            let changer = TopologyChanger::new(ctx);
            ctx.reply_async(call, async move {
                match changer.run(vec![(call.spec, request)]).await {
                    Ok(replies) => replies.into_iter().next().unwrap_or(Reply::OK),
                    Err(reply) => reply,
                }
            });
        }
    }
}

/// Executes CLUSTER MIGRATESLOTS, CLUSTER MIGRATION, and the subcommands that list or cancel migrations.
pub fn migrate(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    let request = match ctx.conn.info.listener {
        ListenerKind::Cluster => parse_migration(call.spec.id, args),
        ListenerKind::Plain | ListenerKind::Sentinel => Err(disabled()),
    };
    let request = match request {
        Ok(request) => request,
        Err(reply) => return ctx.reply(&reply),
    };
    let conn = ctx.conn.clone();
    ctx.reply_async(call, async move {
        if request.is_change()
            && let Err(refusal) = conn.confirm_permission(call.spec).await
        {
            return refusal;
        }
        conn.worker.cluster.migrate(request, &conn.worker.shared.migrations).await
    });
}

/// Executes CLUSTER METARAFT. It works on the plain listener too, because it does not concern slots.
pub fn meta_raft(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    let action = match parse_meta_raft(args.get(1..).unwrap_or_default()) {
        Ok(action) => action,
        Err(reply) => return ctx.reply(&reply),
    };
    let conn = ctx.conn.clone();
    ctx.reply_async(call, async move {
        if action.is_change()
            && let Err(refusal) = conn.confirm_permission(call.spec).await
        {
            return refusal;
        }
        conn.worker.cluster.meta_raft(action).await
    });
}

/// Applies topology changes on behalf of one client.
pub struct TopologyChanger {
    conn: Rc<Connection>,
    caller: Caller,
}

impl TopologyChanger {
    pub fn new(ctx: &ClientContext) -> Self {
        Self { conn: ctx.conn.clone(), caller: ctx.caller() }
    }

    /// Applies the requested topology changes in one step and returns one reply for each. Each change comes
    /// with its command, for the ACL check.
    pub async fn run(self, requests: Vec<(&'static Spec, TopologyRequest)>) -> Result<Vec<Reply>, Reply> {
        let Worker { cluster, backend, .. } = &*self.conn.worker;
        for (spec, _) in &requests {
            self.conn.confirm_permission(spec).await?;
        }
        // Switch to the newest topology, which decides whose keys the emptiness check counts.
        backend.catch_up();
        let mut changes = Vec::new();
        // One item for each request: its reply if meta is not needed, or `None` for the next reply from meta.
        let mut settled = Vec::new();
        for (_, request) in requests {
            let change = match request {
                TopologyRequest::Change(change) => Ok(change),
                TopologyRequest::Meet { host, port } => cluster.meeting(&host, port).await,
                TopologyRequest::IfEmpty(change, otherwise) => {
                    match is_empty(&**backend, self.caller, cluster.settings().databases).await? {
                        true => Ok(change),
                        false => Err(Reply::error(otherwise)),
                    }
                }
                TopologyRequest::Nothing => Err(Reply::OK),
            };
            match change {
                Ok(change) => {
                    changes.push(change);
                    settled.push(None);
                }
                Err(reply) => settled.push(Some(reply)),
            }
        }
        let changed = if changes.is_empty() { Vec::new() } else { cluster.change(changes).await? };
        let mut changed = changed.into_iter();
        let next = |reply: Option<Reply>| reply.or_else(|| changed.next()).unwrap_or(Reply::OK);
        Ok(settled.into_iter().map(next).collect())
    }
}

/// Returns true if the slots announced for this proxy contain no key in any database.
async fn is_empty(backend: &dyn Submit, caller: Caller, databases: u8) -> Result<bool, Reply> {
    let mut empty = Arc::default();
    loop {
        let slots = backend.visible_slots(true);
        if slots.is_subset(&empty) {
            return Ok(true);
        }
        for db in 0..databases {
            let caller = Caller { db, protocol: Protocol::Resp2, ..caller };
            let scope = Scope::of(slots.clone());
            let sum = broadcast_merged(backend, caller, &scope, Id::Dbsize.spec(), &[], Merge::Sum).await;
            if sum? != b":0\r\n".as_slice() {
                return Ok(false);
            }
        }
        empty = slots;
        // Check again: this proxy may have taken over a failed proxy's slots in the meantime.
        backend.catch_up();
    }
}

async fn resolve(mut answer: ClusterAnswer, backend: Rc<dyn Submit>, caller: Caller) -> Reply {
    loop {
        answer = match answer {
            ClusterAnswer::Ready(reply) => return reply,
            ClusterAnswer::Wait(pending) => pending.await,
            ClusterAnswer::Forward(query) => return query_slot(query, &*backend, caller).await,
        };
    }
}

async fn query_slot(query: SlotQuery, backend: &dyn Submit, caller: Caller) -> Reply {
    let answer = match query {
        SlotQuery::CountKeysInSlot { slot } => {
            let number = slot.number().to_string();
            send_command(backend, caller, slot, Id::CountKeysInSlot, &[number.as_bytes()]).await
        }
        SlotQuery::GetKeysInSlot { slot, count } => {
            let number = slot.number().to_string();
            let count = count.to_string();
            let args = [number.as_bytes(), count.as_bytes()];
            send_command(backend, caller, slot, Id::GetKeysInSlot, &args).await
        }
    };
    answer.map_or_else(Reply::from, Reply::Raw)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use topology::{GroupId, Slot, SlotSet};

    use super::*;
    use crate::backend_api::{Outgoing, Sink};

    /// A fake backend that owns half of the slots, which are empty. If `inherits` is set, the next topology
    /// also gives it the other half, which has keys.
    struct Takeover {
        inherits: bool,
        slots: RefCell<Arc<SlotSet>>,
    }

    impl Submit for Takeover {
        fn submit(&self, command: Outgoing<'_>, sink: Sink) {
            assert!(command.announced, "other nodes' keys do not count");
            let keys = if command.target == crate::backend_api::Target::Group(GroupId(1)) {
                ":0\r\n"
            } else {
                ":5\r\n"
            };
            sink.to.reply(sink.token, Ok(keys.into()));
        }

        fn group_of(&self, slot: Slot) -> Option<GroupId> {
            Some(GroupId(if SlotSet::share(0, 2).contains(slot) { 1 } else { 2 }))
        }

        fn groups(&self) -> Vec<GroupId> {
            vec![GroupId(1), GroupId(2)]
        }

        fn visible_slots(&self, _: bool) -> Arc<SlotSet> {
            self.slots.borrow().clone()
        }

        fn catch_up(&self) {
            if self.inherits {
                self.slots.replace(Arc::new(SlotSet::all()));
            }
        }
    }

    #[tokio::test]
    async fn a_node_that_takes_the_place_of_another_meanwhile_is_not_empty() {
        let keyspace = crate::clients::Keyspace::Announced;
        let caller = Caller {
            client: 1,
            protocol: Protocol::Resp2,
            db: 0,
            flags: 0,
            writer: 0,
            keyspace,
            promise: None,
            outwaits_scripts: false,
        };
        for inherits in [false, true] {
            let backend = Takeover { inherits, slots: RefCell::new(Arc::new(SlotSet::share(0, 2))) };
            assert_eq!(is_empty(&backend, caller, 16).await, Ok(!inherits));
        }
    }
}
