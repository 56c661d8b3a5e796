//! The handlers of ZRANGE, ZRANGESTORE and the older range commands that ZRANGE replaces.

use datatypes::{ReadView, WriteView};

use super::super::Outcome;
use super::query::{By, Form, Query};
use super::{Listing, sorted_set, store};
use crate::{Args, Cx};

/// Executes `ZRANGE key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`.
pub fn zrange(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    range_reply(kv, args, cx, Form { by: None, reverse: None, stores: false })
}

/// Executes `ZREVRANGE key start stop [WITHSCORES]`.
pub fn zrevrange(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    fixed_range(kv, args, cx, By::Rank, true)
}

/// Executes `ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]`.
pub fn zrangebyscore(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    fixed_range(kv, args, cx, By::Score, false)
}

/// Executes `ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]`.
pub fn zrevrangebyscore(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    fixed_range(kv, args, cx, By::Score, true)
}

/// Executes `ZRANGEBYLEX key min max [LIMIT offset count]`.
pub fn zrangebylex(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    fixed_range(kv, args, cx, By::Lex, false)
}

/// Executes `ZREVRANGEBYLEX key max min [LIMIT offset count]`.
pub fn zrevrangebylex(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    fixed_range(kv, args, cx, By::Lex, true)
}

/// Executes `ZRANGESTORE dst src min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]`.
pub fn zrangestore(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let query = Query::parse(args, 2, Form { by: None, reverse: None, stores: true })?;
    let set = sorted_set(kv, args.at(1)?, cx)?;
    let elements = query.run(kv, &set)?;
    store(kv, args.at(0)?, &elements, "zrangestore", cx)
}

fn fixed_range(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx, by: By, reverse: bool) -> Outcome {
    range_reply(kv, args, cx, Form { by: Some(by), reverse: Some(reverse), stores: false })
}

fn range_reply(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx, form: Form) -> Outcome {
    let query = Query::parse(args, 1, form)?;
    let set = sorted_set(kv, args.at(0)?, cx)?;
    let mut listing = Listing::new(query.with_scores, cx);
    query.each(kv, &set, &mut |member, score| listing.push(member, score))?;
    Ok(listing.into_reply())
}
