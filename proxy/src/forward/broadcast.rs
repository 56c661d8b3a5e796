//! Forwards whole-database commands such as DBSIZE, KEYS, FLUSHDB and SCAN to every group whose slots the
//! client sees.

use commands::{Merge, Spec, args::cursor};
use resp::Reply;
use topology::{AcrossGroups, slot_of};

use super::{across_groups, fan_out, namespaces, outgoing, parts::ScanStep, submit};
use crate::{
    backend_api::{Outgoing, RouteError, Target},
    clients::Keyspace,
    connection::ClientContext,
    requests::{
        args::{borrow_args, copy_args},
        gather::{Positions, empty_reply},
        internal::submit_request,
        scan, search,
    },
    worker::Call,
};

/// The error for a write to the whole keyspace (such as FLUSHALL) on a proxy that is announced as master of
/// no slot.
pub const READ_ONLY: &str = "READONLY You can't write against a read only replica.";

/// Sends a command to every group that serves slots visible to the client, and merges the replies.
pub fn broadcast(ctx: &mut ClientContext, args: &[&[u8]], call: Call, merge: Merge) {
    if let Some(refusal) = namespaces::refusal(ctx, args, call.spec) {
        return ctx.reject(&refusal);
    }
    if call.spec.is_write() && across_groups(ctx) == Some(AcrossGroups::Strict) {
        // One group borrows all keys of the others.
        ctx.worker
            .backend
            .groups()
            .into_iter()
            .for_each(|group| ctx.session.written.record(Target::Group(group)));
        return submit(ctx, Target::Slot(slot_of(b"")), args, call);
    }
    let parts = ctx.scope(call.spec.is_write()).parts(call.spec.id, &*ctx.worker.backend);
    if parts.is_empty() {
        return ctx.reply(&reply_without_groups(ctx, call.spec, merge));
    }
    if let Some(reader) = ctx.instant_reader().filter(|_| !call.spec.is_write()) {
        let (caller, scope, args) = (ctx.caller(), ctx.scope(false), copy_args(args));
        let seed = ctx.worker.shared.env.entropy.next_u64();
        ctx.reply_in_turn(call, async move {
            let read =
                reader.broadcast((caller, &scope), (call.spec, &borrow_args(&args)), (merge, seed)).await;
            read.unwrap_or_else(|error| error)
        });
        return;
    }
    let further = search::beside_flush(&*ctx.worker.backend, ctx.caller(), (call.spec.id, args), &parts);
    let mut sinks = fan_out(ctx, call, merge, vec![Positions::new(); parts.len() + further.iter().len()]);
    for (part, sink) in parts.iter().zip(&mut sinks) {
        let args = part.args(args);
        let slots = Some(&part.slots);
        let command = Outgoing { slots, ..outgoing(ctx, Target::Group(part.group), &args, call.spec, 0) };
        ctx.worker.backend.submit(command, sink);
    }
    if let Some((request, sink)) = further.zip(sinks.next()) {
        submit_request(&*ctx.worker.backend, &request, 0, sink);
    }
}

/// Executes SCAN over the slots visible to the client, one group after another.
pub fn forward_scan(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    let cursor = match cursor(args[0]) {
        Ok(cursor) => cursor,
        Err(error) => return ctx.reply(&error.into()),
    };
    let step = match ScanStep::begin(ctx, cursor) {
        Ok(step) => step,
        Err(refusal) => return ctx.reject(&refusal),
    };
    let backend = ctx.worker.backend.clone();
    let scope = ctx.scope(false);
    if scope.slot_ranges(&*backend, 0).next().is_none() {
        return ctx.reply(&reply_without_groups(ctx, call.spec, Merge::Scan));
    }
    if step.is_none()
        && let Some(page) = scan::keys_of_last_range((&backend, ctx.caller(), &scope), cursor, &args[1..])
    {
        return ctx.conn.spawn_beside(ctx.reserve_reply(call), ctx.session.protocol, page);
    }
    let page = scan::keys(backend, ctx.caller(), scope, cursor, &args[1..]);
    ctx.reply_async(call, async move {
        let reply = page.await;
        if let Some(step) = step {
            step.end(&reply);
        }
        reply
    });
}

/// Returns the reply to a whole-database command that has no group to go to: this proxy announces no slots,
/// or no topology is known yet.
pub fn reply_without_groups(ctx: &ClientContext, spec: &Spec, merge: Merge) -> Reply {
    match ctx.session.keyspace {
        Keyspace::Whole => RouteError::NO_CLUSTER.into(),
        Keyspace::Announced if spec.is_write() && !ctx.worker.backend.groups().is_empty() => {
            Reply::error(READ_ONLY)
        }
        Keyspace::Announced => empty_reply(merge, ctx.session.protocol),
    }
}
