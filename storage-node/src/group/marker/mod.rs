//! The marker of a live import: who may write to the group, and how far the origin's commands have come (ADR 77).

mod stored;

use proto::v1::{ImportPhase, ImportReport, MarkerState};

use self::stored::Phase;
pub use self::stored::{KEY, Marker};

impl Marker {
    /// Returns a marker without an import, which shuts out the attempts before this one.
    pub fn new(attempt: u64) -> Self {
        Self { attempt, ..Self::default() }
    }

    pub fn phase(&self) -> ImportPhase {
        match self.phase {
            Phase::None => ImportPhase::NoImport,
            Phase::Loading => ImportPhase::ImportLoading,
            Phase::Following => ImportPhase::ImportFollowing,
            Phase::Finished => ImportPhase::ImportFinished,
            Phase::Returning => ImportPhase::ImportReturning,
        }
    }

    pub fn set_phase(&mut self, phase: ImportPhase) {
        self.phase = match phase {
            ImportPhase::NoImport => Phase::None,
            ImportPhase::ImportLoading => Phase::Loading,
            ImportPhase::ImportFollowing => Phase::Following,
            ImportPhase::ImportFinished => Phase::Finished,
            ImportPhase::ImportReturning => Phase::Returning,
        };
    }

    pub fn state(self, time_ms: u64) -> MarkerState {
        MarkerState {
            attempt: self.attempt,
            phase: self.phase().into(),
            notes: self.notes.into_iter().collect(),
            positions: self.positions.into_iter().collect(),
            silent_ms: time_ms.saturating_sub(self.heartbeat_ms),
            time_ms,
            ..MarkerState::default()
        }
    }

    /// Returns true if the group follows another cluster as its standby.
    pub fn is_standby(&self) -> bool {
        self.notes.get("standby_of").is_some_and(|note| !note.is_empty())
    }

    /// Returns true once the origin may have taken writes again.
    pub fn has_returned(&self) -> bool {
        self.notes.get("returned").is_some_and(|note| !note.is_empty())
    }

    /// Returns what meta is told, unless there is no import.
    pub fn report(&self, time_ms: u64) -> Option<ImportReport> {
        let note = |name: &str| {
            self.notes.get(name).map_or_else(String::new, |note| String::from_utf8_lossy(note).into())
        };
        let silent_ms = (!self.has_returned()).then(|| time_ms.saturating_sub(self.heartbeat_ms));
        // An origin that is promoted again gets another id than the one with which it has called.
        let is_demoted = !note("caller").is_empty() && note("caller") == note("id:0");
        let (open_switch, problem) = match self.phase {
            Phase::Following if is_demoted && note("stopped").is_empty() => {
                (Some("cutover".to_owned()), ImportReport::IN_CUTOVER.to_owned())
            }
            Phase::Returning if !self.has_returned() => {
                (Some("revert".to_owned()), ImportReport::IN_REVERT.to_owned())
            }
            _ => (None, note("problem")),
        };
        let report = ImportReport {
            phase: self.phase().into(),
            origin: note("origin"),
            problem,
            silent_ms,
            open_switch,
            is_standby: self.is_standby(),
            lag_ms: note("current_at").parse().ok().map(|at| time_ms.saturating_sub(at)),
        };
        (self.phase() != ImportPhase::NoImport).then_some(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_switch_is_a_problem_until_it_has_ended() {
        for (phase, name, value, switch) in [
            (ImportPhase::ImportFollowing, "caller", "a", Some("cutover")),
            (ImportPhase::ImportFollowing, "caller", "earlier", None),
            (ImportPhase::ImportFinished, "caller", "a", None),
            (ImportPhase::ImportReturning, "returned", "", Some("revert")),
            (ImportPhase::ImportReturning, "returned", "1", None),
        ] {
            let mut marker = Marker::new(1);
            marker.set_phase(phase);
            marker.notes.insert("id:0".into(), "a".into());
            marker.notes.insert(name.into(), value.into());
            let report = marker.report(0).unwrap();
            assert_eq!(
                (report.open_switch.as_deref(), report.has_problem()),
                (switch, switch.is_some()),
                "{report:?}"
            );
        }
    }
}
