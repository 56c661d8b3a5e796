//! The handler of ZSCAN.

use datatypes::collection::sorted::decode_score;
use datatypes::number::print_f64_long;
use datatypes::{ReadView, Type};
use resp::Reply;

use super::super::{Outcome, elements, print_score};
use super::sorted_set;
use crate::{Args, Cx};

/// Executes `ZSCAN key cursor [MATCH pattern] [COUNT n] [NOSCORES]`.
///
/// Like Redis, it prints the scores of a large sorted set with full precision instead of in their shortest
/// form.
pub fn zscan(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let mut large = false;
    let open = |kv: &mut dyn ReadView| {
        let set = sorted_set(kv, args.at(0)?, cx)?.elements().clone();
        large = !set.is_compact();
        Ok(set)
    };
    let page = elements::page(kv, args, Type::SortedSet, open)?;
    let mut shown = Vec::with_capacity(2 * page.found.len());
    for element in page.found {
        if page.names_only {
            shown.push(Reply::Bulk(element.name));
            continue;
        }
        let score = decode_score(&element.value)?;
        let text = if large { print_f64_long(score).into_bytes() } else { print_score(score) };
        shown.extend([Reply::Bulk(element.name), Reply::bulk(text)]);
    }
    Ok(elements::page_reply(page.next, shown))
}
