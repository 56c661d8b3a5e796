//! The bounded list of elections, moves, backups, silent processes, and of the users' flushes, switches and commands.

use std::collections::{BTreeSet, VecDeque};

use admin::names;
use audit::{Class, Outcome, Record, Via};
use proto::v1::{ClusterEvent, cluster_event::Kind};
use topology::{ClusterState, MoveId, moves::MovePhase};

const EVENTS_MAX: usize = 500;

#[derive(Default)]
pub struct Events {
    /// The events, the oldest first.
    list: VecDeque<ClusterEvent>,
    /// The number of events of each kind since this node started, by the kind's number.
    pub counts: [u64; 7],
    followed: Option<Followed>,
}

/// The facts whose changes are events.
struct Followed {
    /// The address of meta's last known leader.
    leader: Option<String>,
    started_moves: BTreeSet<MoveId>,
    ended_moves: BTreeSet<MoveId>,
    /// The request of the last copy that has ended.
    copy: Option<u64>,
}

impl Events {
    pub fn add(&mut self, time_ms: u64, kind: Kind, text: String) {
        self.counts[kind as usize] += 1;
        let at = self.list.iter().rposition(|earlier| earlier.time_ms <= time_ms).map_or(0, |at| at + 1);
        self.list.insert(at, ClusterEvent { time_ms, kind: kind.into(), text });
        self.trim();
    }

    /// Adds the event that a record of the audit trail stands for, unless it is listed already.
    pub fn add_act(&mut self, record: &Record) {
        let (kind, act) = match (&*record.action, &*record.details) {
            _ if record.class != Class::Admin || record.outcome != Outcome::Ok => return,
            (flush @ ("FLUSHALL" | "FLUSHDB"), _) => (Kind::Flush, format!("has run {flush}")),
            (_, audit::SWITCHED_HERE) => (Kind::Region, "has switched the writes to this cluster".to_owned()),
            (_, audit::SWITCHED_AWAY) => (Kind::Region, "has switched the writes to the standby".to_owned()),
            (_, audit::PROMOTED) => (Kind::Region, "has promoted this cluster".to_owned()),
            ("REPLICAOF" | "SLAVEOF", details) if details.eq_ignore_ascii_case("no one") => {
                (Kind::Region, "has run REPLICAOF NO ONE".to_owned())
            }
            (command, _) if record.via == Via::CommandLine => (Kind::Command, format!("has run {command}")),
            _ => return,
        };
        let text = format!("{} at {} {act}", record.user, record.address);
        if !self.list.iter().any(|known| known.time_ms == record.time_ms && known.text == text) {
            self.add(record.time_ms, kind, text);
        }
    }

    /// Adds the events that have led to this state and this leader of meta since the last call.
    pub fn follow(&mut self, state: &ClusterState, leader: Option<String>, now_ms: u64) {
        let started = || state.moves.listed.iter().filter(|(_, listed)| listed.phase != MovePhase::Requested);
        let now = Followed {
            leader: leader.or_else(|| self.followed.as_ref()?.leader.clone()),
            started_moves: started().map(|(&id, _)| id).collect(),
            ended_moves: state.moves.ended.iter().map(|ended| ended.id).collect(),
            copy: state.backups.last.as_ref().map(|end| end.request),
        };
        if let Some(before) = self.followed.take() {
            if let Some((_, new)) =
                before.leader.as_ref().zip(now.leader.as_ref()).filter(|(old, new)| old != new)
            {
                self.add(now_ms, Kind::Election, format!("{new} now leads meta"));
            }
            let way = |count, source, target| {
                format!("{} from group {source} to group {target}", names::count(count, "slot"))
            };
            for (id, it) in started().filter(|(id, _)| !before.started_moves.contains(id)) {
                self.add(
                    now_ms,
                    Kind::Move,
                    format!("move {id} has started: {}", way(it.slots.len(), it.source, it.target)),
                );
            }
            for it in state.moves.ended.iter().filter(|ended| !before.ended_moves.contains(&ended.id)) {
                let text = match &it.failure {
                    None => format!("move {} is done: {}", it.id, way(it.slot_count, it.source, it.target)),
                    Some(cause) => format!("move {} was cancelled: {cause}", it.id),
                };
                self.add(now_ms, Kind::Move, text);
            }
            if let Some(end) = state.backups.last.as_ref().filter(|_| now.copy != before.copy) {
                let text = match &end.outcome {
                    Ok(copy) => format!("a copy of {} is complete", names::count(copy.keys as usize, "key")),
                    Err(cause) => format!("a copy has failed: {cause}"),
                };
                self.add(now_ms, Kind::Backup, text);
            }
        }
        self.followed = Some(now);
    }

    /// Puts the older events of another node before this node's own.
    pub fn inherit(&mut self, others: Vec<ClusterEvent>) {
        let own: Vec<ClusterEvent> = self.list.drain(..).collect();
        let is_older = |other: &ClusterEvent| {
            own.first().is_none_or(|first| other.time_ms < first.time_ms && other.text != first.text)
        };
        self.list = others.into_iter().filter(is_older).chain(own.iter().cloned()).collect();
        self.trim();
    }

    pub fn all(&self) -> Vec<ClusterEvent> {
        self.list.clone().into()
    }

    fn trim(&mut self) {
        self.list.drain(..self.list.len().saturating_sub(EVENTS_MAX));
    }
}
