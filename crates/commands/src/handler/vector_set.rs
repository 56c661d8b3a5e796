//! The handlers of the commands on vector sets, with the replies of Redis 8.8; [`datatypes::vector_set`] defines the storage
//! layout. As in Redis, they emit no keyspace events of their own.

mod read;
mod similar;
mod write;

pub use read::*;
pub use similar::*;
pub use write::*;

use std::ops::RangeInclusive;

use datatypes::number::{parse_f64, parse_i64};
use datatypes::vector_set::{DIMENSIONS_MAX, Member, VectorSet};
use datatypes::{ReadView, Type, vectors};

use super::typed_record;
use crate::args::is;
use crate::{Args, CommandError, Cx};

const BAD_VECTOR: CommandError = CommandError::Specific("ERR invalid vector specification");
const EFFORTS: RangeInclusive<usize> = 1..=1_000_000;

/// Returns the set at the first argument, or `None` if the key is missing.
fn open(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Result<Option<VectorSet>, CommandError> {
    let key = args.at(0)?;
    Ok(typed_record(kv, key, Type::VectorSet, cx)?
        .map(|record| VectorSet::of(&record, cx.db, key))
        .transpose()?)
}

/// Returns the set and its element that the first two arguments name.
fn member(
    kv: &mut dyn ReadView,
    args: &Args<'_>,
    cx: &Cx,
) -> Result<Option<(VectorSet, Member)>, CommandError> {
    let Some(set) = open(kv, args, cx)? else { return Ok(None) };
    Ok(set.get(kv, args.at(1)?)?.map(|member| (set, member)))
}

fn number_in(range: RangeInclusive<usize>, text: &[u8], error: &'static str) -> Result<usize, CommandError> {
    let number = parse_i64(text).and_then(|number| number.try_into().ok());
    number.filter(|number| range.contains(number)).ok_or(CommandError::Specific(error))
}

/// Takes `FP32 bytes` or `VALUES count number…` from the front of `words`.
fn take_vector(words: &mut &[&[u8]]) -> Result<Vec<f32>, CommandError> {
    let vector: Vec<f32>;
    (vector, *words) = match *words {
        [form, bytes, rest @ ..]
            if is(form, "FP32") && bytes.len().is_multiple_of(4) && bytes.len() <= 4 * DIMENSIONS_MAX =>
        {
            (vectors::floats(bytes).collect(), rest)
        }
        [form, count, rest @ ..] if is(form, "VALUES") => {
            let count = number_in(1..=DIMENSIONS_MAX, count, "").map_err(|_| BAD_VECTOR)?;
            let (numbers, rest) = rest.split_at_checked(count).ok_or(BAD_VECTOR)?;
            let numbers = numbers.iter().map(|text| parse_f64(text).map(|number| number as f32));
            (numbers.collect::<Option<_>>().ok_or(BAD_VECTOR)?, rest)
        }
        _ => return Err(BAD_VECTOR),
    };
    if vector.is_empty() { Err(BAD_VECTOR) } else { Ok(vector) }
}
