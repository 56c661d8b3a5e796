//! The part of a client's CLIENT TRACKING state that other threads can read.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};

/// A client's tracking state as CLIENT LIST shows it. Written by the connection's task, and by any thread
/// that finds the REDIRECT target gone.
#[derive(Debug, Default)]
pub struct TrackingStatus {
    on: AtomicBool,
    broadcasts: AtomicBool,
    broken: AtomicBool,
    redirect: AtomicI64,
}

impl TrackingStatus {
    /// Records that tracking is on; `redirect` is the id of the client that gets the invalidations, or 0.
    pub fn turn_on(&self, broadcast: bool, redirect: u64) {
        self.on.store(true, Relaxed);
        self.broadcasts.store(broadcast, Relaxed);
        self.broken.store(false, Relaxed);
        self.redirect.store(redirect as i64, Relaxed);
    }

    pub fn turn_off(&self) {
        for flag in [&self.on, &self.broadcasts, &self.broken] {
            flag.store(false, Relaxed);
        }
    }

    pub fn set_broken(&self) {
        self.broken.store(true, Relaxed);
    }

    pub fn is_on(&self) -> bool {
        self.on.load(Relaxed)
    }

    pub fn broadcasts(&self) -> bool {
        self.broadcasts.load(Relaxed)
    }

    pub fn is_broken(&self) -> bool {
        self.broken.load(Relaxed)
    }

    /// Returns the REDIRECT id as Redis shows it: 0 without redirection, -1 if tracking is off.
    pub fn redirect(&self) -> i64 {
        if self.is_on() { self.redirect.load(Relaxed) } else { -1 }
    }
}
