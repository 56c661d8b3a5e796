//! The internal commands MARKER and JOURNAL, which steer a live import and read the journal (ADR 77).

use bytes::Bytes;
use commands::{Args, CommandError, Handler, Id, replicated::HAS_KEYS, wire::WireCommand};
use datatypes::{Kv as _, KvMut as _, database};
use planted::Bug;
use prost::Message as _;
use proto::v1::{
    ImportPhase::{self, ImportFinished, ImportFollowing, ImportLoading, ImportReturning, NoImport},
    ImportStep, JournalRequest, JournalState, MarkerRequest, PhaseChange, StandbyProof, journal_request,
    marker_request::Step,
};
use resp::Reply;
use topology::Feature;

use super::{Evaluated, Execution};
use crate::group::{
    journal::Head,
    marker::{self, Marker},
    regions::{self, Regions},
};

const REPLACED: &str =
    "REPLACED another proxy has taken over this import, or it has ended: see `miraft import status`";
pub(super) const IS_MOVING: &str =
    "ERR slots are moving: wait with `miraft cluster moves --wait`, and try again";
/// The errors of a step that has taken effect before, and of one that has overtaken an earlier one.
pub(super) const REPEATED: &str = "REPEATED the step has taken effect before";
const EARLY: &str = "TRYAGAIN an earlier step of the import is missing";

/// Changes the marker as a request asks. Returns true if the group's keys must be deleted.
fn change(marker: &mut Marker, request: &MarkerRequest, is_empty: bool) -> Result<bool, &'static str> {
    let attempt = request.attempt;
    let phase = marker.phase();
    let is_overtaken =
        request.replaced_attempt != 0 && ![request.replaced_attempt, attempt].contains(&marker.attempt);
    match &request.step {
        Some(Step::Begin(_))
            if attempt < marker.attempt || attempt == marker.attempt && !phase.is_unfinished() =>
        {
            return Err(REPLACED);
        }
        Some(Step::Begin(_)) if !phase.is_unfinished() && !is_empty => return Err(HAS_KEYS),
        Some(Step::Begin(_)) => {
            *marker = Marker::new(attempt);
            marker.set_phase(ImportLoading);
            return Ok(phase.is_unfinished());
        }
        Some(Step::Fence(_)) if attempt > marker.attempt && phase == NoImport => {
            *marker = Marker::new(attempt);
            marker.set_phase(ImportFollowing);
        }
        Some(Step::Fence(_)) if attempt == marker.attempt && phase == ImportFollowing => {}
        Some(Step::Claim(_)) if is_overtaken => return Err(REPLACED),
        Some(Step::Claim(_)) if attempt >= marker.attempt && phase != NoImport => marker.attempt = attempt,
        // A group that was made during the import has no marker, and no slots.
        Some(Step::Claim(_) | Step::Change(_)) if phase == NoImport && is_empty => {}
        Some(Step::Change(change)) if change.to() == NoImport && phase == NoImport => {}
        _ if attempt != marker.attempt || phase == NoImport => return Err(REPLACED),
        Some(Step::Change(change)) if change.to() == phase => {}
        Some(Step::Change(change)) if change.to() == ImportFinished && marker.has_returned() => {
            return Err(REPLACED);
        }
        Some(Step::Change(change)) if change.from() == phase && may_follow(phase, change.to()) => {
            marker.set_phase(change.to());
            if change.to() == NoImport {
                *marker = Marker::new(attempt);
            }
            return Ok(phase == ImportLoading && change.to() == NoImport);
        }
        Some(Step::Advance(ImportStep { name, from, to })) if phase.is_unfinished() => {
            let position = marker.positions.entry(name.clone()).or_insert(0);
            if *position != *from {
                return Err(if *position >= *to { REPEATED } else { EARLY });
            }
            *position = *to;
        }
        Some(_) => return Err(REPLACED),
        None => {}
    }
    Ok(false)
}

fn may_follow(from: ImportPhase, to: ImportPhase) -> bool {
    matches!(
        (from, to),
        (ImportLoading, ImportFollowing)
            | (ImportFollowing | ImportReturning, ImportFinished)
            | (ImportFinished, ImportReturning)
            | (_, NoImport)
    )
}

impl Execution<'_> {
    /// Executes MARKER, alone or as the first command of a step.
    pub(super) fn mark(&mut self, command: &WireCommand<'_>) -> Evaluated {
        let Some(Ok(request)) = command.args.first().map(|bytes| MarkerRequest::decode(*bytes)) else {
            return (Err(CommandError::Syntax), 0);
        };
        let is_step = matches!(request.step, Some(Step::Advance(_)));
        let is_read = request.step.is_none() && request.notes.is_empty() && !request.is_heartbeat;
        if is_step != self.pending.is_in_transaction() || !is_read && self.incoming.batch.seq == 0 {
            return (Err(CommandError::Syntax), 0);
        }
        if let Some(Step::Region(change)) = &request.step {
            return self.change_regions(command, request.attempt, change);
        }
        if !is_read && !self.slot_states.all_serve() {
            return (Err(CommandError::Loading), 0);
        }
        if matches!(request.step, Some(Step::Begin(_) | Step::Fence(_))) && self.pending.is_moving() {
            return (Ok(Reply::error(IS_MOVING)), 0);
        }
        if let Some(Step::Change(PhaseChange { way_back: Some(way_back), .. })) = &request.step
            && way_back.skipped.is_some()
            && !self.facts.format.allows(Feature::SkippedKeys)
        {
            return (Err(CommandError::NeedsUpgrade(Feature::SkippedKeys)), 0);
        }
        let cx = self.context(command);
        let time_ms = self.time_ms;
        let planted = self.shared.settings.planted;
        let has_lent = self.pending.has_lent() || self.pending.holds().has_exclusive();
        let replication = Head::applied(self.state).map(|head| head.end());
        let awaits_standby = self.pending.awaits_standby(time_ms);
        let remembers = !is_step && self.facts.format.allows(Feature::RememberedStandbys);
        let mut view = self.pending.view(self.state, self.cause(command));
        let mut marker = match view.get(marker::KEY).and_then(Marker::of) {
            Ok(marker) => marker,
            Err(error) => return (Err(error.into()), view.discard()),
        };
        let stored = if is_step { Ok(None) } else { view.get(regions::KEY) };
        let mut regions = match stored.and_then(Regions::of) {
            Ok(regions) => regions,
            Err(error) => return (Err(error.into()), view.discard()),
        };
        // The origin of an import must not get the writes that a promoted standby has taken over.
        if let Some(Step::Change(change)) = &request.step
            && change.to() == ImportReturning
            && regions.is_fenced()
        {
            return (Err(CommandError::Fenced), view.discard());
        }
        let before = (remembers && !is_read).then(|| (marker.clone().state(time_ms), regions.clone()));
        let keys = if is_step { 0 } else { database::all().map(|db| view.key_count(db)).sum() };
        let earlier = marker.phase();
        if !is_read {
            let attempt =
                if is_step && planted.has(Bug::ReplacedImporter) { marker.attempt } else { request.attempt };
            let request = MarkerRequest { attempt, ..request.clone() };
            let flushed = match (
                change(&mut marker, &request, keys == 0 && !has_lent),
                Id::Flushall.spec().handler(),
            ) {
                (Err(refusal), _) => return (Ok(Reply::error(refusal)), view.discard()),
                (Ok(true), Some(Handler::Write(flush))) => {
                    commands::journal::record(Id::Flushall.spec(), flush, &mut view, &Args::new(&[]), &cx)
                }
                _ => Ok(Reply::OK),
            };
            if let Err(error) = flushed {
                return (Err(error), view.discard());
            }
            if marker.phase() != NoImport {
                marker.notes.extend(request.notes);
            }
            if request.is_heartbeat || is_step {
                marker.heartbeat_ms = time_ms;
            }
            view.put(Bytes::from_static(marker::KEY), marker.encode());
        }
        if let Some((before, known)) = &before {
            regions.follow_marker(before, &marker.clone().state(time_ms), request.parting());
            if regions != *known {
                view.put(Bytes::from_static(regions::KEY), regions.encode());
            }
        }
        let phase = marker.phase();
        let is_standby = marker.is_standby();
        let state = || proto::v1::MarkerState {
            keys,
            regions: regions.state(time_ms),
            awaits_standby,
            replication: replication.ok().flatten(),
            ..marker.state(time_ms)
        };
        let evaluated =
            view.finish(Ok(if is_step { Reply::OK } else { Reply::Bulk(state().encode_to_vec().into()) }));
        if evaluated.0.is_ok() && phase != earlier {
            self.enter(phase, earlier, request.step, is_standby);
        } else if evaluated.0.is_ok()
            && let Some(Step::Change(change)) = &request.step
            && change.from() == ImportFinished
            && let Some(way_back) = &change.way_back
        {
            let journal = self.pending.journal_and_effects().0;
            match &way_back.skipped {
                Some(skipped) => journal.spare(skipped),
                None => journal.limit_databases(way_back.databases),
            }
        }
        if evaluated.0.is_ok() && before.is_some() {
            self.follow_regions(&regions, None);
        }
        evaluated
    }

    /// Makes the following commands and the journal follow a new phase.
    fn enter(&mut self, phase: ImportPhase, earlier: ImportPhase, step: Option<Step>, is_standby: bool) {
        self.pending.change_import(phase);
        if matches!(phase, ImportFollowing | ImportReturning) && !earlier.is_read_only() {
            // Blocked commands are sent again, so that a worker learns that the writes now go elsewhere.
            self.observers.blocked.refuse_all(self.table);
        }
        let (seed, (journal, effects)) = (self.random.next_u64(), self.pending.journal_and_effects());
        match phase {
            ImportLoading if is_standby => journal.shut_out_standbys(effects),
            ImportLoading => journal.begin_load(effects),
            _ => {}
        }
        match step {
            Some(Step::Change(PhaseChange { way_back, .. }))
                if (earlier, phase) == (ImportFollowing, ImportFinished) =>
            {
                journal.set_way_back(way_back.as_ref(), self.time_ms, seed, effects);
            }
            _ if matches!(phase, NoImport | ImportLoading) => {
                journal.set_way_back(None, self.time_ms, seed, effects)
            }
            _ => {}
        }
        self.shared.meta.request_report();
    }

    /// Executes JOURNAL. The reply has the committed state, without the change that the request makes.
    pub(super) fn journal(&mut self, command: &WireCommand<'_>) -> Evaluated {
        use journal_request::Step::{
            Advance, After, ChangeStream, ForStandby, FromStamp, KeepForReplicas, KeepForStandby,
        };
        let Some(Ok(JournalRequest { step, window })) =
            command.args.first().map(|bytes| JournalRequest::decode(*bytes))
        else {
            return (Err(CommandError::Syntax), 0);
        };
        let state = self.state;
        let own = self.shared.group.0;
        let seed = self.random.next_u64();
        let is_fenced = self.pending.is_fenced();
        let (journal, effects) = self.pending.journal_and_effects();
        match &step {
            None | Some(FromStamp(_) | After(_) | ForStandby(_)) => {}
            _ if self.incoming.batch.seq == 0 => return (Err(CommandError::Syntax), 0),
            Some(Advance(stamp)) => journal.raise(*stamp),
            Some(KeepForReplicas(_)) => journal.keep_for_replicas(self.time_ms, seed, effects),
            Some(KeepForStandby(_)) => journal.keep_for_standby(self.time_ms, seed, effects),
            Some(ChangeStream(setting)) => journal.set_change_stream(*setting, seed, effects),
        }
        if self.incoming.batch.seq > 0 {
            // The batch must be logged, although only the head of the journal may have changed.
            effects.force_entry();
        }
        let unread_ms = journal.standby_read_ms.map(|at| self.time_ms.saturating_sub(at));
        let mut read = || {
            let head = Head::applied(state)?;
            let marker = Marker::applied(state)?;
            let (records, horizon) = match &step {
                Some(FromStamp(from)) => head.records_from(state, own, *from, window)?,
                _ => (Vec::new(), head.clock),
            };
            let position = match &step {
                Some(After(position)) => Some(position),
                Some(ForStandby(read)) => read.position.as_ref(),
                _ => None,
            };
            let bytes = position.map_or(Ok(None), |position| head.bytes_after(state, own, position))?;
            let reached = position.zip(bytes.as_ref()).map(|(at, bytes)| at.offset + bytes.len() as u64);
            let proof = match &step {
                Some(ForStandby(read)) => {
                    let proof = head.proof((state, own), read.witness.as_ref(), reached, self.time_ms)?;
                    if read.follows && proof.has_witness && bytes.is_some() {
                        journal.standby_read_ms = Some(self.time_ms);
                    }
                    Some(StandbyProof { unread_ms, ..proof })
                }
                _ => None,
            };
            Ok(JournalState {
                horizon,
                clock: head.clock,
                lost_through: head.lost_through,
                change_stream_bytes: head.change_stream_bytes,
                phase: marker.phase().into(),
                is_importing: marker.phase() != NoImport && !marker.is_standby(),
                slots: state.applied.slots.len() as u32,
                version: state.applied.slots_version.max(self.facts.version),
                end: head.end(),
                records,
                bytes,
                proof,
                is_fenced,
            })
        };
        (read().map(|state| Reply::Bulk(state.encode_to_vec().into())).map_err(CommandError::Store), 0)
    }
}
