//! The handlers of ZUNION, ZINTER, ZDIFF and their variants. The proxy ensures that all keys are in one
//! group.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use datatypes::{ReadView, Scored, WriteView};

use super::super::{Outcome, count};
use super::operands::{AcceptedOptions, Operands, zero_for_nan};
use super::{listed, store};
use crate::{Args, CommandError, Cx};

/// The number of members read at a time from the smallest set of an intersection.
const PAGE_MEMBERS: usize = 256;

/// A function that computes the union, intersection or difference of sorted sets.
type Combine = fn(&mut dyn ReadView, Operands) -> Result<Vec<Scored>, CommandError>;

/// Executes `ZUNION numkeys key [key …] [WEIGHTS weight [weight …]] [AGGREGATE way]
/// [WITHSCORES]`.
pub fn zunion(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    combine_and_reply(kv, args, cx, "zunion", union)
}

/// Executes `ZINTER numkeys key [key …] [WEIGHTS weight [weight …]] [AGGREGATE way]
/// [WITHSCORES]`.
pub fn zinter(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    combine_and_reply(kv, args, cx, "zinter", intersection)
}

/// Executes `ZDIFF numkeys key [key …] [WITHSCORES]`.
pub fn zdiff(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    combine_and_reply(kv, args, cx, "zdiff", difference)
}

/// Executes `ZUNIONSTORE destination numkeys key [key …] [WEIGHTS weight [weight …]] [AGGREGATE way]`.
pub fn zunionstore(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    combine_into(kv, args, cx, "zunionstore", union)
}

/// Executes `ZINTERSTORE destination numkeys key [key …] [WEIGHTS weight [weight …]] [AGGREGATE way]`.
pub fn zinterstore(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    combine_into(kv, args, cx, "zinterstore", intersection)
}

/// Executes `ZDIFFSTORE destination numkeys key [key …]`.
pub fn zdiffstore(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    combine_into(kv, args, cx, "zdiffstore", difference)
}

/// Executes `ZINTERCARD numkeys key [key …] [LIMIT limit]`.
pub fn zintercard(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let accepted = AcceptedOptions { weights: false, with_scores: false, limit: true };
    let operands = Operands::parse(kv, args.all(), "zintercard", accepted, cx)?;
    Ok(count(intersection(kv, operands)?.len()))
}

fn combine_and_reply(
    kv: &mut dyn ReadView,
    args: &Args<'_>,
    cx: &Cx,
    name: &'static str,
    combine: Combine,
) -> Outcome {
    let accepted = AcceptedOptions { weights: name != "zdiff", with_scores: true, limit: false };
    let operands = Operands::parse(kv, args.all(), name, accepted, cx)?;
    let with_scores = operands.with_scores;
    Ok(listed(in_order(combine(kv, operands)?), with_scores, cx))
}

fn combine_into(
    kv: &mut dyn WriteView,
    args: &Args<'_>,
    cx: &Cx,
    name: &'static str,
    combine: Combine,
) -> Outcome {
    let accepted = AcceptedOptions { weights: name != "zdiffstore", with_scores: false, limit: false };
    let operands = Operands::parse(kv, args.from(1), name, accepted, cx)?;
    let elements = in_order(combine(kv, operands)?);
    store(kv, args.at(0)?, &elements, name, cx)
}

fn in_order(mut elements: Vec<Scored>) -> Vec<Scored> {
    elements.sort_unstable_by(Scored::compare);
    elements
}

/// Sorts the input sets from smallest to largest, so that scores are added in the same order as in Redis.
fn by_size(operands: &mut Operands) -> Result<(), CommandError> {
    let mut sized = Vec::with_capacity(operands.sets.len());
    for set in operands.sets.drain(..) {
        sized.push((set.len()?, set));
    }
    sized.sort_by_key(|(len, _)| *len);
    operands.sets = sized.into_iter().map(|(_, set)| set).collect();
    Ok(())
}

fn union(kv: &mut dyn ReadView, mut operands: Operands) -> Result<Vec<Scored>, CommandError> {
    by_size(&mut operands)?;
    let mut scores = BTreeMap::<Bytes, f64>::new();
    for set in &operands.sets {
        set.each(kv, &mut |member, score| {
            let score = zero_for_nan(operands.aggregate.weighted(score, set.weight));
            match scores.get_mut(member) {
                Some(sum) => *sum = operands.aggregate.of(*sum, score),
                None => drop(scores.insert(Bytes::copy_from_slice(member), score)),
            }
            ControlFlow::Continue(())
        })?;
    }
    Ok(scores.into_iter().map(|(member, score)| Scored { member, score }).collect())
}

/// Computes the intersection, up to LIMIT members, by looking up the smallest set's members in the other
/// sets.
fn intersection(kv: &mut dyn ReadView, mut operands: Operands) -> Result<Vec<Scored>, CommandError> {
    by_size(&mut operands)?;
    let Some((smallest, others)) = operands.sets.split_first() else { return Ok(Vec::new()) };
    let mut common = Vec::new();
    let mut next = Some(0);
    // A member's score in each source. The sort is stable, so a repeated key comes after its source.
    let mut scores = vec![0.0; operands.sets.len()];
    while let Some(from) = next {
        let (members, rest) = smallest.page(kv, from, PAGE_MEMBERS)?;
        'members: for (member, score) in members {
            let mut sum = zero_for_nan(operands.aggregate.weighted(score, smallest.weight));
            scores[smallest.source] = score;
            for set in others {
                if !set.is_repeated {
                    let Some(score) = set.score(kv, &member)? else { continue 'members };
                    scores[set.source] = score;
                }
                sum = operands.aggregate.of(sum, operands.aggregate.weighted(scores[set.source], set.weight));
            }
            common.push(Scored { member, score: sum });
            if common.len() as u64 == operands.limit {
                return Ok(common);
            }
        }
        next = rest;
    }
    Ok(common)
}

/// Returns the members of the first set that are in none of the other sets.
fn difference(kv: &mut dyn ReadView, operands: Operands) -> Result<Vec<Scored>, CommandError> {
    let Some((first, others)) = operands.sets.split_first() else { return Ok(Vec::new()) };
    let mut left = Vec::new();
    'members: for (member, score) in first.all(kv)? {
        for set in others {
            if set.source == first.source || !set.is_repeated && set.score(kv, &member)?.is_some() {
                continue 'members;
            }
        }
        left.push(Scored { member, score });
    }
    Ok(left)
}
