//! Routes commands on namespaces: hashes whose fields are spread over shards in all groups. A command on
//! fields goes to the shards of those fields; a command on the whole hash goes to all groups.

mod atomic;
mod whole;

use std::{collections::HashMap, rc::Rc};

use bytes::Bytes;
use commands::{
    CommandError, Id, Merge, Spec,
    args::cursor,
    error::NamespaceError,
    namespace::{Spread, TASK, counted_fields, disturbs_change, encode_shards, sets_aside},
    wire::{FLAG_JOINED, FLAG_SHARD},
};
use resp::Reply;
use smallvec::SmallVec;
use topology::{
    Namespaces, Slot,
    namespace::{CONVERTER, Phase, shard_key, shard_of, shards, shards_between},
};

use super::{fan_out, send_with_flags};
use crate::{
    backend_api::{ReplyTarget, RouteError, Sink, Target},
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
        Some(_) if matches!(call.spec.id, Id::Del | Id::Unlink) && atomic::is_required(ctx) => {
            delete(ctx, rules, args, call)
        }
        Some(Spread::AllShards(join)) => whole::run(ctx, rules, args, call, join),
        Some(Spread::Scan) => scan_shards(ctx, args, call),
        Some(spread) => {
            let parts = parts(args, spread);
            match (parts.as_slice(), merge(spread)) {
                ([part], _) => {
                    let token = ctx.reserve_reply(call);
                    if let Some(sink) = ctx.conn.sink(token) {
                        part.with_args(args[0], |args| {
                            send_with_flags(ctx, Target::Slot(part.slot), args, call.spec, FLAG_SHARD, sink)
                        });
                    }
                }
                (_, None) => ctx.reply(&CommandError::CrossSlot.into()),
                (parts, Some(merge)) => send_parts(ctx, args[0], parts, call, merge),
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

fn send_parts(ctx: &ClientContext, name: &[u8], parts: &[ShardPart<'_>], call: Call, merge: Merge) {
    let sinks = fan_out(ctx, call, merge, parts.iter().map(|part| part.positions.clone()));
    // No other client sees a namespace while it is being converted.
    let is_atomic = atomic::is_required(ctx) && !is_converter(ctx);
    let mut together = (is_atomic && call.spec.is_write()).then(atomic::Parts::default);
    for (at, (part, sink)) in parts.iter().zip(sinks).enumerate() {
        let joined = if is_atomic && at > 0 { FLAG_JOINED } else { 0 };
        part.with_args(name, |args| match &mut together {
            Some(together) => together.add(ctx, args, call.spec, FLAG_SHARD, sink),
            None => send_with_flags(ctx, Target::Slot(part.slot), args, call.spec, FLAG_SHARD | joined, sink),
        });
    }
    together.into_iter().for_each(|together| together.send(ctx));
}

/// Deletes namespaces and ordinary keys at one instant.
fn delete(ctx: &ClientContext, rules: &Namespaces, names: &[&[u8]], call: Call) {
    let mut together = atomic::Parts::default();
    let mut keys = Vec::new();
    let sinks = fan_out(ctx, call, Merge::Sum, names.iter().map(|_| Positions::new()));
    for (name, sink) in names.iter().zip(sinks) {
        if rules.phase_of(name).is_none() {
            together.add(ctx, &[name], call.spec, 0, sink);
            continue;
        }
        keys.splice(.., shards().map(|slot| shard_key(slot, name)));
        let client = sink.client;
        let sink = Sink::new(Rc::new(AnyShard(sink)), 0, client);
        together.add(ctx, &Vec::from_iter(keys.iter().map(Vec::as_slice)), call.spec, FLAG_SHARD, sink);
    }
    together.send(ctx);
}

/// A reply target that turns a number of shards into the number of namespaces.
struct AnyShard(Sink);

impl ReplyTarget for AnyShard {
    fn reply(&self, _: u64, result: Result<Bytes, RouteError>) -> bool {
        let is_count = |reply: &Bytes| reply.starts_with(b":") && !reply.starts_with(b":0");
        self.0
            .to
            .reply(self.0.token, result.map(|reply| if is_count(&reply) { ":1\r\n".into() } else { reply }))
    }

    fn takes_busy(&self) -> bool {
        self.0.to.takes_busy()
    }

    fn flush(self: Rc<Self>) {
        self.0.to.clone().flush();
    }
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

impl ShardPart<'_> {
    /// Calls `send` with the arguments of this part of a command on the namespace `name`.
    fn with_args(&self, name: &[u8], send: impl FnOnce(&[&[u8]])) {
        let key = shard_key(self.slot, name);
        let count = self.positions.len().to_string();
        let mut args: ArgVec<'_> = SmallVec::from([&key[..]]);
        args.extend_from_slice_copy(self.before);
        if self.counted {
            args.extend_from_slice_copy(&[b"FIELDS", count.as_bytes()]);
        }
        args.extend_from_slice_copy(&self.fields);
        send(&args);
    }
}

/// Splits a command's fields into one part per shard. Malformed arguments go unchanged to one shard, which
/// returns the error.
fn parts<'a>(args: &'a [&'a [u8]], spread: Spread) -> Vec<ShardPart<'a>> {
    let unsplit = |slot: Slot| {
        let positions = Positions::from([0]);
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
            let fields = ArgVec::new();
            let positions = Positions::new();
            parts.push(ShardPart { slot, before, counted, fields, positions });
            parts.len() - 1
        });
        parts[at].fields.extend_from_slice_copy(field);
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
    let id = id_of(call.spec);
    let key = Bytes::copy_from_slice(args[0]);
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
