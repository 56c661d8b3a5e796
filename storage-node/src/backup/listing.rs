//! Lists this node's archive for the console, at a bounded rate.

use std::time::Duration;

use archive::{CopyRow, Listing, Loss, Range};
use proto::v1::{BackupList, KeyLoss, ListedCopy, RestorableRange};
use tokio::time::{Instant, timeout};

use super::{Backups, Failure};

/// The time for which a list is reused: at least this long, and this many times as long as the listing took.
const KEPT_MIN: Duration = Duration::from_secs(2);
const KEPT_PER_WORK: u32 = 100;

/// The last list, and the time until which it is reused.
pub type LastList = tokio::sync::Mutex<Option<(Instant, BackupList)>>;

impl Backups {
    pub async fn list(&self) -> Result<BackupList, Failure> {
        let busy = || Failure::Transient("the archive is still being listed".to_owned());
        let mut last = timeout(KEPT_MIN, self.last_list.lock()).await.map_err(|_| busy())?;
        if let Some((_, list)) = last.as_ref().filter(|(until, _)| Instant::now() < *until) {
            return Ok(list.clone());
        }
        let began = Instant::now();
        let target = self.target()?;
        let state = self.state();
        let listing = target.run(&state.cluster_id, Duration::ZERO, |archive, _| {
            Ok(Listing::of(archive, &archive.catalog()?)?)
        });
        let list = list_of(listing.await?);
        *last = Some((Instant::now() + KEPT_MIN.max(began.elapsed() * KEPT_PER_WORK), list.clone()));
        Ok(list)
    }
}

fn list_of(listing: Listing) -> BackupList {
    let copy = |copy: CopyRow| ListedCopy {
        id: copy.id.to_string(),
        time_ms: copy.time_ms,
        name: copy.name,
        keys: copy.keys.unwrap_or(0),
        bytes: copy.bytes.unwrap_or(0),
        problem: copy.problem.unwrap_or_default(),
    };
    let range = |Range { first, last, moments }| RestorableRange {
        first_ms: first.time_ms,
        last_ms: last.time_ms,
        moments: moments as u64,
    };
    let loss = |Loss { moment, keys_before, keys_after, flushed }| KeyLoss {
        moment: moment.to_string(),
        time_ms: moment.time_ms,
        keys_before,
        keys_after,
        flushed,
    };
    BackupList {
        copies: listing.copies.into_iter().map(copy).collect(),
        ranges: listing.ranges.into_iter().map(range).collect(),
        losses: listing.losses.into_iter().map(loss).collect(),
    }
}
