//! A client's CLIENT TRACKING options, and the summary of them that other threads can read.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed},
};

use bytes::Bytes;
use commands::{GroupCommand, Id, Kind, Spec, flags::flag};

/// The options of CLIENT TRACKING ON.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Tracks {
    /// The id of the client that receives the invalidations (REDIRECT); 0 for the tracking client itself.
    pub redirect: u64,
    /// BCAST: invalidate all keys with one of the prefixes, regardless of what the client reads.
    pub broadcast: bool,
    pub opt_in: bool,
    pub opt_out: bool,
    /// NOLOOP: do not invalidate keys that the client changes itself.
    pub no_loop: bool,
    /// True if CLIENT CACHING was sent and applies to the next command.
    pub caching: bool,
    pub prefixes: BTreeSet<Bytes>,
}

impl Tracks {
    /// Returns true if the keys that this command reads must be tracked.
    pub fn remembers(&self, spec: &Spec) -> bool {
        let wanted = match (self.opt_in, self.opt_out) {
            (true, _) => self.caching,
            (_, true) => !self.caching,
            _ => true,
        };
        wanted && !self.broadcast && may_read(spec)
    }

    /// Resets CLIENT CACHING after any command other than CLIENT. `spec` is `None` for a refused command.
    pub fn command_ended(&mut self, spec: Option<&Spec>) {
        if self.caching && !spec.is_some_and(|spec| spec.full_name.starts_with("client")) {
            self.caching = false;
        }
    }
}

fn may_read(spec: &Spec) -> bool {
    let is_script = matches!(spec.kind, Kind::Group { command: GroupCommand::Script(_), .. });
    spec.flags.has(flag::READONLY) || is_script || spec.id == Id::Exec
}

/// A client's tracking state as CLIENT LIST shows it. Written by the connection's task, and by any thread
/// that finds the REDIRECT target gone.
#[derive(Debug, Default)]
pub struct Shown {
    on: AtomicBool,
    broadcasts: AtomicBool,
    broken: AtomicBool,
    redirect: AtomicI64,
}

impl Shown {
    pub fn show(&self, tracks: Option<&Tracks>) {
        self.on.store(tracks.is_some(), Relaxed);
        self.broadcasts.store(tracks.is_some_and(|tracks| tracks.broadcast), Relaxed);
        self.broken.store(false, Relaxed);
        self.redirect.store(tracks.map_or(0, |tracks| tracks.redirect as i64), Relaxed);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_decide_what_is_remembered() {
        let (get, set) = (Id::Get.spec(), Id::Set.spec());
        let remembers = |tracks: &Tracks| tracks.remembers(get);
        let plain = Tracks::default();
        assert!(remembers(&plain) && plain.remembers(Id::Exec.spec()) && plain.remembers(Id::Eval.spec()));
        assert!(!plain.remembers(set));
        let opt_in = Tracks { opt_in: true, ..Tracks::default() };
        let opt_out = Tracks { opt_out: true, ..Tracks::default() };
        assert!(!remembers(&opt_in) && remembers(&opt_out));
        assert!(
            remembers(&Tracks { caching: true, ..opt_in })
                && !remembers(&Tracks { caching: true, ..opt_out })
        );
        assert!(!remembers(&Tracks { broadcast: true, ..Tracks::default() }));
    }

    #[test]
    fn caching_is_said_of_one_command() {
        let mut tracks = Tracks { caching: true, ..Tracks::default() };
        tracks.command_ended(Some(Id::ClientId.spec()));
        assert!(tracks.caching);
        tracks.command_ended(None);
        assert!(!tracks.caching);
    }
}
