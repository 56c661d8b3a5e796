//! The views of the console: what each one shows, as a page and as JSON.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use admin::{
    activity::{BackupList, ClientSet, Cluster, Event, History, Keys, Observation, SlowCommand, UserSample},
    moves::MoveRow,
    names,
    rows::groups::GroupRow,
};
use askama::Template;
use commands::Id;
use doctor::{Finding, Report, Severity};
use serde_json::json;
use topology::{Backups, SLOT_COUNT};

use crate::{
    access::{Refusal, Viewer},
    browser::Browsed,
    chart::{BREAKDOWNS, Chart, Period, TOPICS},
    format::Figure,
    trail::Searched,
};

/// The numbers of charts and of events in the overview, and of the rows in a long list.
const OVERVIEW_CHARTS: usize = 2;
const OVERVIEW_EVENTS: usize = 6;
const ROWS_MAX: usize = 50;
const SLOWEST: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum View {
    Overview,
    Cluster,
    Charts,
    Keys,
    Browse,
    Clients,
    Slow,
    Backups,
    Audit,
}

impl View {
    pub const ALL: [Self; 9] = [
        Self::Overview,
        Self::Cluster,
        Self::Charts,
        Self::Keys,
        Self::Browse,
        Self::Clients,
        Self::Slow,
        Self::Backups,
        Self::Audit,
    ];

    fn title(self) -> String {
        format!("{self:?}")
    }

    pub fn name(self) -> String {
        self.title().to_lowercase()
    }

    pub fn path(self) -> String {
        if self == Self::Overview { "/".to_owned() } else { format!("/{}", self.name()) }
    }

    /// Returns the command that a user must be allowed in order to see the view.
    pub fn command(self) -> Id {
        match self {
            Self::Overview | Self::Cluster | Self::Charts => Id::Info,
            Self::Keys | Self::Browse => Id::Scan,
            Self::Clients => Id::ClientList,
            Self::Slow => Id::SlowlogGet,
            Self::Backups => Id::Lastsave,
            Self::Audit => Id::AclLog,
        }
    }

    /// Returns true if a user may see the view. The records of the audit trail may name any key.
    pub fn is_open_to(self, viewer: &Viewer) -> bool {
        viewer.may_run(self.command()) && (self != Self::Audit || viewer.may_read(None, None))
    }
}

/// The parts that every page has.
struct Frame {
    view: View,
    /// The views to which the page links.
    links: Vec<View>,
    /// The style and the words of the cluster's state.
    state: Option<(&'static str, &'static str)>,
    /// The name of the cluster, and its part among the regions.
    cluster: Option<(String, String)>,
    user: Option<String>,
    now_ms: u64,
}

#[derive(Template)]
#[template(path = "message.html")]
struct Message<'a> {
    frame: Frame,
    text: &'a str,
}

/// Returns a page that has only a sentence, and nothing about the cluster.
pub fn message(view: View, text: &str) -> askama::Result<String> {
    Message {
        frame: Frame { view, links: Vec::new(), state: None, cluster: None, user: None, now_ms: 0 },
        text,
    }
    .render()
}

/// Splits a text at its backticks: every other piece is code.
fn pieces(text: &str) -> impl Iterator<Item = (&str, bool)> {
    text.split('`').zip([false, true].into_iter().cycle())
}

fn unchecked(findings: &[&Finding]) -> usize {
    findings.iter().filter(|finding| finding.severity == Severity::Unknown).count()
}

#[derive(Template)]
#[template(path = "overview.html")]
struct OverviewPage<'a> {
    frame: Frame,
    cluster: &'a Cluster,
    /// The time of the examination, the findings that need attention, and the other checks.
    findings: Option<(u64, Vec<&'a Finding>, Vec<&'a Finding>)>,
    charts: Vec<Chart>,
    events: &'a [Event],
}

#[derive(Template)]
#[template(path = "cluster.html")]
struct ClusterPage<'a> {
    frame: Frame,
    cluster: &'a Cluster,
    /// The moves that go on, and then the last ones that have ended.
    moves: Vec<&'a MoveRow>,
}

impl ClusterPage<'_> {
    /// Returns the start and the width of a range on the map of slots, and true if a label fits.
    fn band(&self, first: impl Figure, last: impl Figure) -> (String, String, bool) {
        let slots = last.number().zip(first.number()).map(|(last, first)| last + 1.0 - first);
        (first.share_of(SLOT_COUNT), slots.share_of(SLOT_COUNT), slots > Some(f64::from(SLOT_COUNT) / 14.0))
    }

    fn ranges(&self, group: &GroupRow) -> String {
        names::slots(&topology::SlotSet::from_ranges(group.ranges.iter().copied()))
    }
}

#[derive(Template)]
#[template(path = "charts.html")]
struct ChartsPage<'a> {
    frame: Frame,
    /// The span of each history in seconds, and true for the one that is shown.
    spans: Vec<(u32, bool)>,
    charts: Vec<Chart>,
    events: &'a [Event],
}

#[derive(Template)]
#[template(path = "keys.html")]
struct KeysPage {
    frame: Frame,
    keys: Keys,
}

#[derive(Template)]
#[template(path = "browse.html")]
struct BrowsePage<'a> {
    frame: Frame,
    page: &'a Browsed,
}

#[derive(Template)]
#[template(path = "clients.html")]
struct ClientsPage<'a> {
    frame: Frame,
    users: &'a [UserSample],
    proxies: BTreeMap<String, Vec<&'a ClientSet>>,
}

#[derive(Template)]
#[template(path = "slow.html")]
struct SlowPage<'a> {
    frame: Frame,
    /// The name of each command, the number of its reports, and its longest duration in microseconds.
    by_name: Vec<(String, usize, u64)>,
    lists: Vec<(&'static str, &'a [SlowCommand])>,
}

#[derive(Template)]
#[template(path = "backups.html")]
struct BackupsPage<'a> {
    frame: Frame,
    backups: &'a Backups,
    list: &'a Option<Result<BackupList, String>>,
}

#[derive(Template)]
#[template(path = "audit.html")]
struct AuditPage<'a> {
    frame: Frame,
    page: &'a Searched,
}

/// Everything from which one view is made.
pub struct Facts {
    pub observation: Arc<Observation>,
    pub viewer: Viewer,
    /// The doctor's report and its age.
    pub findings: Option<(Duration, Arc<Report>)>,
    pub backups: Option<Result<BackupList, String>>,
    pub browsed: Browsed,
    pub searched: Searched,
    /// The span of the history that is asked for, in seconds.
    pub span_s: Option<u32>,
}

impl Facts {
    pub fn page(&self, view: View) -> askama::Result<String> {
        let cluster = &self.observation.cluster();
        let events = &self.observation.events();
        let frame = self.frame(view, cluster);
        let charts = |count: usize| {
            let period = Period { history: &self.history(), now: cluster.now, events };
            let parts = BREAKDOWNS.iter().map(|topic| period.draw_parts(topic));
            TOPICS.iter().map(|topic| period.draw(topic)).chain(parts).take(count).collect()
        };
        match view {
            _ if !view.is_open_to(&self.viewer) => {
                Message { frame, text: &Refusal::Forbidden(view.command()).to_string() }.render()
            }
            View::Overview => {
                let findings = self.findings.as_ref().map(|(age, report)| {
                    let (others, notable) = report
                        .findings
                        .iter()
                        .partition(|it| matches!(it.severity, Severity::Ok | Severity::Unknown));
                    (frame.now_ms.saturating_sub(age.as_millis() as u64), notable, others)
                });
                OverviewPage {
                    frame,
                    cluster,
                    findings,
                    charts: charts(OVERVIEW_CHARTS),
                    events: first(events, OVERVIEW_EVENTS),
                }
                .render()
            }
            View::Cluster => {
                let (ended, listed): (Vec<_>, Vec<_>) =
                    cluster.moves.iter().partition(|row| row.phase.has_ended());
                let moves = listed.into_iter().chain(ended.into_iter().rev().take(OVERVIEW_EVENTS)).collect();
                ClusterPage { frame, cluster, moves }.render()
            }
            View::Charts => {
                let shown_s = self.history().span_s;
                let spans =
                    self.observation.histories().iter().map(|it| (it.span_s, it.span_s == shown_s)).collect();
                let shown =
                    events.partition_point(|event| event.time_ms + u64::from(shown_s) * 1000 >= frame.now_ms);
                ChartsPage {
                    frame,
                    spans,
                    charts: charts(usize::MAX),
                    events: first(events, shown.min(ROWS_MAX)),
                }
                .render()
            }
            View::Browse => BrowsePage { frame, page: &self.browsed }.render(),
            View::Audit => AuditPage { frame, page: &self.searched }.render(),
            View::Clients => {
                ClientsPage { frame, users: self.observation.users(), proxies: self.observation.clients() }
                    .render()
            }
            View::Keys => KeysPage { frame, keys: self.keys() }.render(),
            View::Slow => {
                let newest = self.slow();
                let mut slowest = newest.clone();
                slowest.sort_by_key(|command| std::cmp::Reverse(command.duration_us));
                let mut lists = vec![("Slowest of the last 12 hours", first(&slowest, SLOWEST))];
                lists.extend((newest.len() > SLOWEST).then(|| ("Newest", first(&newest, ROWS_MAX))));
                SlowPage { frame, by_name: by_name(&slowest), lists }.render()
            }
            View::Backups => BackupsPage {
                frame,
                backups: &self.observation.overview.snapshot.state.backups,
                list: &self.backups,
            }
            .render(),
        }
    }

    pub fn json(&self, view: View) -> serde_json::Result<String> {
        let observation = &self.observation;
        let backups = &self.observation.overview.snapshot.state.backups;
        serde_json::to_string_pretty(&match view {
            View::Overview => {
                let Cluster { summary, meta_has_leader, now, .. } = observation.cluster();
                let doctor = self.findings.as_ref().map(|(_, report)| &**report);
                json!({ "summary": summary, "meta_has_leader": meta_has_leader, "now": now, "doctor": doctor })
            }
            View::Cluster => json!(observation.cluster()),
            View::Charts => json!({ "histories": observation.histories(), "events": observation.events() }),
            View::Browse => json!(self.browsed),
            View::Audit => json!(self.searched.found),
            View::Clients => json!({ "users": observation.users(), "clients": observation.clients() }),
            View::Keys => json!(self.keys()),
            View::Slow => json!({ "slow": self.slow() }),
            View::Backups => {
                let (list, error) =
                    self.backups.as_ref().map(|list| (list.as_ref().ok(), list.as_ref().err())).unzip();
                json!({ "archive": backups.archive, "policy": backups.policy, "list": list, "error": error })
            }
        })
    }

    fn frame(&self, view: View, cluster: &Cluster) -> Frame {
        let summary = &cluster.summary;
        let has_errors = self.findings.as_ref().is_some_and(|(_, report)| report.errors > 0);
        let may_see_state = self.viewer.may_run(View::Overview.command());
        let state = match (summary.is_ok(), summary.is_whole()) {
            (false, _) => ("error", "Keys unavailable"),
            (true, false) => ("warning", "Degraded"),
            _ if has_errors || summary.has_region_problem() => ("error", "Needs attention"),
            _ if self.findings.is_none() => ("unknown", "Checking"),
            (true, true) => ("ok", "All up"),
        };
        Frame {
            view,
            links: View::ALL.into_iter().filter(|view| view.is_open_to(&self.viewer)).collect(),
            state: may_see_state.then_some(state),
            cluster: may_see_state.then(|| (name_of(cluster), summary.role())),
            user: self.viewer.name.as_deref().map(names::printable),
            now_ms: cluster.now.time_ms,
        }
    }

    /// Returns the history that is asked for, or else the shortest.
    fn history(&self) -> History {
        let all = self.observation.histories();
        let found = all.iter().find(|history| Some(history.span_s) == self.span_s).or(all.first());
        found.cloned().unwrap_or(History { span_s: 60, step_s: 1, ..History::default() })
    }

    fn keys(&self) -> Keys {
        self.observation.keys(&|db, key| self.viewer.may_read(db, key))
    }

    fn slow(&self) -> Vec<SlowCommand> {
        self.observation.slow(&|db, key| self.viewer.may_read(db, key))
    }
}

/// Returns the name by which an operator tells a cluster from others: its first machine, and the beginning of its id.
fn name_of(cluster: &Cluster) -> String {
    let host = cluster.machines.first().map_or("", |machine| &machine.host);
    format!("{host} ({})", String::from_iter(cluster.summary.cluster_id.chars().take(8)))
}

/// Counts commands, which are sorted with the slowest first, by their names.
fn by_name(slowest: &[SlowCommand]) -> Vec<(String, usize, u64)> {
    let mut rows: Vec<(String, usize, u64)> = Vec::new();
    for command in slowest {
        let name = command.words.first().map(|name| name.to_uppercase()).unwrap_or_default();
        match rows.iter_mut().find(|row| row.0 == name) {
            Some(row) => row.1 += 1,
            None => rows.push((name, 1, command.duration_us)),
        }
    }
    rows
}

fn first<T>(items: &[T], count: usize) -> &[T] {
    &items[..items.len().min(count)]
}
