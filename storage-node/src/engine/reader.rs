//! Reads a group's database or a checkpoint of it.

use bytes::Bytes;
use rocksdb::{DB, ReadOptions};

use super::{EngineError, StoredPairs};

/// Read access to a RocksDB database.
#[derive(Clone, Copy)]
pub struct Reader<'a>(pub(super) &'a DB);

impl<'a> Reader<'a> {
    pub fn get(self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        Ok(self.0.get(key)?.map(Bytes::from))
    }

    /// Returns an iterator over the keys in `from <= key < to`, positioned at the first key.
    pub fn range(self, from: &[u8], to: &[u8]) -> StoredPairs<'a> {
        let mut iterator = self.iterator(from, to);
        iterator.seek(from);
        iterator
    }

    /// Returns an iterator over the keys in `from <= key < to`, positioned at the last key.
    pub fn range_back(self, from: &[u8], to: &[u8]) -> StoredPairs<'a> {
        let mut iterator = self.iterator(from, to);
        iterator.seek_to_last();
        iterator
    }

    fn iterator(self, from: &[u8], to: &[u8]) -> StoredPairs<'a> {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(from);
        options.set_iterate_upper_bound(to);
        self.0.raw_iterator_opt(options)
    }
}
