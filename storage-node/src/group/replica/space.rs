//! The task that measures a group's unmeasured slots, and keeps the files of a bounded group near the size of its
//! data.

use std::{io, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use topology::{Feature, SLOT_COUNT};

use crate::group::{machine::StateMachine, shared::Shared};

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

/// Runs until it is dropped.
pub(super) async fn run(shared: Arc<Shared>, machine: StateMachine) {
    // The size of the files after the last compaction. Another is useless until they have changed.
    let mut compacted = 0;
    loop {
        sleep(INTERVAL).await;
        if let Err(error) = measure(&shared, &machine).await {
            tracing::warn!(group = shared.group.0, %error, "cannot measure the stored data; retrying");
        }
        if let Err(error) = compact(&shared, &machine, &mut compacted).await {
            tracing::warn!(group = shared.group.0, %error, "cannot compact the files; retrying");
        }
    }
}

async fn measure(shared: &Shared, machine: &StateMachine) -> io::Result<()> {
    // In an earlier format, the next entry would make the result useless.
    if !shared.meta.desired().format.allows(Feature::SlotSizes) || shared.state.lock().sizes.is_exact() {
        return Ok(());
    }
    let begun = Instant::now();
    machine.measure_slots().await?;
    sleep(begun.elapsed() * MEASURING_PAUSE).await;
    Ok(())
}

async fn compact(shared: &Shared, machine: &StateMachine, compacted: &mut u64) -> io::Result<()> {
    let bytes_max = shared.meta.desired().bytes_max();
    machine.fit_files_to(bytes_max).await?;
    let Some(bytes_max) = bytes_max else { return Ok(()) };
    let file_bytes = || shared.state.lock().db().file_bytes();
    let (files, stored) = (file_bytes(), shared.state.lock().sizes.total().max(0).cast_unsigned());
    let allowed = (bytes_max.max(stored) / 100).saturating_mul(FILES_PERCENT_MAX).max(FILE_BYTES_MIN);
    if files <= allowed || files == *compacted {
        return Ok(());
    }
    let pieces = files.div_ceil(COMPACTION_BYTES).clamp(PIECES_MIN, SLOT_COUNT.into());
    // The last piece includes the keys after the slots.
    let bound =
        |piece: u64| if piece < pieces { (piece * u64::from(SLOT_COUNT) / pieces) as u16 } else { u16::MAX };
    for piece in 0..pieces {
        machine.compact(bound(piece).to_be_bytes(), bound(piece + 1).to_be_bytes()).await?;
    }
    *compacted = file_bytes();
    Ok(())
}
