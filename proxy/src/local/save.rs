//! BGSAVE, SAVE and LASTSAVE. In a cluster with an archive, a save is a copy of the whole cluster (ADR 40).
//! Without one they do nothing, because every acknowledged write is already durable.
//!
//! All that they report comes from the cluster state. Meta confirms a request only once every proxy has it, so a
//! script may poll any proxy right after the reply to BGSAVE.

use commands::Id;
use resp::Reply;
use topology::Backups;

use super::{is, syntax_error};
use crate::{
    connection::ClientContext,
    worker::{Call, Worker},
};

const STARTED: Reply = Reply::Simple("Background saving started");
const SCHEDULED: Reply = Reply::Simple("Background saving scheduled");

/// Executes BGSAVE or SAVE outside a transaction.
pub fn run(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    let is_background = call.spec.id == Id::Bgsave;
    let success = if is_background { STARTED } else { Reply::OK };
    if let Some(reply) = reply_without_copy(&ctx.worker, args, &success) {
        return ctx.reply(&reply);
    }
    let worker = ctx.worker.clone();
    ctx.reply_async(call, async move {
        let saved = match is_background {
            true => worker.cluster.request_backup().await.map(drop),
            false => save(&worker).await,
        };
        saved.err().unwrap_or(success)
    });
}

/// Executes BGSAVE after the key commands of a transaction. Redis refuses SAVE there.
pub async fn run_in_transaction(worker: &Worker, args: &[&[u8]]) -> Reply {
    match reply_without_copy(worker, args, &STARTED) {
        Some(reply) => reply,
        None => worker.cluster.request_backup().await.err().unwrap_or(SCHEDULED),
    }
}

/// Returns the reply if the arguments are wrong or the cluster has no archive.
fn reply_without_copy(worker: &Worker, args: &[&[u8]], success: &Reply) -> Option<Reply> {
    match args {
        [] => {}
        [word] if is(word, "SCHEDULE") => {}
        _ => return Some(syntax_error()),
    }
    worker.cluster.backups().is_none().then(|| success.clone())
}

/// Asks for a copy, and waits for its end.
async fn save(worker: &Worker) -> Result<(), Reply> {
    let id = worker.cluster.request_backup().await?;
    let mut topologies = worker.cluster.topologies();
    loop {
        let routes = topologies.newest().routes;
        let Backups { requested, last, .. } = &routes.state.backups;
        // The end of a later request may have replaced this one's. Such a copy has all that this one would have.
        if let Some(end) = last.as_ref().filter(|_| requested.as_ref().is_none_or(|running| running.id != id))
        {
            let failure = |cause: &String| Reply::error(format!("ERR {}", cause.replace(['\r', '\n'], " ")));
            return end.outcome.as_ref().map(drop).map_err(failure);
        }
        if !topologies.changed().await {
            return Err(Reply::error("ERR This node is stopping; the save continues without it"));
        }
    }
}

pub fn last_save(worker: &Worker) -> Reply {
    Reply::Int(last_save_s(worker.cluster.backups().as_ref(), worker.shared.env.clock.now_ms()).cast_signed())
}

/// Returns the Unix time of the last save in seconds: the end of the last complete copy, or now if there is no
/// archive. Before the first copy it is 1, because some clients turn 0 into a null value.
pub fn last_save_s(backups: Option<&Backups>, now_ms: u64) -> u64 {
    (backups.map_or(now_ms, |backups| backups.completed_ms) / 1000).max(1)
}
