//! Executes TIME, MONITOR and SLOWLOG.

use std::sync::atomic::Ordering::Relaxed;

use resp::Reply;

use super::{Outcome, integer, too_many_args};
use crate::{connection::ClientContext, stats::slowlog::Entry};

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

pub fn slowlog_len(ctx: &ClientContext) -> Reply {
    Reply::Int(ctx.worker.shared.stats.slowlog.lock().len() as i64)
}

pub fn slowlog_reset(ctx: &ClientContext) -> Reply {
    ctx.worker.shared.stats.slowlog.lock().clear();
    Reply::OK
}

pub fn slowlog_get(ctx: &mut ClientContext, args: &[&[u8]]) -> Outcome {
    let count = match args {
        [_] => SLOWLOG_SHOWN,
        [_, count] => match integer(count) {
            Ok(-1) => usize::MAX,
            Ok(count @ 0..) => usize::try_from(count).unwrap_or(usize::MAX),
            _ => return Err(Reply::error("ERR count should be greater than or equal to -1")),
        },
        _ => return Err(too_many_args("slowlog", args)),
    };
    let slowlog = ctx.worker.shared.stats.slowlog.lock();
    Ok(Reply::Array(slowlog.entries().take(count).map(describe).collect()))
}

fn describe(entry: &Entry) -> Reply {
    let words = entry.words().into_iter().map(Reply::Bulk).collect();
    Reply::Array(vec![
        Reply::Int(entry.id as i64),
        Reply::Int(entry.time_s as i64),
        Reply::Int(entry.duration_us as i64),
        Reply::Array(words),
        Reply::bulk(entry.client.to_string()),
        Reply::Bulk(entry.client_name.clone()),
    ])
}
