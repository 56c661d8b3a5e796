//! The state of an import, as its marker shows it.

use proto::v1::{ImportPhase, ImportReport, MarkerState, import_plan::Method};

use super::{
    history::{Position, ReplicationRole, Server, reaches},
    notes::{EarlierCopy, Notes},
};

pub const TOO_FAST: &str = "the origin writes faster than the cluster can follow: import while it writes less, or into faster machines";

/// The means by which the cluster's writes reach the origin after the cut-over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Way {
    /// The origin is a Redis replica of the cluster, and so refuses other writes.
    Replica,
    /// A proxy writes to the origin as an ordinary client.
    Client,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Phase {
    None,
    /// The cluster has a part of the origin's keys, or an earlier full copy that it cannot continue.
    Loading,
    /// The cluster has copied every key, and the origin takes the writes.
    Following,
    /// The cluster takes the writes.
    Finished(Way),
    /// Neither side takes writes, until the origin has all of them.
    Returning(Way),
    /// The origin takes the writes again.
    Returned(Way),
}

/// The state of an import.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Status {
    pub attempt: u64,
    /// The phase by which the groups treat clients. A scan stays in that of loading, because its copy is of no one instant.
    pub access: ImportPhase,
    pub notes: Notes,
    /// The time since the last sign that one side follows the other.
    pub silent_ms: u64,
    /// The number of the cluster's keys.
    pub keys: u64,
    /// The end of the cluster's journal.
    pub journal: Option<Position>,
    /// The group time at which the marker was read.
    pub time_ms: u64,
}

impl From<MarkerState> for Status {
    fn from(marker: MarkerState) -> Self {
        Self {
            attempt: marker.attempt,
            access: marker.phase(),
            notes: Notes::of(&marker),
            silent_ms: marker.silent_ms,
            keys: marker.keys,
            time_ms: marker.time_ms,
            journal: marker.replication,
        }
    }
}

impl Default for Status {
    fn default() -> Self {
        MarkerState::default().into()
    }
}

impl Status {
    pub fn phase(&self) -> Phase {
        let way = if self.notes.cursor.is_some() { Way::Client } else { Way::Replica };
        match self.access {
            ImportPhase::NoImport => Phase::None,
            ImportPhase::ImportLoading if self.notes.pause_ms == 0 => Phase::Loading,
            ImportPhase::ImportFollowing
                if !self.is_scan() && self.notes.earlier_copy == EarlierCopy::Kept =>
            {
                Phase::Loading
            }
            ImportPhase::ImportLoading | ImportPhase::ImportFollowing => Phase::Following,
            ImportPhase::ImportFinished => Phase::Finished(way),
            ImportPhase::ImportReturning if self.notes.returned => Phase::Returned(way),
            ImportPhase::ImportReturning => Phase::Returning(way),
        }
    }

    /// Returns the way back while the origin should follow the cluster.
    pub fn way_back(&self) -> Option<Way> {
        match self.phase() {
            Phase::Finished(way) | Phase::Returning(way) => Some(way),
            _ => None,
        }
    }

    pub fn is_unfinished(&self) -> bool {
        self.access.is_unfinished()
    }

    pub fn is_copied(&self) -> bool {
        self.phase() == Phase::Following
    }

    /// Returns true if the cluster has a full copy, even if it is making a newer one.
    pub fn has_whole_copy(&self) -> bool {
        self.is_copied() || self.phase() == Phase::Loading && self.notes.earlier_copy == EarlierCopy::Kept
    }

    /// Returns the sentence about the saved files, while the cluster has no full copy besides them.
    pub fn saved(&self) -> Option<&str> {
        let is_needed = self.is_unfinished() && !self.has_whole_copy();
        (is_needed && !self.notes.saved.is_empty()).then_some(self.notes.saved.as_str())
    }

    pub fn is_standby(&self) -> bool {
        !self.notes.standby_of.is_empty()
    }

    /// Returns the age of a standby's copy, if it has a complete one.
    pub fn lag_ms(&self) -> Option<u64> {
        self.notes.current_at.map(|at| self.time_ms.saturating_sub(at))
    }

    pub fn is_scan(&self) -> bool {
        self.notes.method == Method::Scan
    }

    pub fn is_too_fast(&self) -> bool {
        self.notes.problem == TOO_FAST
    }

    /// Returns true if the origin may have data that was left out of the full copy.
    pub fn has_skipped(&self) -> bool {
        !self.notes.skipped_names.is_empty() || !self.notes.skipped_keys.is_empty()
    }

    /// Returns true if a proxy works on the import, or on its way back.
    pub fn is_alive(&self) -> bool {
        self.silent_ms < proto::IMPORT_STALLED_AFTER_MS && !self.notes.stopped
    }

    /// Returns a sentence that says why one side does not follow the other.
    pub fn problem(&self) -> Option<&str> {
        let silence = match self.way_back() {
            Some(Way::Replica) => {
                "the origin does not follow the cluster, and may take writes of its own: run `miraft import back`"
            }
            Some(Way::Client) => "no proxy works on the way back: run `miraft import back`",
            None if self.is_standby() => {
                "no server works on the full copy: if that lasts, start one that has the option `spool_dir`, and see its log"
            }
            None if self.is_unfinished() => "no proxy works on the import: repeat `miraft import URL`",
            None => return None,
        };
        match &*self.notes.problem {
            "" => (!self.is_alive()).then_some(silence),
            // The last note of a dead proxy may promise that it tries again.
            _ if !self.is_alive() && !self.notes.stopped => Some(silence),
            problem => Some(problem),
        }
    }

    /// Returns the sentence about a cut-over or a return that has begun and not ended, as far as the marker shows one.
    pub fn open_switch(&self) -> Option<&'static str> {
        let Notes { caller, sources, stopped, .. } = &self.notes;
        // An origin that is promoted again gets another id than the one with which it has called.
        let is_demoted = !caller.is_empty() && sources.values().any(|source| source.position.id == *caller);
        match self.phase() {
            Phase::Following if is_demoted && !stopped => Some(ImportReport::IN_CUTOVER),
            Phase::Returning(_) => Some(ImportReport::IN_REVERT),
            _ => None,
        }
    }

    /// Returns the bytes of commands that the following side is known to lack.
    pub fn behind(&self) -> u64 {
        match (self.way_back(), &self.journal) {
            (Some(Way::Replica), Some(end)) => end.offset.saturating_sub(self.notes.acknowledged),
            _ => self.notes.behind,
        }
    }

    /// Returns true if the cluster provably has all writes up to this position.
    pub fn has(&self, position: &Position) -> bool {
        // The journal's end is a weaker proof: after a return to older disks, it passes the same offsets with other writes.
        let sent = self.notes.sent.as_ref().or(self.journal.as_ref());
        let followed = self.notes.sources.values().filter(|source| source.written.is_some());
        followed.map(|source| &source.position).chain(sent).any(|end| reaches(end, position))
    }

    /// Returns true if the cluster provably has all writes of this server.
    pub fn has_all_of(&self, server: &Server) -> bool {
        server.positions().any(|position| self.has(position))
    }

    /// Returns true if these servers provably have all writes of the cluster's copy.
    pub fn is_copy_of(&self, servers: &[Server]) -> bool {
        let sources = &self.notes.sources;
        !sources.is_empty() && sources.values().all(|source| servers.iter().any(|it| it.continues(source)))
    }

    /// Returns true if the server was made a Redis replica of the cluster.
    pub fn is_master_of(&self, server: &Server) -> bool {
        let ReplicationRole::Replica { master, is_linked } = &server.role else { return false };
        let id = &server.position.id;
        self.journal.as_ref().is_some_and(|end| end.id == *id)
            || !is_linked && (*master == self.notes.back_to || !id.is_empty() && *id == self.notes.caller)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hindrance_of_a_dead_proxy_does_not_hide_its_death() {
        let mut status = Status { access: ImportPhase::ImportFollowing, ..Status::default() };
        status.notes.problem = "the link is down".to_owned();
        assert_eq!(status.problem(), Some("the link is down"));
        status.silent_ms = proto::IMPORT_STALLED_AFTER_MS;
        assert!(status.problem().unwrap().starts_with("no proxy works"));
        status.notes.stopped = true;
        assert_eq!(status.problem(), Some("the link is down"));
    }
}
