//! Loads the RDB files and append-only files of Redis into a cluster. Returns data, and prints nothing.
//!
//! ```text
//! paths ─► FileSet ─► Source (Records) ─► Survey ─► Import ─► Destination
//! ```
//!
//! All records are read to their end and checked before the first write ([`Survey`]). The commands among them are
//! executed in this process, so the cluster receives only whole values and definitions, and an interrupted import can be
//! repeated with `replace`. Every call blocks, and must not be made inside a runtime.
//!
//! [`live`] copies from a running server instead.

mod action;
mod data_dir;
mod destination;
mod file_set;
mod files;
mod foreign;
#[cfg(test)]
mod fuzz;
mod info;
mod input;
pub mod live;
mod manifest;
pub mod merge;
mod overlap;
mod records;
mod replay;
mod skipping;
mod source;
mod survey;

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
};

use anyhow::{Context as _, ensure};
use datatypes::rdb::file::Key;

use self::replay::Replay;
pub use self::{
    destination::Destination,
    file_set::FileSet,
    files::sets,
    records::{Record, Records, Visit},
    skipping::Without,
    source::{ShowPass, Source},
    survey::Survey,
};

/// The checked data of one or more servers, ready to be written.
pub struct Import {
    sources: Vec<(Box<dyn Records>, Replay)>,
    /// The time at which keys count as expired, in Unix milliseconds.
    now_ms: u64,
}

/// The numbers of keys, function libraries and search indexes that an import has written, and of the keys that had expired.
#[derive(Debug)]
pub struct Imported {
    pub keys: u64,
    pub libraries: usize,
    pub indexes: usize,
    pub expired: u64,
}

/// The context of an error that has stopped an import after this number of keys.
#[derive(Debug, thiserror::Error)]
#[error("stopped after {0} keys; remove the cause and repeat with --replace")]
pub struct Stopped(pub u64);

impl Import {
    pub fn new(now_ms: u64) -> Self {
        Self { sources: Vec::new(), now_ms }
    }

    /// Adds the records of one server, which `survey` is about, and executes their commands in memory.
    pub fn add(&mut self, source: impl Records + 'static, survey: Survey) -> anyhow::Result<()> {
        let replay = Replay::run(&source, survey, self.now_ms)?;
        self.sources.push((Box::new(source), replay));
        Ok(())
    }

    /// Returns a sentence about the first key that two servers have. The one that was added later would win.
    pub fn first_shared_key(&mut self) -> anyhow::Result<Option<String>> {
        overlap::first(&mut self.sources, self.now_ms)
    }

    /// Returns the number of the keys that have not expired, and the sum of the hashes of their names.
    pub fn key_names(&mut self) -> anyhow::Result<(u64, u64)> {
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        let mut count = 0;
        let mut sum = 0_u64;
        for (source, replay) in &mut self.sources {
            replay.for_each_key(&**source, "comparing", |key| {
                if !has_expired(&key, self.now_ms) {
                    count += 1;
                    sum = sum.wrapping_add(hasher.hash_one((key.db, &key.name)));
                }
                Ok(())
            })?;
        }
        Ok((count, sum))
    }

    /// Writes the function libraries and the keys. Refuses a database with keys, unless `destination` replaces them.
    pub fn write(self, destination: &mut Destination) -> anyhow::Result<Imported> {
        for db in self.sources.iter().flat_map(|(_, replay)| replay.databases()).collect::<BTreeSet<_>>() {
            let keys = destination.key_count(db)?;
            ensure!(
                keys == 0 || destination.replace,
                "nothing was imported: database {db} of the cluster has {keys} keys; add --replace to import all the \
             same, overwriting keys of the same names"
            );
        }
        let libraries: BTreeMap<_, _> =
            self.sources.iter().flat_map(|(_, replay)| replay.libraries()).collect();
        for (name, code) in &libraries {
            destination
                .load_library(code)
                .with_context(|| format!("cannot load the function library {name}"))?;
        }
        let library_count = libraries.len();
        let catalogs = Vec::from_iter(self.sources.iter().filter_map(|(_, replay)| replay.indexes()));
        let expired = self.write_keys(destination).with_context(|| Stopped(destination.restored()))?;
        let mut indexes = 0;
        for catalog in catalogs {
            indexes += destination.add_indexes(&catalog, &|_| true)?;
        }
        Ok(Imported { keys: destination.restored(), libraries: library_count, indexes, expired })
    }

    /// Restores every key that has not expired, and returns the number of those that have.
    fn write_keys(self, destination: &mut Destination) -> anyhow::Result<u64> {
        let mut expired = 0;
        for (source, mut replay) in self.sources {
            replay.for_each_key(&*source, "importing", |key| {
                if has_expired(&key, self.now_ms) {
                    expired += 1;
                    return Ok(());
                }
                destination.restore(key)
            })?;
        }
        destination.flush()?;
        Ok(expired)
    }
}

fn has_expired(key: &Key, now_ms: u64) -> bool {
    key.expiry_ms.is_some_and(|when_ms| when_ms <= now_ms)
}

/// Formats a key or a name from a file for a message: escaped, and cut after 60 bytes.
fn printable(bytes: &[u8]) -> String {
    const BYTES_MAX: usize = 60;
    let ellipsis = if bytes.len() > BYTES_MAX { "…" } else { "" };
    format!("{}{ellipsis}", bytes[..bytes.len().min(BYTES_MAX)].escape_ascii())
}
