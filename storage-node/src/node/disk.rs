//! Monitors the node's disk. Refuses writes when free space is low, and transfers leadership to other nodes when
//! the disk is full, too slow or unreadable.

use std::{ffi::CString, io, os::unix::ffi::OsStrExt, path::Path, sync::Arc, time::Duration};

use daemon::periodic::next_tick;
use tokio::time::Instant;

use super::{Replicas, hand_over::Fitness};
use crate::group::{DiskUsage, Replica, ReplicaConfig};

const WATCH: Duration = Duration::from_millis(100);
/// The interval between checks of free space while so little is left that it could fill up within the normal
/// interval.
const WATCH_CLOSELY: Duration = Duration::from_millis(5);
const LITTLE_ROOM_BYTES: u64 = 512 << 20;

/// The free bytes that a full disk needs before it stops counting as full. The margin keeps leadership from
/// moving back and forth.
const ROOM_AGAIN_BYTES: u64 = 64 << 20;

/// The number of unsynced log bytes above which the disk counts as lagging. A leader's log can lag because
/// its followers commit entries without it.
const BEHIND_MAX: u64 = 64 << 20;
/// The time that the disk may lag before the node transfers leadership of all its groups.
const BEHIND_FOR: Duration = Duration::from_secs(10);

/// The free and total space of a file system, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Space {
    /// The number of bytes that this process may still write.
    pub free: u64,
    pub total: u64,
}

/// Checks free space, log lag, disk errors and [`Fitness`] in an endless loop, and reacts to them. Runs
/// independently of meta, and often enough that the disk reserve cannot be used up between two checks.
pub async fn guard(config: ReplicaConfig, replicas: Replicas) {
    let mut kept_up_at = Instant::now();
    let mut is_full = false;
    let mut fitness = Fitness::new(config.registry.health().clone());
    loop {
        let room = watch(&config, &replicas);
        is_full = is_still_full(is_full, room) || config.disk_space.is_short();
        config.registry.health().set_disk_full(is_full);
        fitness.check(&replicas, is_full);
        if config.log.unsynced_bytes() < BEHIND_MAX {
            kept_up_at = Instant::now();
        } else if kept_up_at.elapsed() >= BEHIND_FOR {
            kept_up_at = Instant::now();
            tracing::warn!("the disk does not keep up with the log: transferring leadership");
            replicas.all().into_iter().for_each(hand_over);
        }
        super::damage::stop_damaged(&config, &replicas);
        hand_over_unreadable(&replicas);
        next_tick(if room < LITTLE_ROOM_BYTES { WATCH_CLOSELY } else { WATCH }).await;
    }
}

/// Transfers leadership of each group that had a disk error on this node, because other replicas can still
/// read the data.
fn hand_over_unreadable(replicas: &Replicas) {
    for replica in replicas.all() {
        if replica.take_disk_failure() && replica.shared().damage().get().is_none() {
            tracing::error!(
                group = replica.shared().group.0,
                "disk read or write failed: transferring leadership"
            );
            hand_over(replica);
        }
    }
}

fn is_still_full(was_full: bool, room: u64) -> bool {
    room == 0 || was_full && room < ROOM_AGAIN_BYTES
}

fn hand_over(replica: Arc<Replica>) {
    if replica.is_serving() {
        tokio::spawn(async move { replica.hand_over().await });
    }
}

/// Updates the number of bytes that leaders and followers on this node may still write, and returns the
/// leaders' limit.
///
/// Writes are refused before the disk is full, because a failed log write stops all replicas. Data in memory
/// that is not flushed yet counts as used. Half of the reserve is left for entries from other leaders.
fn watch(config: &ReplicaConfig, replicas: &Replicas) -> u64 {
    let Ok(space) = space(&config.options.data_dir) else { return u64::MAX };
    let replicas = replicas.all();
    let used = config.log.usage().bytes + replicas.iter().map(|replica| replica.file_bytes()).sum::<u64>();
    *config.disk_space.usage.lock() = DiskUsage { used, free: space.free, total: space.total };
    let taken: u64 = replicas.iter().map(|replica| replica.summary().bytes_to_flush).sum();
    let left = space.free.saturating_sub(taken);
    let reserve = config.options.disk_reserve_bytes;
    config.registry.set_room(left.saturating_sub(reserve / 2));
    let room = left.saturating_sub(reserve);
    let log_room = config.log.room().last_bytes();
    config
        .disk_space
        .set_last_room((space.free < config.options.log_segment_bytes && room == 0).then_some(log_room));
    if config.disk_space.set(room) {
        tracing::warn!(
            free_bytes = space.free,
            to_flush_bytes = taken,
            "{}",
            if room == 0 { "disk nearly full: writes are refused" } else { "disk has free space again" }
        );
    }
    room
}

/// Returns the free and total space of the file system at `path`. Calls libc's `statvfs`, which the
/// simulation replaces.
#[allow(unsafe_code)]
pub fn space(path: &Path) -> io::Result<Space> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let mut stat = std::mem::MaybeUninit::<libc::statvfs>::zeroed();
    // SAFETY: `path` is a C string and `stat` a statvfs of the right size, both alive for the call.
    if unsafe { libc::statvfs(path.as_ptr(), stat.as_mut_ptr()) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the call succeeded and filled it; it was zeroed before.
    let stat = unsafe { stat.assume_init() };
    Ok(Space { free: stat.f_bavail * stat.f_frsize, total: stat.f_blocks * stat.f_frsize })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_was_full_has_room_again_when_there_is_some() {
        let rooms = [1, 0, 1, ROOM_AGAIN_BYTES, 1, 0];
        let mut is_full = false;
        let seen = rooms.map(|room| {
            is_full = is_still_full(is_full, room);
            is_full
        });
        assert_eq!(seen, [false, true, true, false, false, true]);
    }
}
