//! The handler of XCLAIM.

use bytes::Bytes;
use datatypes::WriteView;
use datatypes::number::parse_i64;
use datatypes::stream::{GroupEdit, Pending, Stream, StreamId};
use resp::Reply;

use super::super::Outcome;
use super::{StreamError, in_group, parse_id, show_entry, show_id, touch_consumer};
use crate::args::is;
use crate::{Args, CommandError, Cx};

/// Executes `XCLAIM key group consumer min-idle-time id … [IDLE ms] [TIME unix-ms] [RETRYCOUNT n] [FORCE]
/// [JUSTID] [LASTID id]`.
pub fn xclaim(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let key = args.at(0)?;
    let name = args.at(1)?;
    let consumer = Bytes::copy_from_slice(args.at(2)?);
    let claimed = in_group(kv, key, name, cx, |stream, group, kv| {
        let options = Options::parse(args, cx.now_ms)?;
        group.raise_last(options.last);
        touch_consumer(kv, key, group, &consumer, cx)?;
        let mut claimed = Vec::new();
        for &id in &options.ids {
            claimed.extend(claim(stream, group, kv, &consumer, id, &options, cx)?);
        }
        Ok(claimed)
    })?;
    let claimed = claimed.ok_or_else(|| CommandError::Stream(StreamError::no_key_or_group(key, name)))?;
    Ok(Reply::Array(claimed))
}

/// Claims the entry `id` for `consumer` and returns its part of the reply, or `None` if the entry is not
/// claimed.
fn claim(
    stream: &Stream,
    group: &mut GroupEdit,
    kv: &mut dyn WriteView,
    consumer: &Bytes,
    id: StreamId,
    options: &Options,
    cx: &Cx,
) -> Result<Option<Reply>, CommandError> {
    let former = stream.pending(kv, group.group(), id)?;
    let Some(entry) = stream.get(kv, id)? else {
        group.acknowledge(kv, id)?;
        return Ok(None);
    };
    let former = match former {
        Some(former) if former.is_idle_for(options.min_idle_ms, cx.now_ms) => former,
        None if options.force => Pending::released(1),
        _ => return Ok(None),
    };
    let deliveries = options.deliveries.unwrap_or(if options.just_id {
        former.deliveries
    } else {
        former.next_deliveries()
    });
    group.deliver(kv, id, Pending::new(consumer, options.delivered_ms, deliveries))?;
    group.mark_active(kv, consumer, cx.now_ms)?;
    Ok(Some(if options.just_id { show_id(id) } else { show_entry(entry) }))
}

struct Options {
    /// The minimum idle time of an entry to claim; `i64::MIN` accepts any idle time.
    min_idle_ms: i64,
    ids: Vec<StreamId>,
    delivered_ms: i64,
    deliveries: Option<u64>,
    force: bool,
    just_id: bool,
    last: StreamId,
}

impl Options {
    /// Parses the arguments of XCLAIM. The options begin at the first argument that is not a valid stream id.
    fn parse(args: &Args<'_>, now_ms: u64) -> Result<Self, CommandError> {
        let now = now_ms.cast_signed();
        let ids: Vec<_> = args.from(4).iter().map_while(|text| StreamId::parse(text, 0)).collect();
        let min_idle_ms =
            parse_i64(args.at(3)?).ok_or(CommandError::Stream(StreamError::MinIdle("XCLAIM")))?;
        // A delivery time from another clock can lie in the future, so a minimum of 0 must also accept
        // negative idle times.
        let min_idle_ms = if min_idle_ms <= 0 { i64::MIN } else { min_idle_ms };
        let mut delivered = None;
        let mut deliveries = None;
        let mut force = false;
        let mut just_id = false;
        let mut last = StreamId::MIN;
        let mut words = args.from(4 + ids.len()).iter();
        while let Some(&word) = words.next() {
            let more = !words.as_slice().is_empty();
            let mut number = |option| -> Result<i64, CommandError> {
                let text = words.next().copied().unwrap_or_default();
                parse_i64(text).ok_or(CommandError::Stream(StreamError::ClaimOption(option)))
            };
            if is(word, "FORCE") {
                force = true;
            } else if is(word, "JUSTID") {
                just_id = true;
            } else if is(word, "IDLE") && more {
                delivered = Some(now.wrapping_sub(number("IDLE")?));
            } else if is(word, "TIME") && more {
                delivered = Some(number("TIME")?);
            } else if is(word, "RETRYCOUNT") && more {
                deliveries = u64::try_from(number("RETRYCOUNT")?).ok();
            } else if is(word, "LASTID") && more {
                last = parse_id(words.next().copied().unwrap_or_default())?;
            } else {
                return Err(CommandError::Stream(StreamError::UnknownOption("XCLAIM", word.to_vec())));
            }
        }
        // Replace a negative or future delivery time with the current time, because the client's clock may
        // differ.
        let delivered_ms = delivered.filter(|ms| (0..=now).contains(ms)).unwrap_or(now);
        Ok(Self { min_idle_ms, ids, delivered_ms, deliveries, force, just_id, last })
    }
}
