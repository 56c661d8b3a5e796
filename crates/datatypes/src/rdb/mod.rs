//! Decodes DUMP payloads of any type ([`restore`]), and reads ([`mod@file`]) and writes ([`export`]) RDB files.
//!
//! The module `rdb_codec` has the format of a value and the limits on the decoder's memory. Other crates use its
//! items through this module.

pub mod export;
pub mod file;
pub mod pieces;
#[cfg(test)]
mod tests;
mod unsupported;
mod value;

pub use value::{is_vector_set, restore};

pub use crate::rdb_codec::RdbError;
pub use crate::rdb_codec::hash::dump_hash;
pub use crate::rdb_codec::library::{NotLibrary, dump_libraries, restore_libraries};
pub use crate::rdb_codec::list::dump_list;
pub use crate::rdb_codec::payload::{VERSION, VERSION_MAX, VERSION_REDIS_5, seal, unseal};
pub use crate::rdb_codec::set::{Members, dump_set};
pub use crate::rdb_codec::sorted::dump_sorted_set;
pub use crate::rdb_codec::stream::dump_stream;
pub use crate::types::Value;
