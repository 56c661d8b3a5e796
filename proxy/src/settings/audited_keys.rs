//! The parameter `audit-keys`: the patterns of the keys whose writes enter the audit trail.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use arc_swap::ArcSwap;

#[derive(Debug, Default)]
pub struct AuditedKeys {
    is_any: AtomicBool,
    patterns: ArcSwap<Vec<String>>,
}

impl AuditedKeys {
    /// Sets the patterns, which spaces separate.
    pub fn set(&self, line: &str) {
        let patterns = Vec::from_iter(line.split_whitespace().map(str::to_owned));
        self.is_any.store(!patterns.is_empty(), Relaxed);
        self.patterns.store(patterns.into());
    }

    pub fn text(&self) -> String {
        self.patterns.load().join(" ")
    }

    #[inline]
    pub fn is_any(&self) -> bool {
        self.is_any.load(Relaxed)
    }

    /// Returns those of the keys that match a pattern.
    pub fn among<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) -> Vec<&'a [u8]> {
        let patterns = self.patterns.load();
        keys.filter(|key| patterns.iter().any(|pattern| commands::glob::matches(pattern.as_bytes(), key)))
            .collect()
    }
}
