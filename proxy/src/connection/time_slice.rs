//! Limits how long a connection's task runs before it yields to the other connections of its worker.

/// The maximum number of commands executed in one slice.
const COMMANDS_MAX: u32 = 1024;
/// The approximate maximum length of a slice, in microseconds.
const DURATION_US: u64 = 1000;
/// The number of commands between two reads of the clock.
const COMMANDS_PER_CLOCK_READ: u32 = 16;

/// The work that a connection's task has done since it was last polled.
#[derive(Debug, Default)]
pub struct TimeSlice {
    commands: u32,
    /// The time of the slice's first command, in microseconds.
    started_us: u64,
    is_over: bool,
}

impl TimeSlice {
    /// Counts one executed command and ends the slice if a limit is reached. Calls `now_us` only occasionally.
    pub fn count_command(&mut self, now_us: impl Fn() -> u64) {
        if self.commands == 0 {
            self.started_us = now_us();
        }
        self.commands += 1;
        let reads_clock = self.commands.is_multiple_of(COMMANDS_PER_CLOCK_READ);
        let is_late = || now_us().saturating_sub(self.started_us) > DURATION_US;
        self.is_over |= self.commands >= COMMANDS_MAX || reads_clock && is_late();
    }

    pub fn is_over(&self) -> bool {
        self.is_over
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slice_ends_by_count_or_by_time() {
        let commands = |us_each: u64| {
            let (mut slice, mut count) = (TimeSlice::default(), 0);
            while !slice.is_over() {
                slice.count_command(|| count * us_each);
                count += 1;
            }
            count
        };
        assert_eq!(commands(0), u64::from(COMMANDS_MAX));
        assert_eq!(commands(10), 112);
        assert_eq!(commands(5000), u64::from(COMMANDS_PER_CLOCK_READ));
    }
}
