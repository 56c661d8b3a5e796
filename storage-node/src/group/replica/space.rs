//! The task that measures a group's unmeasured slots, returns the disk space of deleted data, and keeps the files of
//! a bounded group near the size of its data.

use std::{
    collections::BTreeMap,
    io,
    ops::Range,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use daemon::periodic::next_tick;
use datatypes::System;
use tokio::time::{Instant, sleep};
use topology::SLOT_COUNT;

use crate::group::{machine::StateMachine, shared::Shared, store::garbage::BUCKET_SLOTS};

const INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a measurement, as a multiple of its duration.
const MEASURING_PAUSE: u32 = 4;
/// The size of the files, in percent of the group's share of `maxmemory`, from which on they are compacted.
const FILES_PERCENT_MAX: u64 = 125;
/// The size of files, in bytes, that is never worth a compaction.
const FILE_BYTES_MIN: u64 = 2 << 20;
/// The bytes of files that are compacted at once. A replica cannot stop meanwhile.
const COMPACTION_BYTES: u64 = 64 << 20;
/// The fewest pieces of a compaction. The old and the new files of one piece are on the disk together.
const PIECES_MIN: u64 = 4;
/// The number of intervals between two searches for deleted data, and between two while deletions go on.
const RECLAIM_EVERY: u64 = 5;
const RECLAIM_BUSY_EVERY: u64 = 40;
/// The deleted bytes that are never worth a compaction.
const GARBAGE_BYTES_MIN: u64 = 1 << 20;
/// The most live bytes that are rewritten to drop one deleted byte.
const LIVE_PER_GARBAGE: u64 = 3;

/// Runs until it is dropped.
pub(super) async fn run(shared: Arc<Shared>, machine: StateMachine) {
    // The size of the files after the last compaction. Another is useless until they have changed.
    let mut compacted = 0;
    let mut garbage = 0;
    let mut indexes = IndexSpace::default();
    for round in 1..u64::MAX {
        publish_sizes(&shared);
        next_tick(INTERVAL).await;
        if (indexes.has_stopped_shrinking(&shared) || round.is_multiple_of(RECLAIM_BUSY_EVERY))
            && let Err(error) = indexes.reclaim(&shared, &machine).await
        {
            tracing::warn!(group = shared.group.0, %error, "cannot return the space of indexes; retrying");
        }
        if let Err(error) = measure(&shared, &machine).await {
            tracing::warn!(group = shared.group.0, %error, "cannot measure the stored data; retrying");
        }
        if round.is_multiple_of(RECLAIM_EVERY) {
            let now = shared.state.lock().sizes.garbage.of(0..SLOT_COUNT.into());
            let has_grown = now > std::mem::replace(&mut garbage, now);
            if (!has_grown || round.is_multiple_of(RECLAIM_BUSY_EVERY))
                && let Err(error) = reclaim(&shared, &machine).await
            {
                tracing::warn!(group = shared.group.0, %error, "cannot return the space of deleted data; retrying");
            }
        }
        if let Err(error) = compact(&shared, &machine, &mut compacted).await {
            tracing::warn!(group = shared.group.0, %error, "cannot compact the files; retrying");
        }
    }
}

fn publish_sizes(shared: &Shared) {
    // In the simulation, no message may depend on the timing of RocksDB's threads.
    if shared.node.fetcher.is_some() {
        let db = shared.state.lock().db().clone();
        shared.stats.file_bytes.store(db.file_bytes(), Relaxed);
        shared.stats.filter_bytes.store(db.filter_bytes(), Relaxed);
        shared.stats.compaction_bytes.store(db.compaction_bytes(), Relaxed);
    }
}

async fn measure(shared: &Shared, machine: &StateMachine) -> io::Result<()> {
    if shared.state.lock().sizes.is_exact() {
        return Ok(());
    }
    let begun = Instant::now();
    machine.measure_slots().await?;
    sleep(begun.elapsed() * MEASURING_PAUSE).await;
    Ok(())
}

async fn compact(shared: &Shared, machine: &StateMachine, compacted: &mut u64) -> io::Result<()> {
    let Some(facts) = shared.meta.facts().clone() else { return Ok(()) };
    let own = facts.directory.groups.iter().find(|(group, _)| *group == shared.group);
    let bytes_max = own.and_then(|(_, slots)| facts.even_share(slots));
    machine.fit_files_to(bytes_max).await?;
    let Some(bytes_max) = bytes_max else { return Ok(()) };
    let file_bytes = || shared.state.lock().db().file_bytes();
    let files = file_bytes();
    let stored = shared.state.lock().sizes.total().max(0).cast_unsigned();
    let allowed = (bytes_max.max(stored) / 100).saturating_mul(FILES_PERCENT_MAX).max(FILE_BYTES_MIN);
    if files <= allowed || files == *compacted {
        return Ok(());
    }
    for slots in pieces(files) {
        compact_slots(machine, slots).await?;
    }
    compact_indexes(shared, machine).await?;
    *compacted = file_bytes();
    Ok(())
}

/// Compacts the pieces of which a quarter or more was deleted.
async fn reclaim(shared: &Shared, machine: &StateMachine) -> io::Result<()> {
    let (garbage, due) = {
        let mut state = shared.state.lock();
        let garbage = state.sizes.garbage.clone();
        let held = state.db().file_bytes() + state.db().memtable_bytes();
        if held < FILE_BYTES_MIN {
            state.sizes.garbage = Default::default();
            return Ok(());
        }
        let is_due = |slots: &Range<usize>| {
            let live = state.sizes.of(slots.start as u16, slots.end as u16 - 1).max(0).cast_unsigned();
            garbage.of(slots.clone()) > live / LIVE_PER_GARBAGE
        };
        let due: Vec<_> = pieces(held).filter(is_due).collect();
        (garbage, due)
    };
    if due.iter().map(|slots| garbage.of(slots.clone())).sum::<u64>() < GARBAGE_BYTES_MIN {
        return Ok(());
    }
    // On an idle server, the deletions would stay in memory.
    machine.checkpoint().await?;
    for slots in due {
        compact_slots(machine, slots.clone()).await?;
        shared.state.lock().sizes.garbage.remove(&garbage, slots);
    }
    Ok(())
}

/// Divides the slots into the ranges that are compacted at once, given the size of the files.
fn pieces(file_bytes: u64) -> impl Iterator<Item = Range<usize>> {
    let buckets = usize::from(SLOT_COUNT) / BUCKET_SLOTS;
    let count = file_bytes.div_ceil(COMPACTION_BYTES).clamp(PIECES_MIN, buckets as u64) as usize;
    let bound = move |piece: usize| piece * buckets / count * BUCKET_SLOTS;
    (0..count).map(move |piece| bound(piece)..bound(piece + 1))
}

async fn compact_slots(machine: &StateMachine, slots: Range<usize>) -> io::Result<()> {
    // The last piece includes the system keys before the indexes.
    let end =
        if slots.end < SLOT_COUNT.into() { (slots.end as u16).to_be_bytes() } else { System::Index.prefix() };
    machine.compact((slots.start as u16).to_be_bytes().into(), end.into()).await
}

/// Compacts the search indexes and the keys after them, in pieces that end where files begin.
async fn compact_indexes(shared: &Shared, machine: &StateMachine) -> io::Result<()> {
    let db = shared.state.lock().db().clone();
    let mut from = System::Index.prefix().to_vec();
    let mut bytes = 0;
    for (start, size) in db.file_starts() {
        if start > from {
            bytes += size;
            if bytes > COMPACTION_BYTES {
                machine.compact(std::mem::replace(&mut from, start.clone()), start).await?;
                bytes = size;
            }
        }
    }
    machine.compact(from, u16::MAX.to_be_bytes().into()).await
}

/// The bytes of each search index, and those by which the indexes have shrunk since they were last compacted.
#[derive(Default)]
struct IndexSpace {
    live: BTreeMap<u32, u64>,
    garbage: u64,
    /// The bytes that the indexes had in files after that compaction.
    compacted: u64,
}

impl IndexSpace {
    /// Reads the sizes again, and returns true if none has shrunk since the last call.
    fn has_stopped_shrinking(&mut self, shared: &Shared) -> bool {
        let live = BTreeMap::from_iter(shared.indexes().iter().map(|index| (index.id, index.totals.bytes())));
        let lost = |(id, bytes): (&u32, &u64)| bytes.saturating_sub(live.get(id).copied().unwrap_or(0));
        let shrunk: u64 = self.live.iter().map(lost).sum();
        (self.live, self.garbage) = (live, self.garbage + shrunk);
        shrunk == 0
    }

    /// Compacts the indexes if a quarter or more was deleted.
    async fn reclaim(&mut self, shared: &Shared, machine: &StateMachine) -> io::Result<()> {
        let file_bytes = || {
            let db = shared.state.lock().db().clone();
            let keys = System::Index.range();
            db.file_bytes_between(&keys.from, &keys.to)
        };
        let live = self.live.values().sum::<u64>();
        // The sizes do not show what was deleted before a restart, or within a second of its writing.
        let unseen = file_bytes().saturating_sub(2 * live.max(self.compacted));
        if self.garbage.max(unseen) > GARBAGE_BYTES_MIN.max(live / LIVE_PER_GARBAGE) {
            machine.checkpoint().await?;
            compact_indexes(shared, machine).await?;
            (self.garbage, self.compacted) = (0, file_bytes());
        }
        Ok(())
    }
}
