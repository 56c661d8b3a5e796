//! One group at one moment: builds its database from a copy and tails, and reads it.

use std::{collections::HashSet, io, ops::ControlFlow};

use archive::{GroupPart, Object, Place};
use bytes::Bytes;
use datatypes::key;
use raft_rocks::{LogId, committed_leader_id};
use search::Catalog;
use topology::{GroupId, LibraryRecord, Namespaces, SlotSet};

use super::{
    Error, Piece, Plan, Scratch, Stage,
    displaced::{bring_home, drop_hidden},
    plan::split_copy,
};
use crate::{
    engine::{Engine, EngineError},
    group::{GroupState, drop_staged, move_record::MoveRecord, stored_libraries, stored_scripts},
    transfer::{
        closed::{Closed, ClosedGroup},
        pages::{Kind, Page, Pair},
        tail::take_entry,
    },
};

const CACHE_BYTES: usize = 32 << 20;
const MEMTABLE_BYTES: usize = 32 << 20;
/// The bytes of applied changes that are collected before they are written to RocksDB.
const DELTA_BYTES: usize = 32 << 20;

/// The state of one group at a moment. Dropping it deletes its scratch directory.
pub struct Rebuilt {
    state: GroupState,
    group: u64,
    piece: Piece,
    /// The number of keys in the slots that the group served.
    keys: u64,
    /// The directory of the database. It is the last field, so that the database is closed first.
    scratch: Scratch,
}

impl Rebuilt {
    /// Rebuilds a group of `plan`. Calls `progress` with the plain bytes of each object that it has used, and stops
    /// if that breaks.
    pub fn new(
        plan: &Plan,
        group: u64,
        scratch: Scratch,
        mut progress: impl FnMut(u64) -> ControlFlow<()>,
    ) -> Result<Self, Error> {
        let mut advance =
            |object: &Object| progress(object.plain_bytes).continue_value().ok_or(Error::Stopped);
        let stages = plan.stages_of(group);
        let ((copy, tails), piece) = (split_copy(stages), stages[0].piece);
        let failure = |cause| scratch.failure(cause);
        let engine =
            Engine::new(scratch.dir().to_owned(), CACHE_BYTES, MEMTABLE_BYTES, "lz4").map_err(failure)?;
        engine.digest_long_keys_if(|| true);
        let mut builder =
            engine.open(GroupId(group)).and_then(|db| db.next_generation(&engine)).map_err(failure)?;
        plan.fetch(&objects_of(copy, group), |_, object, pages| {
            builder.add_page(pages.into()).map_err(failure)?;
            advance(object)
        })?;
        let state = GroupState::open(builder.finish().map_err(failure)?);
        let state = state.map_err(|error| Error::Inconsistent { piece, group, what: error.to_string() })?;

        let mut rebuilt = Self { state, group, piece, keys: 0, scratch };
        let mut unchecked = stages.iter().peekable();
        plan.fetch(&objects_of(tails, group), |piece, object, tail| {
            while let Some(complete) = unchecked.next_if(|stage| stage.piece != piece) {
                rebuilt.check_at(complete)?;
            }
            rebuilt.piece = piece;
            rebuilt.apply(tail.into())?;
            advance(object)
        })?;
        unchecked.try_for_each(|complete| rebuilt.check_at(complete))?;
        rebuilt.flush()?;
        let record = rebuilt.move_record()?;
        drop_hidden(rebuilt.state.db(), &record).map_err(|error| rebuilt.unreadable(error))?;
        drop_staged(rebuilt.state.db()).map_err(|error| rebuilt.unreadable(error))?;
        match bring_home(rebuilt.state.db()).map_err(|error| rebuilt.unreadable(error))? {
            true => Ok(rebuilt),
            false => Err(rebuilt.inconsistent("it lists a renamed value that it does not have")),
        }
    }

    fn apply(&mut self, mut tail: Bytes) -> Result<(), Error> {
        while !tail.is_empty() {
            let entry =
                take_entry(&mut tail).ok_or_else(|| self.inconsistent("a tail ends within an entry"))?;
            let applied = self.state.applied.index();
            if entry.index != applied + 1 {
                return Err(self.inconsistent(format!("entry {} follows entry {applied}", entry.index)));
            }
            let log_id = LogId::new(committed_leader_id(entry.term, 0), entry.index);
            if entry.effects.is_empty() {
                self.state.apply_blank(log_id, None);
            } else {
                self.state.apply(log_id, &entry.effects).map_err(|error| self.inconsistent(error))?;
            }
            if self.state.wants_flush(DELTA_BYTES) {
                self.flush()?;
            }
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), Error> {
        self.state.start_flush().run().map_err(|error| self.unreadable(error))?;
        self.state.finish_flush();
        Ok(())
    }

    /// Checks that the state is the one that the record of `stage` describes.
    fn check_at(&mut self, stage: &Stage) -> Result<(), Error> {
        self.piece = stage.piece;
        let (applied, GroupPart { place, keys, .. }) = (&self.state.applied, &stage.groups[&self.group]);
        let term = applied.log_id.map_or(0, |id| id.committed_leader_id().term);
        let index = applied.index();
        let counted = self.move_record()?.served_keys(&self.state).unwrap_or(*keys);
        self.keys = counted;
        if (Place { term, index }, counted) == (*place, *keys) {
            return Ok(());
        }
        Err(self.inconsistent(format!(
            "it ends at entry {index} of term {term} with {counted} keys, not at entry {} of term {} with {keys}",
            place.index, place.term
        )))
    }

    fn move_record(&self) -> Result<MoveRecord, Error> {
        MoveRecord::applied(&self.state).map_err(|error| self.inconsistent(error))
    }

    /// Checks that every pair is well formed, that every part has its head record, and that the number of head
    /// records is the group's number of keys.
    pub fn check_structure(&self) -> Result<(), Error> {
        let mut heads = 0;
        let mut place = None;
        let mut collections = HashSet::new();
        let all = key::all_slots();
        let mut pairs = self.state.db().reader().range(&all.from, &all.to);
        while let Some((stored, value)) = pairs.item() {
            let pair = Pair::parse(stored, &Bytes::copy_from_slice(value));
            let Pair { slot, db, kind } = pair.map_err(|what| self.inconsistent(format!("it has {what}")))?;
            // Within a slot and database, the head records come before the parts.
            if place.replace((slot, db)) != Some((slot, db)) {
                collections.clear();
            }
            match kind {
                Kind::Head(record) => {
                    heads += 1;
                    collections.extend(record.collection_id());
                }
                Kind::Part(id) if collections.contains(&id) => {}
                Kind::Part(_) => return Err(self.inconsistent("it has a part without a head record")),
            }
            pairs.next();
        }
        pairs.status().map_err(|error| self.unreadable(error))?;
        self.check_count(heads)
    }

    /// Checks that `heads`, the number of head records that were found in all slots, is the group's number of keys.
    pub fn check_count(&self, heads: u64) -> Result<(), Error> {
        match self.keys {
            counted if counted == heads => Ok(()),
            counted => Err(self.inconsistent(format!("it has {heads} keys, but counts {counted}"))),
        }
    }

    /// Returns the pairs of `slots`, beginning at the key `from`, which is empty for the first page.
    pub fn page(&self, slots: &SlotSet, from: &[u8]) -> Result<Page, Error> {
        Page::read(self.closed(), slots, from).map_err(|error| self.unreadable(error))
    }

    pub(super) fn closed(&self) -> ClosedGroup<'_> {
        ClosedGroup { db: self.state.db().reader(), applied: &self.state.applied }
    }

    /// Returns the namespace rules that were in force in the group.
    pub fn namespaces(&self) -> &Namespaces {
        &self.state.applied.namespaces
    }

    /// Returns the source code of the scripts in the group's script cache.
    pub fn scripts(&self) -> Result<Vec<Bytes>, Error> {
        let mut store = Closed { groups: &[self.closed()], is_stopped: &|| false };
        stored_scripts(&mut store).map_err(|error| self.inconsistent(error))
    }

    /// Returns the group's function libraries, with their version.
    pub fn libraries(&self) -> Result<(u64, Vec<LibraryRecord>), Error> {
        stored_libraries::records(&self.state).map_err(|error| self.inconsistent(error))
    }

    /// Returns the record with the definitions of the group's search indexes, with its version.
    pub fn catalog(&self) -> Result<(u64, Bytes), Error> {
        let record =
            self.state.get(Catalog::KEY).map_err(|error| self.unreadable(error))?.unwrap_or_default();
        let catalog = Catalog::decode(&record).map_err(|error| self.inconsistent(error))?;
        Ok((catalog.version, if catalog.indexes().is_empty() { Bytes::new() } else { record }))
    }

    fn inconsistent(&self, what: impl ToString) -> Error {
        Error::Inconsistent { piece: self.piece, group: self.group, what: what.to_string() }
    }

    fn unreadable(&self, error: EngineError) -> Error {
        self.scratch.failure(io::Error::other(error))
    }
}

fn objects_of<'a>(stages: impl IntoIterator<Item = &'a Stage>, group: u64) -> Vec<(Piece, &'a Object)> {
    let of_stage =
        |stage: &'a Stage| stage.groups[&group].objects.iter().map(move |object| (stage.piece, object));
    stages.into_iter().flat_map(of_stage).collect()
}
