//! Forwards the commands that a group executes as a unit: EVAL, EVALSHA, FCALL and their read-only forms.

use commands::{
    GroupCommand, ScriptCommand,
    wire::{self, FLAG_TRY, Flags, Outcome},
};
use resp::Reply;
use topology::{SlotSet, slot_of};

use super::{any_slot, forward_keyed, in_one_group, redirect, routing_slot, send, submit};
use crate::{
    backend_api::{RouteError, Target},
    clients::Keyspace,
    connection::ClientContext,
    requests::{
        args::{borrow_args, copy_args, with_user},
        internal::{Request, send_request, try_request},
        script_cache::{NoScriptWatcher, digest},
    },
    worker::{Call, Worker},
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
        Some(GroupCommand::Script(_)) if run_without_keys(ctx, args, call) => {}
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
    let (worker, target) = (ctx.worker.clone(), Target::Slot(slot));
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
    let request = Request::new(caller, target, call.spec, args);
    if request.writes {
        ctx.session.written.record(target);
    }
    // The client's later commands wait while the script is copied and run.
    ctx.reply_async(call, async move {
        worker.scripts.copy_to(&*worker.backend, caller, group, vec![digest]).await;
        let args = borrow_args(&request.args);
        // Check the keys again: slots may have moved to another group while the script was copied.
        if worker.backend.across_groups().is_none() && !in_one_group(&*worker.backend, &args, request.spec) {
            return Reply::from(RouteError::Scattered);
        }
        let answer = send_request(&*worker.backend, &request, 0).await;
        answer.map_or_else(Reply::from, Reply::Raw)
    });
}

/// Executes a script that declares no keys on the plain listener, where it may access any key. It starts in
/// one group; if its first key belongs to another, it is aborted without effects and run again there. Returns
/// false if the call needs no such handling and is routed normally.
fn run_without_keys(ctx: &mut ClientContext, args: &[&[u8]], call: Call) -> bool {
    let has_keys = call.spec.key_positions(args).next().is_some();
    // With one group, or with groups that borrow keys, the script cannot start in the wrong one, so the normal pipelined path is used.
    let backend = &ctx.worker.backend;
    let has_all_keys = || backend.across_groups().is_some() || backend.groups().len() == 1;
    if ctx.session.keyspace == Keyspace::Announced || has_keys || has_all_keys() {
        return false;
    }
    let args = copy_args(args);
    let mut request = Request::new(ctx.caller(), Target::Slot(slot_of(b"")), call.spec, args);
    let worker = ctx.worker.clone();
    // The client's later commands wait for the script, because they may use the same keys.
    let work = async move {
        let mut answer = send_script(&worker, &request, FLAG_TRY).await;
        if let Ok(Outcome::Moved { slot: Some(slot) }) = answer {
            (request.target, request.slots) = (Target::Slot(slot), Some(SlotSet::from_slots([slot])));
            answer = send_script(&worker, &request, 0).await;
        }
        (request, answer)
    };
    let token = ctx.reply_after(call, work, |ctx, (request, answer)| {
        if request.writes {
            ctx.session.written.record(request.target);
        }
        answer.map_or_else(Reply::from, Outcome::into_reply)
    });
    ctx.hold_invalidations(token);
    true
}

/// Sends the script call to its slot's group. For EVALSHA, first copies the script there if the group may
/// lack it.
async fn send_script(worker: &Worker, request: &Request, flags: Flags) -> Result<Outcome, RouteError> {
    if let Some(GroupCommand::Script(ScriptCommand::EvalSha)) = request.spec.group_command()
        && let Target::Slot(slot) = request.target
        && let (Some(group), Some(digest)) = (worker.backend.group_of(slot), digest(&request.args[0]))
        && !worker.scripts.has(group, &digest)
    {
        worker.scripts.copy_to(&*worker.backend, request.caller, group, vec![digest]).await;
    }
    let answer = try_request(&*worker.backend, request, flags).await;
    if matches!(&answer, Ok(Outcome::Reply(reply)) if reply.starts_with(b"-NOSCRIPT")) {
        worker.scripts.clear();
    }
    answer
}
