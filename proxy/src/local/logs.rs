//! Executes TIME, MONITOR, SLOWLOG and COMMANDLOG.

use std::sync::atomic::Ordering::Relaxed;

use commands::Id;
use resp::Reply;

use super::{Outcome, all_servers, integer, is, too_many_args};
use crate::{
    connection::ClientContext,
    stats::slowlog::{Entry, Log},
    worker::{Call, Shared},
};

/// The number of entries that SLOWLOG GET shows by default.
const SLOWLOG_SHOWN: usize = 10;

pub fn time(ctx: &ClientContext) -> Reply {
    let now_us = ctx.worker.shared.env.clock.now_us();
    let seconds = now_us / 1_000_000;
    let micros = now_us % 1_000_000;
    Reply::Array(vec![Reply::bulk(seconds.to_string()), Reply::bulk(micros.to_string())])
}

/// Executes MONITOR. A client that is already monitoring gets no reply, as in Redis.
pub fn monitor(ctx: &mut ClientContext, call: Call) {
    if ctx.session.monitor.is_none() {
        let info = ctx.conn.info.clone();
        info.flags.monitor.store(true, Relaxed);
        let monitor = ctx.session.monitor.insert(ctx.worker.shared.clients.monitors.join(info)).clone();
        match all_servers::is_on(ctx) {
            true => all_servers::monitor::follow_others(ctx, &monitor, call),
            false => ctx.reply(&Reply::OK),
        }
    }
}

/// Returns the log that LEN or RESET of SLOWLOG or COMMANDLOG names.
fn log_of(args: &[&[u8]]) -> Result<Log, Reply> {
    args.get(1).map_or(Ok(Log::Slow), |name| named(name))
}

pub fn len(shared: &Shared, args: &[&[u8]]) -> Outcome {
    Ok(Reply::Int(shared.stats.log(log_of(args)?).lock().len() as i64))
}

pub fn reset(shared: &Shared, args: &[&[u8]]) -> Outcome {
    shared.stats.log(log_of(args)?).lock().clear();
    Ok(Reply::OK)
}

/// Returns the number of entries and the log that SLOWLOG GET or COMMANDLOG GET asks for.
pub fn wanted(id: Id, args: &[&[u8]]) -> Result<(usize, Log), Reply> {
    match args {
        [_, text, name] if id == Id::CommandlogGet => Ok((count(text)?, named(name)?)),
        [_] => Ok((SLOWLOG_SHOWN, Log::Slow)),
        [_, text] => Ok((count(text)?, Log::Slow)),
        _ => Err(too_many_args("slowlog", args)),
    }
}

/// Executes SLOWLOG GET or COMMANDLOG GET.
pub fn get(shared: &Shared, id: Id, args: &[&[u8]]) -> Outcome {
    Ok(entries(shared, wanted(id, args)?, describe))
}

/// Returns the reply of [`get`] with the Unix milliseconds at the end of each entry.
pub fn get_with_times(shared: &Shared, id: Id, args: &[&[u8]]) -> Outcome {
    let timed = |entry: &Entry| [describe(entry), vec![Reply::Int(entry.time_ms as i64)]].concat();
    Ok(entries(shared, wanted(id, args)?, timed))
}

fn entries(shared: &Shared, (count, log): (usize, Log), fields: fn(&Entry) -> Vec<Reply>) -> Reply {
    Reply::Array(shared.stats.log(log).lock().entries().take(count).map(fields).map(Reply::Array).collect())
}

/// Parses the number of entries to show.
fn count(text: &[u8]) -> Result<usize, Reply> {
    match integer(text) {
        Ok(-1) => Ok(usize::MAX),
        Ok(count @ 0..) => Ok(usize::try_from(count).unwrap_or(usize::MAX)),
        _ => Err(Reply::error("ERR count should be greater than or equal to -1")),
    }
}

/// Parses the name of a log of COMMANDLOG.
fn named(name: &[u8]) -> Result<Log, Reply> {
    let logs =
        [("slow", Log::Slow), ("large-request", Log::LargeRequests), ("large-reply", Log::LargeReplies)];
    let found = logs.into_iter().find_map(|(known, log)| is(name, known).then_some(log));
    found.ok_or_else(|| {
        Reply::error("ERR type should be one of the following: slow, large-request, large-reply")
    })
}

fn describe(entry: &Entry) -> Vec<Reply> {
    let words = entry.words().into_iter().map(Reply::Bulk).collect();
    vec![
        Reply::Int(entry.id as i64),
        Reply::Int((entry.time_ms / 1000) as i64),
        Reply::Int(entry.amount as i64),
        Reply::Array(words),
        Reply::bulk(entry.client.to_string()),
        Reply::Bulk(entry.client_name.clone()),
    ]
}
