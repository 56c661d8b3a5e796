//! The handlers of the commands that read a Bloom filter: BF.EXISTS, BF.MEXISTS, BF.CARD and BF.INFO.

use datatypes::ReadView;
use resp::{Protocol, Reply};

use super::super::{Outcome, count};
use super::{NOT_FOUND, open};
use crate::args::is;
use crate::{Args, CommandError, Cx};

/// The bytes that RedisBloom counts for a filter, and for each of its layers, besides their bits.
const FILTER_BYTES: usize = 32;
const LAYER_BYTES: usize = 64;

pub fn exists(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    check(kv, args, cx)?.pop().ok_or(CommandError::Syntax)
}

pub fn mexists(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    check(kv, args, cx).map(Reply::Array)
}

/// Looks for each item. Like a missing key, a key of another type has none.
fn check(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Result<Vec<Reply>, CommandError> {
    let filter = match open(kv, args.at(0)?, cx) {
        Err(CommandError::WrongType) => None,
        filter => filter?,
    };
    let mut has = |item| filter.as_ref().map_or(Ok(false), |filter| filter.contains(kv, item));
    args.from(1).iter().map(|item| Ok(Reply::Bool(has(item)?))).collect()
}

pub fn card(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    Ok(count(open(kv, args.at(0)?, cx)?.map_or(0, |filter| filter.header.items() as usize)))
}

/// Executes `BF.INFO key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]`.
pub fn info(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    if args.len() > 2 {
        return Err(CommandError::WrongArity("bf.info"));
    }
    let header = open(kv, args.at(0)?, cx)?.ok_or(NOT_FOUND)?.header;
    let fields = [
        ("CAPACITY", "Capacity", count(header.layers.iter().map(|layer| layer.capacity as usize).sum())),
        ("SIZE", "Size", count(FILTER_BYTES + LAYER_BYTES * header.layers.len() + header.bytes())),
        ("FILTERS", "Number of filters", count(header.layers.len())),
        ("ITEMS", "Number of items inserted", count(header.items() as usize)),
        ("EXPANSION", "Expansion rate", header.expansion().map_or(Reply::Null, |n| Reply::Int(n.into()))),
    ];
    let wanted = args.from(1).first();
    let fields = fields.into_iter().filter(|(word, ..)| wanted.is_none_or(|wanted| is(wanted, word)));
    let fields: Vec<_> = fields.map(|(_, name, value)| (Reply::Simple(name), value)).collect();
    match &fields[..] {
        [] => Err(CommandError::Specific("Invalid information value")),
        [(_, value)] if cx.protocol == Protocol::Resp2 => Ok(Reply::Array(vec![value.clone()])),
        _ => Ok(Reply::Map(fields)),
    }
}
