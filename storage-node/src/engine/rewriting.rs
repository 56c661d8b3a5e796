//! Replaces all files of a database, so that none has a key or value that was deleted or overwritten.

use std::{collections::BTreeSet, fs, io, path::PathBuf};

use rocksdb::{BottommostLevelCompaction, CompactOptions, checkpoint::Checkpoint};

use super::{Engine, GroupDb, set_current};

/// The bytes of tables that are rewritten at once. A replica cannot stop meanwhile.
const PIECE_BYTES: u64 = 64 << 20;

/// The first and the last key of a range. `None` stands for an end of the database.
pub type Piece = (Option<Vec<u8>>, Option<Vec<u8>>);

/// The state of a database before its tables are rewritten.
pub struct Rewriting {
    db: GroupDb,
    sequence: u64,
    failures: u64,
    tables: BTreeSet<String>,
}

impl GroupDb {
    /// Notes that all changes so far are to take effect in the tables. They must have been flushed.
    pub fn begin_rewriting(&self) -> Rewriting {
        Rewriting {
            db: self.clone(),
            sequence: self.db.latest_sequence_number(),
            failures: self.failures(),
            tables: BTreeSet::new(),
        }
    }

    /// Compacts a range into the last level, whose own tables are rewritten too.
    pub fn rewrite(&self, (from, to): Piece) {
        let mut options = CompactOptions::default();
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        self.db.compact_range_opt(from, to, &options);
    }

    /// Makes a new generation of the same tables the current one. Its manifest and info log lack the keys that those of this
    /// one have: the bounds of all earlier tables and compactions. Nothing may be written to this generation any more.
    pub fn renewed(&self, engine: &Engine) -> io::Result<Self> {
        let generation = self.generation + 1;
        let path = self.dir.join((self.generation + 1).to_string());
        let renew = || {
            Checkpoint::new(&*self.db)
                .and_then(|it| it.create_checkpoint(&path))
                .map_err(io::Error::other)?;
            let renewed = engine.open_generation(&self.dir, generation)?;
            set_current(&self.dir, generation).map(|()| renewed)
        };
        // A directory that has only one generation goes on with that, whichever `CURRENT` names.
        renew().inspect_err(|_| {
            engine.opened.lock().insert(self.dir.clone(), std::sync::Arc::downgrade(&self.life));
            let _ = fs::remove_dir_all(&path).and_then(|()| set_current(&self.dir, self.generation));
        })
    }

    /// Returns all directories of the replica but that of the generation after this one.
    pub fn directories_before_next(&self) -> io::Result<Vec<PathBuf>> {
        let next = self.dir.join((self.generation + 1).to_string());
        let paths =
            fs::read_dir(&self.dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
        Ok(paths.into_iter().filter(|path| path.is_dir() && *path != next).collect())
    }

    fn failures(&self) -> u64 {
        self.db.property_int_value("rocksdb.background-errors").ok().flatten().unwrap_or(0)
    }

    fn tables(&self) -> io::Result<BTreeSet<String>> {
        Ok(self.db.live_files().map_err(io::Error::other)?.into_iter().map(|file| file.name).collect())
    }
}

impl Rewriting {
    /// Returns true while an earlier snapshot keeps overwritten values alive.
    pub fn is_held_up(&self) -> bool {
        let oldest = self.db.db.property_int_value("rocksdb.oldest-snapshot-sequence").ok().flatten();
        oldest.is_some_and(|oldest| (1..self.sequence).contains(&oldest))
    }

    /// Notes the present tables, and divides all keys into pieces that end where tables begin.
    pub fn pieces(&mut self) -> io::Result<Vec<Piece>> {
        self.tables = self.db.tables()?;
        let mut pieces = Vec::new();
        let mut from = None;
        let mut bytes = 0;
        for (start, size) in self.db.file_starts() {
            if bytes >= PIECE_BYTES {
                pieces.push((from.replace(start.clone()), Some(start)));
                bytes = 0;
            }
            bytes += size;
        }
        pieces.push((from, None));
        Ok(pieces)
    }

    /// Fails unless all tables have been replaced. RocksDB's interface does not return the error of a compaction.
    pub fn end(self) -> io::Result<()> {
        match self.db.failures() == self.failures && self.db.tables()?.is_disjoint(&self.tables) {
            true => Ok(()),
            false => Err(io::Error::other("RocksDB has not rewritten all tables; its disk may be full")),
        }
    }
}
