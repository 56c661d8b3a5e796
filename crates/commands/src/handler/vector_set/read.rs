//! The commands that read a vector set without comparing vectors.

use std::collections::BTreeSet;

use datatypes::number::parse_i64;
use datatypes::vector_set::{Quantization, VectorSet};
use datatypes::{Random, ReadView, memory};
use resp::Reply;

use super::super::{Outcome, elements::REPEATED_MAX};
use super::{member, open};
use crate::args::is;
use crate::{Args, CommandError, Cx};

pub fn vcard(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    Ok(Reply::Int(open(kv, args, cx)?.map_or(0, |set| set.count.cast_signed())))
}

pub fn vdim(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let set = open(kv, args, cx)?.ok_or(CommandError::Specific("ERR key does not exist"))?;
    Ok(Reply::Int(set.shape.dimensions as i64))
}

/// Executes `VEMB key element [RAW]`.
pub fn vemb(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let is_raw = match args.from(2) {
        [] => false,
        [option] if is(option, "RAW") => true,
        _ => return Err(CommandError::Specific("ERR invalid option")),
    };
    let Some((VectorSet { shape, .. }, member)) = member(kv, args, cx)? else { return Ok(Reply::Null) };
    let vector = member.vector;
    let double = |number: f32| Reply::Double(number.into());
    if !is_raw {
        return Ok(Reply::Array(shape.embedding(&vector).into_iter().map(double).collect()));
    }
    let mut parts =
        vec![Reply::Simple(shape.quantization.name()), Reply::Bulk(vector.numbers), double(vector.norm)];
    parts.extend((shape.quantization == Quantization::Int8).then(|| double(vector.range)));
    Ok(Reply::Array(parts))
}

pub fn vgetattr(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let attributes = member(kv, args, cx)?.map(|(_, member)| member.attributes);
    Ok(attributes.filter(|text| !text.is_empty()).map_or(Reply::Null, Reply::Bulk))
}

/// Executes VINFO. The figures of Redis's graph are those of one level.
pub fn vinfo(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let Some(VectorSet { shape, count, attributed, .. }) = open(kv, args, cx)? else {
        return Ok(Reply::NullArray);
    };
    let numbers = [
        ("hnsw-m", shape.links.into()),
        ("vector-dim", shape.dimensions as u64),
        ("projection-input-dim", shape.projected_from as u64),
        ("size", count),
        ("max-level", 0),
        ("attributes-count", attributed),
        ("vset-uid", 0),
        ("hnsw-max-node-uid", count),
    ];
    let mut pairs = vec![(Reply::Simple("quant-type"), Reply::Simple(shape.quantization.name()))];
    pairs.extend(numbers.map(|(name, number)| (Reply::Simple(name), Reply::Int(number.cast_signed()))));
    Ok(Reply::Map(pairs))
}

pub fn vismember(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let Some(set) = open(kv, args, cx)? else { return Ok(Reply::Bool(false)) };
    Ok(Reply::Bool(set.contains(kv, args.at(1)?)?))
}

/// Executes `VRANDMEMBER key [count]`. A negative count allows repetitions.
pub fn vrandmember(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let count = match args.from(1) {
        [] => None,
        [count] => Some(parse_i64(count).ok_or(CommandError::Specific("ERR COUNT value is not an integer"))?),
        _ => return Err(CommandError::WrongArity("VRANDMEMBER")),
    };
    let Some(set) = open(kv, args, cx)? else {
        return Ok(count.map_or(Reply::Null, |_| Reply::Array(Vec::new())));
    };
    let mut random = Random::new(cx.seed);
    let numbers = match count {
        None => return Ok(Reply::Bulk(set.at(kv, random.below(set.count))?.name)),
        Some(count @ 0..) => {
            // Robert Floyd's algorithm draws once for each distinct number.
            let first = set.count.saturating_sub(count.cast_unsigned());
            let mut chosen = BTreeSet::new();
            memory::check_for::<Reply>((set.count - first) as usize)?;
            for last in first..set.count {
                _ = chosen.insert(random.below(last + 1)) || chosen.insert(last);
            }
            Vec::from_iter(chosen)
        }
        Some(count) if count.unsigned_abs() > REPEATED_MAX as u64 => return Err(CommandError::OutOfRange),
        Some(count) => (count..0).map(|_| random.below(set.count)).collect(),
    };
    let names = numbers.into_iter().map(|number| {
        let name = set.at(kv, number)?.name;
        memory::check(name.len())?;
        Ok(Reply::bulk(name))
    });
    names.collect::<Result<_, _>>().map(Reply::Array)
}

/// Executes `VRANGE key start end [count]`.
pub fn vrange(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let most = match args.from(3) {
        [] => -1,
        [count] => parse_i64(count).ok_or(CommandError::Specific("ERR invalid COUNT value"))?,
        _ => return Err(CommandError::WrongArity("VRANGE")),
    };
    // A bound that begins with `passed` lies just after its name.
    let bound = |word: &[u8], passed: u8, error| match word {
        b"-" | b"+" => Ok(None),
        [sign @ (b'(' | b'['), name @ ..] if !name.is_empty() => {
            Ok(Some(if *sign == passed { [name, &[0]].concat() } else { name.to_vec() }))
        }
        _ => Err(CommandError::Specific(error)),
    };
    let from = bound(args.at(1)?, b'(', "ERR invalid start range format")?;
    let to = bound(args.at(2)?, b'[', "ERR invalid end range format")?;
    if args.at(1)? == b"+" || args.at(2)? == b"-" {
        return Err(CommandError::Specific("ERR '-' can only be used as first argument, '+' only as second"));
    }
    let Some(set) = open(kv, args, cx)? else { return Ok(Reply::Array(Vec::new())) };
    let names =
        set.names(kv, &from.unwrap_or_default(), to.as_deref(), most.try_into().unwrap_or(usize::MAX))?;
    Ok(Reply::Array(names.into_iter().map(Reply::Bulk).collect()))
}
