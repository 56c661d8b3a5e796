//! CLIENT PAUSE: stores the current pause and decides which commands it holds back.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use commands::{Id, Spec, flags::flag};

/// The kind of commands that CLIENT PAUSE holds back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PauseMode {
    Writes,
    All,
}

/// The process-wide state of CLIENT PAUSE: its end time and its mode.
#[derive(Debug, Default)]
pub struct Pause {
    /// The end of the pause in milliseconds since the process started; 0 if there is no pause.
    until_ms: AtomicU64,
    /// True if the pause holds back all commands, false if only writes.
    all: AtomicBool,
}

impl Pause {
    /// Starts a pause. An active pause is never shortened, nor reduced from all commands to writes.
    pub fn begin(&self, now_ms: u64, until_ms: u64, what: PauseMode) {
        let before_ms = self.until_ms.load(Relaxed);
        let is_on = now_ms < before_ms;
        let holds_all = is_on && self.all.load(Relaxed);
        self.all.store(holds_all || what == PauseMode::All, Relaxed);
        self.until_ms.store(if is_on { before_ms.max(until_ms) } else { until_ms }, Relaxed);
    }

    pub fn end(&self) {
        self.until_ms.store(0, Relaxed);
    }

    /// Returns the end time of the pause if it holds a command back now, or `None` if the command may run.
    pub fn holds(&self, writes: impl FnOnce() -> bool, now_ms: impl FnOnce() -> u64) -> Option<u64> {
        let until_ms = self.until_ms.load(Relaxed);
        if until_ms == 0 || now_ms() >= until_ms {
            return None;
        }
        (self.holds_all() || writes()).then_some(until_ms)
    }

    /// Returns true if the current or most recent pause applies to all commands, not only to writes.
    pub fn holds_all(&self) -> bool {
        self.all.load(Relaxed)
    }
}

/// Returns true if CLIENT PAUSE WRITE holds the command back, because it may write or publishes a message.
pub fn replicates(spec: &Spec, args: &[&[u8]]) -> bool {
    match spec.id {
        Id::Publish | Id::Spublish => true,
        // The flags of EVALSHA and FCALL are not in the arguments; they are fetched from the storage nodes.
        Id::Eval => !args.first().is_some_and(|script| has_no_writes_flag(script)),
        _ => spec.is_write() || spec.flags.has(flag::WRITE),
    }
}

/// Returns true if the script's first line declares it read-only: `#!lua flags=no-writes`.
pub fn has_no_writes_flag(script: &[u8]) -> bool {
    let line = script.split(|&byte| byte == b'\n').next().unwrap_or_default();
    let mut words = line.split(|&byte| byte == b' ');
    words.next().is_some_and(|engine| engine.starts_with(b"#!"))
        && words
            .filter_map(|word| word.trim_ascii().strip_prefix(b"flags="))
            .any(|flags| flags.split(|&byte| byte == b',').any(|name| name == b"no-writes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_not_softened_by_another() {
        let pause = Pause::default();
        let holds = |writes: bool, now_ms: u64| pause.holds(|| writes, || now_ms);
        assert_eq!(holds(true, 0), None);
        pause.begin(0, 200, PauseMode::All);
        pause.begin(10, 30, PauseMode::Writes);
        assert_eq!((holds(false, 50), holds(false, 200)), (Some(200), None));
        pause.begin(300, 310, PauseMode::Writes);
        assert_eq!((holds(false, 305), holds(true, 305)), (None, Some(310)));
        pause.begin(305, 400, PauseMode::All);
        assert_eq!(holds(false, 399), Some(400));
        pause.end();
        assert_eq!(holds(true, 399), None);
    }

    #[test]
    fn a_pause_of_writes_lets_scripts_pass_that_promise_not_to_write() {
        let held = |argv: &[&[u8]]| replicates(commands::named(argv).unwrap(), &argv[1..]);
        for (script, expected) in [
            ("return 1", true),
            ("#!lua\nreturn 1", true),
            ("#!lua flags=no-writes\nreturn 1", false),
            ("#!lua name=x flags=allow-stale,no-writes \nreturn 1", false),
            ("#!lua\nflags=no-writes", true),
        ] {
            assert_eq!(held(&[b"eval", script.as_bytes(), b"0"]), expected, "{script}");
        }
        assert!(held(&[b"pfcount", b"k"]) && held(&[b"publish", b"c", b"m"]) && held(&[b"set", b"k", b"v"]));
        assert!(!held(&[b"get", b"k"]) && !held(&[b"info"]) && !held(&[b"multi"]));
    }
}
