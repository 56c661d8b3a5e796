//! Recognises a lone client, whose command need not wait for others to join it (ADR 41).

/// The number of single commands in a row after which no other command is expected.
const LONE_AFTER: u8 = 8;

/// The number of the latest messages or log entries that had only one command each.
#[derive(Debug, Default)]
pub struct Streak(u8);

impl Streak {
    /// Counts a message or an entry.
    pub fn note(&mut self, is_single: bool) {
        self.0 = if is_single { self.0.saturating_add(1) } else { 0 };
    }

    pub fn is_lone(&self) -> bool {
        self.0 >= LONE_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_lone_after_a_streak_and_until_another_joins_it() {
        let mut streak = Streak::default();
        for count in 0..1000 {
            assert_eq!(streak.is_lone(), count >= 8);
            streak.note(true);
        }
        streak.note(false);
        assert!(!streak.is_lone());
    }
}
