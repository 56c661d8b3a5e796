//! Tests the rules against a model of both sides: all short sequences of events, from each phase, for each kind of origin.
//!
//! Each write makes a key of its own, which is one bit. Only an event that is outside the import's control may lose one.

use std::collections::HashSet;

use commands::StreamId;
use proto::v1::{ImportPhase::*, import_plan::Method};

use super::{
    EarlierCopy, Note, Phase, Position, Refusal, ReplicationRole, Server, Source, Status, Way,
    rules::{self, Fence, Resume, Revert},
};

const CLUSTER: &str = "cluster";
/// The key that only the origin has if keys are skipped.
const SKIPPED: u32 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Kind {
    /// A server with a configuration file, which keeps its role over a restart.
    Configured,
    Unconfigured,
    WithSkippedKeys,
    /// A Redis Cluster, a server without CONFIG, or any server that moves into several groups.
    Unfenced,
    Scanned,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Data {
    All,
    /// All data without its replication id, as from an append-only file.
    Unnamed,
    Old,
    None,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    WriteAtOrigin,
    WriteAtCluster,
    /// The following side catches up. Without this event the link is broken.
    Flow,
    /// The following side catches up after the backlog or the journal has lost its position.
    FlowAfterLongBreak,
    RestartOrigin(Data),
    /// The origin restarts after a second full copy has done this to the first.
    RestartDuringSecondCopy(EarlierCopy, Data),
    RestartCluster(Data),
    FailOver(Data),
    PromoteByHand,
    Import {
        replace: bool,
    },
    Cutover {
        replace: bool,
    },
    InterruptedCutover,
    /// The command ends after this number of its three steps.
    Revert(u8),
    Close,
}

fn events() -> Vec<Event> {
    use Event::*;
    let mut all = vec![
        WriteAtOrigin,
        WriteAtCluster,
        Flow,
        FlowAfterLongBreak,
        PromoteByHand,
        InterruptedCutover,
        Close,
    ];
    all.extend([Data::All, Data::Unnamed, Data::Old, Data::None].map(RestartOrigin));
    all.extend([Data::All, Data::Old, Data::None].map(RestartCluster));
    all.extend([Data::All, Data::Old].map(FailOver));
    for earlier in [EarlierCopy::Kept, EarlierCopy::Deleted] {
        all.extend([Data::All, Data::Old, Data::None].map(|data| RestartDuringSecondCopy(earlier, data)));
    }
    all.extend([false, true].into_iter().flat_map(|replace| [Import { replace }, Cutover { replace }]));
    all.extend([1, 2, 3].map(Revert));
    all
}

/// The state of one side, with its keys and with the key that was written at each offset.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Side<T> {
    state: T,
    keys: u32,
    log: Vec<u32>,
}

impl<T> Side<T> {
    fn write(&mut self, keys: &[u32]) {
        self.keys = keys.iter().fold(self.keys, |all, key| all | key);
        self.log.extend(keys);
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct World {
    kind: Kind,
    origin: Side<Server>,
    cluster: Side<Status>,
    /// The earlier states to which each side can return.
    dump: Side<Server>,
    snapshot: Side<Status>,
    saved_role: ReplicationRole,
    /// The number of the ids and keys that were made.
    made: u32,
}

impl World {
    fn new(kind: Kind) -> Self {
        let mut world = Self {
            kind,
            origin: Side::default(),
            cluster: Side::default(),
            dump: Side::default(),
            snapshot: Side::default(),
            saved_role: ReplicationRole::Master,
            made: 0,
        };
        world.restart_origin(Data::None, ReplicationRole::Master);
        world.origin.keys = if kind == Kind::WithSkippedKeys { SKIPPED } else { 0 };
        world
    }

    fn fresh(&mut self) -> u32 {
        self.made += 1;
        self.made
    }

    fn server(&self) -> Server {
        let Side { state, keys, log } = &self.origin;
        let position = Position { offset: log.len() as u64, ..state.position.clone() };
        Server { position, keys: keys.count_ones().into(), ..state.clone() }
    }

    fn status(&self) -> Status {
        let Side { state, keys, log } = &self.cluster;
        let journal = state.journal.clone().map(|end| Position { offset: log.len() as u64, ..end });
        Status { journal, keys: keys.count_ones().into(), ..state.clone() }
    }

    fn note(&mut self, notes: impl IntoIterator<Item = Note>) {
        notes.into_iter().for_each(|note| self.cluster.state.notes.set(note));
    }

    fn is_master(&self) -> bool {
        self.origin.state.role == ReplicationRole::Master
    }

    fn rename_history(&mut self, id: String) {
        self.origin.state.previous = Some(self.server().position);
        self.origin.state.position.id = id;
    }

    fn promote(&mut self) {
        if !self.is_master() {
            let id = self.fresh().to_string();
            self.rename_history(id);
            self.origin.state.role = ReplicationRole::Master;
        }
    }

    fn demote(&mut self) {
        self.note([Note::BackTo(CLUSTER.into())]);
        self.origin.state.role = ReplicationRole::Replica { master: CLUSTER.into(), is_linked: false };
        if self.kind != Kind::Unconfigured {
            self.saved_role = self.origin.state.role.clone();
        }
    }

    fn restart_origin(&mut self, data: Data, role: ReplicationRole) {
        let process = self.fresh().to_string();
        match data {
            Data::All => {}
            Data::Old => self.origin = self.dump.clone(),
            Data::Unnamed => self.origin = Side { keys: self.origin.keys, ..Side::default() },
            Data::None => self.origin = Side::default(),
        }
        let position = self.server().position;
        self.origin.state =
            Server { process: process.clone(), role, position, writes: Some(0), ..Server::default() };
        if self.origin.state.position.id.is_empty() {
            self.origin.state.position.id = process;
        } else if self.is_master() {
            self.origin.state.has_backlog = true;
            self.rename_history(process);
        }
    }

    fn write_at_origin(&mut self, key: u32) {
        self.origin.keys |= key;
        self.origin.log.extend(self.origin.state.has_backlog.then_some(key));
        self.origin.state.writes = self.origin.state.writes.map(|count| count + 1);
    }

    fn restart_during_second_copy(&mut self, earlier: EarlierCopy, data: Data) -> Result<(), Refusal> {
        let copied = self.cluster.keys;
        if !self.status().is_copied() || !self.is_master() {
            return Ok(());
        }
        self.begin(rules::copy(&self.status(), &[self.server()], false)?);
        assert_eq!(self.cluster.keys, copied, "the first copy is deleted too early");
        if earlier == EarlierCopy::Deleted {
            self.empty_cluster(earlier);
        }
        self.restart_origin(data, ReplicationRole::Master);
        let is_noticed = rules::divergence(&self.status(), &[self.server()]).is_some();
        assert!(is_noticed || copied & !self.origin.keys == 0, "the origin's loss goes unnoticed");
        Ok(())
    }

    fn begin(&mut self, _: rules::Permit) {
        let status = self.status();
        match rules::earlier_copy(&status, &[self.server()], status.notes.method, false).unwrap() {
            EarlierCopy::Kept => self.note([Note::EarlierCopy(EarlierCopy::Kept), Note::PauseMs(0)]),
            earlier => self.empty_cluster(earlier),
        }
    }

    fn empty_cluster(&mut self, earlier: EarlierCopy) {
        self.cluster = Side::default();
        self.note([Note::EarlierCopy(earlier), Note::Source("0".into(), self.server().as_source())]);
        self.cluster.state.access = ImportLoading;
        self.note((self.kind == Kind::Scanned).then_some(Note::Method(Method::Scan)));
        self.note((self.kind == Kind::WithSkippedKeys).then(|| Note::SkippedKeys(vec!["skipped".into()])));
    }

    /// Lets the cluster catch up. The origin decides by itself whether it can continue.
    fn flow_in(&mut self, is_kept: bool) -> Result<(), Refusal> {
        let server = self.server();
        let status = self.status();
        match status
            .notes
            .sources
            .get("0")
            .filter(|it| is_kept && status.is_copied() && it.written.is_some() && server.has(&it.position))
        {
            Some(source) => self.cluster.write(&self.origin.log[source.position.offset as usize..]),
            None => {
                self.begin(rules::copy(&status, std::slice::from_ref(&server), false)?);
                if self.kind != Kind::Scanned && self.status().has_whole_copy() {
                    self.empty_cluster(EarlierCopy::Deleted);
                }
                self.cluster.keys = self.origin.keys & !SKIPPED;
            }
        }
        if self.kind == Kind::Scanned {
            self.note([Note::PauseMs(1), Note::Source("0".into(), server.as_source())]);
            return Ok(());
        }
        if !server.has_backlog {
            self.origin.state.position.id = self.fresh().to_string();
            self.origin.state.previous = None;
            self.origin.state.has_backlog = true;
        }
        let position = self.server().position;
        self.note([Note::Source(
            "0".into(),
            Source { written: Some(position.offset), position, ..server.as_source() },
        )]);
        self.cluster.state.access = ImportFollowing;
        Ok(())
    }

    fn flow_to_replica(&mut self, is_kept: bool) -> Result<(), Refusal> {
        let status = self.status();
        let position = self.server().position;
        let end = status.journal.clone().unwrap_or_default();
        let is_first = status.notes.sources.get("0").is_some_and(|source| source.position == position);
        let is_kept = is_kept && (is_first || super::history::reaches(&end, &position));
        match rules::admit_replica(&status, &position, is_kept) {
            Ok(Resume::Continue) => self.origin.write(&self.cluster.log[position.offset as usize..]),
            Ok(Resume::Refill(_)) => {
                (self.origin.keys, self.origin.log) = (self.cluster.keys, self.cluster.log.clone())
            }
            Err(refusal) => {
                self.note(status.way_back().map(|_| Note::Stopped(true)));
                return Err(refusal);
            }
        }
        self.origin.state =
            Server { position: end.clone(), previous: None, has_backlog: true, ..self.server() };
        self.note([Note::Sent(Some(end)), Note::Stopped(false)]);
        Ok(())
    }

    fn flow_by_client(&mut self, is_kept: bool, replace: bool) -> Result<(), Refusal> {
        let status = self.status();
        let seen = [self.server()];
        let resume = match is_kept {
            true => rules::resume_client(&status, &seen, replace)?,
            false => Resume::Refill(rules::refill_client(&status, &seen, replace)?),
        };
        let mut unsent = std::mem::take(&mut self.cluster.log);
        if let Resume::Refill(permit) = resume {
            self.note(rules::client_refill(permit, &seen));
            self.origin.keys = 0;
            unsent = vec![self.cluster.keys];
        }
        unsent.into_iter().for_each(|keys| self.write_at_origin(keys));
        self.note([Note::Writes(self.origin.state.writes)]);
        Ok(())
    }

    fn flow(&mut self, is_kept: bool) -> Result<(), Refusal> {
        match self.status() {
            _ if !self.is_master() => self.flow_to_replica(is_kept),
            status if status.is_unfinished() => self.flow_in(is_kept),
            status if status.way_back() == Some(Way::Client) => self.flow_by_client(is_kept, false),
            _ => Ok(()),
        }
    }

    fn cut_over(&mut self, replace: bool, is_interrupted: bool) -> Result<(), Refusal> {
        let can_be_replica = !matches!(self.kind, Kind::Unfenced | Kind::Scanned);
        let fence = Fence { can_be_replica, sentinels: Some(0), has_no_writers: true };
        let status = self.status();
        match (rules::cut_over(&status, &[self.server()], fence)?, status.is_unfinished()) {
            (Way::Client, true) => {
                self.flow_in(true)?;
                self.cluster.log.clear();
                self.note(rules::client_begins(&[self.server()]));
                self.note([Note::Cursor(Some(StreamId::MIN))]);
            }
            (Way::Client, false) => self.flow_by_client(true, replace)?,
            (Way::Replica, true) => {
                if self.is_master() {
                    self.flow_in(true)?;
                } else if !status.has_all_of(&self.server()) {
                    return Err(Refusal::NotCopied);
                }
                self.demote();
                if is_interrupted {
                    return Ok(());
                }
                self.note([Note::Sent(Some(self.server().position))]);
                self.cluster.log = self.origin.log.clone();
                self.cluster.state.journal = Some(Position { id: self.fresh().to_string(), offset: 0 });
            }
            (Way::Replica, false) => {
                if let Resume::Refill(permit) = rules::resume_replica(&status, &self.server(), replace)? {
                    self.promote();
                    let note = rules::replica_refill(permit, self.server().position);
                    self.note((!is_interrupted).then_some(note));
                }
                self.demote();
                let _status_shows_a_refusal = self.flow_to_replica(true);
            }
        }
        self.cluster.state.access = ImportFinished;
        assert_eq!(self.origin.keys & !self.cluster.keys & !SKIPPED, 0, "the cluster lacks writes");
        Ok(())
    }

    fn note_return(&mut self) {
        let Server { position, process, .. } = self.server();
        self.note([Note::Returned(true), Note::ReturnedAt(Some(position))]);
        self.note(
            (self.status().phase() == Phase::Returned(Way::Replica)).then(|| Note::Processes(vec![process])),
        );
    }

    fn revert(&mut self, steps: u8) -> Result<(), Refusal> {
        for _ in 0..steps {
            match rules::revert(&self.status(), &[self.server()])? {
                Revert::HandOver { .. } if self.flow(true).is_err() => break,
                Revert::HandOver { .. } if self.cluster.state.access == ImportFinished => {
                    self.cluster.state.access = ImportReturning;
                }
                Revert::HandOver { .. } => self.note_return(),
                Revert::CompareAndPromote if self.origin.keys & !SKIPPED != self.cluster.keys => break,
                step @ (Revert::Promote | Revert::CompareAndPromote | Revert::Done) => {
                    self.promote();
                    self.saved_role = ReplicationRole::Master;
                    assert_eq!(self.cluster.keys & !self.origin.keys, 0, "the origin lacks writes");
                    if step == Revert::CompareAndPromote {
                        self.note_return();
                    }
                }
            }
        }
        Ok(())
    }

    fn happen(&mut self, event: Event) -> Result<(), Refusal> {
        match event {
            Event::WriteAtOrigin if self.is_master() => {
                let key = 1 << self.fresh();
                self.write_at_origin(key);
            }
            Event::WriteAtCluster if !self.cluster.state.access.is_read_only() => {
                let key = 1 << self.fresh();
                self.cluster.write(&[key]);
            }
            Event::WriteAtOrigin
            | Event::WriteAtCluster
            | Event::RestartCluster(Data::All | Data::Unnamed) => {}
            Event::Flow => self.flow(true)?,
            Event::FlowAfterLongBreak => self.flow(false)?,
            Event::RestartOrigin(data) => self.restart_origin(data, self.saved_role.clone()),
            Event::RestartDuringSecondCopy(earlier, data) => {
                self.restart_during_second_copy(earlier, data)?
            }
            Event::FailOver(data) => self.restart_origin(data, ReplicationRole::Master),
            Event::RestartCluster(Data::None) => self.cluster = Side::default(),
            Event::RestartCluster(Data::Old) => self.cluster = self.snapshot.clone(),
            Event::PromoteByHand => self.promote(),
            Event::Import { replace } => {
                let permit = rules::copy(&self.status(), &[self.server()], replace)?;
                if !self.status().is_copied() || !self.status().is_copy_of(&[self.server()]) {
                    self.begin(permit);
                }
            }
            Event::Cutover { replace } => self.cut_over(replace, false)?,
            Event::InterruptedCutover => self.cut_over(false, true)?,
            Event::Revert(steps) => self.revert(steps)?,
            Event::Close => self.cluster.state = Status::default(),
        }
        Ok(())
    }

    /// Returns the world after an event, and checks what the event has done.
    fn after(&self, event: Event) -> Self {
        let mut next = self.clone();
        let outcome = next.happen(event);
        let lost = (self.origin.keys | self.cluster.keys) & !(next.origin.keys | next.cluster.keys);
        match event {
            Event::RestartOrigin(_)
            | Event::RestartCluster(_)
            | Event::FailOver(_)
            | Event::RestartDuringSecondCopy(..) => {}
            Event::Import { replace: true } => assert_eq!(next.origin, self.origin),
            Event::Cutover { replace: true } => {
                assert_eq!(self.cluster.keys & !next.cluster.keys, 0);
                assert!(
                    outcome.is_ok() || !matches!(self.status().phase(), Phase::Finished(_)),
                    "no way out"
                );
            }
            _ => assert_eq!(lost, 0, "writes were lost"),
        }
        if outcome.is_err() {
            assert_eq!(
                (&next.origin, next.cluster.keys),
                (&self.origin, self.cluster.keys),
                "a refusal changes data"
            );
        }
        let status = next.status();
        let has_own_writes = next.origin.keys & !next.cluster.keys & !SKIPPED != 0;
        if status.way_back().is_some_and(|way| has_own_writes || way == Way::Replica && next.is_master()) {
            assert!(
                rules::divergence(&status, &[next.server()]).is_some(),
                "the wrong side's writes go unnoticed"
            );
        }
        next
    }
}

/// Returns a world in each phase of a move without faults. The old data of both sides lacks the last write.
fn phases(kind: Kind) -> Vec<(World, Vec<Event>)> {
    let mut world = World::new(kind).after(Event::WriteAtOrigin);
    let mut all = vec![(world.clone(), Vec::new())];
    let way = if matches!(kind, Kind::Unfenced | Kind::Scanned) { Way::Client } else { Way::Replica };
    let mut path = Vec::new();
    for (event, phase, write) in [
        (Event::Import { replace: false }, Phase::Loading, None),
        (Event::Flow, Phase::Following, Some(Event::WriteAtOrigin)),
        (Event::Cutover { replace: false }, Phase::Finished(way), Some(Event::WriteAtCluster)),
        (Event::Revert(1), Phase::Returning(way), None),
        (Event::Revert(3), Phase::Returned(way), None),
    ] {
        world = world.after(event);
        if let Some(write) = write {
            world = world.after(Event::Flow);
            (world.dump, world.snapshot) = (world.origin.clone(), world.cluster.clone());
            world = world.after(write).after(Event::Flow);
        }
        assert_eq!(world.status().phase(), phase, "{kind:?}");
        path.push(event);
        all.push((world.clone(), path.clone()));
    }
    all
}

#[test]
fn no_sequence_of_events_loses_a_write_unconfirmed() {
    let events = events();
    for kind in [Kind::Configured, Kind::Unconfigured, Kind::WithSkippedKeys, Kind::Unfenced, Kind::Scanned] {
        let mut known = HashSet::new();
        let mut worlds = phases(kind);
        for _ in 0..test_kit::rounds(3, 4, 5) {
            for (world, path) in std::mem::take(&mut worlds) {
                for &event in &events {
                    let next = std::panic::catch_unwind(|| world.after(event));
                    let next = next.unwrap_or_else(|_| panic!("{kind:?} after {path:?} and {event:?}"));
                    if known.insert(next.clone()) {
                        worlds.push((next, [&path[..], &[event]].concat()));
                    }
                }
            }
        }
    }
}
