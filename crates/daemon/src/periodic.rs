//! The pause of periodic checks. They share their deadlines, so that an idle process wakes once for all of them.

use std::{sync::LazyLock, time::Duration};

use tokio::time::{Instant, Sleep, sleep_until};

static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Sleeps until the next multiple of `period`, and so for at most that long.
pub fn next_tick(period: Duration) -> Sleep {
    let epoch = *EPOCH;
    let now = Instant::now();
    let passed = now.duration_since(epoch).as_nanos() % period.as_nanos();
    sleep_until(now + (period - Duration::from_nanos(passed as u64)))
}
