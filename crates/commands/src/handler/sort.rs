//! The handlers of SORT and SORT_RO, which sort the elements of a list, set or sorted set.
//!
//! One group executes the command, so every key that a BY or GET pattern can produce must be within its
//! [`Reach`](crate::Reach). Other patterns are refused, as in Redis Cluster.

mod options;
mod order;
mod pattern;
mod source;

use std::ops::Range;

use bytes::Bytes;
use datatypes::{Event, Keyspace, ReadView, WriteView, number::parse_f64_like_c};
use resp::Reply;

use self::options::Options;
use self::pattern::Pattern;
use self::source::Source;
use super::{Outcome, bulk_or_null, count, keyspace, remove};
use crate::{Args, CommandError, Cx};

/// Executes `SORT_RO key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern …]] [ASC | DESC]
/// [ALPHA]`.
pub fn sort_ro(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let options = Options::parse(args, false, cx.reach)?;
    sort_and_reply(kv, args.at(0)?, &options, cx)
}

/// Executes SORT, which works like SORT_RO and can also STORE the result as a list.
pub fn sort(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    sort_and_store(kv, args.at(0)?, &Options::parse(args, true, cx.reach)?, cx)
}

/// Executes a SORT that another server has recorded. Older servers accept more weights, such as an empty one for 0.
pub fn recorded_sort(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let options = Options { parse_weight: parse_f64_like_c, ..Options::parse(args, true, cx.reach)? };
    sort_and_store(kv, args.at(0)?, &options, cx)
}

fn sort_and_store(kv: &mut dyn WriteView, key: &[u8], options: &Options<'_>, cx: &Cx) -> Outcome {
    let Some(target) = options.store else { return sort_and_reply(kv, key, options, cx) };
    let found = sorted(kv, key, options, cx)?;
    let found: Vec<Bytes> = found.into_iter().map(Option::unwrap_or_default).collect();
    let mut keyspace = keyspace(kv, cx);
    store(&mut keyspace, target, &found, cx)?;
    Ok(count(found.len()))
}

fn sort_and_reply(kv: &mut dyn ReadView, key: &[u8], options: &Options<'_>, cx: &Cx) -> Outcome {
    let found = sorted(kv, key, options, cx)?;
    Ok(Reply::Array(found.into_iter().map(bulk_or_null).collect()))
}

/// Stores the sorted elements as a list at `target`; an empty result deletes the key.
fn store(
    keyspace: &mut Keyspace<'_>,
    target: &[u8],
    elements: &[Bytes],
    cx: &Cx,
) -> Result<(), CommandError> {
    let entry = keyspace.entry(target)?;
    if elements.is_empty() {
        remove(keyspace, target, entry);
        return Ok(());
    }
    keyspace.notify_overwritten(cx.db, target, entry.kind(), datatypes::Type::List);
    let mut list = keyspace.create_list(entry, cx.limits.list, None);
    list.fill(elements)?;
    list.save()?;
    keyspace.notify(target, Event::list("sortstore"));
    Ok(())
}

/// Returns the result of SORT: the sorted elements within LIMIT, or the values that the GET patterns yield
/// for them.
fn sorted(
    kv: &mut dyn ReadView,
    key: &[u8],
    options: &Options<'_>,
    cx: &Cx,
) -> Result<Vec<Option<Bytes>>, CommandError> {
    let chosen = chosen(kv, key, options, cx)?;
    if options.get.is_empty() {
        return Ok(chosen.into_iter().map(Some).collect());
    }
    // Each GET pattern multiplies the size of the result, so check the size limit first.
    datatypes::memory::check_for::<(Option<Bytes>, Reply)>(chosen.len().saturating_mul(options.get.len()))?;
    let mut found = Vec::new();
    let mut bytes = 0;
    for element in &chosen {
        for pattern in &options.get {
            let value = pattern.lookup(kv, element, cx)?;
            bytes += value.as_ref().map_or(0, Bytes::len);
            datatypes::memory::check(bytes)?;
            found.push(value);
        }
    }
    Ok(found)
}

/// Returns the sorted elements that LIMIT selects.
fn chosen(
    kv: &mut dyn ReadView,
    key: &[u8],
    options: &Options<'_>,
    cx: &Cx,
) -> Result<Vec<Bytes>, CommandError> {
    let mut source = Source::open(kv, key, cx)?;
    let is_set = source.is_set();
    let len = source.len()?;
    let window = window(options.limit, len);
    if options.keeps_order() && !is_set {
        // Without sorting, only the elements within LIMIT need to be read.
        return Ok(match options.descending {
            false => source.read(kv, window)?,
            true => source.read(kv, len - window.end..len - window.start)?.into_iter().rev().collect(),
        });
    }
    // A result that is stored or seen by a script must not depend on a set's internal order, so sort it
    // anyway.
    let forced = options.keeps_order() && (options.store.is_some() || cx.in_script);
    let elements = match options.keeps_order() && !forced {
        true => source.read(kv, 0..len)?,
        false => order::sort(kv, (source, window.end as usize), options, forced, cx)?,
    };
    let skipped = window.start as usize;
    let taken = (window.end - window.start) as usize;
    Ok(elements.into_iter().skip(skipped).take(taken).collect())
}

/// Converts LIMIT into a range of indices. A negative offset counts as 0, and a negative count selects all
/// remaining elements.
fn window((offset, count): (i64, i64), len: u64) -> Range<u64> {
    let start = offset.max(0).unsigned_abs().min(len);
    let count = u64::try_from(count).unwrap_or(u64::MAX);
    start..start.saturating_add(count).min(len)
}
