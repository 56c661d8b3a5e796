//! Stores long keys under their digests, because RocksDB keeps keys in memory (ADR 101).
//!
//! ```text
//! plain      key                          →  value
//! digested   prefix of key  SHA-256(key)  →  length of key:u64be  key  value
//! ```
//!
//! A long key is stored in at most one form. It may change from the plain form to the digested one, but never back.

use std::ops::Deref;

use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use rocksdb::{DB, DBPinnableSlice, ReadOptions};

use super::EngineError;

/// The length in bytes of a long key's prefix, and of the longest key that is always plain.
pub(super) const PREFIX_BYTES: usize = 16 << 10;

#[inline]
pub(super) fn is_long(key: &[u8]) -> bool {
    key.len() > PREFIX_BYTES
}

/// Returns the key under which RocksDB has the digested form of a long key.
pub(super) fn digested_key(key: &[u8]) -> Vec<u8> {
    [&key[..PREFIX_BYTES], digest(&SHA256, key).as_ref()].concat()
}

pub(super) fn digested_value(key: &[u8], value: &[u8]) -> Vec<u8> {
    [&(key.len() as u64).to_be_bytes(), key, value].concat()
}

/// Returns the key and the value that a pair of RocksDB stands for, or `None` if the pair is plain.
pub(super) fn undigested<'a>(stored_key: &[u8], stored_value: &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let prefix =
        stored_key.get(..PREFIX_BYTES).filter(|_| stored_key.len() == PREFIX_BYTES + SHA256_OUTPUT_LEN)?;
    let (length, rest) = stored_value.split_first_chunk()?;
    let (key, value) = rest.split_at_checked(u64::from_be_bytes(*length).try_into().ok()?)?;
    (is_long(key) && key.starts_with(prefix)).then_some((key, value))
}

/// Returns the lowest key with the prefix of this key that is long.
pub(super) fn run_start(key: &[u8]) -> Vec<u8> {
    [&key[..PREFIX_BYTES], &[0]].concat()
}

/// Returns the lowest key above all with the prefix of this key, if there is one. It is not long.
pub(super) fn run_end(key: &[u8]) -> Option<Vec<u8>> {
    let last = key[..PREFIX_BYTES].iter().rposition(|&byte| byte < u8::MAX)?;
    Some([&key[..last], &[key[last] + 1]].concat())
}

/// A value in RocksDB's memory.
pub(super) struct Found<'a> {
    stored: DBPinnableSlice<'a>,
    start: usize,
}

impl Deref for Found<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.stored[self.start..]
    }
}

/// Looks up a key of any length.
#[inline]
pub(super) fn get<'a>(
    db: &'a DB,
    key: &[u8],
    options: &ReadOptions,
) -> Result<Option<Found<'a>>, EngineError> {
    // In this order, a key is found although a write changes its form in between.
    match get_plain(db, key, options)? {
        None if is_long(key) => get_digested(db, &digested_key(key), options),
        found => Ok(found),
    }
}

#[inline]
pub(super) fn get_plain<'a>(
    db: &'a DB,
    key: &[u8],
    options: &ReadOptions,
) -> Result<Option<Found<'a>>, EngineError> {
    let stored =
        db.get_pinned_opt(key, options)?.filter(|stored| !is_long(key) || undigested(key, stored).is_none());
    Ok(stored.map(|stored| Found { stored, start: 0 }))
}

pub(super) fn get_digested<'a>(
    db: &'a DB,
    stored_key: &[u8],
    options: &ReadOptions,
) -> Result<Option<Found<'a>>, EngineError> {
    Ok(db.get_pinned_opt(stored_key, options)?.and_then(|stored| {
        let start = stored.len() - undigested(stored_key, &stored)?.1.len();
        Some(Found { stored, start })
    }))
}

#[cfg(test)]
mod tests;
