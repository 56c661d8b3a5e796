//! The handlers of JSON.NUMINCRBY and JSON.NUMMULTBY.

use datatypes::WriteView;
use datatypes::json::{Arithmetic, Json, JsonError, Writer, arithmetic};
use resp::{Protocol, Reply};

use super::super::Outcome;
use super::get::Format;
use super::{Change, Order, no_path_or, operand, path};
use crate::{Args, Cx};

pub fn numincrby(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    change(kv, args, cx, Arithmetic::Add, "json.numincrby")
}

pub fn nummultby(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    change(kv, args, cx, Arithmetic::Multiply, "json.nummultby")
}

/// Applies `operation` to each matched number and returns the new values: as an array of numbers in RESP3,
/// and as one JSON text in RESP2.
fn change(
    kv: &mut dyn WriteView,
    args: &Args<'_>,
    cx: &Cx,
    operation: Arithmetic,
    name: &'static str,
) -> Outcome {
    let key = args.at(0)?;
    let path = path(args, 1)?;
    let number = args.at(2)?;
    // An invalid number is reported only if the path matches a number to change.
    let number = operand(number);
    let change =
        Change { name, key, path: &path, wanted: Json::is_number, order: Order::AsFound, added_bytes: 0 };
    let changed = change.apply(kv, cx, |value| {
        let number = number.as_ref().map_err(JsonError::clone)?;
        *value = arithmetic(operation, value, number)?;
        Ok(value.clone())
    })?;
    if cx.protocol == Protocol::Resp3 {
        let replies = changed.results.iter().map(|result| match result {
            Some(number) => Format::Values.reply(number),
            None => Ok(Reply::Null),
        });
        return Ok(Reply::Array(replies.collect::<Result<_, _>>()?));
    }
    if path.is_legacy() {
        let number = changed.single(|| no_path_or(path.text(), "does not contains a number"))?;
        return Ok(Reply::Bulk(number.to_text()?.into()));
    }
    let mut writer = Writer::default();
    writer.array(changed.results.iter().map(|result| result.as_ref().unwrap_or(&Json::Null)))?;
    Ok(Reply::Bulk(writer.finish().into()))
}
