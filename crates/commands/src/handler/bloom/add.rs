//! The handlers of the commands that create Bloom filters and add items: BF.RESERVE, BF.ADD, BF.MADD and BF.INSERT.

use std::ops::RangeInclusive;

use datatypes::bloom::{BloomEdit, BloomError, Header};
use datatypes::number::{parse_f64, parse_i64};
use datatypes::{Entry, Event, Keyspace, Type, WriteView};
use resp::Reply;

use super::super::{Outcome, keyspace, typed_entry};
use super::NOT_FOUND;
use crate::CommandError::{self, Specific};
use crate::args::is;
use crate::{Args, Cx};

const CAPACITIES: RangeInclusive<i64> = 1..=1 << 30;
const EXPANSIONS: RangeInclusive<i64> = 0..=32_768;
/// The highest error rate of a filter. A higher one is lowered to it.
const ERROR_RATE_MAX: f64 = 0.25;

/// The parameters of a new filter.
#[derive(Clone, Copy)]
struct Parameters {
    error_rate: f64,
    capacity: i64,
    /// The factor by which the filter grows, or 0 if it does not.
    expansion: i64,
}

impl Parameters {
    fn configured(cx: &Cx) -> Self {
        let limits = &cx.limits;
        Self {
            error_rate: f64::from_bits(limits.bloom_error_rate),
            capacity: limits.bloom_capacity.into(),
            expansion: limits.bloom_expansion.into(),
        }
    }

    fn create<'a, 'kv>(
        self,
        keyspace: &'a mut Keyspace<'kv>,
        entry: Entry,
    ) -> Result<BloomEdit<'a, 'kv>, CommandError> {
        let expansion = Some(self.expansion as u32).filter(|&factor| factor > 0);
        let header = Header::new(self.capacity as u64, self.error_rate.min(ERROR_RATE_MAX), expansion);
        let too_large =
            Specific("ERR Insufficient memory to create filter: it may have 512 MiB, so lower the capacity");
        Ok(keyspace.create_bloom(entry, header.or(Err(too_large))?, None)?)
    }
}

fn is_rate(number: &f64) -> bool {
    *number > 0.0 && *number < 1.0
}

/// Executes `BF.RESERVE key error_rate capacity [EXPANSION n] [NONSCALING]`.
pub fn reserve(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let options = args.from(3);
    if options.len() > 3 {
        return Err(CommandError::WrongArity("bf.reserve"));
    }
    let error_rate = Some(parse_f64(args.at(1)?).ok_or(Specific("ERR bad error rate"))?).filter(is_rate);
    let error_rate =
        error_rate.ok_or(Specific("ERR error rate must be in the range (0.000000, 1.000000)"))?;
    let capacity = parse_i64(args.at(2)?).ok_or(Specific("ERR bad capacity"))?;
    if !CAPACITIES.contains(&capacity) {
        return Err(Specific("ERR capacity must be in the range [1, 1073741824]"));
    }
    let scales = !options.iter().any(|word| is(word, "NONSCALING"));
    let expansion = match options.iter().position(|word| is(word, "EXPANSION")) {
        None => Parameters::configured(cx).expansion * i64::from(scales),
        Some(at) => parse_i64(options.get(at + 1).ok_or(Specific("ERR no expansion"))?)
            .ok_or(Specific("ERR bad expansion"))?,
    };
    if expansion != 0 && !scales {
        return Err(Specific("Nonscaling filters cannot expand"));
    }
    if !EXPANSIONS.contains(&expansion) {
        return Err(Specific("ERR expansion must be in the range [0, 32768]"));
    }
    let mut keyspace = keyspace(kv, cx);
    let entry = typed_entry(&mut keyspace, args.at(0)?, Type::Bloom)?;
    if entry.live().is_some() {
        return Err(Specific("ERR item exists"));
    }
    Parameters { error_rate, capacity, expansion }.create(&mut keyspace, entry)?.save();
    keyspace.notify(args.at(0)?, Event::module("bloom.reserve"));
    Ok(Reply::OK)
}

/// Executes `BF.ADD key item`, and returns true if the item is new.
pub fn add(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    add_items(kv, args.at(0)?, args.from(1), Some(Parameters::configured(cx)), cx)?
        .pop()
        .ok_or(CommandError::Syntax)?
}

pub fn madd(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    add_items(kv, args.at(0)?, args.from(1), Some(Parameters::configured(cx)), cx).map(listed)
}

/// Executes `BF.INSERT key [CAPACITY n] [ERROR rate] [EXPANSION n] [NOCREATE] [NONSCALING] ITEMS item …`.
pub fn insert(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    const ARITY: CommandError = CommandError::WrongArity("bf.insert");
    let mut new = Parameters::configured(cx);
    let mut creates = true;
    let mut scales = true;
    let mut rest = args.from(1).iter();
    loop {
        let mut next = || rest.next().ok_or(ARITY);
        match next()? {
            word if is(word, "ITEMS") => break,
            word if is(word, "NOCREATE") => creates = false,
            word if is(word, "NONSCALING") => scales = false,
            word if is(word, "ERROR") => {
                new.error_rate = parse_f64(next()?).filter(is_rate).ok_or(Specific("Bad error rate"))?
            }
            word if is(word, "CAPACITY") => {
                new.capacity =
                    parse_i64(next()?).filter(|n| CAPACITIES.contains(n)).ok_or(Specific("Bad capacity"))?
            }
            word if is(word, "EXPANSION") => {
                new.expansion =
                    parse_i64(next()?).filter(|n| EXPANSIONS.contains(n)).ok_or(Specific("Bad expansion"))?
            }
            _ => return Err(Specific("Unknown argument received")),
        }
    }
    if rest.as_slice().is_empty() {
        return Err(ARITY);
    }
    new.expansion *= i64::from(scales);
    add_items(kv, args.at(0)?, rest.as_slice(), creates.then_some(new), cx).map(listed)
}

/// Adds items until one fails, and returns the result of each. Creates a missing filter if there are parameters.
fn add_items(
    kv: &mut dyn WriteView,
    key: &[u8],
    items: &[&[u8]],
    new: Option<Parameters>,
    cx: &Cx,
) -> Result<Vec<Outcome>, CommandError> {
    let mut keyspace = keyspace(kv, cx);
    let entry = typed_entry(&mut keyspace, key, Type::Bloom)?;
    let mut filter = match entry.live() {
        Some(_) => keyspace.edit_bloom(entry)?,
        None => new.ok_or(NOT_FOUND)?.create(&mut keyspace, entry)?,
    };
    let mut results = Vec::new();
    for item in items {
        results.push(filter.add(item)?.map(Reply::Bool).map_err(|error| match error {
            BloomError::Full => Specific("ERR non scaling filter is full"),
            BloomError::TooLarge => Specific("ERR problem inserting into filter: it cannot grow further"),
        }));
        if results.last().is_some_and(Result::is_err) {
            break;
        }
    }
    if filter.save() {
        keyspace.notify(key, Event::module("bloom.add"));
    }
    Ok(results)
}

fn listed(results: Vec<Outcome>) -> Reply {
    Reply::Array(results.into_iter().map(|result| result.unwrap_or_else(Reply::from)).collect())
}
