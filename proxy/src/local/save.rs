//! BGSAVE, SAVE and LASTSAVE. In a cluster with an archive, a save is a copy of the whole cluster (ADR 40).
//! Without one they succeed and only log a warning: every acknowledged write is already durable, and programs that
//! save as a habit must keep working. They fail only beside the dump file of an earlier Redis, which would pass for their result.
//!
//! All that they report comes from the cluster state. Meta confirms a request only once every proxy has it, so a
//! script may poll any proxy right after the reply to BGSAVE.

use std::{
    path::Path,
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, UNIX_EPOCH},
};

use commands::Id;
use resp::Reply;
use tokio::time::{Instant, sleep};
use topology::Backups;

use super::{is, syntax_error};
use crate::{
    connection::ClientContext,
    worker::{Call, Worker},
};

const STARTED: Reply = Reply::Simple("Background saving started");
const SCHEDULED: Reply = Reply::Simple("Background saving scheduled");
/// The time after the start of a proxy in which a storage node that starts with it reports its archive.
const REPORTED_AFTER_MS: u64 = 2000;
/// The longest time that a save waits for a cluster to start, and the pause between two looks.
const START_WAIT: Duration = Duration::from_secs(5);
const START_POLL: Duration = Duration::from_millis(20);

/// The last minute of Unix time in which this process has warned of a save without an archive.
static WARNED_IN_MINUTE: AtomicU64 = AtomicU64::new(0);

/// Executes BGSAVE or SAVE outside a transaction.
pub fn run(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    if let Some(refusal) = refusal(&ctx.worker, args) {
        return ctx.reply(&refusal);
    }
    let worker = ctx.worker.clone();
    let is_background = call.spec.id == Id::Bgsave;
    ctx.reply_async(call, async move {
        let saved = match has_archive(&worker).await {
            Ok(true) if is_background => worker.cluster.request_backup().await.map(drop),
            Ok(true) => save(&worker).await,
            other => other.map(drop),
        };
        saved.err().unwrap_or(if is_background { STARTED } else { Reply::OK })
    });
}

/// Executes BGSAVE after the key commands of a transaction. Redis refuses SAVE there.
pub async fn run_in_transaction(worker: &Worker, args: &[&[u8]]) -> Reply {
    if let Some(refusal) = refusal(worker, args) {
        return refusal;
    }
    match has_archive(worker).await {
        Ok(true) => worker.cluster.request_backup().await.err().unwrap_or(SCHEDULED),
        Ok(false) => STARTED,
        Err(refusal) => refusal,
    }
}

/// Returns the error for arguments that start no save.
fn refusal(worker: &Worker, args: &[&[u8]]) -> Option<Reply> {
    match args {
        [] => None,
        [word] if is(word, "SCHEDULE") => None,
        [word] if is(word, "CANCEL") => {
            Some(Reply::error(match worker.cluster.backups().and_then(|backups| backups.requested) {
                Some(_) => {
                    "ERR A backup cannot be cancelled: let it end, and remove it with `miraft backup delete`"
                }
                None => "ERR Background saving is currently not in progress or scheduled",
            }))
        }
        _ => Some(syntax_error()),
    }
}

/// Returns true if the cluster has an archive, and warns otherwise. Waits while the cluster is starting: storage
/// nodes report their archive before a group has a leader.
async fn has_archive(worker: &Worker) -> Result<bool, Reply> {
    let deadline = Instant::now() + START_WAIT;
    while worker.cluster.backups().is_none() {
        let has_leaders = !worker.cluster.topologies().newest().leaders.is_empty();
        if has_leaders && worker.shared.now_ms() >= REPORTED_AFTER_MS {
            if let Some((path, _)) = redis_dump(worker) {
                return Err(Reply::error(format!(
                    "ERR Nothing was saved, and {} keeps the old data of Redis: move that file away, and make backups with \
                     `miraft backup` or `redis-cli --rdb`",
                    path.display().to_string().replace(['\r', '\n'], " ")
                )));
            }
            let minute = worker.shared.env.clock.now_ms() / 60_000;
            if WARNED_IN_MINUTE.swap(minute, Ordering::Relaxed) != minute {
                tracing::warn!(
                    "SAVE and BGSAVE make no backup, because the cluster has no archive; set the option `archive` \
                     on all storage nodes"
                );
            }
            return Ok(false);
        }
        if Instant::now() >= deadline {
            return Err(Reply::error("ERR Nothing was saved, because the cluster is starting: try again"));
        }
        sleep(START_POLL).await;
    }
    Ok(true)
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

/// Returns the dump file of the Redis that this server has replaced, and its Unix time in milliseconds, while it is there.
fn redis_dump(worker: &Worker) -> Option<(&Path, u64)> {
    let path = worker.shared.redis_dump.as_deref()?;
    let age = path.metadata().ok()?.modified().ok()?.duration_since(UNIX_EPOCH).unwrap_or_default();
    Some((path, age.as_millis() as u64))
}

pub fn last_save(worker: &Worker) -> Reply {
    Reply::Int(last_save_s(worker, worker.cluster.backups().as_ref()).cast_signed())
}

/// Returns the Unix time of the last save in seconds: the end of the last complete copy. Without an archive it is the time of
/// Redis's dump file, or else now. Before the first copy it is 1, because some clients turn 0 into a null value.
pub fn last_save_s(worker: &Worker, backups: Option<&Backups>) -> u64 {
    let without_archive =
        || redis_dump(worker).map_or_else(|| worker.shared.env.clock.now_ms(), |(_, ms)| ms);
    (backups.map_or_else(without_archive, |backups| backups.completed_ms) / 1000).max(1)
}
