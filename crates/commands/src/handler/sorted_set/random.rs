//! The handler of ZRANDMEMBER.

use datatypes::collection::sorted::decode_score;
use datatypes::{Random, ReadView, Scored, Wanted};

use super::super::{Outcome, bulk_or_null, elements};
use super::{listed, sorted_set};
use crate::{Args, Cx};

/// Executes `ZRANDMEMBER key [count [WITHSCORES]]`. A positive count returns distinct members; a negative
/// count returns exactly `-count` members that may repeat.
pub fn zrandmember(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    if args.len() == 1 {
        let set = sorted_set(kv, args.at(0)?, cx)?;
        let member = set.elements().pick(kv, Wanted::Names, &mut Random::new(cx.seed))?;
        return Ok(bulk_or_null(member.map(|member| member.name)));
    }
    let (count, with_scores) = elements::random_count(args, "WITHSCORES")?;
    let set = sorted_set(kv, args.at(0)?, cx)?;
    let mut chosen = Vec::new();
    for element in elements::choose(kv, set.elements(), count, Wanted::NamesAndValues, cx)? {
        chosen.push(Scored { score: decode_score(&element.value)?, member: element.name });
    }
    Ok(listed(chosen, with_scores, cx))
}
