//! Executes TIME, MONITOR, SLOWLOG and COMMANDLOG.

use std::sync::atomic::Ordering::Relaxed;

use resp::Reply;

use super::{Outcome, integer, is, too_many_args};
use crate::{
    connection::ClientContext,
    stats::slowlog::{Entry, Log},
};

/// The number of entries that SLOWLOG GET shows by default.
const SLOWLOG_SHOWN: usize = 10;

pub fn time(ctx: &ClientContext) -> Reply {
    let now_us = ctx.worker.shared.env.clock.now_us();
    let (seconds, micros) = (now_us / 1_000_000, now_us % 1_000_000);
    Reply::Array(vec![Reply::bulk(seconds.to_string()), Reply::bulk(micros.to_string())])
}

/// Executes MONITOR. A client that is already monitoring gets no reply, as in Redis.
pub fn monitor(ctx: &mut ClientContext) {
    if ctx.session.monitor.is_none() {
        let info = ctx.conn.info.clone();
        info.flags.monitor.store(true, Relaxed);
        ctx.session.monitor = Some(ctx.worker.shared.clients.monitors.join(info));
        ctx.reply(&Reply::OK);
    }
}

pub fn len(ctx: &ClientContext, log: Log) -> Reply {
    Reply::Int(ctx.worker.shared.stats.log(log).lock().len() as i64)
}

pub fn reset(ctx: &ClientContext, log: Log) -> Reply {
    ctx.worker.shared.stats.log(log).lock().clear();
    Reply::OK
}

/// Executes SLOWLOG GET.
pub fn get_slow(ctx: &mut ClientContext, args: &[&[u8]]) -> Outcome {
    match args {
        [_] => Ok(get(ctx, SLOWLOG_SHOWN, Log::Slow)),
        [_, text] => Ok(get(ctx, count(text)?, Log::Slow)),
        _ => Err(too_many_args("slowlog", args)),
    }
}

pub fn get(ctx: &ClientContext, count: usize, log: Log) -> Reply {
    Reply::Array(ctx.worker.shared.stats.log(log).lock().entries().take(count).map(describe).collect())
}

/// Parses the number of entries to show.
pub fn count(text: &[u8]) -> Result<usize, Reply> {
    match integer(text) {
        Ok(-1) => Ok(usize::MAX),
        Ok(count @ 0..) => Ok(usize::try_from(count).unwrap_or(usize::MAX)),
        _ => Err(Reply::error("ERR count should be greater than or equal to -1")),
    }
}

/// Parses the name of a log of COMMANDLOG.
pub fn named(name: &[u8]) -> Result<Log, Reply> {
    let logs =
        [("slow", Log::Slow), ("large-request", Log::LargeRequests), ("large-reply", Log::LargeReplies)];
    let found = logs.into_iter().find_map(|(known, log)| is(name, known).then_some(log));
    found.ok_or_else(|| {
        Reply::error("ERR type should be one of the following: slow, large-request, large-reply")
    })
}

fn describe(entry: &Entry) -> Reply {
    let words = entry.words().into_iter().map(Reply::Bulk).collect();
    Reply::Array(vec![
        Reply::Int(entry.id as i64),
        Reply::Int(entry.time_s as i64),
        Reply::Int(entry.amount as i64),
        Reply::Array(words),
        Reply::bulk(entry.client.to_string()),
        Reply::Bulk(entry.client_name.clone()),
    ])
}
