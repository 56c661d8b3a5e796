//! Builds and inspects the database numbers that appear in store keys and key counts.
//!
//! ```text
//! bits 0–5   the database that a client selects
//! bit 6      in key counts only: count the keys that have an expiry instead of all keys
//! bit 7      the hidden companion database that stores the shards of namespaces
//! ```
//!
//! These numbers are stored on disk and in the Raft log, so the bits must not change.

pub use topology::{DATABASES_DEFAULT, DATABASES_MAX};

const SHARDS: u8 = 0x80;
const EXPIRING: u8 = 0x40;

/// Returns the number of the hidden database that stores the shards of the namespaces in `db`. Commands over
/// all keys of a database (KEYS, SCAN, DBSIZE) do not see the hidden database.
#[inline]
pub const fn shards_of(db: u8) -> u8 {
    db | SHARDS
}

/// Returns true if `db` is a hidden database that stores the shards of namespaces.
#[inline]
pub const fn is_shards(db: u8) -> bool {
    db & SHARDS != 0
}

/// Returns the number under which the store counts the keys of `db` that have an expiry. No keys are stored
/// under that number.
#[inline]
pub const fn expiring_of(db: u8) -> u8 {
    db | EXPIRING
}

/// Returns true if the key count numbered `counter` includes only keys that have an expiry.
#[inline]
pub const fn is_expiring(counter: u8) -> bool {
    counter & EXPIRING != 0
}

/// Returns the database whose keys are counted by the key count numbered `counter`.
#[inline]
pub const fn counted_by(counter: u8) -> u8 {
    counter & !EXPIRING
}

/// Returns the number of every database, each followed by the number of its hidden shard database.
pub fn all() -> impl Iterator<Item = u8> {
    (0..DATABASES_MAX).flat_map(|db| [db, shards_of(db)])
}
