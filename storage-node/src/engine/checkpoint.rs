//! A read-only copy of a group's database, made of hard links to its files.

use std::{fs, io, path::PathBuf};

use rocksdb::{DB, ReadOptions};

use super::{Position, Reader, StoredPairs};

/// A RocksDB checkpoint. It does not depend on the database that it was made of, and is deleted when it is dropped.
pub struct Checkpoint {
    db: DB,
    /// Declared after `db`, so that the database is closed first.
    _directory: Directory,
}

impl Checkpoint {
    pub(super) fn create(db: &DB, options: &rocksdb::Options, path: PathBuf) -> io::Result<Self> {
        if path.exists() {
            fs::remove_dir_all(&path)?;
        }
        let checkpoint = rocksdb::checkpoint::Checkpoint::new(db).map_err(io::Error::other)?;
        checkpoint.create_checkpoint(&path).map_err(io::Error::other)?;
        let directory = Directory(path);
        super::damage::check_manifest(&directory.0)?;
        let db = DB::open_for_read_only(options, &directory.0, false);
        Ok(Self { db: db.map_err(io::Error::other)?, _directory: directory })
    }

    pub fn reader(&self) -> Reader<'_> {
        Reader::of(&self.db).once()
    }

    /// Returns an iterator over all keys. The default position is that of the first.
    pub fn pairs_at(&self, position: Position) -> StoredPairs<'_> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        StoredPairs::at(&self.db, options, position)
    }
}

/// A directory that is deleted when this value is dropped.
struct Directory(PathBuf);

impl Drop for Directory {
    fn drop(&mut self) {
        // The directory is gone if its replica was removed or restarted meanwhile.
        if let Err(error) = fs::remove_dir_all(&self.0)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %self.0.display(), %error, "cannot delete a snapshot directory");
        }
    }
}
