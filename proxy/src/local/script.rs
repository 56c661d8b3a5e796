//! EVALSHA and the SCRIPT command. Each group has its own script cache: SCRIPT LOAD fills all of them, EVAL
//! only that of its group, and [`Scripts`](crate::requests::script_cache::Scripts) copies a script to another group when it
//! is called there.

use std::rc::Rc;

use bytes::Bytes;
use commands::{CommandError, Id};
use resp::{Protocol, Reply};

use super::{Outcome, is};
use crate::{
    backend_api::{RouteError, Submit, Target},
    command::{Front, are_together},
    connection::Call,
    requests::{
        internal::{Asker, Question, ask_groups, ask_this, ask_urgently},
        script_cache::{Doubt, digest},
    },
    worker::Worker,
};

/// Executes EVALSHA or EVALSHA_RO, first copying the script to the keys' group if that group may lack it.
pub fn eval_sha(front: &mut Front, args: &[&[u8]], call: Call) {
    if let Some(refusal) = front.elsewhere(args, call.spec) {
        return front.reply(&refusal);
    }
    let slot = match front.slot(args, call.spec) {
        Ok(Some(slot)) => Ok(slot),
        Ok(None) => front.any_slot(call.spec),
        Err(error) => Err(error.into()),
    };
    let slot = match slot {
        Ok(slot) => slot,
        Err(refusal) => return front.reply(&refusal),
    };
    let (worker, target) = (front.conn.worker.clone(), Target::Slot(slot));
    let group = worker.backend.group_of(slot);
    let (Some(group), Some(digest)) = (group, digest(args[0])) else {
        return front.submit(target, args, call);
    };
    let token = front.open(call);
    if worker.scripts.has(group, &digest) {
        let Some(sink) = front.conn.sink(token) else { return };
        let sink = Doubt::over(sink, move || worker.scripts.forget());
        return front.send(target, args, call.spec, sink);
    }
    let asker = front.asker();
    let args = args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
    let question = Question::new(asker, target, call.spec, args);
    if question.writes {
        front.session.written.note(target);
    }
    // The client's later commands wait while the script is copied and run.
    front.conn.run_later(token, front.session.protocol, async move {
        worker.scripts.bring(&*worker.backend, asker, group, vec![digest]).await;
        let args: Vec<&[u8]> = question.args.iter().map(|arg| &arg[..]).collect();
        // Check the keys again: slots may have moved to another group while the script was copied.
        if !are_together(&*worker.backend, &args, question.spec) {
            return Reply::from(RouteError::Scattered);
        }
        let answer = ask_this(&*worker.backend, &question, 0).await;
        answer.map_or_else(Reply::from, Reply::Raw)
    });
}

/// Executes SCRIPT LOAD, EXISTS or FLUSH on all groups.
pub fn run(front: &mut Front, args: &[&[u8]], call: Call) {
    let request = match request(call.spec.id, args) {
        Ok(request) => request,
        Err(reply) => return front.reply(&reply),
    };
    let (worker, asker) = (front.conn.worker.clone(), front.asker());
    worker.scripts.forget();
    let token = front.open(call);
    front.conn.run_later(token, front.session.protocol, fulfilled(worker.backend.clone(), asker, request));
}

/// Executes SCRIPT LOAD, EXISTS or FLUSH inside a transaction, after the transaction's key commands.
pub async fn answered(worker: &Worker, asker: Asker, id: Id, args: &[&[u8]]) -> Reply {
    match request(id, args) {
        Ok(request) => {
            worker.scripts.forget();
            fulfilled(worker.backend.clone(), asker, request).await
        }
        Err(reply) => reply,
    }
}

/// An internal command and its arguments, to be sent to every group.
type Request = (Id, Vec<Bytes>);

fn request(id: Id, args: &[&[u8]]) -> Result<Request, Reply> {
    let id = match id {
        Id::ScriptLoad => Id::StoreScript,
        Id::ScriptExists => Id::KnowScripts,
        _ => Id::DropScripts,
    };
    match (id, &args[1..]) {
        (Id::DropScripts, []) => Ok((id, Vec::new())),
        (Id::DropScripts, [mode]) if is(mode, "SYNC") || is(mode, "ASYNC") => Ok((id, Vec::new())),
        (Id::DropScripts, _) => Err(Reply::error("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
        (_, args) => Ok((id, args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect())),
    }
}

async fn fulfilled(backend: Rc<dyn Submit>, asker: Asker, (id, args): Request) -> Reply {
    let asker = Asker { protocol: Protocol::Resp2, db: 0, ..asker };
    let replies = ask_groups(backend, asker, id, args).await;
    let replies = replies.map(|replies| replies.into_iter().map(|(_, reply)| reply).collect());
    replies.map_or_else(Reply::from, |replies| merged(id, replies))
}

/// Executes SCRIPT DEBUG. Only the mode NO is accepted, because there is no script debugger.
pub fn debug(args: &[&[u8]]) -> Outcome {
    match args[1] {
        mode if is(mode, "NO") => Ok(Reply::OK),
        mode if is(mode, "YES") || is(mode, "SYNC") => {
            Err(Reply::error("ERR scripts cannot be debugged here"))
        }
        _ => Err(Reply::error("ERR Use SCRIPT DEBUG YES/SYNC/NO")),
    }
}

/// Executes SCRIPT KILL or FUNCTION KILL by sending it to all groups, since any of them may be running the
/// script.
pub fn kill(front: &mut Front, kind: &'static [u8], call: Call) {
    let backend = front.conn.worker.backend.clone();
    let token = front.open(call);
    front.conn.run_later(token, front.session.protocol, async move {
        let replies = ask_urgently(&*backend, Id::StopScript, &[kind], Protocol::Resp2).await;
        let is = |wanted: &[u8]| replies.iter().flatten().find(|reply| reply.starts_with(wanted));
        // Prefer OK: an error such as BUSY (a script of the other kind) is returned only if no group killed a
        // script.
        let told = is(b"+OK").or_else(|| is(b"-BUSY")).or_else(|| is(b"-"));
        match (told, replies.iter().find_map(|reply| reply.as_ref().err())) {
            (Some(told), _) => Reply::Raw(told.clone()),
            (None, Some(error)) => error.clone().into(),
            (None, None) => CommandError::NotBusy.into(),
        }
    });
}

/// Merges the groups' replies to SCRIPT. Any error wins; for EXISTS, a script exists if any group has it;
/// other replies are all equal.
fn merged(id: Id, replies: Vec<Reply>) -> Reply {
    if let Some(error) = replies.iter().find(|reply| matches!(reply, Reply::Error(_))) {
        return error.clone();
    }
    if !matches!(id, Id::KnowScripts) {
        return replies.into_iter().next().unwrap_or(Reply::OK);
    }
    let has = |reply: &Reply, at: usize| match reply {
        Reply::Array(scripts) => matches!(scripts.get(at), Some(Reply::Bulk(_))),
        _ => false,
    };
    let count = match replies.first() {
        Some(Reply::Array(scripts)) => scripts.len(),
        _ => 0,
    };
    let any = |at: usize| Reply::Int(i64::from(replies.iter().any(|reply| has(reply, at))));
    Reply::Array((0..count).map(any).collect())
}
