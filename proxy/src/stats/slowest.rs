//! The slowest commands since the last report to meta. The slow log would lose a long script among the commands that it
//! has held up.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use proto::v1::SlowCommand;

use super::slowlog::Entry;

/// The most commands in a report, the most with one name, and the most words of each.
const COMMANDS_MAX: usize = 8;
const ALIKE_MAX: usize = 2;
const WORDS_MAX: usize = 12;
/// The most bytes of a word, with the note on those that the slow log has left out, and of a client's name.
const WORD_BYTES_MAX: usize = 160;

#[derive(Debug, Default)]
pub struct Slowest {
    /// The commands with the full names of their rows, the slowest first.
    commands: Mutex<Vec<(&'static str, SlowCommand)>>,
    /// The time that all slow commands have waited for each cause, in microseconds, by the cause's number.
    pub waited_us: [AtomicU64; 8],
}

impl Slowest {
    /// Offers an entry of the slow log. `command` has the time and the waits.
    pub fn offer(&self, entry: &Entry, command: SlowCommand) {
        for wait in &command.waits {
            self.waited_us[wait.cause() as usize].fetch_add(wait.duration_us, Relaxed);
        }
        let name = entry.spec.full_name;
        let mut commands = self.commands.lock();
        let at = commands.partition_point(|(_, slower)| slower.duration_us >= entry.amount);
        if at >= COMMANDS_MAX
            || commands[..at].iter().filter(|(other, _)| *other == name).count() >= ALIKE_MAX
        {
            return;
        }
        let short = |text: &[u8]| text[..text.len().min(WORD_BYTES_MAX)].to_vec().into();
        let all = entry.words();
        let mut words: Vec<_> = all.iter().take(WORDS_MAX).map(|word| short(word)).collect();
        words.extend((all.len() > WORDS_MAX).then(|| "...".into()));
        let keys = entry
            .keys()
            .filter(|keys| keys.len() <= WORDS_MAX && keys.iter().all(|key| key.len() <= WORD_BYTES_MAX));
        let command = SlowCommand {
            duration_us: entry.amount,
            words,
            keys: keys.unwrap_or_default(),
            client: entry.client.to_string(),
            client_name: short(&entry.client_name),
            ..command
        };
        commands.insert(at, (name, command));
        let mut alike = 0;
        commands.retain(|(other, _)| {
            alike += usize::from(*other == name);
            *other != name || alike <= ALIKE_MAX
        });
        commands.truncate(COMMANDS_MAX);
    }

    pub fn take(&self) -> Vec<SlowCommand> {
        self.commands.lock().drain(..).map(|(_, command)| command).collect()
    }
}
