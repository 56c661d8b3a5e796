//! Executes a decoded request: admits it, then queues it in the open transaction, forwards it to the groups
//! of its keys, or runs it in the proxy.

mod admission;
#[cfg(test)]
mod tests;

use commands::{CommandError, Id, Kind, Merge, Spec, journal::cursor};
use resp::Reply;

use crate::{
    connection::{ClientContext, Execution},
    forward, local,
    worker::Call,
};

/// Executes one request; `argv` begins with the command name, and `started_us` is the time at which it was
/// read.
pub fn execute(ctx: &mut ClientContext, argv: &[&[u8]], started_us: u64) -> Execution {
    let no_writes = ctx.conn.take_script_flag();
    if is_http(argv[0]) {
        tracing::warn!(client = %ctx.conn.info.peer, "closed a client that sent HTTP to a RESP port");
        ctx.session.closing = true;
        return Execution::Done;
    }
    let renamed: Vec<&[u8]>;
    let renames = &ctx.worker.shared.settings.renames;
    let has_renames = !renames.is_empty() && !ctx.session.access.is_of_process();
    let argv = match has_renames.then(|| renames.original(argv[0])) {
        Some(Some(name)) if name != argv[0] => {
            renamed = [&[name], &argv[1..]].concat();
            &renamed
        }
        Some(None) => {
            refuse(ctx, None, &CommandError::unknown_command(argv[0], &argv[1..]).into());
            ctx.session.command_ended(None);
            return Execution::Done;
        }
        _ => argv,
    };
    ctx.follow_announcement();
    if let Some(execution) = forward::await_announcement(ctx, argv) {
        return execution;
    }
    let spec = match admission::admit(ctx, argv) {
        Ok(spec) => spec,
        Err(refusal) => {
            refuse(ctx, commands::named(argv), &refusal);
            ctx.session.command_ended(None);
            return Execution::Done;
        }
    };
    let args = &argv[1..];
    if let Some(until_ms) = admission::paused_until(ctx, spec, args, no_writes) {
        return Execution::Paused { until_ms };
    }
    if let Some(execution) = forward::await_topology(ctx, spec, args) {
        return execution;
    }
    if !ctx.pass_gate(spec, args, no_writes.is_some() || ctx.session.has_flush_moment) {
        return Execution::Held;
    }
    if let Some(refusal) = forward::parts::refusal(ctx, spec, args) {
        refuse(ctx, Some(spec), &refusal);
        ctx.session.command_ended(None);
        return Execution::Done;
    }
    if let Some(execution) = forward::await_flush_moment(ctx, spec) {
        return execution;
    }
    ctx.last_command = Some(spec);
    let db = ctx.session.transaction.as_ref().map_or(ctx.session.db, |transaction| transaction.db);
    ctx.worker.recorder.count_keys(db, spec, args);
    if ctx.session.transaction.is_none() || !local::queue(ctx, spec, args) {
        dispatch(ctx, argv, Call { spec, started_us, in_capitals: argv[0][0].is_ascii_uppercase() });
    }
    ctx.session.command_ended(Some(spec));
    Execution::Done
}

fn dispatch(ctx: &mut ClientContext, argv: &[&[u8]], call: Call) {
    // MONITOR shows EXEC after the commands that it executes, so not here.
    if ctx.worker.shared.clients.monitors.any() && call.spec.id != Id::Exec {
        ctx.show_request_to_monitors(call.spec, ctx.session.db, argv);
    }
    let args = &argv[1..];
    let refusal = forward::redirect::notice_outdated_map(ctx, args, call.spec);
    ctx.run_handler(call, args, |ctx| match call.spec.kind {
        _ if let Some(refusal) = &refusal => ctx.reply(refusal),
        Kind::Read(_) if call.spec.id == Id::Xread && cursor::names_stream(call.spec, args) => {
            local::read_changes(ctx, args, call)
        }
        Kind::Read(_) | Kind::Write(_) => forward::forward_keyed(ctx, args, call),
        Kind::Group { .. } => forward::forward_group_command(ctx, args, call),
        Kind::Broadcast { merge: Merge::Scan, .. } => forward::forward_scan(ctx, args, call),
        Kind::Broadcast { merge: Merge::Search, .. } => forward::forward_search(ctx, args, call),
        Kind::Broadcast { merge, .. } => forward::broadcast(ctx, args, call, merge),
        Kind::Local => local::run(ctx, args, call),
        Kind::Container => ctx.reply(&CommandError::unknown_command(argv[0], args).into()),
    });
}

/// Replies with an error to a command that failed admission. An open transaction is marked as failed; a
/// refused EXEC aborts it.
fn refuse(ctx: &mut ClientContext, spec: Option<&'static Spec>, refusal: &Reply) {
    if let Some(spec) = spec {
        ctx.worker.recorder.commands().rejected(spec);
    }
    match (spec.map(|spec| spec.id), refusal) {
        (Some(Id::Exec), Reply::Error(why)) => local::abort(ctx, why),
        _ => {
            if let Some(transaction) = &mut ctx.session.transaction {
                transaction.mark_failed();
            }
            ctx.reply(refusal);
        }
    }
}

/// Returns true if a command name is the start of an HTTP request. Like Redis, the proxy closes such
/// connections to prevent cross-protocol attacks from browsers.
fn is_http(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:")
}
