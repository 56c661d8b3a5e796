//! The activity of the cluster as this meta node has heard of it, for the console, `miraft top` and the metrics (ADR 61).
//!
//! It is kept in memory, and is not replicated: every process reports to every meta node. All of it is bounded, by
//! constants or by the numbers of processes and groups in the cluster state.

mod breakdown;
mod events;
mod history;
mod keys;
mod slow;
mod users;

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use admin::names;
use proto::v1::{
    ActivityReport, ClientSet, ClusterActivity, Figures, GetActivityRequest, GetHealthResponse, HotKey,
    IndexActivity, KeySurvey, LeaderHint, NodeSample, ProxyHealth, Sample, StoreHealth, activity_report,
    cluster_event::Kind, node_sample,
};
use tokio::time::Instant;
use topology::{ClusterState, GroupId, ProxyId, StoreId};

use self::{
    events::Events,
    history::{Histories, Sizes, sample_of},
    slow::SlowCommands,
};

/// The time without a report after which a process counts as down.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// The numbers of reports from which the present figures, the most used keys and the doctor's figures are computed.
const PRESENT_REPORTS: usize = 2;
const RECENT_REPORTS: usize = 4;
const JUDGED_REPORTS: usize = 10;
/// The time for which the keys count as watched after somebody has looked at them.
const WATCHED_FOR: Duration = Duration::from_secs(60);

/// A process that reports.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Node {
    Store(StoreId),
    Proxy(ProxyId),
}

impl Node {
    /// Returns the node's name, or `None` if it is no part of the cluster.
    fn name(&self, state: &ClusterState) -> Option<String> {
        match self {
            Self::Store(id) => state
                .stores
                .get(id)
                .filter(|node| !node.gone)
                .map(|node| format!("storage node {}", node.name)),
            Self::Proxy(id) => state.proxies.get(id).map(|proxy| format!("proxy {}", names::address(proxy))),
        }
    }
}

/// The last reports of one process.
struct Reports {
    heard: Instant,
    is_up: bool,
    store: Option<StoreHealth>,
    clients: Vec<ClientSet>,
    indexes: Vec<IndexActivity>,
    /// The figures and the most used keys, the newest first.
    recent: VecDeque<(Figures, Vec<HotKey>)>,
    /// The figures before those of `recent`.
    earlier: VecDeque<Figures>,
}

impl Reports {
    fn present(&self) -> Figures {
        let figures = self.recent.iter().take(PRESENT_REPORTS).map(|(figures, _)| figures.clone());
        figures.reduce(|newer, older| newer.plus(&older)).unwrap_or_default()
    }

    fn judged(&self) -> Figures {
        let all = || self.recent.iter().map(|(figures, _)| figures).chain(&self.earlier);
        let mut loads = Vec::from_iter(all().map(|figures| figures.thread_percent));
        loads.sort_unstable();
        let sum = all().cloned().reduce(|newer, older| newer.plus(&older)).unwrap_or_default();
        Figures { thread_percent: loads.get(loads.len().saturating_sub(1) / 2).copied().unwrap_or(0), ..sum }
    }
}

/// The last report of a group's leader.
#[derive(Clone, Copy)]
struct Led {
    hint: LeaderHint,
    keys: u64,
    data_bytes: u64,
}

#[derive(Default)]
pub(crate) struct Activity {
    nodes: BTreeMap<Node, Reports>,
    groups: BTreeMap<GroupId, Led>,
    surveys: BTreeMap<GroupId, KeySurvey>,
    histories: Histories,
    pub events: Events,
    slow: SlowCommands,
    watched_at: Option<Instant>,
}

impl Activity {
    /// Takes in a report, unless the cluster state does not know its sender.
    pub fn record(&mut self, report: ActivityReport, state: &ClusterState, now_ms: u64) -> Option<()> {
        let (node, store) = match report.node? {
            activity_report::Node::Store(store) => (Node::Store(StoreId(store.store_id)), Some(store)),
            activity_report::Node::ProxyId(id) => (Node::Proxy(ProxyId::parse(&id)?), None),
        };
        let name = node.name(state)?;
        let figures = report.figures?;
        store.iter().for_each(|store| self.note_leaders(store, state, now_ms));
        for survey in report.surveys.into_iter().filter(|it| state.groups.contains_key(&GroupId(it.group))) {
            if self.surveys.get(&GroupId(survey.group)).is_none_or(|known| survey.replaces(known)) {
                self.surveys.insert(GroupId(survey.group), survey);
            }
        }
        if let Node::Proxy(id) = &node {
            self.slow.add(
                report.slow.into_iter().map(|it| proto::v1::SlowCommand { proxy_id: id.to_string(), ..it }),
                now_ms,
            );
        }
        self.histories.record(&node, &figures);
        let earlier = self.nodes.remove(&node);
        if earlier.as_ref().is_some_and(|reports| !reports.is_up) {
            self.events.add(now_ms, Kind::Process, format!("{name} is back"));
        }
        let (mut recent, mut earlier) =
            earlier.filter(|reports| reports.is_up).map(|it| (it.recent, it.earlier)).unwrap_or_default();
        recent.push_front((figures, report.hot_keys));
        recent.drain(RECENT_REPORTS.min(recent.len())..).for_each(|(figures, _)| earlier.push_front(figures));
        earlier.truncate(JUDGED_REPORTS - RECENT_REPORTS);
        self.nodes.insert(
            node,
            Reports {
                heard: Instant::now(),
                is_up: true,
                store,
                recent,
                earlier,
                clients: report.clients,
                indexes: report.indexes,
            },
        );
        Some(())
    }

    fn note_leaders(&mut self, store: &StoreHealth, state: &ClusterState, now_ms: u64) {
        let mut elected = Vec::new();
        for report in store.replicas.iter().filter(|report| report.is_leader) {
            let group = GroupId(report.group);
            let known_term = self.groups.get(&group).map(|known| known.hint.term);
            if state.groups.contains_key(&group) && known_term <= Some(report.term) {
                elected.extend(known_term.filter(|&term| term < report.term).map(|_| group));
                let hint = LeaderHint { group: report.group, store_id: store.store_id, term: report.term };
                let data_bytes = report.slots.as_ref().map_or(0, |slots| slots.bytes);
                self.groups.insert(group, Led { hint, keys: report.keys, data_bytes });
            }
        }
        if !elected.is_empty() {
            let name = names::store(state, StoreId(store.store_id));
            self.events.add(now_ms, Kind::Election, format!("{name} now leads {}", names::groups(&elected)));
        }
    }

    /// Notes what has changed without a report, and ends the samples that are due. `leader` is the address of meta's.
    pub fn tick(&mut self, state: &ClusterState, leader: Option<String>, now_ms: u64) {
        self.groups.retain(|group, _| state.groups.contains_key(group));
        self.surveys.retain(|group, _| state.groups.contains_key(group));
        self.nodes.retain(|node, reports| {
            let Some(name) = node.name(state) else { return false };
            let silence = reports.heard.elapsed();
            if silence > SILENCE_MAX && std::mem::take(&mut reports.is_up) {
                self.events.add(
                    now_ms.saturating_sub(silence.as_millis() as u64),
                    Kind::Process,
                    format!("{name} has gone silent"),
                );
            }
            true
        });
        self.events.follow(state, leader, now_ms);
        self.histories.close_due(state, self.sizes(), now_ms);
    }

    /// Adds what another meta node remembers from before this one began to listen.
    pub fn inherit(&mut self, other: ClusterActivity, now_ms: u64) {
        self.histories.inherit(other.histories);
        self.events.inherit(other.events);
        self.slow.add(other.slow, now_ms);
    }

    pub fn watch(&mut self) {
        self.watched_at = Some(Instant::now());
    }

    pub fn is_watched(&self) -> bool {
        self.watched_at.is_some_and(|at| at.elapsed() < WATCHED_FOR)
    }

    fn sizes(&self) -> Sizes {
        let stores = self.nodes.values().flat_map(|reports| &reports.store);
        Sizes {
            keys: self.groups.values().map(|led| led.keys).sum(),
            data_bytes: self.groups.values().map(|led| led.data_bytes).sum(),
            disk_used_bytes: stores.map(|store| store.disk_used_bytes).sum(),
        }
    }

    fn up(&self) -> impl Iterator<Item = (&Node, &Reports)> {
        self.nodes.iter().filter(|(_, reports)| reports.is_up)
    }

    /// Returns the figures of the last seconds.
    pub fn present(&self, now_ms: u64) -> Sample {
        sample_of(self.up().map(|(_, reports)| reports.present()), self.sizes(), now_ms)
    }

    /// Returns everything but the state, the health, the members and the moves.
    pub fn summary(&self, state: &ClusterState, request: GetActivityRequest, now_ms: u64) -> ClusterActivity {
        let of_node = |(node, reports): (&Node, &Reports)| NodeSample {
            node: Some(match node {
                Node::Store(id) => node_sample::Node::StoreId(id.0),
                Node::Proxy(id) => node_sample::Node::ProxyId(id.to_string()),
            }),
            sample: Some(sample_of([reports.present()], Sizes::default(), now_ms)),
            figures: request.with_figures.then(|| reports.judged()),
        };
        let of_groups =
            state.groups.iter().filter(|(_, group)| !group.slots.is_empty()).map(|(id, group)| {
                self.surveys.get(id).filter(|survey| survey.slots as usize == group.slots.len())
            });
        let hottest = |of_stores: bool| {
            keys::hottest(
                self.up().filter(|(_, it)| it.store.is_some() == of_stores).map(|(_, it)| &it.recent),
            )
        };
        ClusterActivity {
            now: Some(self.present(now_ms)),
            nodes: self.up().map(of_node).collect(),
            histories: if request.with_history { self.histories.all() } else { Vec::new() },
            events: self.events.all(),
            hot_keys: hottest(false),
            borrowed_keys: hottest(true),
            slow: self.slow.all(),
            clients: self.up().flat_map(|(_, reports)| reports.clients.clone()).collect(),
            indexes: self.up().flat_map(|(_, reports)| reports.indexes.clone()).collect(),
            users: users::busiest(self.up().map(|(_, reports)| reports.present())),
            survey: Some(keys::joined(of_groups)),
            ..ClusterActivity::default()
        }
    }

    /// Returns the health and the leaders according to the reports, for a node that gets no heartbeats.
    pub fn health(&self, state: &ClusterState, now_ms: u64) -> (GetHealthResponse, Vec<LeaderHint>) {
        let heard = |node| self.nodes.get(&node).map(|it| (it, Some(it.heard.elapsed().as_millis() as u64)));
        let store = |id: StoreId| match heard(Node::Store(id)) {
            Some((Reports { store: Some(store), is_up, .. }, heard_ms_ago)) => {
                StoreHealth { connected: *is_up, heard_ms_ago, ..store.clone() }
            }
            _ => StoreHealth { store_id: id.0, ..StoreHealth::default() },
        };
        let proxy = |id: &ProxyId| {
            let (connected, heard_ms_ago) =
                heard(Node::Proxy(id.clone())).map(|(it, ago)| (it.is_up, ago)).unwrap_or_default();
            ProxyHealth { proxy_id: id.to_string(), connected, heard_ms_ago, ..ProxyHealth::default() }
        };
        let stores: Vec<StoreHealth> = state.present_stores().map(store).collect();
        let still_leads = |hint: &LeaderHint| {
            let own = stores.iter().filter(|store| store.connected && store.store_id == hint.store_id);
            own.flat_map(|store| &store.replicas).any(|report| report.group == hint.group && report.is_leader)
        };
        let leaders = self.groups.values().map(|led| led.hint).filter(still_leads).collect();
        let proxies = state.proxies.keys().map(proxy).collect();
        (GetHealthResponse { stores, proxies, clock_ms: now_ms, ..GetHealthResponse::default() }, leaders)
    }
}
