//! The steps by which slots are loaded into a group, fenced by the marker of their attempt. `restore.proto` describes
//! them.
//!
//! Invariants:
//! - Keys are only loaded or dropped while the marker says that the step's own attempt is loading. An attempt
//!   never returns to that phase, so a step that arrives late cannot touch what clients have written.
//! - A group only begins to load if it has no keys, so all keys of a loading group come from the marker's source.
//! - Key counts and the expiry index are derived from the head records, and never taken from the sender.

use bytes::Bytes;
use commands::wire::take_bytes;
use datatypes::{Kv, KvMut, Slot, StoreError, database, key, moving, slots};
use proto::v1::{
    RestoreBegin, RestoreMarker, RestorePhase, RestoreRequest, RestoreState, restore_request::Step,
};
use search::Catalog;
use tonic::{Code, Status};
use topology::SlotSet;

use super::pages::{Kind, Pair};
use crate::group::{
    LoadTarget, Replica,
    slot_states::{marker, put_marker},
    store_scripts,
};

const SOURCE_BYTES_MAX: usize = 256;

/// The reason why a group refuses a step of a restore.
#[derive(Debug, thiserror::Error)]
enum Refused {
    #[error("it has keys")]
    HasKeys,
    #[error(
        "the cluster is a standby, is fenced or has an import, and would differ from the one that takes the writes; \
         restore into that one, or first end this with `miraft standby forget` or `miraft import close`"
    )]
    ReadOnly,
    #[error("another `miraft backup restore` has taken over or aborted this one")]
    Superseded,
    #[error("it does not store slot {} yet", .0.number())]
    OtherSlot(Slot),
    #[error("the disk of its leader is nearly full; free some space")]
    DiskFull,
    #[error("it has received {0}")]
    Malformed(&'static str),
    #[error("its leader cannot use its store ({0})")]
    Store(#[from] StoreError),
}

impl From<Refused> for Status {
    fn from(refused: Refused) -> Self {
        let code = match refused {
            Refused::HasKeys => Code::FailedPrecondition,
            Refused::Superseded => Code::Aborted,
            Refused::DiskFull => Code::ResourceExhausted,
            Refused::Malformed(_) | Refused::ReadOnly => Code::InvalidArgument,
            Refused::OtherSlot(_) | Refused::Store(_) => Code::Unavailable,
        };
        Self::new(code, refused.to_string())
    }
}

/// Queues a step at a replica. The future has `None` if the replica does not lead until the step is committed.
pub fn submit(
    replica: &Replica,
    request: RestoreRequest,
) -> impl Future<Output = Option<Result<RestoreState, Status>>> + use<> {
    replica.shared().load(move |target| {
        if matches!(request.step, Some(Step::Begin(_))) {
            target.end_loans()?;
        }
        Ok(run(target, &request)?)
    })
}

fn run(target: &mut LoadTarget<'_>, request: &RestoreRequest) -> Result<RestoreState, Refused> {
    let kv = &mut *target.kv;
    let slots = &target.slots;
    let room_bytes = target.room_bytes;
    let attempt = request.attempt;
    match request.step.as_ref().ok_or(Refused::Malformed("an unknown step"))? {
        // A restore that an earlier version has begun there can still be aborted.
        Step::Inspect(_) if target.is_read_only && marker(kv)?.phase() != RestorePhase::Loading => {
            return Err(Refused::ReadOnly);
        }
        Step::Begin(_) if target.is_read_only => return Err(Refused::ReadOnly),
        Step::Inspect(_) => {}
        Step::Begin(step) => begin(kv, attempt, step)?,
        Step::Load(step) => {
            let bytes: usize = step.scripts.iter().chain([&step.pairs]).map(Bytes::len).sum();
            if bytes as u64 >= room_bytes {
                return Err(Refused::DiskFull);
            }
            load(kv, attempt, slots, &step.pairs)?;
            store_scripts(kv, &step.scripts)?;
            add_indexes(kv, &step.catalog)?;
        }
        Step::Finish(_) => {
            end(kv, attempt, RestorePhase::Restored)?;
            Catalog::read(kv)?.make_stale(kv, &SlotSet::all())?;
        }
        Step::Abort(_) => end(kv, attempt, RestorePhase::NotRestored)?,
    }
    Ok(inspect(kv)?)
}

/// Returns the marker and the number of keys.
fn inspect(kv: &mut dyn Kv) -> Result<RestoreState, StoreError> {
    Ok(RestoreState { marker: Some(marker(kv)?), keys: database::all().map(|db| kv.key_count(db)).sum() })
}

/// Makes `attempt` the one that loads.
fn begin(kv: &mut dyn KvMut, attempt: u64, begin: &RestoreBegin) -> Result<(), Refused> {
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
fn end(kv: &mut dyn KvMut, attempt: u64, phase: RestorePhase) -> Result<(), Refused> {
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

/// Adds the backup's search indexes whose names are free.
fn add_indexes(kv: &mut dyn KvMut, record: &Bytes) -> Result<(), Refused> {
    let own = Catalog::read(kv)?;
    let restored = Catalog::decode(record)?;
    if restored.indexes().iter().any(|index| own.index(&index.definition.name).is_err()) {
        let merged = own.changed(0, |catalog| catalog.add_missing(&restored));
        Catalog::adopt(
            kv,
            &merged.map_err(|_| Refused::Malformed("more search indexes than it can add to its own"))?,
        )?;
    }
    Ok(())
}

fn fence(marker: &RestoreMarker, attempt: u64) -> Result<(), Refused> {
    let is_current = (marker.attempt, marker.phase()) == (attempt, RestorePhase::Loading);
    if is_current { Ok(()) } else { Err(Refused::Superseded) }
}

/// Stores those of the encoded `pairs` that do not exist yet. The caller discards all writes after an error.
fn load(kv: &mut dyn KvMut, attempt: u64, own: &SlotSet, pairs: &Bytes) -> Result<(), Refused> {
    fence(&marker(kv)?, attempt)?;
    let mut rest = &pairs[..];
    while !rest.is_empty() {
        let mut next = || take_bytes(&mut rest).map_err(|_| Refused::Malformed("a truncated pair"));
        let stored = next()?;
        let value = pairs.slice_ref(next()?);
        let pair = Pair::parse(stored, &value).map_err(Refused::Malformed)?;
        if !own.contains(pair.slot) {
            return Err(Refused::OtherSlot(pair.slot));
        }
        let stored = key::in_database(stored, kv.databases().stored(pair.db));
        if kv.get(&stored)?.is_some() {
            continue;
        }
        if let Kind::Head(record) = &pair.kind {
            moving::derive_new(kv, &stored, record);
        }
        kv.put(stored, value);
    }
    Ok(())
}
