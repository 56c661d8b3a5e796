//! Connects a client's CLUSTER commands to [`crate::cluster`]. A reply may have to wait for the topology, for
//! the group that stores a slot, or for meta.

use std::{rc::Rc, sync::Arc};

use commands::{Id, Merge, Spec, introspect};
use resp::{Protocol, Reply};

use super::Outcome;
use crate::{
    authorization,
    backend_api::{Submit, Target},
    clients::Side,
    cluster::{Answer, Cluster, Question, Wish, parse_meta_raft, parse_migration},
    command::Front,
    connection::{Call, Connection},
    requests::{
        internal::{Asker, ask, ask_all},
        scope::Scope,
    },
    worker::Worker,
};

/// Executes a read-only CLUSTER subcommand.
pub fn run(front: &mut Front, args: &[&[u8]], call: Call) {
    if front.session.side == Side::Plain {
        return front.reply(&disabled());
    }
    match front.conn.worker.cluster.answer(call.spec.id, args) {
        Answer::Ready(reply) => front.reply(&reply),
        later => {
            let token = front.open(call);
            let backend = front.conn.worker.backend.clone();
            front.conn.run_later(token, front.session.protocol, resolve(later, backend, front.asker()));
        }
    }
}

/// Executes a read-only CLUSTER subcommand inside a transaction, after the transaction's key commands.
pub async fn answered(worker: &Worker, side: Side, asker: Asker, id: Id, args: &[&[u8]]) -> Reply {
    match side {
        Side::Plain => disabled(),
        Side::Cluster => resolve(worker.cluster.answer(id, args), worker.backend.clone(), asker).await,
    }
}

fn disabled() -> Reply {
    Reply::error("ERR This instance has cluster support disabled")
}

/// Executes CLUSTER HELP. As in Redis, it fails where cluster support is disabled (the plain listener).
pub fn help(front: &Front, spec: &Spec) -> Outcome {
    match front.session.side {
        Side::Plain => Err(disabled()),
        Side::Cluster => Ok(introspect::help(spec)),
    }
}

/// Executes a CLUSTER subcommand that changes the topology, such as MEET or ADDSLOTS.
pub fn change(front: &mut Front, args: &[&[u8]], call: Call) {
    let wish = match front.session.side {
        Side::Cluster => Cluster::parse_change(call.spec.id, args),
        Side::Plain => Err(disabled()),
    };
    match wish {
        Err(reply) => front.reply(&reply),
        Ok(wish) => {
            let changer = Changer::new(front);
            let token = front.open(call);
            front.conn.run_later(token, front.session.protocol, async move {
                match changer.run(vec![(call.spec, wish)]).await {
                    Ok(replies) => replies.into_iter().next().unwrap_or(Reply::OK),
                    Err(reply) => reply,
                }
            });
        }
    }
}

/// Executes CLUSTER MIGRATESLOTS, CLUSTER MIGRATION, and the subcommands that list or cancel migrations.
pub fn migrate(front: &mut Front, args: &[&[u8]], call: Call) {
    let wish = match front.session.side {
        Side::Cluster => parse_migration(call.spec.id, args),
        Side::Plain => Err(disabled()),
    };
    let wish = match wish {
        Ok(wish) => wish,
        Err(reply) => return front.reply(&reply),
    };
    let conn = front.conn.clone();
    let token = front.open(call);
    front.conn.run_later(token, front.session.protocol, async move {
        if wish.is_change()
            && let Err(refusal) = authorization::confirm(&conn, call.spec).await
        {
            return refusal;
        }
        conn.worker.cluster.migrate(wish, &conn.worker.shared.moves).await
    });
}

/// Executes CLUSTER METARAFT. It works on the plain listener too, because it does not concern slots.
pub fn meta_raft(front: &mut Front, args: &[&[u8]], call: Call) {
    let action = match parse_meta_raft(args.get(1..).unwrap_or_default()) {
        Ok(action) => action,
        Err(reply) => return front.reply(&reply),
    };
    let conn = front.conn.clone();
    let token = front.open(call);
    front.conn.run_later(token, front.session.protocol, async move {
        if action.is_change()
            && let Err(refusal) = authorization::confirm(&conn, call.spec).await
        {
            return refusal;
        }
        conn.worker.cluster.meta_raft(action).await
    });
}

/// Applies topology changes on behalf of one client.
pub struct Changer {
    conn: Rc<Connection>,
    asker: Asker,
}

impl Changer {
    pub fn new(front: &Front) -> Self {
        Self { conn: front.conn.clone(), asker: front.asker() }
    }

    /// Applies the requested topology changes in one step and returns one reply for each. Each change comes
    /// with its command, for the ACL check.
    pub async fn run(self, wishes: Vec<(&'static Spec, Wish)>) -> Result<Vec<Reply>, Reply> {
        let Worker { cluster, backend, .. } = &*self.conn.worker;
        for (spec, _) in &wishes {
            authorization::confirm(&self.conn, spec).await?;
        }
        // Switch to the newest topology, which decides whose keys the emptiness check counts.
        backend.catch_up();
        let mut changes = Vec::new();
        // One item for each request: its reply if meta is not needed, or `None` for the next reply from meta.
        let mut settled = Vec::new();
        for (_, wish) in wishes {
            let change = match wish {
                Wish::Change(change) => Ok(change),
                Wish::Meet { host, port } => cluster.meeting(&host, port).await,
                Wish::IfEmpty(change, otherwise) => match is_empty(&**backend, self.asker).await? {
                    true => Ok(change),
                    false => Err(Reply::error(otherwise)),
                },
                Wish::Nothing => Err(Reply::OK),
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
async fn is_empty(backend: &dyn Submit, asker: Asker) -> Result<bool, Reply> {
    let mut empty = Arc::default();
    loop {
        let slots = backend.announced_here(true);
        if slots.is_subset(&empty) {
            return Ok(true);
        }
        for db in 0..commands::DATABASES {
            let asker = Asker { db, protocol: Protocol::Resp2, ..asker };
            let scope = Scope::of(slots.clone());
            let sum = ask_all(backend, asker, &scope, Id::Dbsize.spec(), &[], Merge::Sum).await;
            if sum? != b":0\r\n".as_slice() {
                return Ok(false);
            }
        }
        empty = slots;
        // Check again: this proxy may have taken over a failed proxy's slots in the meantime.
        backend.catch_up();
    }
}

async fn resolve(mut answer: Answer, backend: Rc<dyn Submit>, asker: Asker) -> Reply {
    loop {
        answer = match answer {
            Answer::Ready(reply) => return reply,
            Answer::Wait(later) => later.await,
            Answer::Ask(question) => return put(question, &*backend, asker).await,
        };
    }
}

async fn put(question: Question, backend: &dyn Submit, asker: Asker) -> Reply {
    let answer = match question {
        Question::CountKeysInSlot { slot } => {
            let number = slot.number().to_string();
            ask(backend, asker, Target::Slot(slot), Id::CountKeysInSlot, &[number.as_bytes()]).await
        }
        Question::GetKeysInSlot { slot, count } => {
            let (number, count) = (slot.number().to_string(), count.to_string());
            let args = [number.as_bytes(), count.as_bytes()];
            ask(backend, asker, Target::Slot(slot), Id::GetKeysInSlot, &args).await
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
    struct Heir {
        inherits: bool,
        slots: RefCell<Arc<SlotSet>>,
    }

    impl Submit for Heir {
        fn submit(&self, command: Outgoing<'_>, sink: Sink) {
            assert!(command.announced, "other nodes' keys do not count");
            let keys = if command.target == Target::Group(GroupId(1)) { ":0\r\n" } else { ":5\r\n" };
            sink.to.reply(sink.token, Ok(keys.into()));
        }

        fn group_of(&self, slot: Slot) -> Option<GroupId> {
            Some(GroupId(if SlotSet::share(0, 2).contains(slot) { 1 } else { 2 }))
        }

        fn groups(&self) -> Vec<GroupId> {
            vec![GroupId(1), GroupId(2)]
        }

        fn announced_here(&self, _: bool) -> Arc<SlotSet> {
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
        let side = Side::Cluster;
        let asker = Asker { origin: 1, protocol: Protocol::Resp2, db: 0, flags: 0, writer: 0, side };
        for inherits in [false, true] {
            let heir = Heir { inherits, slots: RefCell::new(Arc::new(SlotSet::share(0, 2))) };
            assert_eq!(is_empty(&heir, asker).await, Ok(!inherits));
        }
    }
}
