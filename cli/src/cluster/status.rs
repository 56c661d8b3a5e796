//! `miraft cluster status`: prints a short summary of the cluster's state.

use std::collections::BTreeMap;

use console::Style;
use serde::Serialize;
use topology::{ClusterState, Group, Replica, SlotSet};

use super::{Outcome, Overview, Target, doctor::processes, names, nodes::MetaNode, roles};
use crate::{
    admin::{Health, Snapshot},
    styles,
};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub target: Target,
}

pub(super) async fn run(target: &Target) -> anyhow::Result<Outcome> {
    let seen = Overview::ask(target).await?;
    let report = Report::of(&seen);
    super::print(target, &report, || report.text())?;
    Ok(report.summary.outcome())
}

/// The build of one process. It is null if the process is down, or if it or meta's leader is older than 0.2.0.
#[derive(Debug, Serialize)]
struct Process {
    role: &'static str,
    name: String,
    version: Option<String>,
    commit: Option<String>,
}

/// The cluster's status, as `--json` prints it. `state` is meta's complete `topology::ClusterState`.
#[derive(Debug, Serialize)]
pub(crate) struct Report<'a> {
    pub summary: Summary,
    pub meta: Vec<MetaNode>,
    /// The store id of each group's leader, by group id.
    leaders: BTreeMap<String, String>,
    processes: Vec<Process>,
    state: &'a ClusterState,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Summary {
    pub cluster_id: String,
    pub version: u64,
    /// `ok` if every key can currently be read and written, or else `fail`.
    pub cluster_state: &'static str,
    pub slots: Slots,
    pub meta: Meta,
    pub storage: Storage,
    pub groups: Groups,
    pub proxies: Proxies,
    /// The number of groups that each storage node leads, by node name.
    pub leads: BTreeMap<String, usize>,
    /// An obsolete list that is always empty, kept so that the JSON does not change.
    pub moving: [(); 0],
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Slots {
    /// The number of slots that have a proxy as their master.
    pub assigned: usize,
    pub unassigned: usize,
    /// The number of slots whose master is live and whose group has a leader with a majority.
    pub served: usize,
    /// An obsolete slot count that is always 0, kept so that the JSON does not change.
    #[serde(rename = "parked")]
    pub detached: usize,
    /// An obsolete slot count that is always 0, kept so that the JSON does not change.
    pub moving: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Meta {
    pub leader: Option<u64>,
    pub term: u64,
    pub voters: usize,
    pub learners: usize,
    /// The number of meta's voters that replied to a direct query.
    pub reachable: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Storage {
    pub present: usize,
    /// The number of storage nodes that were removed or whose data was given up.
    pub gone: usize,
    /// The number of storage nodes that started with a different data directory and wait to replace the old
    /// one.
    pub waiting: usize,
    /// The number of storage nodes that are up; `None` if meta reports no health.
    pub connected: Option<usize>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Groups {
    pub total: usize,
    /// The number of groups that have a leader and a working majority.
    pub led: usize,
    /// The number of groups that have all their replicas on storage nodes that are up.
    pub complete: usize,
    /// The number of groups that refuse clients because a restore has not finished.
    pub loading: usize,
    pub replication: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Proxies {
    pub total: usize,
    pub live: usize,
    /// The number of live proxies that own slots.
    pub masters: usize,
    pub replicas: usize,
    /// The number of realms: separate sets of live proxies that know each other. A healthy cluster has one.
    pub realms: usize,
}

impl Summary {
    pub fn of(seen: &Overview) -> Self {
        let state = &seen.snapshot.state;
        let slots = slots(seen);
        let proxies = proxies(state);
        let groups = groups(seen);
        let whole = slots.served == SlotSet::all().len() && proxies.realms == 1 && groups.loading == 0;
        Self {
            cluster_id: state.cluster_id.clone(),
            version: state.version.0,
            cluster_state: if whole { "ok" } else { "fail" },
            slots,
            meta: meta(seen),
            storage: storage(seen),
            groups,
            proxies,
            leads: leads(&seen.snapshot),
            moving: [],
        }
    }
}

fn slots(seen: &Overview) -> Slots {
    let state = &seen.snapshot.state;
    let led = state.groups.iter().filter(|(id, _)| seen.is_served(**id));
    let led = SlotSet::union_of(led.map(|(_, group)| &group.slots));
    let assigned = roles::assigned(state);
    Slots {
        assigned: assigned.len(),
        unassigned: SlotSet::all().len() - assigned.len(),
        served: roles::reachable(state).intersection(&led).len(),
        detached: 0,
        moving: 0,
    }
}

fn meta(seen: &Overview) -> Meta {
    let members = &seen.members;
    let voters = members.voters().count();
    Meta {
        leader: members.leader,
        term: members.term,
        voters,
        learners: members.members.len() - voters,
        reachable: members.voters().filter(|voter| seen.reached(&voter.address)).count(),
    }
}

fn storage(seen: &Overview) -> Storage {
    let state = &seen.snapshot.state;
    let present = state.present_stores().count();
    let connected = |health: &Health| state.present_stores().filter(|id| health.is_up(*id)).count();
    Storage {
        present,
        gone: state.stores.values().filter(|node| node.gone).count(),
        waiting: state.stores.values().filter(|node| node.waits_for.is_some()).count(),
        connected: seen.health.as_ref().map(connected),
    }
}

fn groups(seen: &Overview) -> Groups {
    let state = &seen.snapshot.state;
    let is_there = |replica: &&Replica| {
        let is_gone = state.stores.get(&replica.store).is_none_or(|node| node.gone);
        !is_gone && seen.is_up(replica.store) != Some(false)
    };
    let complete =
        |group: &&Group| group.replicas.iter().filter(is_there).count() >= state.replication as usize;
    Groups {
        total: state.groups.len(),
        led: state.groups.keys().filter(|id| seen.is_served(**id)).count(),
        complete: state.groups.values().filter(complete).count(),
        loading: seen.health.as_ref().map_or(0, |health| health.loading().len()),
        replication: state.replication,
    }
}

fn proxies(state: &ClusterState) -> Proxies {
    let roles = roles::all(state);
    let live = || state.live_proxies();
    let mut realms: Vec<u64> = live().map(|(_, proxy)| proxy.realm).collect();
    realms.sort_unstable();
    realms.dedup();
    Proxies {
        total: state.proxies.len(),
        live: live().count(),
        masters: live().filter(|(id, _)| !roles[*id].slots.is_empty()).count(),
        replicas: live().filter(|(id, _)| roles[*id].master.is_some()).count(),
        realms: realms.len(),
    }
}

fn leads(snapshot: &Snapshot) -> BTreeMap<String, usize> {
    let mut leads = BTreeMap::new();
    for &store in snapshot.leaders.values() {
        *leads.entry(names::store(&snapshot.state, store)).or_default() += 1;
    }
    leads
}

impl<'a> Report<'a> {
    pub fn of(seen: &'a Overview) -> Self {
        let leaders = seen.snapshot.leaders.iter();
        let processes = processes::all(&seen.metas, Some(&seen.snapshot.state), seen.health.as_ref());
        let processes = processes.into_iter().map(|process| Process {
            role: process.role,
            name: process.name,
            version: process.info.map(|info| info.version.clone()),
            commit: process.info.map(|info| info.commit.clone()),
        });
        Self {
            processes: processes.collect(),
            summary: Summary::of(seen),
            meta: MetaNode::all(seen),
            leaders: leaders.map(|(group, store)| (group.to_string(), store.to_string())).collect(),
            state: &seen.snapshot.state,
        }
    }

    fn text(&self) -> String {
        let builds = self.builds().into_iter().map(|line| line.render());
        self.summary.text() + &builds.collect::<String>()
    }

    /// Returns a line for each build that runs, with its processes by role.
    fn builds(&self) -> Vec<Line> {
        let mut builds: BTreeMap<String, Vec<&Process>> = BTreeMap::new();
        for process in &self.processes {
            let build = match (&process.version, &process.commit) {
                (Some(version), Some(commit)) => format!("{version} (commit {commit})"),
                _ => "not reported (down, or before 0.2.0)".to_owned(),
            };
            builds.entry(build).or_default().push(process);
        }
        let style = if builds.len() > 1 { styles::WARNING } else { styles::PLAIN };
        let of_role = |same: &[&Process]| {
            let names: Vec<&str> = same.iter().map(|process| process.name.as_str()).collect();
            format!("{} {}", same[0].role, names.join(", "))
        };
        let line = |(build, processes): (String, Vec<&Process>)| {
            let roles: Vec<String> = processes.chunk_by(|a, b| a.role == b.role).map(of_role).collect();
            Line { name: "version", style, text: format!("{build}: {}", roles.join("; ")) }
        };
        builds.into_iter().map(line).collect()
    }
}

/// One line of the status summary: a label and its text.
struct Line {
    name: &'static str,
    style: Style,
    text: String,
}

impl Line {
    fn render(&self) -> String {
        let name = styles::HEADING.apply_to(format!("{:<8}", self.name));
        format!("{name}  {}\n", self.style.apply_to(&self.text))
    }
}

impl Summary {
    pub fn outcome(&self) -> Outcome {
        if self.cluster_state == "ok" { Outcome::Fine } else { Outcome::Findings }
    }

    /// Renders the summary as text, which both `status` and `setup` print.
    pub fn text(&self) -> String {
        self.lines().iter().map(|line| line.render()).collect()
    }

    fn lines(&self) -> Vec<Line> {
        let result = |good: bool| if good { styles::PLAIN } else { styles::WARNING };
        let (slots, meta, storage) = (&self.slots, &self.meta, &self.storage);
        let (groups, proxies) = (&self.groups, &self.proxies);
        let line = |name, good, text| Line { name, style: result(good), text };
        vec![
            line("cluster", true, format!("{}, version {}", self.cluster_id, self.version)),
            Line { name: "state", style: self.style(), text: self.state_text() },
            line("slots", slots.served == SlotSet::all().len(), slots.text()),
            line("meta", meta.leader.is_some() && meta.reachable == meta.voters, meta.text()),
            line("storage", storage.connected.is_none_or(|n| n == storage.present), storage.text()),
            line("groups", groups.led == groups.total, groups.text()),
            line("leaders", true, self.leaders_text()),
            line("proxies", proxies.live == proxies.total, proxies.text()),
        ]
    }

    fn style(&self) -> Style {
        if self.cluster_state == "ok" { styles::GOOD } else { styles::BAD }
    }

    /// Returns the text of the `state` line: `ok`, or `fail` with the reasons.
    fn state_text(&self) -> String {
        let unserved = self.slots.assigned.saturating_sub(self.slots.served);
        let reasons = [
            (
                self.slots.unassigned > 0,
                format!("{} unassigned", names::count(self.slots.unassigned, "slot")),
            ),
            (unserved > 0, format!("the keys of {} cannot be reached", names::count(unserved, "slot"))),
            (self.groups.loading > 0, "a restore has not finished".to_owned()),
            (self.proxies.realms == 0, "no proxy is live".to_owned()),
            (self.proxies.realms > 1, "proxies do not know each other".to_owned()),
        ];
        let reasons: Vec<String> = reasons.into_iter().filter_map(|(so, text)| so.then_some(text)).collect();
        match reasons.is_empty() {
            true => self.cluster_state.to_owned(),
            false => {
                format!("{}: {} (run `miraft doctor` for details)", self.cluster_state, reasons.join(", "))
            }
        }
    }

    fn leaders_text(&self) -> String {
        let each = self
            .leads
            .iter()
            .map(|(name, &groups)| format!("{name} leads {}", names::count(groups, "group")));
        let text = each.collect::<Vec<_>>().join(", ");
        if text.is_empty() { "none".to_owned() } else { text }
    }
}

impl Slots {
    fn text(&self) -> String {
        format!("{} of {} assigned, {} served", self.assigned, SlotSet::all().len(), self.served)
    }
}

impl Meta {
    fn text(&self) -> String {
        let leader = self.leader.map_or_else(|| "no leader".to_owned(), |id| format!("leader {id}"));
        let learners = if self.learners > 0 {
            format!(", {}", names::count(self.learners, "learner"))
        } else {
            String::new()
        };
        format!(
            "{leader} in term {}, {} of {} voters reachable{learners}",
            self.term, self.reachable, self.voters
        )
    }
}

impl Storage {
    fn text(&self) -> String {
        let mut text = names::count(self.present, "node");
        if let Some(connected) = self.connected {
            text += &format!(", {connected} connected");
        }
        if self.waiting > 0 {
            text += &format!(", {} waiting (see `miraft cluster nodes`)", self.waiting);
        }
        text
    }
}

impl Groups {
    fn text(&self) -> String {
        format!(
            "{} of {} with a leader, {} with {} or more",
            self.led,
            self.total,
            self.complete,
            names::count(self.replication as usize, "replica")
        )
    }
}

impl Proxies {
    fn text(&self) -> String {
        let mut text = format!(
            "{} of {} live, {}, {}",
            self.live,
            self.total,
            names::count(self.masters, "master"),
            names::count(self.replicas, "replica")
        );
        if self.realms > 1 {
            text += &format!(", in {} sets that do not know each other", self.realms);
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use topology::GroupId;

    use super::*;
    use crate::cluster::sample;

    fn state(seen: &Overview) -> (&'static str, usize, String) {
        let summary = Summary::of(seen);
        (summary.cluster_state, summary.slots.served, summary.state_text())
    }

    #[test]
    fn a_cluster_is_ok_while_every_key_can_be_reached() {
        let mut seen = sample::seen();
        assert_eq!(state(&seen), ("ok", 16384, "ok".to_owned()));
        sample::silence(seen.health.as_mut(), 3);
        seen.snapshot.leaders.remove(&GroupId(3));
        let (message, served, why) = state(&seen);
        assert_eq!((message, served), ("fail", 10922));
        assert!(why.starts_with("fail: the keys of 5462 slots cannot be reached"), "{why}");
        assert_eq!(Summary::of(&seen).outcome(), Outcome::Findings);
    }

    #[test]
    fn a_leader_without_a_majority_serves_nothing() {
        let mut seen = sample::seen();
        sample::silence(seen.health.as_mut(), 2);
        let summary = Summary::of(&seen);
        assert_eq!((summary.groups.led, summary.groups.complete), (2, 0), "its own group has no leader");
        sample::silence(seen.health.as_mut(), 3);
        assert_eq!(state(&seen).1, 0, "storage-1 still says that it leads");
    }

    #[test]
    fn each_process_is_listed_under_its_build() {
        let mut seen = sample::seen();
        sample::silence(seen.health.as_mut(), 3);
        let lines: Vec<String> = Report::of(&seen).builds().into_iter().map(|line| line.text).collect();
        assert!(
            lines[0].starts_with("0.2.0 (commit abc1234): meta 10.0.0.1:7300, 10.0.0.2:7300,"),
            "{lines:?}"
        );
        assert!(lines[0].contains("; storage storage-1, storage-2; proxy 10.0.0.1:7000,"), "{lines:?}");
        assert_eq!(lines[1], "not reported (down, or before 0.2.0): storage storage-3");
    }

    #[test]
    fn without_a_proxy_no_key_can_be_reached() {
        let mut seen = sample::seen();
        seen.snapshot.state.proxies.values_mut().for_each(|proxy| proxy.live = false);
        let (message, served, why) = state(&seen);
        assert_eq!((message, served), ("fail", 0));
        assert!(why.contains("no proxy is live"), "{why}");
    }
}
