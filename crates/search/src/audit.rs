//! Checks an index against the keys of a store that no longer changes.
//!
//! A fault of the leader is the same on all replicas, so comparing those cannot find it. The audit derives each document again. It
//! compares postings, vectors and their partitions by the sums of their hashes, and so needs no memory for them.

use std::ops::ControlFlow;

use bytes::Bytes;
use datatypes::{ReadView, StoreError, key, slot_of};
use topology::{SLOT_COUNT, SlotSet};
use twox_hash::{XxHash3_64, XxHash3_128};

use crate::{
    backlog,
    definition::Kind,
    error::Error,
    index::{Index, Source, Stored, derive, document::Content, keys::after, vectors::vector_ids},
};

/// The records and the bytes at which a step ends.
const STEP_RECORDS: usize = 256;
const STEP_BYTES: usize = 1 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Documents,
    Postings,
    Keys,
}

/// The result of one step.
#[derive(Debug, PartialEq, Eq)]
pub enum Progress {
    /// The step has read so many bytes, and more follow.
    Read(usize),
    Agrees,
    /// The index is wrong, as this says.
    Differs(&'static str),
}

/// The audit of one index.
pub struct Audit {
    pub index: Index,
    /// The slots in which the index must be current.
    slots: SlotSet,
    phase: Phase,
    /// The store key at which the phase goes on.
    next: Vec<u8>,
    /// The sum of the hashes of the documents' postings, less those of the stored ones so far.
    balance: u64,
}

fn hash(stored: &[u8], value: &[u8]) -> u64 {
    XxHash3_64::oneshot_with_seed(XxHash3_64::oneshot(value), stored)
}

/// Returns the sum of the hashes of the postings, the vectors and the entries in partitions that a document must have.
fn hash_of_document(index: &Index, stored: &Stored) -> u64 {
    let mut hashes = Vec::from_iter(index.postings_of(stored).map(|(posting, value)| hash(&posting, &value)));
    for (field, content) in index.definition.fields.iter().zip(&stored.document.contents) {
        if let (Kind::Vector(kind), Content::Vectors { digest, bytes }) = (&field.kind, content) {
            hashes.push(hash(&index.keys().vectors(field.number, stored.id), &digest.to_le_bytes()));
            if let Some(partitions) = index.partitions(field) {
                hashes.extend(vector_ids(kind, stored.id, *bytes).map(|id| hash(&partitions.prefix, &id)));
            }
        }
    }
    hashes.into_iter().fold(0, u64::wrapping_add)
}

/// Returns what a stored record has of those sums.
fn hash_of_record(index: &Index, stored: &[u8], value: &[u8]) -> u64 {
    if *stored < *index.keys().all_vectors(0) {
        return hash(stored, value);
    } else if *stored < *index.keys().partitions(0) {
        return hash(stored, &XxHash3_128::oneshot(value).to_le_bytes());
    }
    let all = index.definition.fields.iter().filter_map(|field| index.partitions(field));
    let sums =
        all.map(|it| it.ids_in(stored, value).map(|id| hash(&it.prefix, id)).fold(0, u64::wrapping_add));
    sums.fold(0, u64::wrapping_add)
}

impl Audit {
    pub fn new(kv: &mut dyn ReadView, index: Index, served: &SlotSet) -> Result<Self, StoreError> {
        let slots = served.difference(&index.stale_slots(kv)?).difference(&backlog::marked_slots(kv)?);
        Ok(Self { index, slots, phase: Phase::Documents, next: Vec::new(), balance: 0 })
    }

    pub fn step(&mut self, kv: &mut dyn ReadView) -> Result<Progress, Error> {
        match self.advance(kv) {
            Err(Error::Store(StoreError::Corrupt(_))) => Ok(Progress::Differs("a record cannot be read")),
            progress => progress,
        }
    }

    fn advance(&mut self, kv: &mut dyn ReadView) -> Result<Progress, Error> {
        let keys = self.index.keys();
        let db = kv.databases().stored(0);
        let [from, to] = match self.phase {
            Phase::Documents => [0, SLOT_COUNT].map(|slot| keys.id_of(slot, b"")),
            Phase::Postings => [keys.postings(0, b""), after(&keys.partitions(u16::MAX))],
            Phase::Keys => [0, SLOT_COUNT].map(|slot| slot.to_be_bytes().into()),
        };
        let mut names = Vec::new();
        let mut records = 0;
        let mut bytes = 0;
        let mut next = None;
        kv.scan((&from).max(&self.next), &to, &mut |stored, value| {
            if records == STEP_RECORDS || bytes >= STEP_BYTES {
                next = Some(stored.to_vec());
                return ControlFlow::Break(());
            }
            records += 1;
            bytes += stored.len() + value.len();
            match self.phase {
                Phase::Documents => names.push(Bytes::copy_from_slice(&stored[from.len()..])),
                Phase::Postings => {
                    self.balance = self.balance.wrapping_sub(hash_of_record(&self.index, stored, value))
                }
                Phase::Keys => names.extend(
                    key::parse_head(stored).filter(|it| it.db == db).map(|it| Bytes::copy_from_slice(it.key)),
                ),
            }
            ControlFlow::Continue(())
        })?;
        for name in names {
            match self.check(kv, db, name)? {
                Progress::Read(read) => bytes += read,
                verdict => return Ok(verdict),
            }
        }
        self.phase = match self.phase {
            _ if next.is_some() => self.phase,
            Phase::Documents => Phase::Postings,
            Phase::Postings if self.balance != 0 => {
                return Ok(Progress::Differs("its postings or vectors are not those of its documents"));
            }
            Phase::Postings if self.is_complete() => Phase::Keys,
            Phase::Postings | Phase::Keys => return Ok(Progress::Agrees),
        };
        self.next = next.unwrap_or_default();
        Ok(Progress::Read(bytes))
    }

    /// Returns false if SKIPINITIALSCAN may have left keys or fields out.
    fn is_complete(&self) -> bool {
        self.index.scans >= self.index.definition.commands.len() as u64
    }

    fn check(&mut self, kv: &mut dyn ReadView, db: u8, name: Bytes) -> Result<Progress, Error> {
        let index = &self.index;
        let is_current = self.slots.contains(slot_of(&name));
        if self.phase == Phase::Keys {
            let is_missing = is_current
                && index.definition.covers(&name)
                && index.id_of(kv, &name)?.is_none()
                && Source::open(kv, &index.definition, (db, name), 0)?.is_some();
            return Ok(if is_missing { Progress::Differs("it lacks a key") } else { Progress::Read(0) });
        }
        let stored = index.stored(kv, &name)?.ok_or(crate::codec::CORRUPT)?;
        self.balance = self.balance.wrapping_add(hash_of_document(index, &stored));
        if !is_current {
            return Ok(Progress::Read(stored.bytes));
        }
        let Some(mut source) = Source::open(kv, &index.definition, (db, name), 0)? else {
            return Ok(Progress::Differs("it has a key that does not exist"));
        };
        if self.is_complete() && derive(kv, &mut source, None)?.document != stored.document {
            return Ok(Progress::Differs("it has an outdated document"));
        }
        Ok(Progress::Read(stored.bytes + source.record.payload.len()))
    }
}
