//! The slow commands that are kept: the newest ones, and the slowest of the last hours.

use std::cmp::Reverse;

use proto::v1::SlowCommand;

const NEWEST: usize = 100;
const SLOWEST: usize = 50;
/// The time for which a command is kept, in milliseconds.
const KEPT_MS: u64 = 12 * 3_600_000;

/// The commands, the newest first.
#[derive(Default)]
pub struct SlowCommands(Vec<SlowCommand>);

impl SlowCommands {
    pub fn add(&mut self, commands: impl IntoIterator<Item = SlowCommand>, now_ms: u64) {
        let list = &mut self.0;
        for command in commands {
            if !list.contains(&command) {
                list.push(command);
            }
        }
        list.retain(|command| command.time_ms.abs_diff(now_ms) < KEPT_MS);
        list.sort_by_key(|command| Reverse(command.time_ms));
        if list.len() > NEWEST + SLOWEST {
            list[NEWEST..].sort_by_key(|command| Reverse(command.duration_us));
            list.truncate(NEWEST + SLOWEST);
            list[NEWEST..].sort_by_key(|command| Reverse(command.time_ms));
        }
    }

    pub fn all(&self) -> Vec<SlowCommand> {
        self.0.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_very_slow_command_outlasts_a_flood_of_others() {
        let mut slow = SlowCommands::default();
        for time_ms in 0..1000 {
            let duration_us = if time_ms == 7 { 60_000_000 } else { 10_000 };
            slow.add([SlowCommand { time_ms, duration_us, ..SlowCommand::default() }], time_ms);
        }
        let all = slow.all();
        assert_eq!((all.len(), all[0].time_ms), (NEWEST + SLOWEST, 999));
        assert!(all.iter().any(|command| command.time_ms == 7));
    }
}
