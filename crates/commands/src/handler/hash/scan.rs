//! The handler of HSCAN.

use datatypes::{ReadView, Type};
use resp::Reply;

use super::super::{Outcome, elements};
use super::fields;
use crate::{Args, Cx};

/// Executes `HSCAN key cursor [MATCH pattern] [COUNT n] [NOVALUES]`.
pub fn hscan(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let page = elements::page(kv, args, Type::Hash, |kv| fields(kv, args, cx))?;
    let found = page.found.into_iter();
    let shown = match page.names_only {
        true => found.map(|field| Reply::Bulk(field.name)).collect(),
        false => found.flat_map(|field| [Reply::Bulk(field.name), Reply::Bulk(field.value)]).collect(),
    };
    Ok(elements::page_reply(page.next, shown))
}
