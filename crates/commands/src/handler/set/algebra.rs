//! The handlers of SINTER, SUNION, SDIFF and their STORE variants. The proxy ensures that all keys are in one
//! group.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use datatypes::collection::{Combination, Operation};
use datatypes::{Elements, Event, ReadView, Type, WriteView};
use resp::Aggregate;

use super::super::{Outcome, count, elements, keyspace, remove};
use crate::handler::items::Items;
use crate::{Args, CommandError, Cx};

pub fn sinter(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    combine_and_reply(kv, args, cx, Operation::Intersection)
}

pub fn sunion(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    combine_and_reply(kv, args, cx, Operation::Union)
}

pub fn sdiff(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    combine_and_reply(kv, args, cx, Operation::Difference)
}

pub fn sinterstore(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    store(kv, args, cx, Operation::Intersection, Event::set("sinterstore"))
}

pub fn sunionstore(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    store(kv, args, cx, Operation::Union, Event::set("sunionstore"))
}

pub fn sdiffstore(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    store(kv, args, cx, Operation::Difference, Event::set("sdiffstore"))
}

fn combine_and_reply(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx, operation: Operation) -> Outcome {
    let sets = sets(kv, args.all(), operation, cx)?;
    let mut members = Items::new(cx);
    Combination::new(operation, &sets)?.each(kv, &mut |member| {
        members.push_string(member.name);
        ControlFlow::Continue(())
    })?;
    Ok(members.into_reply(Aggregate::Set))
}

/// Stores the combined sets at the first key, replacing its value; an empty result deletes the key.
fn store(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx, operation: Operation, stored: Event) -> Outcome {
    let key = args.at(0)?;
    let sets = sets(kv, args.from(1), operation, cx)?;
    let mut keyspace = keyspace(kv, cx);
    let entry = keyspace.entry(key)?;
    let old = entry.kind();
    let mut set = keyspace.create(entry, Type::Set, cx.limits.set, None);
    set.fill(Combination::new(operation, &sets)?, cx.limits.intset_entries)?;
    let len = set.len() as usize;
    if len == 0 {
        let entry = set.abandon();
        remove(&mut keyspace, key, entry);
    } else {
        set.save();
        keyspace.notify_overwritten(cx.db, key, old, Type::Set);
        keyspace.notify(key, stored);
    }
    Ok(count(len))
}

/// Opens the sets. Those after the first are listed once each, because a repetition changes no result. The sets of an
/// intersection are sorted by their sizes.
pub(super) fn sets(
    kv: &mut dyn ReadView,
    keys: &[&[u8]],
    operation: Operation,
    cx: &Cx,
) -> Result<Vec<Elements>, CommandError> {
    let mut sets = Vec::new();
    let mut seen = BTreeSet::new();
    for key in keys {
        let set = elements(kv, key, Type::Set, cx)?;
        if sets.is_empty() || seen.insert(key) {
            sets.push((if operation == Operation::Intersection { set.len()? } else { 0 }, set));
        }
    }
    sets.sort_by_key(|(len, _)| *len);
    Ok(sets.into_iter().map(|(_, set)| set).collect())
}
