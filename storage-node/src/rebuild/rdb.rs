//! Encodes the rebuilt groups of one moment as an RDB file, like an export of the running cluster.

use std::{cell::Cell, ops::ControlFlow};

use bytes::Bytes;
use datatypes::{
    Kv, Slot, StoreError,
    kv::Visit,
    rdb::export::{Exporter, Frame, Piece, Version},
};
use scripting::Library;
use topology::SlotSet;

use super::{Error, Rebuilt};

/// Passes the bytes of the file to `write`, and fails with [`Error::Stopped`] once that breaks. Without a `version`,
/// takes the oldest one that can store the data. Returns the version.
pub fn write_rdb(
    groups: &[Rebuilt],
    time_ms: u64,
    version: Option<Version>,
    mut write: impl FnMut(&[u8]) -> ControlFlow<()>,
) -> Result<Version, Error> {
    let (slots, stopped) = (&SlotSet::all(), &Cell::new(false));
    let exporter = |groups| Exporter { kv: Joined { groups, stopped }, slots, now_ms: time_ms };
    let failure = |error| if stopped.get() { Error::Stopped } else { Error::Encoding(error) };
    let (mut has_field_expiry, mut newest) = (false, (0, Vec::new()));
    for group in groups.chunks(1) {
        if !has_field_expiry && !version.is_some_and(Version::has_field_expiry) {
            has_field_expiry = exporter(group).has_field_expiry().map_err(failure)?;
        }
        newest = std::cmp::max_by_key(newest, group[0].libraries()?, |(version, _)| *version);
    }
    let version = match (version, has_field_expiry) {
        (Some(version), true) => return Err(Error::FieldExpiry(version as u8)),
        (Some(version), false) => version,
        (None, true) => Version::Redis74,
        (None, false) => Version::Redis70,
    };
    let libraries = newest.1.iter().flat_map(|record| Library::decode(&record.stored));
    let (mut frame, start) = Frame::begin(version, time_ms, &libraries.map(|it| it.code).collect::<Vec<_>>());
    let mut put = |bytes: Bytes| stopped.set(stopped.get() || write(&bytes).is_break());
    put(start);
    let mut emit = |piece| match piece {
        Piece::Bytes(bytes) => put(frame.pass(bytes)),
        Piece::Namespace { db, name, fields } => put(frame.namespace(db, &name, fields)),
    };
    groups.chunks(1).try_for_each(|group| exporter(group).keys(version, &mut emit)).map_err(failure)?;
    exporter(groups).namespaces(version, &mut emit).map_err(failure)?;
    put(frame.end());
    if stopped.get() { Err(Error::Stopped) } else { Ok(version) }
}

/// One group, or several groups as a single store whose scans must each stay within a slot, as those of namespaces
/// do. Reads fail once `stopped` is set.
#[derive(Clone, Copy)]
struct Joined<'a> {
    groups: &'a [Rebuilt],
    stopped: &'a Cell<bool>,
}

impl<'a> Joined<'a> {
    fn owner(self, key: &[u8]) -> Result<&'a Rebuilt, StoreError> {
        let slot = key.first_chunk().and_then(|number| Slot::new(u16::from_be_bytes(*number)));
        let owner = self.groups.iter().find(|group| slot.is_some_and(|slot| group.slots().contains(slot)));
        owner.or(self.groups.first()).filter(|_| !self.stopped.get()).ok_or(StoreError::LimitExceeded)
    }
}

impl Kv for Joined<'_> {
    fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.owner(key)?.get(key)
    }

    fn scan(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.owner(from)?.scan(from, to, visit)
    }

    fn scan_back(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.owner(from)?.scan_back(from, to, visit)
    }

    fn key_count(&self, db: u8) -> u64 {
        self.groups.iter().map(|group| Kv::key_count(&group, db)).sum()
    }

    fn key_counts(&self, _db: u8) -> Option<Vec<u32>> {
        None
    }
}
