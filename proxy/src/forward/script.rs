//! Forwards the commands that a group executes as a unit: EVAL, EVALSHA, FCALL and their read-only forms.

use commands::{
    GroupCommand, ScriptCommand,
    wire::{self},
};
use resp::Reply;

use super::{any_slot, forward_keyed, redirect, routing_slot, send, submit};
use crate::{
    backend_api::Target,
    connection::ClientContext,
    requests::{
        args::{copy_args, with_user},
        internal::{Request, send_request},
        script_cache::{NoScriptWatcher, digest},
    },
    worker::Call,
};

/// Forwards a command that its group executes as a unit. A script of a restricted user gets that user's ACL
/// rules as an additional argument.
pub fn forward_group_command(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    let user = ctx.script_user(call.spec);
    match user.as_ref().and_then(|user| with_user(call.spec, args, user)) {
        None => route(ctx, args, call),
        Some(args) => {
            ctx.session.wire_flags |= wire::FLAG_USER;
            route(ctx, &args, call);
            ctx.session.wire_flags &= !wire::FLAG_USER;
        }
    }
}

fn route(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    match call.spec.group_command() {
        Some(GroupCommand::Script(ScriptCommand::EvalSha)) => eval_sha(ctx, args, call),
        _ => forward_keyed(ctx, args, call),
    }
}

/// Executes EVALSHA or EVALSHA_RO, first copying the script to the keys' group if that group may lack it.
fn eval_sha(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    if let Some(refusal) = redirect::for_keys(&ctx.conn, args, call.spec) {
        return ctx.reply(&refusal);
    }
    let slot = match routing_slot(ctx, args, call.spec) {
        Ok(Some(slot)) => Ok(slot),
        Ok(None) => any_slot(ctx, call.spec),
        Err(error) => Err(error.into()),
    };
    let slot = match slot {
        Ok(slot) => slot,
        Err(refusal) => return ctx.reply(&refusal),
    };
    let worker = ctx.worker.clone();
    let target = Target::Slot(slot);
    let group = worker.backend.group_of(slot);
    let (Some(group), Some(digest)) = (group, digest(args[0])) else {
        return submit(ctx, target, args, call);
    };
    if worker.scripts.has(group, &digest) {
        let token = ctx.reserve_reply(call);
        let Some(sink) = ctx.conn.sink(token) else { return };
        let sink = NoScriptWatcher::wrap(sink, move || worker.scripts.clear());
        return send(ctx, target, args, call.spec, sink);
    }
    let caller = ctx.caller();
    let args = copy_args(args);
    let request = Request { is_only_write: true, ..Request::new(caller, target, call.spec, args) };
    if request.writes {
        ctx.session.written.record(target);
    }
    // The client's later commands wait while the script is copied and run.
    ctx.reply_async(call, async move {
        if let Err(busy) = worker.scripts.copy_to(&*worker.backend, caller, group, vec![digest]).await {
            return busy.into();
        }
        let answer = send_request(&*worker.backend, &request, 0).await;
        answer.map_or_else(Reply::from, Reply::Raw)
    });
}
