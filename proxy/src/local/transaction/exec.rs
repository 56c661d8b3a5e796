//! EXEC: checks the queued commands' permissions again and chooses the group that runs them.

use bytes::Bytes;
use commands::{CommandError, Kind, ProxyCommand, Spec, wire};
use resp::Reply;
use topology::{GroupId, Slot};

use super::{
    Queued, Transaction, borrowed, own_args,
    queue::put_keyed,
    run::{Executed, assemble, execute},
    take, without_user,
};
use crate::{
    backend_api::{RouteError, Submit, Target},
    command::{Front, READ_ONLY},
    connection::Call,
    local::{cluster::Changer, tracking, watch},
};

/// Discards the transaction because EXEC itself was refused, and replies EXECABORT with the reason.
pub fn abort(front: &mut Front, why: &[u8]) {
    take(front);
    let _ = watch::unwatch(front);
    let why = why.strip_prefix(b"ERR ").unwrap_or(why);
    let text = [b"EXECABORT Transaction discarded because of: ", why].concat();
    front.reply(&Reply::Error(text.into()));
}

pub fn exec(front: &mut Front, call: Call) {
    let Some(mut transaction) = take(front) else {
        front.show(call.spec, front.session.db, &[]);
        return front.reply(&Reply::error("ERR EXEC without MULTI"));
    };
    if transaction.dirty {
        front.show(call.spec, front.session.db, &[]);
        let _ = watch::unwatch(front);
        return front.reply(&Reply::error("EXECABORT Transaction discarded because of previous errors."));
    }
    recheck(front, &mut transaction);
    show(front, &transaction, call.spec);
    if transaction.queued.iter().any(|queued| matches!(queued, Queued::Topology(..))) {
        return change_topology(front, transaction.queued, call);
    }
    say_what_is_cached(front, &mut transaction, call.spec);
    set_apart(front, &mut transaction);
    match plan(front, &transaction) {
        Err(refusal) => {
            let _ = watch::unwatch(front);
            front.reply(&refusal);
        }
        Ok(None) if !transaction.has_later() => {
            let Transaction { queued, commands, .. } = transaction;
            let (commands, replies, told) = (commands.into(), Vec::new(), Vec::new());
            let reply = assemble(front, Executed { queued, commands, replies, told, exec: call });
            front.reply(&reply);
        }
        Ok(target) => execute(front, transaction, target, call),
    }
}

/// Checks the queued commands again if ACL users have changed since MULTI. A command that is now denied gets
/// an error reply.
fn recheck(front: &Front, transaction: &mut Transaction) {
    if front.session.access.generation() == transaction.generation {
        return;
    }
    *front.conn.info.last_command.lock() = "exec";
    let encoded = std::mem::take(&mut transaction.commands);
    let mut keyed = wire::commands(&encoded).filter_map(Result::ok);
    for queued in &mut transaction.queued {
        let denied = match queued {
            Queued::Keyed(_) => {
                let Some(command) = keyed.next() else { continue };
                let Some(spec) = commands::by_id(command.id) else { continue };
                let denied = front.recheck_rights(spec, &own_args(&command));
                if denied.is_none() {
                    let (flags, args) = (command.flags & !wire::FLAG_USER, without_user(&command));
                    put_keyed(front, &mut transaction.commands, spec, command.db, flags, args);
                }
                denied
            }
            Queued::Local { spec, args, .. } | Queued::Later { spec, args, .. } => {
                let args: Vec<&[u8]> = args.iter().map(|arg| &arg[..]).collect();
                front.recheck_rights(spec, &args)
            }
            // A topology change has no keys, so only the subcommand is checked.
            Queued::Topology(spec, _) => front.recheck_rights(spec, &[spec.name().as_bytes()]),
            Queued::Answered(..) | Queued::Denied(_) => None,
        };
        if let Some(reply) = denied {
            *queued = Queued::Denied(reply);
        }
    }
}

/// Executes the transaction's CLIENT CACHING commands first, because the group runs all key commands with one
/// tracking flag. CACHING YES thus also covers earlier reads; CACHING NO after a read is ignored.
fn say_what_is_cached(front: &mut Front, transaction: &mut Transaction, exec: &'static Spec) {
    let mut has_read = false;
    for queued in &mut transaction.queued {
        match queued {
            Queued::Keyed(_) => has_read = true,
            Queued::Local { spec, command: ProxyCommand::ClientCaching, args } => {
                let reply = tracking::caching_in_transaction(front, &args[1], has_read);
                *queued = Queued::Answered(spec, reply.unwrap_or_else(|error| error));
            }
            _ => {}
        }
    }
    front.session.wire_flags &= !wire::FLAG_TRACKED;
    front.session.track(exec);
}

/// Lets a whole-database command, such as FLUSHDB, run as outside a transaction if it is the only key command
/// and nothing is watched. Its keys may then span groups.
fn set_apart(front: &mut Front, transaction: &mut Transaction) {
    if transaction.whole.is_none() {
        return;
    }
    let keyed = transaction.queued.iter().filter(|queued| matches!(queued, Queued::Keyed(_))).count();
    let is_alone = keyed == 1 && front.session.watching.len() == 0;
    let groups = front.scope(transaction.writes).groups(&*front.conn.worker.backend);
    if !is_alone || groups.len() == 1 {
        return;
    }
    let encoded = std::mem::take(&mut transaction.commands);
    let Some(Ok(command)) = wire::commands(&encoded).next() else { return };
    for queued in &mut transaction.queued {
        if let Queued::Keyed(spec) = queued {
            let args = own_args(&command).iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
            *queued = match spec.kind {
                Kind::Broadcast { merge, .. } if groups.is_empty() => {
                    Queued::Answered(spec, front.without_groups(spec, merge))
                }
                _ => Queued::Later { spec, command: None, db: command.db, args },
            };
        }
    }
    if transaction.writes {
        groups.into_iter().for_each(|group| front.session.written.note(Target::Group(group)));
    }
    transaction.whole = None;
}

/// Returns the slot or group where the transaction's key commands run, or `None` if there are none and no key
/// is watched.
fn plan(front: &Front, transaction: &Transaction) -> Result<Option<Target>, Reply> {
    let backend = &*front.conn.worker.backend;
    let slots = || transaction.slots.iter().copied().chain(front.session.watching.slots());
    let mut groups = Vec::new();
    for slot in slots() {
        groups.push(served_by(backend, slot)?);
    }
    groups.dedup();
    if let (Some(whole), 0..=1) = (transaction.whole, groups.len()) {
        groups.extend(groups_of_whole(front, transaction)?);
        groups.dedup();
        if groups.len() > 1 {
            return Err(CommandError::SeveralGroups(whole.full_name).into());
        }
    }
    match (&groups[..], slots().next()) {
        ([], _) => {
            let spec = transaction.queued.iter().find_map(|queued| match queued {
                Queued::Keyed(spec) => Some(*spec),
                _ => None,
            });
            spec.map(|spec| front.any_slot(spec).map(Target::Slot)).transpose()
        }
        ([_], Some(first)) => Ok(Some(Target::Slot(first))),
        ([group], None) => Ok(Some(Target::Group(*group))),
        _ => Err(CommandError::CrossSlot.into()),
    }
}

/// Returns the groups that the transaction's whole-database commands affect, chosen as outside a transaction.
fn groups_of_whole(front: &Front, transaction: &Transaction) -> Result<Vec<GroupId>, Reply> {
    let is_flush = |queued: &Queued| match queued {
        Queued::Keyed(spec) => spec.is_write() && matches!(spec.kind, Kind::Broadcast { .. }),
        _ => false,
    };
    let flushes = transaction.queued.iter().any(is_flush);
    let scope = front.scope(flushes);
    if flushes && scope.is_empty() {
        return Err(Reply::error(READ_ONLY));
    }
    Ok(scope.groups(&*front.conn.worker.backend))
}

fn served_by(backend: &dyn Submit, slot: Slot) -> Result<GroupId, Reply> {
    backend.group_of(slot).ok_or_else(|| RouteError::ClusterDown("Hash slot not served").into())
}

/// Sends the queued commands and EXEC to MONITOR clients, at the moment when the transaction runs.
fn show(front: &Front, transaction: &Transaction, exec: &Spec) {
    if !front.conn.worker.shared.monitors.any() {
        return;
    }
    let mut keyed = wire::commands(&transaction.commands);
    for queued in &transaction.queued {
        match queued {
            Queued::Keyed(spec) => {
                if let Some(Ok(command)) = keyed.next() {
                    front.show(spec, command.db, &own_args(&command));
                }
            }
            Queued::Local { spec, args, .. } | Queued::Later { spec, args, .. } => {
                front.show(spec, front.session.db, &borrowed(args));
            }
            Queued::Topology(..) | Queued::Answered(..) | Queued::Denied(_) => {}
        }
    }
    front.show(exec, front.session.db, &[]);
}

fn change_topology(front: &mut Front, queued: Vec<Queued>, call: Call) {
    let mut wishes = Vec::with_capacity(queued.len());
    for command in queued {
        match command {
            Queued::Topology(spec, wish) => wishes.push((spec, wish)),
            // The topology changes are applied as one, so one denied command fails them all.
            Queued::Denied(reply) => return front.reply(&reply),
            _ => {
                return front.reply(&Reply::error(
                    "EXECABORT Changes of the topology and other commands cannot share a transaction.",
                ));
            }
        }
    }
    let changer = Changer::new(front);
    let token = front.open(call);
    front.conn.run_later(token, front.session.protocol, async move {
        changer.run(wishes).await.map_or_else(|error| error, Reply::Array)
    });
}
