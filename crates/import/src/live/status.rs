//! The state of an import, as its marker shows it, and the names of the marker's notes.

use proto::v1::{ImportPhase, MarkerState};

/// The time without a heartbeat after which no proxy counts as working on the import.
const SILENT_MS: u64 = 5000;

/// The origin's URL, the addresses of its masters, and their slots.
pub(super) const ORIGIN: &str = "origin";
pub(super) const MASTERS: &str = "masters";
pub(super) const SLOTS: &str = "slots";
/// The user at the origin, the method by which it is copied, and what is left out.
pub(super) const USER: &str = "user";
pub(super) const METHOD: &str = "method";
pub(super) const SKIPPED_NAMES: &str = "skipped_names";
pub(super) const SKIPPED_KEYS: &str = "skipped_keys";
/// The sentence that says why the import does not go on, and whether its job has ended for that reason.
pub(super) const PROBLEM: &str = "problem";
pub(super) const STOPPED: &str = "stopped";
/// The number with which a scan is asked to copy all that has changed, and the last one for which it has done so.
pub(super) const SYNC: &str = "sync";
pub(super) const SYNCED: &str = "synced";
/// The cursor of a way back by a client, and the number of keys that it has yet to get right, or `all`.
pub(super) const CURSOR: &str = "cursor";
pub(super) const DIRTY: &str = "dirty";
/// The number of the origin's failed commands at the cut-over.
pub(super) const FAILURES: &str = "failures";
/// Present once the origin may have taken writes again.
pub(super) const RETURNED: &str = "returned";

/// The state of an import.
#[derive(Debug, Clone, Default)]
pub struct Status(pub MarkerState);

impl Status {
    /// The names of the job's figures.
    pub const FIGURES: [&str; 6] = ["copied", "expected", "behind", "applied", "skipped", "pause_ms"];

    pub fn phase(&self) -> ImportPhase {
        self.0.phase()
    }

    pub(super) fn note(&self, name: &str) -> &str {
        self.0.notes.get(name).and_then(|note| str::from_utf8(note).ok()).unwrap_or_default()
    }

    /// Returns one of the job's figures.
    pub fn figure(&self, name: &str) -> u64 {
        self.note(name).parse().unwrap_or(0)
    }

    pub fn origin(&self) -> &str {
        self.note(ORIGIN)
    }

    pub fn user(&self) -> &str {
        self.note(USER)
    }

    /// Returns the names of the types and commands, and the patterns of the keys, that are left out.
    pub fn skipped(&self) -> (Vec<String>, Vec<String>) {
        [SKIPPED_NAMES, SKIPPED_KEYS].map(|name| self.note(name).lines().map(str::to_owned).collect()).into()
    }

    pub fn is_too_fast(&self) -> bool {
        self.note(PROBLEM) == super::job::TOO_FAST
    }

    pub fn is_scan(&self) -> bool {
        self.note(METHOD) == "scan"
    }

    pub fn is_unfinished(&self) -> bool {
        self.phase().is_unfinished()
    }

    /// Returns true if the way back is open, and a client writes to the origin.
    pub fn has_client(&self) -> bool {
        !self.is_unfinished() && !self.note(CURSOR).is_empty() && self.note(RETURNED).is_empty()
    }

    /// Returns true if everything was copied once, and the cluster keeps up with the changes.
    pub fn is_copied(&self) -> bool {
        self.phase() == ImportPhase::ImportFollowing || self.is_unfinished() && self.figure("pause_ms") > 0
    }

    /// Returns true if a proxy works on the import, or on its way back.
    pub fn is_alive(&self) -> bool {
        self.0.silent_ms < SILENT_MS && self.note(STOPPED).is_empty()
    }

    /// Returns a sentence that says why the import does not go on.
    pub fn problem(&self) -> Option<&str> {
        match self.note(PROBLEM) {
            _ if !self.is_unfinished() && !self.has_client() => None,
            "" if self.is_alive() => None,
            "" if self.is_unfinished() => Some("no proxy works on the import: repeat `miraft import URL`"),
            "" => Some("no proxy works on the way back: run `miraft import back`"),
            problem => Some(problem),
        }
    }

    /// Returns the replication id and offset up to which the commands of a master have taken effect.
    pub fn position(&self, master: &str) -> Option<(&str, u64)> {
        Some((self.note(&format!("id:{master}")), *self.0.positions.get(&format!("stream:{master}"))?))
    }
}
