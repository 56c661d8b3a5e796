//! Routes commands on namespaces: hashes whose fields are spread over shards in all groups. A command on
//! fields goes to the shards of those fields; a command on the whole hash goes to all groups.

mod whole;

use std::collections::HashMap;

use bytes::Bytes;
use commands::{
    CommandError, Merge, Spec,
    args::cursor,
    error::NamespaceError,
    namespace::{Spread, TASK, counted_fields, disturbs_change, encode_shards, sets_aside},
    wire::FLAG_SHARD,
};
use resp::Reply;
use smallvec::SmallVec;
use topology::{
    Namespaces, Slot,
    namespace::{CONVERTER, Phase, shard_key, shard_of, shards_between},
};

use super::{fan_out, send_with_flags};
use crate::{
    backend_api::{RouteError, Sink, Target},
    connection::ClientContext,
    requests::{
        args::ArgVec,
        gather::Positions,
        scan::Scan,
        scope::{Scope, SlotRange},
    },
    worker::Call,
};

/// Executes a command if one of its keys is a namespace. Returns false, and does nothing, otherwise.
pub fn run(ctx: &mut ClientContext, args: &[&[u8]], call: Call) -> bool {
    let Some(rules) = ctx.worker.backend.namespaces() else { return false };
    match has_namespace_key(&rules, args, call.spec, || is_converter(ctx)) {
        Ok(false) => return false,
        Err(error) => ctx.reject(&Reply::from(CommandError::from(error))),
        Ok(true) => execute(ctx, &rules, args, call),
    }
    true
}

/// Returns true if one of the command's keys is a namespace, or an error if the command does not support
/// namespaces or the key's rule is changing.
fn has_namespace_key(
    rules: &Namespaces,
    args: &[&[u8]],
    spec: &Spec,
    is_converter: impl Fn() -> bool,
) -> Result<bool, NamespaceError> {
    // Groups refuse such a command too. Refuse it here, so that it cannot succeed in only some of them.
    if disturbs_change(rules, spec.id) {
        return Err(NamespaceError::Changing);
    }
    let mut found = false;
    for (_, rule) in spec.key_positions(args).filter_map(|at| rules.of(args[at])) {
        match rule.phase {
            _ if rule.is_converting && !is_converter() => return Err(NamespaceError::Changing),
            _ if sets_aside(spec.id, args) => {}
            Phase::Active if spec.spread.is_some() => found = true,
            Phase::Active => return Err(NamespaceError::Refused(spec.full_name)),
            Phase::Adding | Phase::Removing => return Err(NamespaceError::Changing),
        }
    }
    Ok(found)
}

fn is_converter(ctx: &ClientContext) -> bool {
    ctx.conn.info.names.lock().name == CONVERTER
}

/// Returns an error if a command that needs ordinary keys names a namespace, or must wait for a change of the
/// namespace rules.
pub fn refusal(ctx: &ClientContext, args: &[&[u8]], spec: &Spec) -> Option<Reply> {
    let rules = ctx.worker.backend.namespaces()?;
    let error = match has_namespace_key(&rules, args, spec, || is_converter(ctx)) {
        Ok(false) => return None,
        Ok(true) => NamespaceError::Refused(spec.full_name),
        Err(error) => error,
    };
    Some(CommandError::from(error).into())
}

/// Resolves a namespace command inside MULTI to its single shard: returns the shard's slot and the key that
/// replaces the first argument. Returns `None` for an ordinary key.
pub fn in_transaction(
    ctx: &ClientContext,
    args: &[&[u8]],
    spec: &'static Spec,
) -> Result<Option<(Slot, Vec<u8>)>, Reply> {
    let Some(rules) = ctx.worker.backend.namespaces() else { return Ok(None) };
    let refused = |error: NamespaceError| Reply::from(CommandError::from(error));
    if !has_namespace_key(&rules, args, spec, || is_converter(ctx)).map_err(refused)? {
        return Ok(None);
    }
    let parts = match spec.spread {
        Some(Spread::AllShards(_) | Spread::Scan) | None => Vec::new(),
        Some(spread) => parts(args, spread),
    };
    match parts.as_slice() {
        [part] => Ok(Some((part.slot, shard_key(part.slot, args[0])))),
        _ => Err(refused(NamespaceError::InTransaction(spec.full_name))),
    }
}

fn execute(ctx: &mut ClientContext, rules: &Namespaces, args: &[&[u8]], call: Call) {
    match call.spec.spread {
        None => {}
        Some(Spread::AllShards(join)) => whole::run(ctx, rules, args, call, join),
        Some(Spread::Scan) => scan_shards(ctx, args, call),
        Some(spread) => {
            let parts = parts(args, spread);
            match (parts.as_slice(), merge(spread)) {
                ([part], _) => {
                    let token = ctx.reserve_reply(call);
                    if let Some(sink) = ctx.conn.sink(token) {
                        send_part(ctx, args[0], part, call.spec, sink);
                    }
                }
                (_, None) => ctx.reply(&CommandError::CrossSlot.into()),
                (parts, Some(merge)) => {
                    let sinks = fan_out(ctx, call, merge, parts.iter().map(|part| part.positions.clone()));
                    for (part, sink) in parts.iter().zip(sinks) {
                        send_part(ctx, args[0], part, call.spec, sink);
                    }
                }
            }
        }
    }
}

fn merge(spread: Spread) -> Option<Merge> {
    match spread {
        Spread::Fields { merge, .. } => Some(merge),
        Spread::Counted { merge, .. } => merge,
        Spread::Field | Spread::AllShards(_) | Spread::Scan => None,
    }
}

fn send_part(ctx: &ClientContext, name: &[u8], part: &ShardPart<'_>, spec: &Spec, sink: Sink) {
    let key = shard_key(part.slot, name);
    let count = part.positions.len().to_string();
    let mut args: ArgVec<'_> = SmallVec::from_slice(&[&key[..]]);
    args.extend_from_slice(part.before);
    if part.counted {
        args.extend_from_slice(&[b"FIELDS", count.as_bytes()]);
    }
    args.extend_from_slice(&part.fields);
    send_with_flags(ctx, Target::Slot(part.slot), &args, spec, FLAG_SHARD, sink);
}

/// The part of a command on fields that goes to one shard.
struct ShardPart<'a> {
    slot: Slot,
    /// The arguments between the key and the fields.
    before: &'a [&'a [u8]],
    /// True if the fields must be preceded by `FIELDS <count>`.
    counted: bool,
    /// The shard's fields, each followed by its value if the command takes values.
    fields: ArgVec<'a>,
    /// The indexes of this part's fields among all fields of the command.
    positions: Positions,
}

/// Splits a command's fields into one part per shard. Malformed arguments go unchanged to one shard, which
/// returns the error.
fn parts<'a>(args: &'a [&'a [u8]], spread: Spread) -> Vec<ShardPart<'a>> {
    let unsplit = |slot: Slot| {
        let positions = Positions::from_elem(0, 1);
        vec![ShardPart { slot, before: &args[1..], counted: false, fields: ArgVec::new(), positions }]
    };
    let first = args.get(1).copied().unwrap_or_default();
    let (step, begin, counted) = match spread {
        Spread::Fields { step, .. } if (args.len() - 1).is_multiple_of(step) => (step, 1, false),
        Spread::Counted { step, .. } => match counted_fields(args, step) {
            Some(word) => (step, word + 2, true),
            None => return unsplit(shard_of(first)),
        },
        _ => return unsplit(shard_of(first)),
    };
    let before = if counted { &args[1..begin - 2] } else { &[] };
    let mut parts: Vec<ShardPart<'a>> = Vec::new();
    let mut by_slot: HashMap<Slot, usize> = HashMap::new();
    for (number, field) in args[begin..].chunks(step).enumerate() {
        let slot = shard_of(field[0]);
        let at = *by_slot.entry(slot).or_insert_with(|| {
            let (fields, positions) = (ArgVec::new(), Positions::new());
            parts.push(ShardPart { slot, before, counted, fields, positions });
            parts.len() - 1
        });
        parts[at].fields.extend_from_slice(field);
        parts[at].positions.push(number as u32);
    }
    parts
}

/// Runs HSCAN on a namespace by scanning the slots of its shards, as SCAN does for keys.
fn scan_shards(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    let cursor = match cursor(args[1]) {
        Ok(cursor) => cursor,
        Err(error) => return ctx.reply(&error.into()),
    };
    let backend = ctx.worker.backend.clone();
    if backend.groups().is_empty() {
        return ctx.reply(&RouteError::NO_CLUSTER.into());
    }
    let (id, key) = (id_of(call.spec), Bytes::copy_from_slice(args[0]));
    let make_args = move |cursor: Bytes, run: SlotRange| {
        let shards = encode_shards(&shards_between(run.first.number(), run.end).collect::<Vec<_>>());
        vec![shards.into(), id.clone(), key.clone(), cursor]
    };
    let scan = Scan::new(backend, ctx.caller(), Scope::everything(), TASK.spec(), &args[2..], make_args);
    ctx.reply_async(call, scan.begin(cursor));
}

fn id_of(spec: &Spec) -> Bytes {
    Bytes::copy_from_slice(&(spec.id as u16).to_le_bytes())
}

#[cfg(test)]
mod tests {
    use topology::{ClusterState, Command, FORMAT, Version};

    use super::*;

    #[test]
    fn databases_are_not_swapped_while_a_rule_changes() {
        let mut state = ClusterState::default();
        let mut refusal = |command: Command| {
            state.apply(&command).unwrap();
            has_namespace_key(&state.namespaces, &[b"0", b"1"], commands::Id::Swapdb.spec(), || false).err()
        };
        let rule = || "users".to_owned();
        assert_eq!(
            refusal(Command::Init { cluster_id: "c".to_owned(), replication: 1, format: FORMAT }),
            None
        );
        let changing = Some(NamespaceError::Changing);
        assert_eq!(refusal(Command::AddNamespace { rule: rule() }), changing);
        let settled = Command::SettleNamespace { rule: rule(), since: Version(2), in_use: false };
        assert_eq!(refusal(settled), None);
        assert_eq!(refusal(Command::RemoveNamespace { rule: rule() }), changing);
    }

    fn split(words: &str, spread: Spread) -> Vec<(String, Vec<u32>)> {
        let args: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
        let text = |part: &ShardPart<'_>| {
            let words: Vec<_> =
                part.before.iter().chain(&part.fields).map(|word| String::from_utf8_lossy(word)).collect();
            format!("{}{}", if part.counted { "FIELDS " } else { "" }, words.join(" "))
        };
        parts(&args, spread).iter().map(|part| (text(part), part.positions.to_vec())).collect()
    }

    #[test]
    fn fields_go_to_their_shards() {
        let pairs = Spread::Fields { step: 2, merge: Merge::Sum };
        let found = split("users {x}a 1 b 2 {x}c 3", pairs);
        assert_eq!(found, [("{x}a 1 {x}c 3".to_owned(), vec![0, 2]), ("b 2".to_owned(), vec![1])]);
        let counted = Spread::Counted { step: 1, merge: Some(Merge::ByKeyOrder) };
        let found = split("users 10 NX FIELDS 3 a {b} {b}c", counted);
        assert_eq!(
            found,
            [("FIELDS 10 NX a".to_owned(), vec![0]), ("FIELDS 10 NX {b} {b}c".to_owned(), vec![1, 2])]
        );
    }

    #[test]
    fn malformed_arguments_go_to_one_shard() {
        for (words, spread) in [
            ("users a 1 b", Spread::Fields { step: 2, merge: Merge::Sum }),
            ("users 10 FIELDS 9 a b", Spread::Counted { step: 1, merge: None }),
            ("users a", Spread::Field),
        ] {
            let parts = split(words, spread);
            assert_eq!(parts.len(), 1, "{words}");
            assert_eq!(format!("users {}", parts[0].0), words);
        }
    }
}
