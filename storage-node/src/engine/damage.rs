//! Tells damaged files from other failures of RocksDB, whose errors are only text.

use std::{
    fmt::Display,
    sync::{Arc, OnceLock},
};

/// The errors that say nothing about the files, and that can pass.
const CIRCUMSTANCES: [&str; 9] = [
    "No space left",
    "quota exceeded",
    "Permission denied",
    "not permitted",
    "Read-only file system",
    "Too many open files",
    "Cannot allocate memory",
    "/LOCK",
    "Shutdown in progress",
];

/// Returns true if an error of opening or reading a whole database means that its files are damaged.
pub fn is_damage(error: &str) -> bool {
    !CIRCUMSTANCES.iter().any(|words| error.contains(words))
}

/// The first damage that was found in one replica. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Damage(Arc<OnceLock<String>>);

impl Damage {
    #[inline]
    pub fn get(&self) -> Option<&str> {
        self.0.get().map(String::as_str)
    }

    pub fn set(&self, reason: impl Display) {
        self.0.get_or_init(|| reason.to_string());
    }

    /// Takes the error of any operation as damage if RocksDB has found a bad block.
    pub fn note(&self, error: &impl Display) {
        let error = error.to_string();
        if error.contains("Corruption:") {
            self.set(error);
        }
    }
}
