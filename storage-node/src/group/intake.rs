//! The writes by which a restore fills a group, and the marker that fences them. `restore.proto` describes the
//! steps.
//!
//! ```text
//! FF 07  →  attempt:u64be  phase:u8  source          phase: 0 aborted, 1 loading, 2 restored
//! ```
//!
//! Invariants:
//! - Keys are only loaded or dropped while the marker says that the step's own attempt is loading. An attempt
//!   never returns to that phase, so a step that arrives late cannot touch what clients have written.
//! - A group only begins to load if it has no keys, so all keys of a loading group come from the marker's source.
//! - Key counts and the expiry index are derived from the head records, and never taken from the sender.

use bytes::{Buf as _, Bytes};
use commands::wire::take_bytes;
use datatypes::{
    Kv, KvMut, Slot, StoreError, System, database,
    key::{self, HeadKey},
    record::Record,
    slot_of, slots,
};
use proto::v1::{RestoreBegin, RestoreMarker, RestorePhase, RestoreState};
use topology::SlotSet;

use super::store::state::GroupState;
use crate::engine::EngineError;

const MARKER_KEY: &[u8] = &System::Restore.prefix();
/// The phases, in the order of their stored numbers.
const PHASES: [RestorePhase; 3] = [RestorePhase::NotRestored, RestorePhase::Loading, RestorePhase::Restored];
const SOURCE_BYTES_MAX: usize = 256;

/// The reason why a group refuses a step of a restore.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    #[error("it has keys")]
    HasKeys,
    #[error("another `miraft backup restore` has taken over or aborted this one")]
    Superseded,
    #[error("it does not store slot {} yet", .0.number())]
    OtherSlot(Slot),
    #[error("its leader does not know yet that the cluster's format allows restores")]
    EarlierFormat,
    #[error("the disk of its leader is nearly full; free some space")]
    DiskFull,
    #[error("it has received {0}")]
    Malformed(&'static str),
    #[error("its leader cannot use its store ({0})")]
    Store(#[from] StoreError),
}

/// Returns true if the applied state is that of a group that a restore has not finished.
pub fn is_loading(state: &GroupState) -> Result<bool, EngineError> {
    let stored = state.get(MARKER_KEY).inspect_err(|_| state.note_disk_failure())?;
    Ok(stored.and_then(decode).is_some_and(|marker| marker.phase() == RestorePhase::Loading))
}

fn decode(mut stored: Bytes) -> Option<RestoreMarker> {
    let attempt = stored.try_get_u64().ok()?;
    let phase = *PHASES.get(usize::from(stored.try_get_u8().ok()?))?;
    Some(RestoreMarker { attempt, phase: phase.into(), source: String::from_utf8(stored.into()).ok()? })
}

fn marker(kv: &mut dyn Kv) -> Result<RestoreMarker, StoreError> {
    let stored = kv.get(MARKER_KEY)?.map(decode);
    stored.unwrap_or_else(|| Some(RestoreMarker::default())).ok_or(StoreError::Corrupt("restore marker"))
}

fn put_marker(kv: &mut dyn KvMut, attempt: u64, phase: RestorePhase, source: &str) {
    let number = PHASES.iter().position(|known| *known == phase).expect("every phase has a number");
    let stored = [&attempt.to_be_bytes()[..], &[number as u8], source.as_bytes()].concat();
    kv.put(Bytes::from_static(MARKER_KEY), stored.into());
}

/// Returns the marker and the number of keys.
pub fn inspect(kv: &mut dyn Kv) -> Result<RestoreState, StoreError> {
    Ok(RestoreState { marker: Some(marker(kv)?), keys: database::all().map(|db| kv.key_count(db)).sum() })
}

/// Makes `attempt` the one that loads.
pub fn begin(kv: &mut dyn KvMut, attempt: u64, begin: &RestoreBegin) -> Result<(), Refused> {
    if attempt == 0 || begin.source.len() > SOURCE_BYTES_MAX {
        return Err(Refused::Malformed("an invalid attempt or source"));
    }
    let RestoreState { marker, keys } = inspect(kv)?;
    let marker = marker.unwrap_or_default();
    let is_loading = marker.phase() == RestorePhase::Loading;
    if marker.attempt == attempt && is_loading {
        return Ok(());
    }
    if marker.attempt == attempt || begin.seen.as_ref() != Some(&marker) {
        return Err(Refused::Superseded);
    }
    if !is_loading && keys > 0 {
        return Err(Refused::HasKeys);
    }
    if is_loading && marker.source != begin.source {
        slots::flush_all(kv, &SlotSet::all())?;
    }
    put_marker(kv, attempt, RestorePhase::Loading, &begin.source);
    Ok(())
}

/// Ends the loading of `attempt` with the phase `Restored`, or with `NotRestored` and no keys.
pub fn end(kv: &mut dyn KvMut, attempt: u64, phase: RestorePhase) -> Result<(), Refused> {
    let marker = marker(kv)?;
    if (marker.attempt, marker.phase()) == (attempt, phase) {
        return Ok(());
    }
    fence(&marker, attempt)?;
    if phase == RestorePhase::NotRestored {
        slots::flush_all(kv, &SlotSet::all())?;
    }
    put_marker(kv, attempt, phase, &marker.source);
    Ok(())
}

fn fence(marker: &RestoreMarker, attempt: u64) -> Result<(), Refused> {
    let is_current = (marker.attempt, marker.phase()) == (attempt, RestorePhase::Loading);
    if is_current { Ok(()) } else { Err(Refused::Superseded) }
}

/// Stores those of the encoded `pairs` that do not exist yet. The caller discards all writes after an error.
pub fn load(kv: &mut dyn KvMut, attempt: u64, own: &SlotSet, pairs: &Bytes) -> Result<(), Refused> {
    fence(&marker(kv)?, attempt)?;
    let mut rest = &pairs[..];
    while !rest.is_empty() {
        let mut next = || take_bytes(&mut rest).map_err(|_| Refused::Malformed("a truncated pair"));
        let (stored, value) = (next()?, pairs.slice_ref(next()?));
        let pair = Pair::parse(stored, &value).map_err(Refused::Malformed)?;
        if !own.contains(pair.slot) {
            return Err(Refused::OtherSlot(pair.slot));
        }
        if kv.get(stored)?.is_some() {
            continue;
        }
        if let Kind::Head(record) = &pair.kind {
            kv.add_key_count(pair.slot, pair.db, 1);
            if record.expiry_ms.is_some() {
                kv.add_key_count(pair.slot, database::expiring_of(pair.db), 1);
            }
            if let Some(when_ms) = record.next_expiry() {
                kv.put(key::expiry(when_ms, stored), Bytes::new());
            }
        }
        kv.put(pairs.slice_ref(stored), value);
    }
    Ok(())
}

/// A stored key-value pair that belongs to a key of a client.
pub struct Pair {
    pub slot: Slot,
    pub db: u8,
    pub kind: Kind,
}

/// The role of a pair within its key.
pub enum Kind {
    Head(Record),
    /// A part of the large collection with this id.
    Part(u64),
}

impl Pair {
    /// Checks a pair as far as that needs no other pair. The error names what the pair is instead.
    pub fn parse(stored: &[u8], value: &Bytes) -> Result<Self, &'static str> {
        let pair = match (key::parse_head(stored), key::parse_part(stored)) {
            (Some(HeadKey { slot, key, .. }), _) if slot != slot_of(key) => {
                return Err("a key under another slot than its own");
            }
            (Some(HeadKey { slot, db, .. }), _) => {
                let record = Record::decode(value.clone()).map_err(|_| "an unreadable head record")?;
                Self { slot, db, kind: Kind::Head(record) }
            }
            (_, Some(part)) => Self { slot: part.slot, db: part.db, kind: Kind::Part(part.id) },
            (None, None) => return Err("a pair that belongs to no key"),
        };
        if database::all().any(|db| db == pair.db) { Ok(pair) } else { Err("a key of an unknown database") }
    }
}
