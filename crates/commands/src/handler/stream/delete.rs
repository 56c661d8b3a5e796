//! The handlers of XDEL, XDELEX and XACKDEL.

use datatypes::number::parse_i64;
use datatypes::stream::{GroupEdit, References, StreamId};
use datatypes::{Event, WriteView};
use resp::Reply;

use super::super::{Outcome, count, keyspace};
use super::{edit, parse_ids, parse_references};
use crate::CommandError::{self, Specific};
use crate::args::is;
use crate::{Args, Cx};

const EVENT: Event = Event::stream("xdel");

const NOT_FOUND: i64 = -1;
const DELETED: i64 = 1;
const STILL_REFERENCED: i64 = 2;

/// Executes `XDEL key id [id …]` and returns the number of deleted entries. An emptied stream keeps its key.
pub fn xdel(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let mut keyspace = keyspace(kv, cx);
    let Some(mut edit) = edit(&mut keyspace, args.at(0)?)? else { return Ok(Reply::Int(0)) };
    let (stream, kv) = edit.split();
    let mut deleted = 0;
    for id in parse_ids(args.from(1))? {
        deleted += usize::from(stream.delete(kv, id)?);
    }
    edit.save();
    if deleted > 0 {
        keyspace.notify(args.at(0)?, EVENT);
    }
    Ok(count(deleted))
}

/// Executes `XDELEX key [KEEPREF | DELREF | ACKED] IDS numids id …`, and returns what happened to each entry.
pub fn xdelex(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    delete_each(kv, args.at(0)?, None, args.from(1), cx)
}

/// Executes `XACKDEL key group [KEEPREF | DELREF | ACKED] IDS numids id …`, which acknowledges entries and then
/// deletes those that were pending like XDELEX.
pub fn xackdel(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    delete_each(kv, args.at(0)?, Some(args.at(1)?), args.from(2), cx)
}

fn delete_each(
    kv: &mut dyn WriteView,
    key: &[u8],
    group: Option<&[u8]>,
    words: &[&[u8]],
    cx: &Cx,
) -> Outcome {
    let mut keyspace = keyspace(kv, cx);
    let edit = edit(&mut keyspace, key)?;
    let (references, ids) = parse_options(words)?;
    let none_found = || Ok(Reply::Array(vec![Reply::Int(NOT_FOUND); ids.len()]));
    let Some(mut edit) = edit else { return none_found() };
    let (stream, kv) = edit.split();
    let len = stream.state().len;
    let mut is_modified = false;
    let ids: Vec<Option<StreamId>> = match group.map(|name| GroupEdit::open(stream, kv, name)).transpose()? {
        None => parse_ids(ids)?.into_iter().map(Some).collect(),
        Some(None) => return none_found(),
        Some(Some(mut group)) => {
            let acknowledged =
                parse_ids(ids)?.into_iter().map(|id| Ok(group.acknowledge(kv, id)?.then_some(id)));
            let acknowledged = acknowledged.collect::<Result<_, CommandError>>()?;
            is_modified = group.save(kv);
            acknowledged
        }
    };
    let mut referrers = stream.referrers(kv, references)?;
    let mut results = Vec::new();
    for id in ids {
        results.push(Reply::Int(match id {
            Some(id) if !referrers.give_up(kv, id)? => STILL_REFERENCED,
            Some(id) if stream.delete(kv, id)? || group.is_some() => DELETED,
            _ => NOT_FOUND,
        }));
    }
    if referrers.save(kv) || is_modified {
        kv.signal_modified(&datatypes::key::head_buf(cx.db, key));
    }
    let has_deleted = stream.state().len < len;
    edit.save();
    if has_deleted {
        keyspace.notify(key, EVENT);
    }
    Ok(Reply::Array(results))
}

/// Parses `[KEEPREF | DELREF | ACKED] IDS numids id …` in any order.
fn parse_options<'a>(mut rest: &'a [&'a [u8]]) -> Result<(References, &'a [&'a [u8]]), CommandError> {
    let mut references = None;
    let mut ids = None;
    while let [word, others @ ..] = rest {
        rest = match (parse_references(word), others) {
            (Some(given), _) if references.replace(given).is_none() => others,
            (_, [count, others @ ..]) if is(word, "IDS") => {
                let count = parse_i64(count).and_then(|n| usize::try_from(n).ok()).filter(|&n| n > 0);
                let count = count.ok_or(Specific("ERR Number of IDs must be a positive integer"))?;
                ids = Some(
                    others
                        .get(..count)
                        .ok_or(Specific("ERR The `numids` parameter must match the number of arguments"))?,
                );
                &others[count..]
            }
            _ => return Err(CommandError::Syntax),
        };
    }
    Ok((references.unwrap_or_default(), ids.ok_or(Specific("ERR IDS option is required"))?))
}
