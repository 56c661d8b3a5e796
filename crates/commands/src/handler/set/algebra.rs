//! The handlers of SINTER, SUNION, SDIFF and their STORE variants. The proxy ensures that all keys are in one
//! group.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use datatypes::{Elements, Event, ReadView, Type, WriteView};
use resp::Reply;

use super::super::{Outcome, count, elements, keyspace, remove};
use crate::{Args, CommandError, Cx};

/// The number of members read at a time from the smallest set of an intersection.
const PAGE_MEMBERS: usize = 256;

/// A function that computes the intersection, union or difference of sets.
type Combine = fn(&mut dyn ReadView, &[Elements]) -> Result<Vec<Bytes>, CommandError>;

pub fn sinter(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    combine_and_reply(kv, args, cx, intersection)
}

pub fn sunion(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    combine_and_reply(kv, args, cx, union)
}

pub fn sdiff(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    combine_and_reply(kv, args, cx, difference)
}

pub fn sinterstore(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    store(kv, args, cx, intersection, Event::set("sinterstore"))
}

pub fn sunionstore(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    store(kv, args, cx, union, Event::set("sunionstore"))
}

pub fn sdiffstore(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    store(kv, args, cx, difference, Event::set("sdiffstore"))
}

fn combine_and_reply(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx, combine: Combine) -> Outcome {
    let sets = sets(kv, args.all(), cx)?;
    Ok(Reply::Set(combine(kv, &sets)?.into_iter().map(Reply::Bulk).collect()))
}

/// Stores the combined sets at the first key, replacing its value; an empty result deletes the key.
fn store(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx, combine: Combine, stored: Event) -> Outcome {
    let sets = sets(kv, args.from(1), cx)?;
    let members = combine(kv, &sets)?;
    let mut keyspace = keyspace(kv, cx);
    let entry = keyspace.entry(args.at(0)?)?;
    if members.is_empty() {
        remove(&mut keyspace, args.at(0)?, entry);
        return Ok(count(0));
    }
    keyspace.notify_overwritten(cx.db, args.at(0)?, entry.kind(), Type::Set);
    let mut set = keyspace.create(entry, Type::Set, cx.limits.set, None);
    for member in &members {
        set.add(member, cx.limits.intset_entries)?;
    }
    set.save();
    keyspace.notify(args.at(0)?, stored);
    Ok(count(members.len()))
}

/// Opens the sets. Those after the first are listed once each, because a repetition changes no result.
pub(super) fn sets(kv: &mut dyn ReadView, keys: &[&[u8]], cx: &Cx) -> Result<Vec<Elements>, CommandError> {
    let mut sets = Vec::new();
    let mut seen = BTreeSet::new();
    for key in keys {
        let set = elements(kv, key, Type::Set, cx)?;
        if sets.is_empty() || seen.insert(key) {
            sets.push(set);
        }
    }
    Ok(sets)
}

fn intersection(kv: &mut dyn ReadView, sets: &[Elements]) -> Result<Vec<Bytes>, CommandError> {
    let mut common = Vec::new();
    each_common(kv, sets, &mut |member| {
        common.push(member);
        ControlFlow::Continue(())
    })?;
    Ok(common)
}

/// Calls `visit` for each member of the intersection until it breaks, by looking up the smallest set's
/// members in the other sets.
pub(super) fn each_common(
    kv: &mut dyn ReadView,
    sets: &[Elements],
    visit: &mut dyn FnMut(Bytes) -> ControlFlow<()>,
) -> Result<(), CommandError> {
    let by_size = by_size(sets)?;
    let Some(((_, smallest), others)) = by_size.split_first() else { return Ok(()) };
    let mut next = Some(0);
    while let Some(from) = next {
        let page = smallest.page(kv, from, PAGE_MEMBERS)?;
        for member in page.elements {
            if is_in_all(kv, others, &member.name)? && visit(member.name).is_break() {
                return Ok(());
            }
        }
        next = page.next.map(u64::from);
    }
    Ok(())
}

/// Returns the sets with their sizes, sorted from smallest to largest.
fn by_size(sets: &[Elements]) -> Result<Vec<(u64, &Elements)>, CommandError> {
    let mut by_size = Vec::with_capacity(sets.len());
    for set in sets {
        by_size.push((set.len()?, set));
    }
    by_size.sort_by_key(|(len, _)| *len);
    Ok(by_size)
}

fn is_in_all(kv: &mut dyn ReadView, sets: &[(u64, &Elements)], member: &[u8]) -> Result<bool, CommandError> {
    for (_, set) in sets {
        if set.get(kv, member)?.is_none() {
            return Ok(false);
        }
    }
    Ok(true)
}

fn union(kv: &mut dyn ReadView, sets: &[Elements]) -> Result<Vec<Bytes>, CommandError> {
    let mut seen = BTreeSet::new();
    let mut all = Vec::new();
    for set in sets {
        set.each(kv, &mut |member, _| {
            if !seen.contains(member) {
                let member = Bytes::copy_from_slice(member);
                seen.insert(member.clone());
                all.push(member);
            }
            ControlFlow::Continue(())
        })?;
    }
    Ok(all)
}

/// Returns the members of the first set that are in none of the other sets.
fn difference(kv: &mut dyn ReadView, sets: &[Elements]) -> Result<Vec<Bytes>, CommandError> {
    let Some((first, others)) = sets.split_first() else { return Ok(Vec::new()) };
    let mut left = Vec::new();
    for member in first.all(kv)? {
        if !is_in_any(kv, others, &member.name)? {
            left.push(member.name);
        }
    }
    Ok(left)
}

fn is_in_any(kv: &mut dyn ReadView, sets: &[Elements], member: &[u8]) -> Result<bool, CommandError> {
    for set in sets {
        if set.get(kv, member)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}
