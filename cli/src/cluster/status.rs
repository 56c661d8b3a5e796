//! `miraft cluster status`: prints a short summary of the cluster's state.

use std::collections::BTreeMap;

use admin::{
    names,
    rows::status::{Groups, Meta, Process, Proxies, Report, Size, Slots, Standby, Storage, Summary},
};
use console::Style;
use topology::SlotSet;

use super::{Outcome, Target};
use crate::styles;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub target: Target,
}

pub(super) async fn run(target: &Target) -> anyhow::Result<Outcome> {
    let seen = super::overview(target).await?;
    let report = Report::of(&seen);
    super::print(target, &report, || text(&report))?;
    Ok(outcome(&report.summary))
}

fn outcome(summary: &Summary) -> Outcome {
    if summary.is_ok() { Outcome::Fine } else { Outcome::Findings }
}

fn text(report: &Report<'_>) -> String {
    let builds = builds(report).into_iter().map(|line| line.render());
    summary_text(&report.summary) + &builds.collect::<String>()
}

/// Returns a line for each build that runs, with its processes by role.
fn builds(report: &Report<'_>) -> Vec<Line> {
    let mut builds: BTreeMap<String, Vec<&Process>> = BTreeMap::new();
    for process in &report.processes {
        let build = match (&process.version, &process.commit) {
            (Some(version), Some(commit)) => format!("{version} (commit {commit})"),
            _ => "not reported (down)".to_owned(),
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
        Line { name: "version", style: style.clone(), text: format!("{build}: {}", roles.join("; ")) }
    };
    builds.into_iter().map(line).collect()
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

/// Renders the summary as text, which both `status` and `setup` print.
pub(super) fn summary_text(summary: &Summary) -> String {
    lines(summary).iter().map(Line::render).collect()
}

fn lines(summary: &Summary) -> Vec<Line> {
    let result = |good: bool| if good { styles::PLAIN } else { styles::WARNING };
    let Summary { slots, meta, storage, groups, proxies, .. } = summary;
    let line = |name, good, text| Line { name, style: result(good), text };
    let mut lines = vec![
        line("cluster", true, format!("{}, version {}", summary.cluster_id, summary.version)),
        Line {
            name: "state",
            style: if summary.is_ok() { styles::GOOD } else { styles::BAD },
            text: state_text(summary),
        },
        line("slots", slots.served == SlotSet::all().len(), slots_text(slots)),
        line("meta", meta.leader.is_some() && meta.reachable == meta.voters, meta_text(meta)),
        line("storage", storage.connected.is_none_or(|n| n == storage.present), storage_text(storage)),
        line("groups", groups.led == groups.total, groups_text(groups)),
        line("leaders", true, leaders_text(summary)),
        line("proxies", proxies.live == proxies.total, proxies_text(proxies)),
        line("data", true, data_text(&summary.size)),
        line("disks", true, disks_text(&summary.size)),
    ];
    lines.extend(summary.standby.iter().map(|it| line("standby", it.follows, standby_text(it))));
    lines.extend(summary.regions.iter().map(|it| line("regions", it.ok, it.text.clone())));
    lines
}

fn standby_text(Standby { origin, lag_ms, follows }: &Standby) -> String {
    let lag = lag_ms
        .map_or("without a complete copy".to_owned(), |ms| format!("at most {} behind", names::lag(ms)));
    let problem = if *follows { "" } else { "; it does not follow (see `miraft standby status`)" };
    format!("of {origin}, {lag}{problem}")
}

fn known_bytes(bytes: Option<u64>) -> String {
    bytes.map_or_else(|| "?".to_owned(), names::bytes)
}

fn data_text(size: &Size) -> String {
    let keys = size.keys.map_or_else(|| "? keys".to_owned(), |keys| names::count(keys as usize, "key"));
    format!("{keys}, {}", known_bytes(size.data_bytes))
}

fn disks_text(size: &Size) -> String {
    let [used, free, total] =
        [size.disk_used_bytes, size.disk_free_bytes, size.disk_total_bytes].map(known_bytes);
    format!("{used} in all replicas and logs; the fullest has {free} free of {total}")
}

/// Returns the text of the `state` line: `ok`, or `fail` with the reasons.
fn state_text(summary: &Summary) -> String {
    let unserved = summary.slots.assigned.saturating_sub(summary.slots.served);
    let reasons = [
        (
            summary.slots.unassigned > 0,
            format!("{} unassigned", names::count(summary.slots.unassigned, "slot")),
        ),
        (unserved > 0, format!("the keys of {} cannot be reached", names::count(unserved, "slot"))),
        (summary.groups.loading > 0, "a restore has not finished".to_owned()),
        (summary.proxies.realms == 0, "no proxy is live".to_owned()),
        (summary.proxies.realms > 1, "proxies do not know each other".to_owned()),
    ];
    let reasons: Vec<String> = reasons.into_iter().filter_map(|(so, text)| so.then_some(text)).collect();
    match reasons.is_empty() {
        true if summary.is_ok() && !summary.is_whole() => {
            "ok, but a process or replica is missing (run `miraft doctor` for details)".to_owned()
        }
        true if summary.is_ok() && summary.has_region_problem() => {
            format!("ok, but the regions need attention ({}: see below)", summary.role())
        }
        true => summary.cluster_state.to_owned(),
        false => {
            format!("{}: {} (run `miraft doctor` for details)", summary.cluster_state, reasons.join(", "))
        }
    }
}

fn leaders_text(summary: &Summary) -> String {
    let each =
        summary.leads.iter().map(|(name, &groups)| format!("{name} leads {}", names::count(groups, "group")));
    let text = each.collect::<Vec<_>>().join(", ");
    if text.is_empty() { "none".to_owned() } else { text }
}

fn slots_text(slots: &Slots) -> String {
    format!("{} of {} assigned, {} served", slots.assigned, SlotSet::all().len(), slots.served)
}

fn meta_text(meta: &Meta) -> String {
    let leader = meta.leader.map_or_else(|| "no leader".to_owned(), |id| format!("leader {id}"));
    let learners = if meta.learners > 0 {
        format!(", {}", names::count(meta.learners, "learner"))
    } else {
        String::new()
    };
    format!(
        "{leader} in term {}, {} of {} voters reachable{learners}",
        meta.term, meta.reachable, meta.voters
    )
}

fn storage_text(storage: &Storage) -> String {
    let mut text = names::count(storage.present, "node");
    if let Some(connected) = storage.connected {
        text += &format!(", {connected} connected");
    }
    if storage.waiting > 0 {
        text += &format!(", {} waiting (see `miraft cluster nodes`)", storage.waiting);
    }
    text
}

fn groups_text(groups: &Groups) -> String {
    format!(
        "{} of {} with a leader, {} with {} or more",
        groups.led,
        groups.total,
        groups.complete,
        names::count(groups.replication as usize, "replica")
    )
}

fn proxies_text(proxies: &Proxies) -> String {
    let mut text = format!(
        "{} of {} live, {}, {}",
        proxies.live,
        proxies.total,
        names::count(proxies.masters, "master"),
        names::count(proxies.replicas, "announced replica")
    );
    if proxies.realms > 1 {
        text += &format!(", in {} sets that do not know each other", proxies.realms);
    }
    text
}

#[cfg(test)]
mod tests {
    use admin::{Overview, sample};
    use topology::GroupId;

    use super::*;

    fn state(seen: &Overview) -> (&'static str, usize, String) {
        let summary = Summary::of(seen);
        (summary.cluster_state, summary.slots.served, state_text(&summary))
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
        assert_eq!(outcome(&Summary::of(&seen)), Outcome::Findings);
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
        let lines: Vec<String> = builds(&Report::of(&seen)).into_iter().map(|line| line.text).collect();
        assert!(
            lines[0].starts_with("0.2.0 (commit abc1234): meta 10.0.0.1:7300, 10.0.0.2:7300,"),
            "{lines:?}"
        );
        assert!(lines[0].contains("; storage storage-1, storage-2; proxy 10.0.0.1:7000,"), "{lines:?}");
        assert_eq!(lines[1], "not reported (down): storage storage-3");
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
