//! The handler of XREAD, and the argument parser that it shares with XREADGROUP.

use datatypes::ReadView;
use datatypes::stream::StreamId;
use resp::{Aggregate, Protocol, Reply};

use super::super::Outcome;
use super::{StreamError, Windows, open, parse_id, unlimited};
use crate::args::is;
use crate::blocking::block_ms;
use crate::error::Null;
use crate::{Args, CommandError, Cx};

/// Executes `XREAD [COUNT n] [BLOCK ms] STREAMS key … id …`.
pub fn xread(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let options = Options::parse(args, "xread", cx.now_ms)?;
    let mut wanted = Vec::new();
    for (key, id) in options.streams() {
        let stream = open(kv, key, cx)?;
        let after = match id {
            b"$" => stream.map_or(StreamId::MIN, |stream| stream.state().last),
            b"+" => {
                let last = stream.map_or(Ok(None), |stream| stream.last_entry_id(kv))?;
                last.and_then(StreamId::previous).unwrap_or(StreamId::MIN)
            }
            b">" => return Err(CommandError::Stream(StreamError::NewOfXread)),
            id => parse_id(id)?,
        };
        wanted.extend(stream.map(|stream| (key, stream, after)));
    }
    let mut found = Vec::new();
    for (key, stream, after) in wanted {
        let entries = Windows::after(&stream, after, options.max_count).show(kv, cx)?;
        if !entries.is_empty() {
            found.push((Reply::bulk(key), entries.into_reply(Aggregate::Array)));
        }
    }
    options.reply(found, cx)
}

/// Returns the arguments of an XREAD that is about to block with each `$` replaced by its stream's last id,
/// so that a retry returns the entries added since now. Returns `None` if there is no `$`.
pub fn resolve_last_ids(
    kv: &mut dyn ReadView,
    args: &Args<'_>,
    cx: &Cx,
) -> Result<Option<Vec<Vec<u8>>>, CommandError> {
    let options = Options::parse(args, "xread", cx.now_ms)?;
    if !options.ids.contains(&&b"$"[..]) {
        return Ok(None);
    }
    let mut resolved: Vec<Vec<u8>> = args.all().iter().map(|arg| arg.to_vec()).collect();
    let first_id = args.len() - options.ids.len();
    for (at, (key, id)) in options.streams().enumerate() {
        if id == b"$" {
            let last = open(kv, key, cx)?.map_or(StreamId::MIN, |stream| stream.state().last);
            resolved[first_id + at] = last.to_string().into_bytes();
        }
    }
    Ok(Some(resolved))
}

/// The parsed arguments of XREAD or XREADGROUP.
pub(super) struct Options<'a> {
    /// The maximum number of entries to return from each stream (COUNT).
    pub max_count: usize,
    waits: bool,
    pub noack: bool,
    /// The idle time from which XREADGROUP claims pending entries first, in milliseconds.
    pub claim_ms: Option<i64>,
    /// The consumer group and the consumer given to XREADGROUP.
    pub group: Option<(&'a [u8], &'a [u8])>,
    keys: &'a [&'a [u8]],
    ids: &'a [&'a [u8]],
}

impl<'a> Options<'a> {
    pub fn parse(args: &Args<'a>, command: &'static str, now_ms: u64) -> Result<Self, CommandError> {
        let refused = |error| Err(CommandError::Stream(error));
        let of_group = command == "xreadgroup";
        let mut options = Self {
            max_count: usize::MAX,
            waits: false,
            noack: false,
            claim_ms: None,
            group: None,
            keys: &[],
            ids: &[],
        };
        let mut at = 0;
        while at < args.len() {
            let word = args.at(at)?;
            let more = args.len() - at - 1;
            if is(word, "BLOCK") && more > 0 {
                at += 1;
                block_ms(args.at(at)?, now_ms)?;
                options.waits = true;
            } else if is(word, "CLAIM") && more > 0 {
                at += 1;
                options.claim_ms = match args.int(at) {
                    _ if !of_group => return refused(StreamError::ClaimOfXread),
                    Err(_) => return refused(StreamError::ClaimNotInteger),
                    Ok(..0) => return refused(StreamError::NegativeClaim),
                    Ok(ms) => Some(ms),
                };
            } else if is(word, "COUNT") && more > 0 {
                at += 1;
                options.max_count = unlimited(args.int(at)?);
            } else if is(word, "STREAMS") && more > 0 {
                let streams = args.from(at + 1);
                if !streams.len().is_multiple_of(2) {
                    let ids = if of_group { "ID or '>'" } else { "ID, '+', or '$'" };
                    return refused(StreamError::Unbalanced { command, ids });
                }
                (options.keys, options.ids) = streams.split_at(streams.len() / 2);
                break;
            } else if is(word, "GROUP") && more > 1 {
                if !of_group {
                    return refused(StreamError::GroupOfXread);
                }
                options.group = Some((args.at(at + 1)?, args.at(at + 2)?));
                at += 2;
            } else if is(word, "NOACK") {
                if !of_group {
                    return refused(StreamError::NoackOfXread);
                }
                options.noack = true;
            } else {
                return Err(CommandError::Syntax);
            }
            at += 1;
        }
        if options.keys.is_empty() { Err(CommandError::Syntax) } else { Ok(options) }
    }

    /// Iterates over the stream keys, each with the id after which it is read.
    pub fn streams(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        self.keys.iter().copied().zip(self.ids.iter().copied())
    }

    /// Builds the reply from the entries found for each key. If there are none, returns null or, with BLOCK,
    /// `WouldBlock`.
    pub fn reply(&self, found: Vec<(Reply, Reply)>, cx: &Cx) -> Outcome {
        let pair = |(key, entries)| Reply::Array(vec![key, entries]);
        match cx.protocol {
            _ if found.is_empty() && self.waits => Err(CommandError::WouldBlock(Null::Array)),
            _ if found.is_empty() => Ok(Reply::NullArray),
            Protocol::Resp2 => Ok(Reply::Array(found.into_iter().map(pair).collect())),
            Protocol::Resp3 => Ok(Reply::Map(found)),
        }
    }
}
