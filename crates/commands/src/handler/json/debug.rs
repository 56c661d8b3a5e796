//! The handler of JSON.DEBUG MEMORY.

use datatypes::ReadView;
use datatypes::json::{Json, JsonError, Need};
use resp::Reply;

use super::super::{Outcome, count};
use super::{document, path};
use crate::{Args, Cx};

/// The minimum number of bytes of memory that one JSON value takes.
const WORD_BYTES: usize = 8;

/// Executes `JSON.DEBUG MEMORY key [path]` and returns the bytes that RedisJSON would use for the matched
/// values.
pub fn memory(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let path = path(args, 2)?;
    let bytes = |value: &Json| count(value.memory_bytes());
    match document(kv, args.at(1)?, &path, Need::Whole, cx)? {
        None if path.is_legacy() => Ok(Reply::Int(0)),
        None => Ok(Reply::Array(Vec::new())),
        Some(document) if path.is_legacy() => Ok(bytes(document.first(&path)?)),
        Some(document) => {
            let found = document.values(&path)?.into_iter().map(|value| {
                let bytes = value.memory_bytes();
                document.spend(bytes / WORD_BYTES)?;
                Ok(count(bytes))
            });
            Ok(Reply::Array(found.collect::<Result<_, JsonError>>()?))
        }
    }
}
