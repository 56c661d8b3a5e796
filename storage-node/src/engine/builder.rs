//! Builds a new generation of a group's database from the sorted key-value pairs of a snapshot.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::atomic::Ordering::Relaxed,
};

use bytes::Bytes;
use commands::wire::take_bytes;
use rocksdb::{IngestExternalFileOptions, SstFileWriter};

use super::{
    Engine, GroupDb, LongestPair,
    long_keys::{digested_key, digested_value, is_long},
    set_current,
};

/// The number of bytes of key-value pairs that are buffered and then written as one SST file.
const FILE_BYTES: usize = 32 << 20;

/// Writes pages of sorted key-value pairs to SST files, and switches the group to them atomically when
/// finished. Dropping an unfinished builder leaves the current database untouched.
pub struct DbBuilder {
    engine: Engine,
    dir: PathBuf,
    generation: u64,
    files: Vec<PathBuf>,
    gathered: Vec<Bytes>,
    gathered_bytes: usize,
}

impl DbBuilder {
    pub(super) fn new(engine: Engine, dir: PathBuf, generation: u64) -> io::Result<Self> {
        let staging = staging(&dir, generation);
        for path in [&staging, &dir.join(generation.to_string())] {
            if path.exists() {
                fs::remove_dir_all(path)?;
            }
        }
        fs::create_dir_all(&staging)?;
        Ok(Self { engine, dir, generation, files: Vec::new(), gathered: Vec::new(), gathered_bytes: 0 })
    }

    /// Adds one page of key-value pairs as produced by [`Pages`](super::Pages). Pages must be added in key
    /// order.
    pub fn add_page(&mut self, page: Bytes) -> io::Result<()> {
        self.gathered_bytes += page.len();
        self.gathered.push(page);
        if self.gathered_bytes >= FILE_BYTES { self.write_file() } else { Ok(()) }
    }

    fn write_file(&mut self) -> io::Result<()> {
        if self.gathered_bytes == 0 {
            return Ok(());
        }
        self.gathered_bytes = 0;
        let path = staging(&self.dir, self.generation).join(format!("{:06}.sst", self.files.len()));
        // Use the database's own options (compression, filters), because these files may not be compacted for
        // a long time.
        let options = self.engine.bulk_options().map_err(io::Error::other)?;
        let mut writer = SstFileWriter::create(&options);
        writer.open(&path).map_err(io::Error::other)?;
        let may_digest = self.engine.may_digest.load(Relaxed);
        let mut long = Vec::new();
        let pages = std::mem::take(&mut self.gathered);
        let longest = LongestPair::load(&self.dir);
        for page in &pages {
            let mut rest = &page[..];
            while !rest.is_empty() {
                let key = take_bytes(&mut rest).map_err(io::Error::other)?;
                let value = take_bytes(&mut rest).map_err(io::Error::other)?;
                longest.note(key, value);
                if may_digest && is_long(key) {
                    long.push((digested_key(key), key, value));
                } else {
                    put_digested(&mut writer, &mut long)?;
                    writer.put(key, value).map_err(io::Error::other)?;
                }
            }
        }
        put_digested(&mut writer, &mut long)?;
        writer.finish().map_err(io::Error::other)?;
        self.files.push(path);
        Ok(())
    }

    /// Ingests the added pairs into a new database generation and durably makes it the current one.
    pub fn finish(mut self) -> io::Result<GroupDb> {
        self.write_file()?;
        let db = self.engine.open_generation(&self.dir, self.generation)?;
        if !self.files.is_empty() {
            let mut options = IngestExternalFileOptions::default();
            options.set_move_files(true);
            let files = std::mem::take(&mut self.files);
            db.db.ingest_external_file_opts(&options, files).map_err(io::Error::other)?;
        }
        fs::remove_dir_all(staging(&self.dir, self.generation))?;
        set_current(&self.dir, self.generation)?;
        Ok(db)
    }
}

/// Writes consecutive pairs with long keys in the order of their digests, and removes them. Files may therefore overlap, which
/// RocksDB allows.
fn put_digested(writer: &mut SstFileWriter<'_>, long: &mut Vec<(Vec<u8>, &[u8], &[u8])>) -> io::Result<()> {
    long.sort_unstable();
    long.drain(..)
        .try_for_each(|(digested, key, value)| writer.put(digested, digested_value(key, value)))
        .map_err(io::Error::other)
}

fn staging(dir: &Path, generation: u64) -> PathBuf {
    dir.join(format!("staging-{generation}"))
}
