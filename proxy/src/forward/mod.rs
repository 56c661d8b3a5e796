//! Forwards a client's command to the groups that store its keys.
//!
//! A command whose keys are in one group goes there unchanged, and its reply is passed through. The other
//! cases have a module each.

pub mod blocking;
mod broadcast;
mod cluster_signs;
mod first_topology;
mod flush;
pub mod nameless;
pub mod namespaces;
pub mod parts;
pub mod redirect;
mod script;
mod search;
mod split;

use std::rc::Rc;

use commands::{CommandError, Merge, Spec, wire, wire::Flags};
use resp::Reply;
use smallvec::SmallVec;
use topology::{AcrossGroups, Slot, slot_of};

pub use self::{
    broadcast::{READ_ONLY, broadcast, forward_scan, reply_without_groups},
    first_topology::{await_announcement, await_topology},
    flush::await_flush_moment,
    script::forward_group_command,
    search::{SearchClient, forward_search},
};
use crate::{
    backend_api::{Outgoing, ReplyTarget, RouteError, Sink, Target},
    clients::Keyspace,
    connection::{ClientContext, ClientSession},
    requests::{
        gather::{Gather, Positions},
        scope,
    },
    worker::Call,
};

/// Forwards a command with keys to the group that serves them, or splits it if there are several.
pub fn forward_keyed(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    if let Some(refusal) = redirect::for_keys(&ctx.conn, args, call.spec) {
        return ctx.reject(&refusal);
    }
    if !call.spec.completes_pairs(args.len()) {
        return ctx.reply(&CommandError::WrongArity(call.spec.full_name).into());
    }
    if namespaces::run(ctx, args, call) {
        return;
    }
    match routing_slot(ctx, args, call.spec) {
        Ok(Some(slot)) if call.spec.timeout.is_some() && blocking::run(ctx, slot, args, call) => {}
        Ok(Some(slot)) => submit(ctx, Target::Slot(slot), args, call),
        Ok(None) => match any_slot(ctx, call.spec) {
            Ok(slot) => submit(ctx, Target::Slot(slot), args, call),
            Err(refusal) => ctx.reject(&refusal),
        },
        Err(error) => match call.spec.split {
            Some(merge) => split::run(ctx, args, call, merge),
            None => ctx.reject(&error.into()),
        },
    }
}

/// Returns the promise across groups if the client's commands may take keys of several.
pub fn across_groups(ctx: &ClientContext) -> Option<AcrossGroups> {
    let of_cluster =
        ctx.worker.backend.across_groups().filter(|_| ctx.session.keyspace == Keyspace::Whole)?;
    Some(ctx.session.promise.unwrap_or(of_cluster))
}

/// Returns the slot that a command is routed by, or `None` if it has no keys. It fails for keys of several slots in the
/// announced keyspace, and for a command that the caller must split by group.
fn routing_slot(ctx: &ClientContext, args: &[&[u8]], spec: &Spec) -> Result<Option<Slot>, CommandError> {
    let slot = spec.slot(args);
    if slot.is_ok() || ctx.session.keyspace == Keyspace::Announced {
        return slot;
    }
    let backend = &*ctx.worker.backend;
    let slots = || spec.key_positions(args).map(|at| slot_of(args[at]));
    match (across_groups(ctx), spec.split) {
        // Without a promise, the cluster has one group.
        (None, None) => return Ok(slots().next()),
        (Some(AcrossGroups::Strict), Some(_)) if spec.is_write() => {}
        (Some(_), None) => {}
        _ => return slot,
    }
    let slots: SmallVec<Slot, 16> = slots().collect();
    if spec.is_write() {
        slots.iter().for_each(|&slot| ctx.session.written.record(Target::Slot(slot)));
    }
    // Blocked clients are served in order only by the same group.
    Ok(if spec.timeout.is_some() { slots.first().copied() } else { backend.home_slot(&slots) })
}

/// Picks a slot for a command without keys. On the cluster listener it prefers a slot that this proxy
/// announces, then one announced by any proxy that this one knows.
pub fn any_slot(ctx: &ClientContext, spec: &Spec) -> Result<Slot, Reply> {
    let anywhere = slot_of(b"");
    if ctx.session.keyspace == Keyspace::Whole {
        return Ok(anywhere);
    }
    let mut found = Some(anywhere);
    ctx.worker.backend.with_announced(&mut |announced| {
        let here = announced.visible_slots(false).iter();
        found = here.chain(announced.known().iter()).next();
    });
    found.ok_or_else(|| {
        let refusal = redirect::for_slot(&ctx.conn, anywhere, spec);
        refusal.unwrap_or_else(|| RouteError::ClusterDown("Hash slot not served").into())
    })
}

/// Sends the client's command unchanged to one group, whose reply becomes the client's reply.
fn submit(ctx: &ClientContext, target: Target, args: &[&[u8]], call: Call) {
    if let Some(sink) = ctx.reserve_forwarded_reply(call) {
        // The reply to a double read comes a round trip after its keys are tracked.
        if ctx.session.wire_flags & wire::FLAG_TRACKED != 0 && ctx.worker.backend.across_groups().is_some() {
            ctx.conn.hold_messages(sink.token);
        }
        send(ctx, target, args, call.spec, sink);
    }
}

fn send(ctx: &ClientContext, target: Target, args: &[&[u8]], spec: &Spec, sink: Sink) {
    send_with_flags(ctx, target, args, spec, 0, sink);
}

/// Hands a command to the backend with the client's session settings and additional [`wire`] `flags`.
fn send_with_flags(
    ctx: &ClientContext,
    target: Target,
    args: &[&[u8]],
    spec: &Spec,
    flags: Flags,
    sink: Sink,
) {
    ctx.worker.backend.submit(outgoing(ctx, target, args, spec, flags), sink);
}

/// Returns a command with the client's session settings, and remembers where the client writes.
#[inline]
fn outgoing<'a>(
    ctx: &ClientContext,
    target: Target,
    args: &'a [&'a [u8]],
    spec: &Spec,
    flags: Flags,
) -> Outgoing<'a> {
    let ClientSession { db, writer, keyspace, protocol, wire_flags, promise, .. } = ctx.session;
    let write = spec.is_write();
    if write {
        ctx.session.written.record(target);
    }
    let flags = flags | wire_flags | wire::flags(protocol) | scope::flags(keyspace, spec);
    let id = spec.id as u16;
    let announced = scope::is_limited_to_announced(keyspace, spec);
    Outgoing { target, id, flags, db, args, write, writer, announced, slots: None, promise }
}

/// Reserves the reply of a command that is sent in several parts, and returns the sinks of the parts, in
/// order. The client gets the merged reply once every part has replied.
fn fan_out(
    ctx: &ClientContext,
    call: Call,
    merge: Merge,
    parts: impl IntoIterator<Item = Positions>,
) -> impl Iterator<Item = Sink> {
    let token = ctx.reserve_reply(call);
    ctx.hold_invalidations(token);
    let to: Rc<dyn ReplyTarget> = ctx.conn.clone();
    let seed = if merge == Merge::RandomKey { ctx.worker.shared.env.entropy.next_u64() } else { 0 };
    Gather::new(to, token, merge, ctx.session.protocol, parts, seed, call.spec.is_write())
        .sinks(ctx.conn.info.id)
}
