//! Measures what a batch waits for between its arrival and its reply, for the proxy's list of slow commands.

use std::time::Duration;

use proto::v1::{BatchTimes, Blocker};
use tokio::time::Instant;

/// The time after its end for which a long command is named to the batches that are answered. Those that waited for it
/// in a socket or in the proxy arrive only after its end.
const NAMED_FOR: Duration = Duration::from_secs(1);

/// A part of a batch's time.
#[derive(Debug, Clone, Copy)]
pub enum Lap {
    Queue,
    Disk,
    Execution,
    Commit,
    /// The wait for keys that are borrowed, lent or claimed.
    WaitQueue,
}

/// A command that held its group for long.
#[derive(Debug, Clone, Copy)]
pub struct LongCommand {
    pub id: u16,
    pub held: Duration,
    pub ended: Instant,
}

impl LongCommand {
    pub fn is_named_at(&self, now: Instant) -> bool {
        now - self.ended < NAMED_FOR
    }
}

/// The times of one batch.
#[derive(Debug, Clone, Copy)]
pub struct Stopwatch {
    /// The end of the last lap.
    since: Instant,
    laps_us: [u32; 5],
    /// The last long command, and true if it is of this batch.
    blocker: Option<(LongCommand, bool)>,
}

fn micros(duration: Duration) -> u32 {
    duration.as_micros().try_into().unwrap_or(u32::MAX)
}

impl Stopwatch {
    pub fn start() -> Self {
        Self { since: Instant::now(), laps_us: [0; 5], blocker: None }
    }

    /// Counts the time since the last lap towards `lap`. Returns that time and its end.
    pub fn lap(&mut self, lap: Lap) -> (Duration, Instant) {
        let now = Instant::now();
        let took = now - std::mem::replace(&mut self.since, now);
        self.laps_us[lap as usize] = self.laps_us[lap as usize].saturating_add(micros(took));
        (took, now)
    }

    /// Returns the time since the last lap.
    pub fn running_lap(&self) -> Duration {
        self.since.elapsed()
    }

    /// Returns the time since the batch has arrived.
    pub fn total(&self) -> Duration {
        self.running_lap() + Duration::from_micros(self.laps_us.map(u64::from).iter().sum())
    }

    /// Names a long command as a cause of the wait, unless it has ended long ago or a longer one is named.
    pub fn blame(&mut self, command: LongCommand, is_own: bool) {
        let is_longest = self.blocker.is_none_or(|(known, _)| known.held < command.held);
        if is_longest && command.is_named_at(self.since) {
            self.blocker = Some((command, is_own));
        }
    }

    /// Returns the times of a batch whose reply is sent now.
    pub fn stop(mut self) -> BatchTimes {
        let (_, now) = self.lap(Lap::Commit);
        let [queue_us, disk_us, execution_us, commit_us, wait_queue_us] = self.laps_us;
        let blocker = self.blocker.map(|(LongCommand { id, held, ended }, is_own)| Blocker {
            command: id.into(),
            held_us: micros(held),
            ago_us: micros(now - ended),
            is_own,
        });
        BatchTimes { queue_us, disk_us, execution_us, commit_us, blocker, wait_queue_us }
    }
}
