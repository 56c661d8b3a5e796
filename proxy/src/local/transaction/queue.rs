//! Checks, encodes and queues the commands that a client sends between MULTI and EXEC.

use std::sync::atomic::Ordering::Relaxed;

use commands::{
    ApartCommand, GroupCommand, Id, Kind, LaterCommand, Merge, ProxyCommand, ScriptCommand, Spec,
    flags::flag, wire,
};
use resp::Reply;
use smallvec::SmallVec;
use topology::slot_of;

use super::{Queued, Transaction, copied, copied_bytes};
use crate::{
    clients::{Side, pause::replicates},
    cluster::Cluster,
    command::{Front, with_user},
    forward::namespaces,
    local::{Outcome, connection, pubsub},
    requests::{scope, script_cache::digest},
};

/// Queues the command and replies to it if the client is in a transaction. Returns false if the command must
/// run now instead.
pub fn queue(front: &mut Front, spec: &'static Spec, args: &[&[u8]]) -> bool {
    if matches!(spec.id, Id::Discard | Id::Exec | Id::Multi | Id::Quit | Id::Reset | Id::Watch) {
        return false;
    }
    let Some(mut transaction) = front.session.transaction.take() else { return false };
    let reply = admit(front, &mut transaction, spec, args).unwrap_or_else(|refusal| {
        transaction.refuse();
        front.conn.worker.stats().rejected(spec);
        refusal
    });
    front.conn.info.queued.store(transaction.count as i64, Relaxed);
    front.session.transaction = Some(transaction);
    front.reply(&reply);
    true
}

fn admit(front: &Front, transaction: &mut Transaction, spec: &'static Spec, args: &[&[u8]]) -> Outcome {
    use ProxyCommand::{Apart, Later, Select};
    if spec.flags.has(flag::NO_MULTI) {
        return Err(Reply::error("ERR Command not allowed inside a transaction"));
    }
    transaction.replicates |= replicates(spec, args);
    let bytes = args.iter().map(|arg| arg.len()).sum::<usize>() + size_of::<Queued>();
    match spec.kind {
        Kind::Read(_) | Kind::Write(_) | Kind::Group { .. } | Kind::Broadcast { .. } => {
            if let Some(refusal) = front.elsewhere(args, spec) {
                return Err(refusal);
            }
            // SCAN runs after the key commands, because its cursor moves from group to group.
            if matches!(spec.kind, Kind::Broadcast { merge: Merge::Scan, .. }) {
                return transaction.push_later(spec, None, args);
            }
            let shard = namespaces::in_transaction(front, args, spec)?;
            // The cluster listener refuses keys of several slots, as it does outside a transaction.
            if front.session.side == Side::Cluster && shard.is_none() && spec.split.is_none() {
                spec.slot(args)?;
            }
            transaction.push(bytes, |transaction| {
                keep_keyed(front, transaction, spec, args, shard.as_ref().map(|(_, key)| &key[..]));
                Queued::Keyed(spec)
            })
        }
        Kind::Local(Apart(ApartCommand::ClusterChange)) if front.session.side == Side::Cluster => {
            let wish = Cluster::parse_change(spec.id, args)?;
            transaction.push(bytes, |_| Queued::Topology(spec, wish))
        }
        Kind::Local(Apart(_)) | Kind::Container => Err(unavailable(spec)),
        Kind::Local(Later(command)) => {
            if command == LaterCommand::Message
                && let Some(refusal) = pubsub::elsewhere(front, args, spec)
            {
                return Err(refusal);
            }
            transaction.push_later(spec, Some(command), args)
        }
        Kind::Local(command) => {
            if command == Select {
                // An invalid database number is ignored here; SELECT fails when EXEC runs it.
                transaction.db = connection::database(front.session.side, args[0]).unwrap_or(transaction.db);
            }
            transaction.push(copied_bytes(args), |_| Queued::Local { spec, command, args: copied(args) })
        }
    }
}

/// Encodes a key command into the transaction. If `shard` is given, that namespace shard's key replaces the
/// command's key.
fn keep_keyed(
    front: &Front,
    transaction: &mut Transaction,
    spec: &'static Spec,
    args: &[&[u8]],
    shard: Option<&[u8]>,
) {
    let mut args: SmallVec<[&[u8]; 8]> = SmallVec::from_slice(args);
    let no_touch = front.session.wire_flags & wire::FLAG_NO_TOUCH;
    let side = front.session.side;
    let mut flags = wire::flags(front.session.protocol) | no_touch | scope::flags(side, spec);
    if let Some(key) = shard {
        args[0] = key;
        flags |= wire::FLAG_SHARD;
    }
    if matches!(spec.kind, Kind::Broadcast { .. }) {
        transaction.whole.get_or_insert(spec);
    }
    transaction.announced |= scope::is_of_announced(side, spec);
    transaction.writes |= spec.is_write();
    transaction.slots.extend(spec.key_positions(&args).map(|at| slot_of(args[at])));
    if spec.group_command() == Some(GroupCommand::Script(ScriptCommand::EvalSha)) {
        transaction.digests.extend(digest(args[0]));
    }
    put_keyed(front, &mut transaction.commands, spec, transaction.db, flags, &args);
}

/// Encodes a key command into `out`. A script call gets the client's ACL user as an extra argument.
pub(super) fn put_keyed(front: &Front, out: &mut Vec<u8>, spec: &Spec, db: u8, flags: u8, args: &[&[u8]]) {
    let user = front.script_rights(spec);
    match user.as_ref().and_then(|user| with_user(spec, args, user)) {
        None => wire::put_command(out, spec.id as u16, flags, db, args),
        Some(args) => wire::put_command(out, spec.id as u16, flags | wire::FLAG_USER, db, &args),
    }
}

fn unavailable(spec: &Spec) -> Reply {
    Reply::error(format!("ERR '{}' inside MULTI is not available", spec.full_name.replace('|', " ")))
}
