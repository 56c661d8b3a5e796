//! The SCRIPT command. Each group has its own script cache: SCRIPT LOAD fills all of them, and EVAL only that
//! of its group.

use std::{rc::Rc, time::Duration};

use bytes::Bytes;
use commands::{CommandError, Id};
use resp::{Protocol, Reply};
use tokio::time::{Instant, sleep};

use super::{Outcome, is};
use crate::{
    backend_api::Submit,
    connection::ClientContext,
    requests::{
        args::copy_args,
        internal::{Caller, send_to_all_groups, send_urgent},
    },
    worker::{Call, Worker},
};

/// The time for which a kill is repeated while a script is between two attempts, and the interval.
const KILL_FOR: Duration = Duration::from_secs(10);
const KILL_EVERY: Duration = Duration::from_millis(10);

/// Executes SCRIPT LOAD, EXISTS or FLUSH on all groups.
pub fn run(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    let command = match parse(call.spec.id, args) {
        Ok(command) => command,
        Err(reply) => return ctx.reply(&reply),
    };
    let worker = ctx.worker.clone();
    let caller = ctx.caller();
    worker.scripts.clear();
    ctx.reply_async(call, run_on_all_groups(worker.backend.clone(), caller, command));
}

/// Executes SCRIPT LOAD, EXISTS or FLUSH inside a transaction, after the transaction's key commands.
pub async fn run_in_transaction(worker: &Worker, caller: Caller, id: Id, args: &[&[u8]]) -> Reply {
    match parse(id, args) {
        Ok(command) => {
            worker.scripts.clear();
            run_on_all_groups(worker.backend.clone(), caller, command).await
        }
        Err(reply) => reply,
    }
}

/// Executes SCRIPT SHOW.
pub fn show(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    let backend = ctx.worker.backend.clone();
    let caller = ctx.caller();
    let digest = Bytes::copy_from_slice(args[1]);
    ctx.reply_async(call, source(backend, caller, digest));
}

/// Returns the script with this digest from any group that has it.
pub async fn source(backend: Rc<dyn Submit>, caller: Caller, digest: Bytes) -> Reply {
    let caller = Caller { protocol: Protocol::Resp2, db: 0, ..caller };
    let found = |(_, reply)| match reply {
        Reply::Array(mut scripts) => scripts.pop().filter(|script| matches!(script, Reply::Bulk(_))),
        error => Some(error),
    };
    match send_to_all_groups(backend, caller, Id::KnowScripts, vec![digest]).await {
        Ok(replies) => replies
            .into_iter()
            .find_map(found)
            .unwrap_or_else(|| Reply::error("NOSCRIPT No matching script.")),
        Err(error) => error.into(),
    }
}

/// An internal command and its arguments, to be sent to every group.
type InternalCommand = (Id, Vec<Bytes>);

fn parse(id: Id, args: &[&[u8]]) -> Result<InternalCommand, Reply> {
    let id = match id {
        Id::ScriptLoad => Id::StoreScript,
        Id::ScriptExists => Id::KnowScripts,
        _ => Id::DropScripts,
    };
    match (id, &args[1..]) {
        (Id::DropScripts, []) => Ok((id, Vec::new())),
        (Id::DropScripts, [mode]) if is(mode, "SYNC") || is(mode, "ASYNC") => Ok((id, Vec::new())),
        (Id::DropScripts, _) => Err(Reply::error("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
        (_, args) => Ok((id, copy_args(args))),
    }
}

async fn run_on_all_groups(backend: Rc<dyn Submit>, caller: Caller, (id, args): InternalCommand) -> Reply {
    let caller = Caller { protocol: Protocol::Resp2, db: 0, ..caller };
    let replies = send_to_all_groups(backend, caller, id, args).await;
    let replies = replies.map(|replies| replies.into_iter().map(|(_, reply)| reply).collect());
    replies.map_or_else(Reply::from, |replies| merge_replies(id, replies))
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
pub fn kill(ctx: &mut ClientContext, kind: &'static [u8], call: Call) {
    let backend = ctx.worker.backend.clone();
    ctx.reply_async(call, async move {
        let end = Instant::now() + KILL_FOR;
        loop {
            match kill_once(&*backend, kind).await {
                Reply::Raw(reply) if reply.starts_with(b"-TRYAGAIN") && Instant::now() < end => {
                    sleep(KILL_EVERY).await
                }
                reply => return reply,
            }
        }
    });
}

async fn kill_once(backend: &dyn Submit, kind: &[u8]) -> Reply {
    let replies = send_urgent(backend, Id::StopScript, &[kind], Protocol::Resp2).await;
    let is = |wanted: &str| replies.iter().flatten().find(|reply| reply.starts_with(wanted.as_bytes()));
    // An error such as BUSY, for a script of the other kind, is returned only if no group has killed a script.
    let chosen = ["+OK", "-BUSY", "-TRYAGAIN", "-"].into_iter().find_map(is);
    match (chosen, replies.iter().find_map(|reply| reply.as_ref().err())) {
        (Some(chosen), _) => Reply::Raw(chosen.clone()),
        (None, Some(error)) => error.clone().into(),
        (None, None) => CommandError::NotBusy.into(),
    }
}

/// Merges the groups' replies to SCRIPT. Any error wins; for EXISTS, a script exists if any group has it;
/// other replies are all equal.
fn merge_replies(id: Id, replies: Vec<Reply>) -> Reply {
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
