//! The records that a job stores beside the keys, from which a new leader finishes it or removes its traces.
//!
//! ```text
//! FF 18 job:u64be 00 prefix-of-parts  →  nothing    a staged value, which no head record names yet
//! FF 18 job:u64be 01 number:u64be     →  slice      stored changes that are not applied yet
//! FF 18 job:u64be 02 offset:u64be     →  bytes      a piece of a long reply
//! FF 18 job:u64be 03                  →  nothing    the stored changes are committed
//! FF 18 job:u64be 04                  →  nothing    the reply is committed
//!
//! slice  := change*
//! change := len:varint key  00                     a deletion
//!         | len:varint key  01  len:varint value   a put
//!         | len:varint key  02  len:varint end     a deleted range
//!         | len:varint key  03  len:varint value   a put of a key that has no value
//! ```
//!
//! A job without either of the last two records has not taken effect.

use std::ops::ControlFlow;

use bytes::Bytes;
use commands::wire::{put_bytes, take_bytes};
use datatypes::{
    Kv, KvMut, StoreError, System,
    key::{self, Parts},
    moving,
};

use crate::engine::{EngineError, GroupDb};

/// The kinds of a job's records, in the order of their keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Staged,
    Changes,
    Reply,
    CommittedChanges,
    CommittedReply,
}

/// The kinds of a slice's changes.
const DELETE: u8 = 0;
const PUT: u8 = 1;
const DELETE_RANGE: u8 = 2;
const PUT_NEW: u8 = 3;

const ID_END: usize = 2 + size_of::<u64>();

fn key_with(job: u64, kind: u8, rest: &[u8]) -> Bytes {
    [&System::Job.prefix()[..], &job.to_be_bytes(), &[kind], rest].concat().into()
}

pub fn key_of(job: u64, kind: Kind, rest: &[u8]) -> Bytes {
    key_with(job, kind as u8, rest)
}

fn range_of(job: u64, kind: Kind) -> (Bytes, Bytes) {
    (key_of(job, kind, &[]), key_with(job, kind as u8 + 1, &[]))
}

/// Returns the parts that a record of a staged value names.
fn staged_parts(stored: &[u8]) -> Option<Parts> {
    let prefix = stored.get(ID_END..)?.strip_prefix(&[Kind::Staged as u8])?;
    Some(key::parts(prefix, key::parse_part(prefix)?.id))
}

/// A sequence of changes that one entry carries.
#[derive(Default)]
pub struct Slice {
    encoded: Vec<u8>,
    changes: usize,
}

impl Slice {
    /// Adds a put, or without a value a deletion.
    pub fn set(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.push(key, if value.is_some() { PUT } else { DELETE }, value);
    }

    pub fn put_new(&mut self, key: &[u8], value: &[u8]) {
        self.push(key, PUT_NEW, Some(value));
    }

    pub fn delete_range(&mut self, from: &[u8], to: &[u8]) {
        self.push(from, DELETE_RANGE, Some(to));
    }

    fn push(&mut self, key: &[u8], kind: u8, rest: Option<&[u8]>) {
        put_bytes(&mut self.encoded, key);
        self.encoded.push(kind);
        rest.into_iter().for_each(|rest| put_bytes(&mut self.encoded, rest));
        self.changes += 1;
    }

    pub fn is_empty(&self) -> bool {
        self.changes == 0
    }

    /// Returns true if the slice has reached one of these limits.
    pub fn is_full(&self, bytes_max: usize, changes_max: usize) -> bool {
        self.encoded.len() >= bytes_max || self.changes >= changes_max
    }

    /// Returns the encoding, and leaves the slice empty.
    pub fn take(&mut self) -> Bytes {
        std::mem::take(self).encoded.into()
    }
}

/// Makes the changes of a slice, and those that follow from its head records. Calls `on_head` with each that it puts.
pub fn apply<Store: KvMut>(
    kv: &mut Store,
    slice: &Bytes,
    mut on_head: impl FnMut(&mut Store, &[u8]),
) -> Result<(), StoreError> {
    let corrupt = || StoreError::Corrupt("changes of a job");
    let take = |rest: &mut &[u8]| take_bytes(rest).map(|bytes| slice.slice_ref(bytes)).map_err(|_| corrupt());
    let rest = &mut &slice[..];
    while !rest.is_empty() {
        let stored = take(rest)?;
        match rest.split_off_first() {
            Some(&DELETE) => moving::write(kv, stored, None, false)?,
            Some(&kind @ (PUT | PUT_NEW)) => {
                if key::parse_head(&stored).is_some() {
                    on_head(kv, &stored);
                }
                moving::write(kv, stored, Some(take(rest)?), kind == PUT_NEW)?;
            }
            // A deleted range stays in memory until the next flush, and must not keep the slice there.
            Some(&DELETE_RANGE) => {
                kv.delete_range(Bytes::copy_from_slice(&stored), Bytes::copy_from_slice(&take(rest)?))
            }
            _ => return Err(corrupt()),
        }
    }
    Ok(())
}

/// Returns the first record from `from` on and before `to`.
fn first(kv: &mut dyn Kv, (from, to): (&[u8], &[u8])) -> Result<Option<(Bytes, Bytes)>, StoreError> {
    let mut found = None;
    kv.scan(from, to, &mut |stored, value| {
        found = Some((Bytes::copy_from_slice(stored), Bytes::copy_from_slice(value)));
        ControlFlow::Break(())
    })?;
    Ok(found)
}

/// Returns the ids of the jobs that have records.
pub fn jobs(kv: &mut dyn Kv) -> Result<Vec<u64>, StoreError> {
    let all = System::Job.range();
    let mut jobs = Vec::new();
    let mut from = Bytes::copy_from_slice(&all.from);
    while let Some((stored, _)) = first(kv, (&from, &all.to))? {
        let id =
            stored.get(2..).and_then(<[u8]>::first_chunk).ok_or(StoreError::Corrupt("record of a job"))?;
        jobs.push(u64::from_be_bytes(*id));
        from = key_with(u64::from_be_bytes(*id), u8::MAX, &[]);
    }
    Ok(jobs)
}

pub fn has(kv: &mut dyn Kv, job: u64, kind: Kind) -> Result<bool, StoreError> {
    Ok(kv.get(&key_of(job, kind, &[]))?.is_some())
}

/// Deletes the records of a job's staged values, and returns their parts.
pub fn unstage(kv: &mut dyn KvMut, job: u64) -> Result<Vec<Parts>, StoreError> {
    let (from, to) = range_of(job, Kind::Staged);
    let mut staged = Vec::new();
    kv.scan(&from, &to, &mut |stored, _| {
        staged.extend(staged_parts(stored));
        ControlFlow::Continue(())
    })?;
    staged.iter().for_each(|parts| kv.delete(key_of(job, Kind::Staged, &parts.from)));
    Ok(staged)
}

/// Deletes all that a job has stored, which must not be committed.
pub fn abandon(kv: &mut dyn KvMut, job: u64) -> Result<(), StoreError> {
    for parts in unstage(kv, job)? {
        kv.delete_range(Bytes::copy_from_slice(&parts.from), Bytes::copy_from_slice(&parts.to));
    }
    let (from, to) = (range_of(job, Kind::Changes).0, range_of(job, Kind::Reply).1);
    if first(kv, (&from, &to))?.is_some() {
        kv.delete_range(from, to);
    }
    Ok(())
}

/// Deletes and returns the first slice of a job's committed changes whose number is at least `from`, with that number. After
/// the last one, it deletes the record that they are committed.
pub fn take_changes(kv: &mut dyn KvMut, job: u64, from: u64) -> Result<Option<(u64, Bytes)>, StoreError> {
    let range = (key_of(job, Kind::Changes, &from.to_be_bytes()), range_of(job, Kind::Changes).1);
    let Some((stored, slice)) = first(kv, (&range.0, &range.1))? else {
        kv.delete(key_of(job, Kind::CommittedChanges, &[]));
        return Ok(None);
    };
    let number = u64::from_be_bytes(*stored.last_chunk().expect("the key begins with the job's id"));
    kv.delete(stored);
    Ok(Some((number, slice)))
}

pub fn delete_reply(kv: &mut dyn KvMut, job: u64) {
    let (from, to) = range_of(job, Kind::Reply);
    kv.delete_range(from, to);
    kv.delete(key_of(job, Kind::CommittedReply, &[]));
}

/// Deletes the staged values from a database that nothing else uses.
pub fn drop_staged(db: &GroupDb) -> Result<(), EngineError> {
    let all = System::Job.range();
    let mut batch = db.batch(0);
    let mut records = db.reader().once().range(&all.from, &all.to);
    while let Some((stored, _)) = records.item() {
        staged_parts(stored).into_iter().for_each(|parts| batch.delete_range(&parts.from, &parts.to));
        records.next();
    }
    records.status()?;
    batch.write()
}
