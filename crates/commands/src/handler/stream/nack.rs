//! The handler of XNACK.

use datatypes::WriteView;
use datatypes::stream::{Pending, StreamId};

use super::super::{Outcome, count};
use super::{StreamError, in_group, parse_ids};
use crate::CommandError::{self, Specific};
use crate::args::{int, int32, is};
use crate::{Args, Cx};

/// Executes `XNACK key group <SILENT | FAIL | FATAL> IDS numids id … [RETRYCOUNT n] [FORCE]`, which takes pending
/// entries from their consumers, and returns their number.
pub fn xnack(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let key = args.at(0)?;
    let name = args.at(1)?;
    let released = in_group(kv, key, name, cx, |stream, group, kv| {
        let options = Options::parse(args)?;
        let mut released = 0;
        group.keep_order(kv)?;
        for id in options.ids {
            let deliveries = match stream.pending(kv, group.group(), id)? {
                Some(former) => former.deliveries,
                None if options.force && stream.has(kv, id)? => 0,
                None => continue,
            };
            group.deliver(
                kv,
                id,
                Pending::released(options.deliveries.unwrap_or((options.recount)(deliveries))),
            )?;
            released += 1;
        }
        Ok(released)
    })?;
    released.map(count).ok_or_else(|| CommandError::Stream(StreamError::no_key_or_group(key, name)))
}

struct Options {
    /// The effect of the mode on an entry's delivery count.
    recount: fn(u64) -> u64,
    ids: Vec<StreamId>,
    /// The delivery count that RETRYCOUNT sets instead.
    deliveries: Option<u64>,
    force: bool,
}

impl Options {
    fn parse(args: &Args<'_>) -> Result<Self, CommandError> {
        let recount: fn(u64) -> u64 = match args.at(2)? {
            mode if is(mode, "SILENT") => |deliveries| deliveries.saturating_sub(1),
            mode if is(mode, "FAIL") => |deliveries| deliveries,
            mode if is(mode, "FATAL") => |_| i64::MAX as u64,
            _ => return Err(Specific("ERR mode must be SILENT, FAIL, or FATAL")),
        };
        let mut ids = None;
        let mut deliveries = None;
        let mut force = false;
        let mut rest = args.from(3);
        while let [word, others @ ..] = rest {
            rest = match others {
                [count, others @ ..] if is(word, "IDS") => {
                    let count = int32(count).ok().and_then(|n| usize::try_from(n).ok()).filter(|&n| n > 0);
                    let count = count.ok_or(Specific("ERR numids must be a positive integer"))?;
                    ids =
                        Some(others.get(..count).ok_or(Specific("ERR number of IDs doesn't match numids"))?);
                    &others[count..]
                }
                [count, others @ ..] if is(word, "RETRYCOUNT") => {
                    deliveries = Some(
                        u64::try_from(int(count)?)
                            .or(Err(Specific("ERR Invalid RETRYCOUNT value, must be >= 0")))?,
                    );
                    others
                }
                _ if is(word, "FORCE") => {
                    force = true;
                    others
                }
                _ => return Err(CommandError::Stream(StreamError::UnknownOption("XNACK", word.to_vec()))),
            };
        }
        let ids = parse_ids(ids.ok_or(Specific("ERR syntax error, expected IDS keyword"))?)?;
        Ok(Self { recount, ids, deliveries, force })
    }
}
