//! The cluster commands on the keys of single slots: CLUSTER SLOT-STATS, CLUSTER FLUSHSLOT and CLUSTERSCAN.

use std::{
    cmp::Reverse,
    rc::Rc,
    sync::{Arc, LazyLock},
};

use commands::{
    Id,
    handler::keyspace::scan::{Cursor, Options},
};
use futures::future::try_join_all;
use resp::{Protocol, Reply, number::parse_i64};
use topology::{SLOT_COUNT, Slot, SlotSet, slot_of};

use super::{Outcome, cluster::disabled, is, syntax_error, too_many_args};
use crate::{
    backend_api::Target,
    clients::ListenerKind,
    cluster::parse_slot,
    connection::ClientContext,
    requests::{
        args::{borrow_args, copy_args},
        internal::{Caller, send_command},
        scan,
        scope::Scope,
    },
    worker::{Call, Worker},
};

/// The number of slots whose keys are counted at once.
const COUNTED_AT_ONCE: usize = 1024;
/// The first part of a cursor of CLUSTERSCAN. With any other, the scan begins its slot again.
const FINGERPRINT: &str = "miraft";

/// A hash tag for each slot.
static TAGS: LazyLock<Vec<u32>> = LazyLock::new(|| {
    let mut tags = vec![0; usize::from(SLOT_COUNT)];
    let mut missing = tags.len();
    let mut number = 0u32;
    while missing > 0 {
        number += 1;
        let tag = &mut tags[usize::from(slot_of(number.to_string().as_bytes()).number())];
        if *tag == 0 {
            (*tag, missing) = (number, missing - 1);
        }
    }
    tags
});

pub fn run(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    if let (Id::ClusterFlushslot, Ok(slot)) =
        (call.spec.id, parse_slot(args.get(1).copied().unwrap_or_default()))
    {
        ctx.session.written.record(Target::Slot(slot));
    }
    let worker = Rc::clone(&ctx.worker);
    let listener = ctx.conn.info.listener;
    let caller = ctx.caller();
    let args = copy_args(args);
    ctx.reply_async(call, async move {
        execute(&worker, listener, caller, call.spec.id, &borrow_args(&args)).await
    });
}

pub async fn execute(
    worker: &Worker,
    listener: ListenerKind,
    caller: Caller,
    id: Id,
    args: &[&[u8]],
) -> Reply {
    let outcome = match id {
        _ if listener != ListenerKind::Cluster => Err(disabled()),
        Id::ClusterFlushslot => flush(worker, caller, args).await,
        Id::ClusterSlotStats => stats(worker, caller, args).await,
        _ => scan(worker, caller, args).await,
    };
    outcome.unwrap_or_else(|error| error)
}

/// Deletes the keys of a slot. A node has none in the slots of others, so there it deletes nothing.
async fn flush(worker: &Worker, caller: Caller, args: &[&[u8]]) -> Outcome {
    let slot = parse_slot(args[1])?;
    match args[2..] {
        [] => {}
        [mode] if is(mode, "SYNC") || is(mode, "ASYNC") => {}
        _ => return Err(syntax_error()),
    }
    worker.cluster.await_lease_before_change().await?;
    worker.backend.catch_up();
    let has_slot = |writes| Scope::seen_in(caller.keyspace, &*worker.backend, writes).slots().contains(slot);
    match (has_slot(true), has_slot(false)) {
        (true, _) => Ok(Reply::Raw(send_command(&*worker.backend, caller, slot, Id::Flushall, &[]).await?)),
        (false, true) => Err(Reply::error(crate::forward::READ_ONLY)),
        (false, false) => Ok(Reply::OK),
    }
}

/// The order and the number of the slots that SLOT-STATS ORDERBY shows.
struct Order {
    is_descending: bool,
    limit: usize,
}

async fn stats(worker: &Worker, caller: Caller, args: &[&[u8]]) -> Outcome {
    let (wanted, order) = match args[1..] {
        [word, first, last] if is(word, "SLOTSRANGE") => {
            let first = parse_slot(first)?.number();
            let last = parse_slot(last)?.number();
            if first > last {
                return Err(Reply::error(format!(
                    "ERR Start slot number {first} is greater than end slot number {last}"
                )));
            }
            (SlotSet::from_ranges([(first, last)]), None)
        }
        [word, metric, ref options @ ..] if is(word, "ORDERBY") => {
            (SlotSet::all(), Some(parse_order(metric, options)?))
        }
        _ => return Err(too_many_args("cluster", args)),
    };
    let backend = &*worker.backend;
    let slots: Vec<Slot> =
        Scope::seen_in(caller.keyspace, backend, false).slots().intersection(&wanted).iter().collect();
    let count = async |slot: Slot| {
        let number = slot.number().to_string();
        let reply = send_command(backend, caller, slot, Id::CountKeysInSlot, &[number.as_bytes()]).await?;
        let keys = reply.strip_prefix(b":").and_then(|digits| parse_i64(digits.trim_ascii_end()));
        keys.map(|keys| (slot, keys)).ok_or(Reply::Raw(reply))
    };
    let mut counts = Vec::new();
    for some in slots.chunks(COUNTED_AT_ONCE) {
        counts.extend(try_join_all(some.iter().map(|slot| count(*slot))).await?);
    }
    if let Some(Order { is_descending, limit }) = order {
        counts.sort_by_key(|&(_, keys)| Reverse(if is_descending { keys } else { -keys }));
        counts.truncate(limit);
    }
    let show = |(slot, keys): (Slot, i64)| {
        Reply::Array(vec![
            Reply::Int(slot.number().into()),
            Reply::Map(vec![(Reply::bulk("key-count"), Reply::Int(keys))]),
        ])
    };
    Ok(Reply::Array(counts.into_iter().map(show).collect()))
}

fn parse_order(metric: &[u8], mut options: &[&[u8]]) -> Result<Order, Reply> {
    if !is(metric, "KEY-COUNT") {
        return Err(Reply::error("ERR Unrecognized sort metric for ORDERBY."));
    }
    let mut is_descending = None;
    let mut limit = None;
    loop {
        let is_repeated;
        (is_repeated, options) = match options {
            [] => {
                return Ok(Order {
                    is_descending: is_descending.unwrap_or(true),
                    limit: limit.unwrap_or(usize::MAX),
                });
            }
            [word, number, rest @ ..] if is(word, "LIMIT") => {
                let number = parse_i64(number).filter(|number| (1..=SLOT_COUNT.into()).contains(number));
                let number = number.ok_or_else(|| {
                    Reply::error("ERR Limit has to lie in between 1 and 16384 (maximum number of slots).")
                })?;
                (limit.replace(number as usize).is_some(), rest)
            }
            [word, rest @ ..] if is(word, "ASC") || is(word, "DESC") => {
                (is_descending.replace(is(word, "DESC")).is_some(), rest)
            }
            _ => return Err(syntax_error()),
        };
        if is_repeated {
            return Err(Reply::error("ERR Multiple filters of the same type are disallowed."));
        }
    }
}

/// Executes CLUSTERSCAN. A cursor is `fingerprint-{tag}-position`, so that clients route it like a key of its slot.
async fn scan(worker: &Worker, caller: Caller, args: &[&[u8]]) -> Outcome {
    let mut only = None;
    let mut options = Vec::new();
    for option in args[1..].chunks(2) {
        match option {
            [word, _] if is(word, "SLOT") && only.is_some() => {
                return Err(Reply::error("ERR SLOT option can only be specified once"));
            }
            [word, slot] if is(word, "SLOT") => only = Some(parse_slot(slot)?),
            _ => options.extend(option),
        }
    }
    Options::parse(&options)?;
    let page = |cursor: String, keys| Ok(Reply::Array(vec![Reply::bulk(cursor), keys]));
    let text = |fingerprint, Cursor { slot, position }| {
        format!("{fingerprint}-{{{}}}-{position}", TAGS[usize::from(slot % SLOT_COUNT)])
    };
    if args[0] == b"0" {
        return page(
            text("0", Cursor { slot: only.map_or(0, Slot::number), position: 0 }),
            Reply::Array(Vec::new()),
        );
    }
    let cursor = parse_cursor(args[0]).ok_or_else(|| Reply::error("ERR Invalid cursor"))?;
    let scope = match only {
        Some(slot) if slot.number() != cursor.slot => {
            return Err(Reply::error("ERR Cursor slot mismatch with SLOT argument"));
        }
        Some(slot) => Scope::of(Arc::new(SlotSet::from_slots([slot]))),
        None => Scope::everything(),
    };
    // The range of slots is in the arguments, so the keyspace must not narrow it to this node's.
    let caller = Caller { keyspace: crate::clients::Keyspace::Whole, protocol: Protocol::Resp2, ..caller };
    let reply = scan::keys(worker.backend.clone(), caller, scope, cursor.number(), &options).await;
    let Reply::Array(parts) = &reply else { return Ok(reply) };
    match &parts[..] {
        [Reply::Bulk(next), keys] if next != "0" => {
            page(text(FINGERPRINT, Cursor::parse(next)?), keys.clone())
        }
        _ => Ok(reply),
    }
}

fn parse_cursor(text: &[u8]) -> Option<Cursor> {
    let [fingerprint, tag, position] = text.splitn(3, |&byte| byte == b'-').collect::<Vec<_>>()[..] else {
        return None;
    };
    let position =
        Cursor::parse(position).ok().filter(|_| position.first().is_some_and(u8::is_ascii_digit))?.position;
    Some(Cursor {
        slot: slot_of(tag).number(),
        position: if fingerprint == FINGERPRINT.as_bytes() { position } else { 0 },
    })
}
