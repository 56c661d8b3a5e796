//! The moments that proxies have taken before a FLUSHALL or FLUSHDB, until they are in the archive.
//!
//! Such a moment is only a place in each log, so it costs nothing to keep. Every node that can become the coordinator
//! gets it.

use std::collections::{BTreeMap, HashMap};

use archive::{GroupPart, MomentId, Place};
use parking_lot::Mutex;
use proto::v1::{FlushMoment, LogPlace};

/// The most moments that wait. Later ones are left out, because the first flush is the one that loses the keys.
const WAITING_MAX: usize = 16;

/// The moment before one flush.
#[derive(Clone)]
pub struct Flush {
    pub id: MomentId,
    pub groups: BTreeMap<u64, GroupPart>,
}

impl Flush {
    /// Returns true if no group is further at this moment than in `groups`.
    pub fn is_within(&self, groups: &BTreeMap<u64, GroupPart>) -> bool {
        let is_within = |(id, own): (&u64, &GroupPart)| {
            groups.get(id).is_none_or(|part| own.place.index <= part.place.index)
        };
        self.groups.iter().all(is_within)
    }
}

/// The waiting moments, the oldest first.
#[derive(Default)]
pub struct Flushes(Mutex<Vec<Flush>>);

impl Flushes {
    pub fn add(&self, moment: FlushMoment, nonce: u32) {
        let part = |(id, held): (u64, proto::v1::ExportHeld)| {
            let LogPlace { term, index } = held.place.unwrap_or_default();
            (id, GroupPart { place: Place { term, index }, keys: held.keys, objects: Vec::new() })
        };
        let id = MomentId { time_ms: moment.time_ms, nonce };
        let groups = moment.groups.into_iter().map(part).collect();
        let flush = Flush { id, groups };
        let mut waiting = self.0.lock();
        let at = waiting.partition_point(|earlier| earlier.is_within(&flush.groups));
        waiting.insert(at, flush);
        waiting.truncate(WAITING_MAX);
    }

    pub fn len(&self) -> usize {
        self.0.lock().len()
    }

    /// Returns the oldest moment if it is not after `groups`.
    pub fn oldest_within(&self, groups: &BTreeMap<u64, GroupPart>) -> Option<Flush> {
        self.0.lock().first().filter(|flush| flush.is_within(groups)).cloned()
    }

    pub fn remove(&self, id: MomentId) {
        self.0.lock().retain(|flush| flush.id != id);
    }

    pub fn clear(&self) {
        self.0.lock().clear();
    }

    /// Forgets the moments that the archive is past, given the last archived entry of each group.
    pub fn forget_before(&self, indexes: &HashMap<u64, u64>) {
        let is_past =
            |(id, part): (&u64, &GroupPart)| indexes.get(id).is_some_and(|&index| index > part.place.index);
        self.0.lock().retain(|flush| !flush.groups.iter().any(is_past));
    }
}
