//! Shifts the wall clock of running child processes.
//!
//! A small preloaded library (`clock.c`) adds an offset, which it reads from a file, to the time. libfaketime
//! does not work here: it allocates memory on the first request for the time, and the servers' allocator
//! requests the time on the first allocation.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

/// An adjustable wall clock for child processes. It shows the correct time until an offset is set.
#[derive(Debug, Clone)]
pub struct Clock {
    library: PathBuf,
    /// The file that contains the clock's offset in seconds.
    file: PathBuf,
}

impl Clock {
    /// Creates a clock whose library and offset file are stored in `dir` under the unique `name`.
    pub fn new(dir: &Path, name: &str) -> Self {
        let clock = Self { library: dir.join(format!("{name}.so")), file: dir.join(name) };
        let source = test_kit::repository_path("tests/src/clock.c");
        // `cc` is always installed, because rustc needs it to link.
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-O1", "-o"]).arg(&clock.library).arg(source);
        assert!(compiler.status().unwrap().success(), "clock.c does not compile");
        clock.set_ahead(0);
        clock
    }

    /// Returns the environment variables that make a process use this clock.
    pub fn variables(&self) -> [(String, String); 2] {
        let text = |path: &Path| path.display().to_string();
        [("LD_PRELOAD".to_owned(), text(&self.library)), ("WRONG_CLOCK".to_owned(), text(&self.file))]
    }

    /// Sets the clock `seconds` ahead of the correct time, or behind it if the number is negative.
    pub fn set_ahead(&self, seconds: i64) {
        // Overwrite the file in place, because running processes have it memory-mapped.
        let mut options = std::fs::File::options();
        let file = options.create(true).truncate(false).write(true).open(&self.file).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, &seconds.to_ne_bytes(), 0).unwrap();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn date(clock: &Clock) -> i64 {
        let output = Command::new("date").arg("+%s").envs(clock.variables()).output().unwrap();
        String::from_utf8(output.stdout).unwrap().trim().parse().unwrap()
    }

    #[test]
    fn a_process_goes_by_the_clock_that_it_is_given() {
        let dir = tempfile::tempdir().unwrap();
        let clock = Clock::new(dir.path(), "clock");
        let now = date(&clock);
        for wrong in [86_400, -86_400] {
            clock.set_ahead(wrong);
            assert!((date(&clock) - now - wrong).abs() < 3_600);
        }
    }
}
