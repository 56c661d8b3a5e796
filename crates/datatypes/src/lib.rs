//! Implements Redis's data types on top of an ordered key-value store: key layout, value records and expiry.
//!
//! The layers, lowest first. A module uses only its own layer and those before it, and there are no cycles.
//! 1. Helpers that know no store: [`number`] parses and formats numbers as Redis does, [`bits`] and
//!    [`hyperloglog`] interpret strings, and [`geo`] encodes coordinates as scores; also [`glob`], [`random`],
//!    `murmur` and [`varint`].
//! 2. [`kv`] is the storage interface, [`view`] adds the hooks for [events](event), statistics and scans, and
//!    [`mem`] implements both in memory. [`vectors`] finds near vectors under any key prefix.
//! 3. [`key`], [`database`] and [`record`] define stored keys and head records. [`layout`] defines small and
//!    large collections and the expiry of hash fields, and [`displaced`] lists the values that were renamed.
//! 4. `derived` keeps the key counts, the expiry index and that list. [`keyspace`] writes a key's head record and its parts.
//!    [`expiry`], [`eviction`], [`lifetime`], [`size`], [`slots`] and [`swap`] also work on keys of any type.
//! 5. [`collection`] implements hashes, sets and sorted sets; [`string`], [`stream`], [`json`], [`array`],
//!    [`bloom`] and [`vector_set`] their types.
//! 6. `rdb_codec` has the RDB encodings of each type. [`list`] implements lists with its listpacks, and
//!    [`limits`] gathers the encoding limits of all types.
//! 7. [`types`] defines what each type does for the commands that take a key of any type.
//! 8. [`rdb`] decodes DUMP payloads and reads and writes RDB files. [`check`] verifies the invariants in tests.
//!
//! The crate deliberately knows no wall clock, entropy, Raft or slot ownership. Callers pass in the time and
//! random seeds.

pub mod array;
pub mod bits;
pub mod bloom;
pub mod check;
pub mod collection;
pub mod conversion;
#[cfg(test)]
mod counting;
pub mod database;
mod database_map;
mod derived;
pub mod displaced;
pub mod event;
pub mod eviction;
pub mod expiry;
pub mod geo;
pub mod glob;
pub mod hyperloglog;
pub mod json;
pub mod key;
mod key_ranks;
pub mod keyspace;
pub mod kv;
pub mod layout;
pub mod lifetime;
pub mod limits;
pub mod list;
pub mod mem;
pub mod memory;
pub mod moving;
mod murmur;
pub mod number;
pub mod random;
pub mod rdb;
mod rdb_codec;
pub mod record;
pub mod renewal;
pub mod separation;
pub mod size;
pub mod slots;
pub mod stream;
pub mod string;
pub mod swap;
pub mod types;
pub mod varint;
pub mod vector_set;
pub mod vectors;
pub mod view;

pub use collection::sorted::{Boundary, Run, Scored, SortedEdit, SortedSet};
pub use collection::{Edit, Element, Elements, Field, Wanted};
pub use database_map::DatabaseMap;
pub use event::Event;
pub use expiry::{active_expire, next_expiry};
pub use key::System;
pub use key_ranks::KeyRanks;
pub use keyspace::{Entry, Keyspace, Reader};
pub use kv::{Kv, KvMut, Savepoints, StoreError, WideChange};
pub use limits::EncodingLimits;
pub use list::{List, ListEdit, ListLimit};
pub use random::Random;
pub use record::{Record, StringForm, Type};
pub use string::{Text, TextEdit};
pub use topology::{SLOT_COUNT, Slot, slot_of};
pub use view::{
    Accesses, Admitted, Borrowed, Coverage, Events, Journal, ReadView, ScanContext, Spared, TransactionView,
    Usage, WriteRules, WriteView,
};
