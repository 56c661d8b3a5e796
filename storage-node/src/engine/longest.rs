//! Remembers how long the pairs of a group's database can be, because RocksDB reads a pair into memory whole.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use super::replace_number;

const FILE: &str = "LONGEST";
/// The length in bytes up to which a pair is not noted.
const SHORT_BYTES: usize = 1 << 20;

/// An upper bound for the pairs that a replica has written. It is kept in the replica's directory, and never falls.
pub(super) struct LongestPair {
    path: PathBuf,
    bytes: AtomicUsize,
}

impl LongestPair {
    pub fn load(dir: &Path) -> Self {
        let path = dir.join(FILE);
        let bytes = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok());
        Self { path, bytes: bytes.unwrap_or(0).into() }
    }

    /// Returns the bound in bytes, or 0 if no pair has been long.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    #[inline]
    pub fn note(&self, key: &[u8], value: &[u8]) {
        let bytes = key.len() + value.len();
        if bytes > SHORT_BYTES && bytes > self.bytes() {
            self.raise(bytes.next_power_of_two());
        }
    }

    #[cold]
    fn raise(&self, bytes: usize) {
        self.bytes.store(bytes, Relaxed);
        if let Err(error) = replace_number(&self.path, bytes as u64) {
            tracing::warn!(path = %self.path.display(), %error, "cannot record the length of the longest pair");
        }
    }
}
