//! The handlers of the hash commands; [`datatypes::collection`] defines the storage layout.
//!
//! A small hash is stored in its key's record, with fields in insertion order. A large hash has one stored
//! key-value pair for each field. Either way HGET reads, and HSET writes, one or two pairs.
//!
//! Each field can have its own expiry, and no command sees an expired field.

mod expire;
mod field_args;
mod getex;
mod number;
mod random;
mod read;
mod scan;
mod setex;
mod ttl;
mod write;

pub use expire::*;
pub use getex::*;
pub use number::*;
pub use random::*;
pub use read::*;
pub use scan::*;
pub use setex::*;
pub use ttl::*;
pub use write::*;

use datatypes::{Edit, Elements, Event, Keyspace, ReadView, Type};

use crate::{Args, CommandError, Cx};

const SET: Event = Event::hash("hset");
const DELETED: Event = Event::hash("hdel");
const EXPIRE: Event = Event::hash("hexpire");
const PERSIST: Event = Event::hash("hpersist");

/// Returns the fields of the hash whose key is the first argument; none if the key is missing.
fn fields(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Result<Elements, CommandError> {
    super::elements(kv, args.at(0)?, Type::Hash, cx)
}

/// Opens the hash whose key is the first argument for writing, or a new hash if the key is missing.
fn edit<'a, 'kv>(
    keyspace: &'a mut Keyspace<'kv>,
    args: &Args<'_>,
    cx: &Cx,
) -> Result<Edit<'a, 'kv>, CommandError> {
    super::edit(keyspace, args.at(0)?, Type::Hash, cx.limits.hash)
}

/// Emits the events for these fields that were deleted from the hash at `key`, if there are any.
fn notify_deleted(keyspace: &mut Keyspace<'_>, key: &[u8], fields: &[&[u8]]) -> Result<(), CommandError> {
    if !fields.is_empty() {
        keyspace.notify_fields(key, DELETED, fields.iter().copied());
        keyspace.notify_if_emptied(key)?;
    }
    Ok(())
}
