//! EXEC: checks the queued commands' permissions again and chooses the group that runs them.

use bytes::Bytes;
use commands::{CommandError, Id, Kind, Spec, wire};
use resp::Reply;
use topology::{AcrossGroups, GroupId, Slot, slot_of};

use super::{
    queue::put_keyed,
    run::{Executed, assemble, execute},
    take,
};
use crate::{
    auditing,
    backend_api::{RouteError, Submit, Target},
    connection::{ClientContext, Queued, Transaction},
    forward::{READ_ONLY, across_groups, any_slot, reply_without_groups},
    local::{cluster::TopologyChanger, tracking, watch},
    requests::args::{borrow_args, client_args, without_user},
    worker::Call,
};

/// Discards the transaction because EXEC itself was refused, and replies EXECABORT with the reason.
pub fn abort(ctx: &mut ClientContext, why: &[u8]) {
    take(ctx);
    let _ = watch::unwatch(ctx);
    let why = why.strip_prefix(b"ERR ").unwrap_or(why);
    let text = [b"EXECABORT Transaction discarded because of: ", why].concat();
    ctx.reply(&Reply::Error(text.into()));
}

pub fn exec(ctx: &mut ClientContext, call: Call) {
    let Some(mut transaction) = take(ctx) else {
        ctx.show_to_monitors(call.spec, ctx.session.db, &[]);
        return ctx.reply(&Reply::error("ERR EXEC without MULTI"));
    };
    if transaction.dirty {
        ctx.show_to_monitors(call.spec, ctx.session.db, &[]);
        let _ = watch::unwatch(ctx);
        return ctx.reply(&Reply::error("EXECABORT Transaction discarded because of previous errors."));
    }
    recheck(ctx, &mut transaction);
    show_to_monitors(ctx, &transaction, call.spec);
    note_for_audit(ctx, &transaction);
    if transaction.queued.iter().any(|queued| matches!(queued, Queued::Topology(..))) {
        return change_topology(ctx, transaction.queued, call);
    }
    apply_client_caching(ctx, &mut transaction, call.spec);
    detach_whole_db_command(ctx, &mut transaction);
    match plan(ctx, &transaction) {
        Err(refusal) => {
            let _ = watch::unwatch(ctx);
            ctx.reply(&refusal);
        }
        Ok(None) if !transaction.has_async() => {
            let Transaction { queued, commands, .. } = transaction;
            let commands = commands.into();
            let replies = Vec::new();
            let async_replies = Vec::new();
            let reply = assemble(ctx, Executed { queued, commands, replies, async_replies, exec: call });
            ctx.reply(&reply);
        }
        Ok(target) => execute(ctx, transaction, target, call),
    }
}

/// Checks the queued commands again if ACL users have changed since MULTI. A command that is now denied gets
/// an error reply.
fn recheck(ctx: &ClientContext, transaction: &mut Transaction) {
    if ctx.session.access.generation() == transaction.generation {
        return;
    }
    *ctx.conn.info.last_command.lock() = "exec";
    let encoded = std::mem::take(&mut transaction.commands);
    let mut keyed = wire::commands(&encoded).filter_map(Result::ok);
    for queued in &mut transaction.queued {
        let denied = match queued {
            Queued::Keyed(_) => {
                let Some(command) = keyed.next() else { continue };
                let Some(spec) = commands::by_id(command.id) else { continue };
                let denied = ctx.recheck_permissions(command.db, spec, &client_args(&command));
                if denied.is_none() {
                    let flags = command.flags & !wire::FLAG_USER;
                    let args = without_user(&command);
                    put_keyed(ctx, &mut transaction.commands, spec, command.db, flags, args);
                }
                denied
            }
            Queued::Local { spec, args } => ctx.recheck_permissions(ctx.session.db, spec, &borrow_args(args)),
            Queued::Async { spec, db, args } => ctx.recheck_permissions(*db, spec, &borrow_args(args)),
            // A topology change has no keys, so only the subcommand is checked.
            Queued::Topology(spec, _) => ctx.recheck_permissions(0, spec, &[spec.name().as_bytes()]),
            Queued::Answered(..) | Queued::Denied(_) => None,
        };
        if let Some(reply) = denied {
            *queued = Queued::Denied(reply);
        }
    }
}

/// Executes the transaction's CLIENT CACHING commands first, because the group runs all key commands with one
/// tracking flag. CACHING YES thus also covers earlier reads; CACHING NO after a read is ignored.
fn apply_client_caching(ctx: &mut ClientContext, transaction: &mut Transaction, exec: &'static Spec) {
    let mut has_read = false;
    for queued in &mut transaction.queued {
        match queued {
            Queued::Keyed(_) => has_read = true,
            Queued::Local { spec, args } if spec.id == Id::ClientCaching => {
                let reply = tracking::caching_in_transaction(ctx, &args[1], has_read);
                *queued = Queued::Answered(spec, reply.unwrap_or_else(|error| error));
            }
            _ => {}
        }
    }
    ctx.session.wire_flags &= !wire::FLAG_TRACKED;
    ctx.session.track(exec);
}

/// Lets a whole-database command, such as FLUSHDB, run as outside a transaction if it is the only key command
/// and nothing is watched. Its keys may then span groups.
fn detach_whole_db_command(ctx: &mut ClientContext, transaction: &mut Transaction) {
    if transaction.whole_db.is_none()
        || transaction.writes && across_groups(ctx) == Some(AcrossGroups::Strict)
    {
        return;
    }
    let keyed = transaction.queued.iter().filter(|queued| matches!(queued, Queued::Keyed(_))).count();
    let is_alone = keyed == 1 && ctx.session.watched.len() == 0;
    let groups = ctx.scope(transaction.writes).groups(&*ctx.worker.backend);
    // A flush drops the indexes of all groups, even if its keys are in one.
    let concerned = if transaction.writes && !groups.is_empty() {
        ctx.worker.backend.groups().len()
    } else {
        groups.len()
    };
    if !is_alone || concerned == 1 {
        return;
    }
    let encoded = std::mem::take(&mut transaction.commands);
    let Some(Ok(command)) = wire::commands(&encoded).next() else { return };
    for queued in &mut transaction.queued {
        if let Queued::Keyed(spec) = queued {
            let args = client_args(&command).iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
            *queued = match spec.kind {
                Kind::Broadcast { merge, .. } if groups.is_empty() => {
                    Queued::Answered(spec, reply_without_groups(ctx, spec, merge))
                }
                _ => Queued::Async { spec, db: command.db, args },
            };
        }
    }
    if transaction.writes {
        groups.into_iter().for_each(|group| ctx.session.written.record(Target::Group(group)));
    }
    transaction.whole_db = None;
}

/// Returns the slot or group where the transaction's key commands run, or `None` if there are none and no key
/// is watched.
fn plan(ctx: &ClientContext, transaction: &Transaction) -> Result<Option<Target>, Reply> {
    let backend = &*ctx.worker.backend;
    let slots = || transaction.slots.iter().copied().chain(ctx.session.watched.slots());
    let mut groups = Vec::new();
    for slot in slots() {
        groups.push(served_by(backend, slot)?);
    }
    groups.dedup();
    if across_groups(ctx).is_some() && (groups.len() > 1 || transaction.whole_db.is_some()) {
        return Ok(Some(Target::Slot(backend.home_slot(&Vec::from_iter(slots())).unwrap_or(slot_of(b"")))));
    }
    if let (Some(whole_db), 0..=1) = (transaction.whole_db, groups.len()) {
        groups.extend(whole_db_groups(ctx, transaction)?);
        groups.dedup();
        if groups.len() > 1 {
            return Err(CommandError::SeveralGroups(whole_db.full_name).into());
        }
    }
    match (&groups[..], slots().next()) {
        ([], _) => {
            let spec = transaction.queued.iter().find_map(|queued| match queued {
                Queued::Keyed(spec) => Some(*spec),
                _ => None,
            });
            spec.map(|spec| any_slot(ctx, spec).map(Target::Slot)).transpose()
        }
        ([_], Some(first)) => Ok(Some(Target::Slot(first))),
        ([group], None) => Ok(Some(Target::Group(*group))),
        _ => Err(CommandError::CrossSlot.into()),
    }
}

/// Returns the groups that the transaction's whole-database commands affect, chosen as outside a transaction.
fn whole_db_groups(ctx: &ClientContext, transaction: &Transaction) -> Result<Vec<GroupId>, Reply> {
    let is_flush = |queued: &Queued| match queued {
        Queued::Keyed(spec) => spec.is_write() && matches!(spec.kind, Kind::Broadcast { .. }),
        _ => false,
    };
    let flushes = transaction.queued.iter().any(is_flush);
    let scope = ctx.scope(flushes);
    if flushes && scope.is_empty() {
        return Err(Reply::error(READ_ONLY));
    }
    Ok(scope.groups(&*ctx.worker.backend))
}

fn served_by(backend: &dyn Submit, slot: Slot) -> Result<GroupId, Reply> {
    backend.group_of(slot).ok_or_else(|| RouteError::ClusterDown("Hash slot not served").into())
}

/// Sends the queued commands and EXEC to MONITOR clients, at the moment when the transaction runs.
fn show_to_monitors(ctx: &ClientContext, transaction: &Transaction, exec: &Spec) {
    if !ctx.worker.shared.clients.monitors.any() {
        return;
    }
    let mut keyed = wire::commands(&transaction.commands);
    for queued in &transaction.queued {
        match queued {
            Queued::Keyed(spec) => {
                if let Some(Ok(command)) = keyed.next() {
                    ctx.show_to_monitors(spec, command.db, &client_args(&command));
                }
            }
            Queued::Local { spec, args, .. } | Queued::Async { spec, args, .. } => {
                ctx.show_to_monitors(spec, ctx.session.db, &borrow_args(args));
            }
            Queued::Topology(..) | Queued::Answered(..) | Queued::Denied(_) => {}
        }
    }
    ctx.show_to_monitors(exec, ctx.session.db, &[]);
}

/// Notes those of the queued commands that get a record in the audit trail.
fn note_for_audit(ctx: &ClientContext, transaction: &Transaction) {
    let shared = &ctx.worker.shared;
    let is_concerned = |queued: &Queued| match queued {
        Queued::Keyed(spec)
        | Queued::Topology(spec, _)
        | Queued::Local { spec, .. }
        | Queued::Async { spec, .. } => auditing::may_concern(shared, spec),
        Queued::Answered(..) | Queued::Denied(_) => false,
    };
    if !transaction.queued.iter().any(is_concerned) {
        return;
    }
    let mut keyed = wire::commands(&transaction.commands);
    let record = |db, spec, args: &[&[u8]]| auditing::of_command(shared, &ctx.conn.info, db, spec, args);
    let records = transaction.queued.iter().map(|queued| match queued {
        Queued::Keyed(spec) => keyed.next()?.ok().and_then(|it| record(it.db, spec, &client_args(&it))),
        Queued::Local { spec, args } | Queued::Async { spec, args, .. } => {
            record(ctx.session.db, spec, &borrow_args(args))
        }
        Queued::Topology(spec, _) => record(0, spec, &[]),
        Queued::Answered(..) | Queued::Denied(_) => None,
    });
    ctx.note_records(records.enumerate().filter_map(|(at, record)| Some((Some(at), record?))).collect());
}

fn change_topology(ctx: &mut ClientContext, queued: Vec<Queued>, call: Call) {
    let mut requests = Vec::with_capacity(queued.len());
    for command in queued {
        match command {
            Queued::Topology(spec, request) => requests.push((spec, request)),
            // The topology changes are applied as one, so one denied command fails them all.
            Queued::Denied(reply) => return ctx.reply(&reply),
            _ => {
                return ctx.reply(&Reply::error(
                    "EXECABORT Changes of the topology and other commands cannot share a transaction.",
                ));
            }
        }
    }
    let changer = TopologyChanger::new(ctx);
    ctx.reply_async(
        call,
        async move { changer.run(requests).await.map_or_else(|error| error, Reply::Array) },
    );
}
