//! The handlers of the array commands; [`datatypes::array`] defines the storage layout.

mod aggregate;
mod grep;
mod info;
mod insert;
mod read;
mod write;

pub use aggregate::*;
pub use grep::*;
pub use info::*;
pub use insert::*;
pub use read::*;
pub use write::*;

use datatypes::array::{Array, ArrayEdit, INDEX_MAX};
use datatypes::number::parse_u64;
use datatypes::{Keyspace, ReadView, Type};
use resp::Reply;

use super::{typed_entry, typed_record};
use crate::args::int;
use crate::{Args, CommandError, Cx};

const INVALID_INDEX: CommandError = CommandError::Specific("ERR invalid array index");

/// Returns the array whose key is the first argument, or `None` if the key is missing.
fn open(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Result<Option<Array>, CommandError> {
    let key = args.at(0)?;
    Ok(typed_record(kv, key, Type::Array, cx)?.map(|record| Array::of(&record, cx.db, key)).transpose()?)
}

/// Opens the array at `key` for writing, or a new one if the key is missing.
fn edit_or_create<'a, 'kv>(
    keyspace: &'a mut Keyspace<'kv>,
    key: &[u8],
) -> Result<ArrayEdit<'a, 'kv>, CommandError> {
    let entry = typed_entry(keyspace, key, Type::Array)?;
    Ok(keyspace.edit_array(entry)?)
}

/// Opens the array at `key` for writing, or returns `None` if the key is missing.
fn edit<'a, 'kv>(
    keyspace: &'a mut Keyspace<'kv>,
    key: &[u8],
) -> Result<Option<ArrayEdit<'a, 'kv>>, CommandError> {
    let entry = typed_entry(keyspace, key, Type::Array)?;
    Ok(entry.live().is_some().then(|| keyspace.edit_array(entry)).transpose()?)
}

fn index(text: &[u8]) -> Result<u64, CommandError> {
    parse_u64(text).filter(|&index| index <= INDEX_MAX).ok_or(INVALID_INDEX)
}

fn indices(texts: &[&[u8]]) -> Result<Vec<u64>, CommandError> {
    texts.iter().map(|text| index(text)).collect()
}

/// Parses the argument of LIMIT.
fn limit(text: &[u8]) -> Result<usize, CommandError> {
    let limit = usize::try_from(int(text)?).ok().filter(|&limit| limit > 0);
    limit.ok_or(CommandError::Specific("ERR LIMIT must be positive"))
}

/// Returns an index or a length, as a big number if it is above 2^63 - 1.
fn unsigned(number: u64) -> Reply {
    i64::try_from(number).map_or_else(|_| Reply::BigNumber(number.to_string().into()), Reply::Int)
}
