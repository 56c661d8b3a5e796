//! The handler of SSCAN.

use datatypes::{ReadView, Type};
use resp::Reply;

use super::super::{Outcome, elements};
use super::members;
use crate::{Args, Cx};

/// Executes `SSCAN key cursor [MATCH pattern] [COUNT n]`.
pub fn sscan(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let page = elements::page(kv, args, Type::Set, |kv| members(kv, args, cx))?;
    let shown = page.found.into_iter().map(|member| Reply::Bulk(member.name)).collect();
    Ok(elements::page_reply(page.next, shown))
}
