//! The handlers of the set commands; [`datatypes::collection`] stores a member as an element without a value.
//!
//! A small set is stored in its key's record, in ascending order while all members are integers and in
//! insertion order otherwise. A large set has its members in parts of their own, or in packs.

mod algebra;
mod cardinality;
mod random;
mod read;
mod scan;
mod write;

pub use algebra::*;
pub use cardinality::*;
pub use random::*;
pub use read::*;
pub use scan::*;
pub use write::*;

use datatypes::{Edit, Elements, Keyspace, ReadView, Type};

use crate::{Args, CommandError, Cx};

/// Returns the members of the set whose key is the first argument; none if the key is missing.
fn members(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Result<Elements, CommandError> {
    super::elements(kv, args.at(0)?, Type::Set, cx)
}

/// Returns the members of the set at `key` for a write command, without counting the lookup as a read access.
fn members_to_change(kv: &mut dyn ReadView, key: &[u8], cx: &Cx) -> Result<Elements, CommandError> {
    let record = super::reader(kv, cx).peek(key)?;
    super::elements_of(record, key, Type::Set, cx)
}

/// Opens the set at `key` for writing, or a new set if the key is missing.
fn edit<'a, 'kv>(
    keyspace: &'a mut Keyspace<'kv>,
    key: &[u8],
    cx: &Cx,
) -> Result<Edit<'a, 'kv>, CommandError> {
    super::edit(keyspace, key, Type::Set, cx.limits.set)
}
