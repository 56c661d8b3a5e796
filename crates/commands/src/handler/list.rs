//! The handlers of the list commands; [`datatypes::list`] defines the storage layout.
//!
//! A small list is stored in its key's record, and the record of a large list holds the elements at both
//! ends. Either way a push or pop costs one read and one write.

mod blocking;
mod insert;
mod pop;
mod push;
mod range;
mod search;
mod transfer;

pub use blocking::*;
pub use insert::*;
pub use pop::*;
pub use push::*;
pub use range::*;
pub use search::*;
pub use transfer::*;

use datatypes::list::End;
use datatypes::{Entry, Event, Keyspace, List, ListEdit, ReadView, Type};

use crate::args::is;
use crate::{Args, CommandError, Cx};

/// Returns the list whose key is the first argument, or `None` if the key is missing.
fn list(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Result<Option<List>, CommandError> {
    let key = args.at(0)?;
    match super::reader(kv, cx).lookup(key)? {
        None => Ok(None),
        Some(record) if record.kind != Type::List => Err(CommandError::WrongType),
        Some(record) => Ok(Some(List::of(&record, cx.db, key)?)),
    }
}

/// Looks up `key` for writing; fails with WRONGTYPE if it holds a value that is not a list.
fn entry(keyspace: &mut Keyspace<'_>, key: &[u8]) -> Result<Entry, CommandError> {
    let entry = keyspace.entry(key)?;
    match entry.live() {
        Some(record) if record.kind != Type::List => Err(CommandError::WrongType),
        _ => Ok(entry),
    }
}

/// Opens the list at `key` for writing, or a new list if the key is missing.
fn edit<'a, 'kv>(
    keyspace: &'a mut Keyspace<'kv>,
    key: &[u8],
    cx: &Cx,
) -> Result<ListEdit<'a, 'kv>, CommandError> {
    let entry = entry(keyspace, key)?;
    Ok(keyspace.edit_list(entry, cx.limits.list)?)
}

/// Returns the keyspace event (`lpush` or `rpush`) for pushing to this end of a list.
fn pushed(end: End) -> Event {
    Event::list(if end == End::Front { "lpush" } else { "rpush" })
}

/// Returns the keyspace event (`lpop` or `rpop`) for popping from this end of a list.
fn popped(end: End) -> Event {
    Event::list(if end == End::Front { "lpop" } else { "rpop" })
}

/// Parses LEFT or RIGHT into an end of a list.
fn end(word: &[u8]) -> Result<End, CommandError> {
    match word {
        _ if is(word, "LEFT") => Ok(End::Front),
        _ if is(word, "RIGHT") => Ok(End::Back),
        _ => Err(CommandError::Syntax),
    }
}

/// Converts a list index, which counts from the tail if negative, into an offset from the head of a list of
/// `len` elements.
fn absolute(index: i64, len: u64) -> i64 {
    if index < 0 { len.cast_signed().saturating_add(index) } else { index }
}

/// Converts a list index into an offset from the head; returns `None` if a negative index points before the
/// first element.
fn position(index: i64, len: u64) -> Option<u64> {
    u64::try_from(absolute(index, len)).ok()
}
