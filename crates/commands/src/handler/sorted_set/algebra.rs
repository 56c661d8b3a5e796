//! The handlers of ZUNION, ZINTER, ZDIFF and their variants. The proxy ensures that all keys are in one
//! group.

use std::ops::ControlFlow;

use bytes::Bytes;
use datatypes::collection::sorted::VisitScored;
use datatypes::collection::{Combination, Operation};
use datatypes::{Elements, ReadView, Scored, WriteView};

use super::super::{Outcome, count};
use super::operands::{AcceptedOptions, Operands, zero_for_nan};
use super::{listed, store};
use crate::{Args, CommandError, Cx};

/// Executes `ZUNION numkeys key [key …] [WEIGHTS weight [weight …]] [AGGREGATE way]
/// [WITHSCORES]`.
pub fn zunion(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    combine_and_reply(kv, args, cx, "zunion", Operation::Union)
}

/// Executes `ZINTER numkeys key [key …] [WEIGHTS weight [weight …]] [AGGREGATE way]
/// [WITHSCORES]`.
pub fn zinter(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    combine_and_reply(kv, args, cx, "zinter", Operation::Intersection)
}

/// Executes `ZDIFF numkeys key [key …] [WITHSCORES]`.
pub fn zdiff(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    combine_and_reply(kv, args, cx, "zdiff", Operation::Difference)
}

/// Executes `ZUNIONSTORE destination numkeys key [key …] [WEIGHTS weight [weight …]] [AGGREGATE way]`.
pub fn zunionstore(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    combine_into(kv, args, cx, "zunionstore", Operation::Union)
}

/// Executes `ZINTERSTORE destination numkeys key [key …] [WEIGHTS weight [weight …]] [AGGREGATE way]`.
pub fn zinterstore(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    combine_into(kv, args, cx, "zinterstore", Operation::Intersection)
}

/// Executes `ZDIFFSTORE destination numkeys key [key …]`.
pub fn zdiffstore(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    combine_into(kv, args, cx, "zdiffstore", Operation::Difference)
}

/// Executes `ZINTERCARD numkeys key [key …] [LIMIT limit]`.
pub fn zintercard(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let accepted = AcceptedOptions { weights: false, with_scores: false, limit: true };
    let operands = Operands::parse(kv, args.all(), "zintercard", accepted, cx)?;
    let limit = operands.limit;
    let mut common = 0;
    combine(kv, Operation::Intersection, operands, &mut |_, _| {
        common += 1;
        if common == limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    Ok(count(common as usize))
}

fn combine_and_reply(
    kv: &mut dyn ReadView,
    args: &Args<'_>,
    cx: &Cx,
    name: &'static str,
    operation: Operation,
) -> Outcome {
    let accepted = AcceptedOptions { weights: name != "zdiff", with_scores: true, limit: false };
    let operands = Operands::parse(kv, args.all(), name, accepted, cx)?;
    let with_scores = operands.with_scores;
    Ok(listed(in_order(kv, operation, operands)?, with_scores, cx))
}

fn combine_into(
    kv: &mut dyn WriteView,
    args: &Args<'_>,
    cx: &Cx,
    name: &'static str,
    operation: Operation,
) -> Outcome {
    let accepted = AcceptedOptions { weights: name != "zdiffstore", with_scores: false, limit: false };
    let operands = Operands::parse(kv, args.from(1), name, accepted, cx)?;
    let elements = in_order(kv, operation, operands)?;
    store(kv, args.at(0)?, &elements, name, cx)
}

/// Returns the result in the order of a sorted set.
fn in_order(
    kv: &mut dyn ReadView,
    operation: Operation,
    operands: Operands,
) -> Result<Vec<Scored>, CommandError> {
    let mut elements = Vec::new();
    combine(kv, operation, operands, &mut |member, score| {
        elements.push(Scored { member: Bytes::copy_from_slice(member), score });
        ControlFlow::Continue(())
    })?;
    elements.sort_unstable_by(Scored::compare);
    Ok(elements)
}

/// Visits the members of the result with their scores. A key that is given several times is read once.
fn combine(
    kv: &mut dyn ReadView,
    operation: Operation,
    Operands { sets, aggregate, .. }: Operands,
    visit: &mut VisitScored<'_>,
) -> Result<(), CommandError> {
    if operation == Operation::Difference && sets.iter().skip(1).any(|set| set.source == 0) {
        return Ok(());
    }
    let mut sized = Vec::with_capacity(sets.len());
    for set in &sets {
        let len = match sized.get(set.source) {
            Some(&(len, _)) => len,
            None => set.elements.len()?,
        };
        sized.push((len, set));
    }
    if operation != Operation::Difference {
        // Scores are added from the smallest set to the largest, as in Redis.
        sized.sort_by_key(|(len, _)| *len);
    }
    // Each distinct input has its places in that order.
    let mut inputs: Vec<(&Elements, Vec<usize>)> = Vec::new();
    let mut input_of_source = vec![None; sets.len()];
    for (place, (_, set)) in sized.iter().enumerate() {
        let input = *input_of_source[set.source].get_or_insert_with(|| {
            inputs.push((&set.elements, Vec::new()));
            inputs.len() - 1
        });
        inputs[input].1.push(place);
    }
    let mut terms = Vec::new();
    let result = Combination::new(operation, inputs.iter().map(|(elements, _)| *elements))?;
    Ok(result.each(kv, &mut |member| {
        terms.clear();
        for &(input, score) in member.scores {
            terms.extend(
                inputs[input].1.iter().map(|&at| (at, aggregate.weighted(score, sized[at].1.weight))),
            );
        }
        terms.sort_unstable_by_key(|(place, _)| *place);
        let add = |sum, &(_, term): &(usize, f64)| {
            aggregate.of(sum, if operation == Operation::Union { zero_for_nan(term) } else { term })
        };
        visit(member.name, terms[1..].iter().fold(zero_for_nan(terms[0].1), add))
    })?)
}
