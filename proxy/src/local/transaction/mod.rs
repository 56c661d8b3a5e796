//! Transactions: MULTI, EXEC and DISCARD. Commands are checked and encoded when they are queued. EXEC sends
//! the key commands to their group as one unit, and merges the replies of proxy-local commands in between.
//! Topology changes go to meta in one step, and cannot share a transaction with other commands.

mod exec;
mod messages;
mod piped;
mod queue;
mod run;

use std::sync::atomic::Ordering::Relaxed;

use resp::Reply;

pub use self::{
    exec::{abort, exec},
    queue::queue,
};
use super::{Outcome, watch};
use crate::connection::{ClientContext, Transaction};

pub fn multi(ctx: &mut ClientContext) -> Outcome {
    if ctx.session.transaction.is_some() {
        return Err(Reply::error("ERR MULTI calls can not be nested"));
    }
    let generation = ctx.session.access.generation();
    ctx.session.transaction = Some(Transaction::new(ctx.session.db, generation));
    ctx.conn.info.queued.store(0, Relaxed);
    Ok(Reply::OK)
}

pub fn discard(ctx: &mut ClientContext) -> Outcome {
    match take(ctx) {
        Some(_) => watch::unwatch(ctx),
        None => Err(Reply::error("ERR DISCARD without MULTI")),
    }
}

fn take(ctx: &mut ClientContext) -> Option<Transaction> {
    ctx.conn.info.queued.store(-1, Relaxed);
    ctx.session.transaction.take()
}
