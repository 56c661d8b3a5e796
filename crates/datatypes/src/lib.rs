//! Implements Redis's data types on top of an ordered key-value store: key layout, value records and expiry.
//!
//! The layers, lowest first:
//! - [`kv`] is the storage interface, and [`view`] adds the hooks for events, statistics and scans.
//! - [`key`], [`database`] and [`record`] define the layout of stored keys and values.
//! - [`keyspace`] keeps a key's head record, its parts, the key counts and the expiry index consistent.
//! - [`collection`] implements hashes, sets and sorted sets; [`list`], [`stream`] and [`json`] implement the
//!   other types.
//! - [`bits`] and [`hyperloglog`] interpret strings, [`geo`] encodes coordinates as scores, and [`number`]
//!   parses and formats numbers as Redis does.
//! - [`rdb`] is the serialization format of DUMP and RESTORE.
//! - [`types`] lists the data types, and what each does for the commands that take a key of any type.
//!
//! The crate deliberately knows no wall clock, entropy, Raft or slot ownership. Callers pass in the time and
//! random seeds.

pub mod bits;
pub mod check;
pub mod collection;
#[cfg(test)]
mod counting;
pub mod database;
pub mod event;
pub mod eviction;
pub mod expiry;
pub mod geo;
pub mod glob;
pub mod hyperloglog;
pub mod json;
pub mod key;
pub mod keyspace;
pub mod kv;
pub mod lifetime;
pub mod list;
pub mod mem;
pub mod number;
pub mod random;
pub mod rdb;
pub mod record;
pub mod size;
pub mod slots;
pub mod stream;
pub mod swap;
pub mod types;
pub mod varint;
pub mod view;

pub use collection::sorted::{Boundary, Scored, SortedEdit, SortedSet};
pub use collection::{Edit, Element, Elements, EncodingLimits, Field};
pub use event::Event;
pub use expiry::{active_expire, next_expiry};
pub use key::System;
pub use keyspace::{Entry, Keyspace, Reader};
pub use kv::{Kv, KvMut, Savepoints, StoreError};
pub use list::{List, ListEdit, ListLimit};
pub use random::Random;
pub use record::{Record, StringForm, Type};
pub use topology::{SLOT_COUNT, Slot, slot_of};
pub use view::{Observer, ReadView, ScanContext, TransactionView, Usage, WriteView};
