//! The handlers of ZREM and the ZREMRANGEBY… commands.

use datatypes::{Event, Run, WriteView};

use super::super::{Outcome, count, elements, keyspace};
use super::span::{LexRange, RankRange, ScoreRange};
use super::{edit, sorted_set_to_change};
use crate::{Args, CommandError, Cx};

/// Executes `ZREM key member [member …]`; removing the last member deletes the key.
pub fn zrem(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let mut keyspace = keyspace(kv, cx);
    let removed = elements::remove_all(edit(&mut keyspace, args.at(0)?, cx)?, args.from(1))?;
    elements::removal_reply(&mut keyspace, args.at(0)?, removed, Event::sorted_set("zrem"))
}

/// Executes `ZREMRANGEBYRANK key start stop`.
pub fn zremrangebyrank(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let range = RankRange::parse(args.at(1)?, args.at(2)?)?;
    let set = sorted_set_to_change(kv, args.at(0)?, cx)?;
    let run = set.run(kv, range.of(set.len()?))?;
    remove(kv, args.at(0)?, &run, "zremrangebyrank", cx)
}

/// Executes `ZREMRANGEBYSCORE key min max`.
pub fn zremrangebyscore(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let range = ScoreRange::parse(args.at(1)?, args.at(2)?)?;
    let set = sorted_set_to_change(kv, args.at(0)?, cx)?;
    let run = set.run_between(kv, &range.places())?;
    remove(kv, args.at(0)?, &run, "zremrangebyscore", cx)
}

/// Executes `ZREMRANGEBYLEX key min max`.
pub fn zremrangebylex(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let range = LexRange::parse(args.at(1)?, args.at(2)?)?;
    let set = sorted_set_to_change(kv, args.at(0)?, cx)?;
    let places = range.places(kv, &set)?;
    let run = set.run_between(kv, &places)?;
    remove(kv, args.at(0)?, &run, "zremrangebylex", cx)
}

fn remove(kv: &mut dyn WriteView, key: &[u8], run: &Run<'_>, name: &'static str, cx: &Cx) -> Outcome {
    remove_run(kv, key, run, Event::sorted_set(name), cx)?;
    Ok(count(run.len() as usize))
}

/// Removes a run from the sorted set at `key` and emits `event`.
pub(super) fn remove_run(
    kv: &mut dyn WriteView,
    key: &[u8],
    run: &Run<'_>,
    event: Event,
    cx: &Cx,
) -> Result<(), CommandError> {
    if run.is_empty() {
        return Ok(());
    }
    let mut keyspace = keyspace(kv, cx);
    let mut set = edit(&mut keyspace, key, cx)?;
    set.remove_run(run)?;
    set.save();
    Ok(keyspace.notify_removed(key, event)?)
}
