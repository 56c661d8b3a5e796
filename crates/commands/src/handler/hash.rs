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

pub use expire::{hexpire, hexpireat, hpexpire, hpexpireat};
pub use getex::{hgetdel, hgetex};
pub use number::{hincrby, hincrbyfloat};
pub use random::hrandfield;
pub use read::{hexists, hget, hgetall, hkeys, hlen, hmget, hstrlen, hvals};
pub use scan::hscan;
pub use setex::hsetex;
pub use ttl::{hexpiretime, hpersist, hpexpiretime, hpttl, httl};
pub use write::{hdel, hmset, hset, hsetnx};

use datatypes::{Edit, Elements, Event, Keyspace, Kv, Type};

use crate::{Args, CommandError, Cx};

const SET: Event = Event::hash("hset");
const DELETED: Event = Event::hash("hdel");
const EXPIRE: Event = Event::hash("hexpire");
const PERSIST: Event = Event::hash("hpersist");

/// Returns the fields of the hash whose key is the first argument; none if the key is missing.
fn fields(kv: &mut dyn Kv, args: &Args<'_>, cx: &Cx) -> Result<Elements, CommandError> {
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
