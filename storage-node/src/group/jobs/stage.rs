//! Sends the parts of a job's new values to the log while the job goes on, so that their size is limited only by the disk.
//!
//! No command sees these parts until the job commits a head record that names them. A staged write cannot be rolled back. So only the
//! command that has begun a value stages its parts, and if that fails, no head record names the value.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use datatypes::key::{self, Parts};
use planted::Bug;

use super::{
    Link,
    records::{self, Kind, Slice},
};
use crate::group::{shared::Settings, store::state::GroupState};

/// The most records in one parcel, which the evaluator writes in about 2 ms.
const RECORDS_MAX: usize = 2048;
/// The divisor of a parcel's size that gives the bytes from which on a value is staged.
const UNSTAGED_DIVISOR: usize = 8;

pub struct Stage {
    link: Arc<Link>,
    slice_bytes: usize,
    is_recorded: bool,
    /// The ids of the values that the running command has begun, each with its bytes so far.
    begun: Vec<(u64, usize)>,
    /// The values of which parts are staged, by their ids.
    staged: BTreeMap<u64, Parts>,
    /// The records that are not sent yet.
    slice: Slice,
    /// A snapshot with all staged records, once the job has read one.
    readable: Option<GroupState>,
}

fn id_of(stored: &[u8]) -> Option<u64> {
    key::parse_part(stored).map(|part| part.id)
}

impl Stage {
    pub fn new(link: Arc<Link>, snapshot: &GroupState, settings: &Settings) -> Self {
        // A job without a thread cannot wait for a later snapshot.
        let readable = (!link.has_thread).then(|| snapshot.fork());
        let is_recorded = !settings.planted.has(Bug::ForgottenStaging);
        let (begun, staged, slice) = Default::default();
        Self { link, slice_bytes: settings.slice_bytes, is_recorded, begun, staged, slice, readable }
    }

    pub fn begin_value(&mut self, parts: &Parts) {
        self.begun.extend(id_of(&parts.from).map(|id| (id, 0)));
    }

    pub fn begin_command(&mut self) {
        self.begun.clear();
    }

    /// Counts the put of a record. Returns true if that may be staged.
    pub fn takes(&mut self, stored: &[u8], value_bytes: usize) -> bool {
        let id = id_of(stored);
        self.begun.iter_mut().find(|(begun, _)| Some(*begun) == id).is_some_and(|(_, bytes)| {
            *bytes += stored.len() + value_bytes;
            *bytes > self.slice_bytes / UNSTAGED_DIVISOR
        })
    }

    /// Stages a part, which `is_new` if it is known to replace none. Returns the range of its value if it is the first of that.
    pub fn put(&mut self, stored: &[u8], value: &[u8], is_new: bool) -> Option<Parts> {
        let id = id_of(stored).expect("only parts are staged");
        let first = (!self.staged.contains_key(&id)).then(|| key::parts(stored, id));
        if let Some(parts) = first {
            self.staged.insert(id, parts);
            if self.is_recorded {
                self.slice.put_new(&records::key_of(self.link.id, Kind::Staged, &parts.from), b"");
            }
        }
        if is_new {
            self.slice.put_new(stored, value)
        } else {
            self.slice.set(stored, Some(value))
        }
        if let Some(readable) = &mut self.readable {
            readable.put_in_snapshot(stored, Bytes::copy_from_slice(value));
        }
        if self.slice.is_full(self.slice_bytes, RECORDS_MAX) {
            // The old snapshot goes first, so that the group can merge the layers that it shares.
            let needs_snapshot = self.readable.take_if(|_| self.link.has_thread).is_some();
            self.send(needs_snapshot);
        }
        first
    }

    fn send(&mut self, needs_snapshot: bool) {
        let snapshot = self.link.send(self.slice.take(), needs_snapshot);
        if needs_snapshot {
            self.readable = snapshot;
        }
    }

    /// Returns true if this is the key of a part of a staged value.
    #[inline]
    pub fn has(&self, stored: &[u8]) -> bool {
        !self.staged.is_empty() && id_of(stored).is_some_and(|id| self.staged.contains_key(&id))
    }

    /// Waits until the staged records can be read, or the job is cancelled.
    pub fn make_readable(&mut self) {
        if self.readable.is_none() {
            self.send(true);
        }
    }

    pub fn readable(&self) -> Option<&GroupState> {
        self.readable.as_ref()
    }

    /// Sends the last records, and returns the staged values by their ids.
    pub fn finish(mut self) -> BTreeMap<u64, Parts> {
        if !self.slice.is_empty() {
            self.send(false);
        }
        self.staged
    }
}
