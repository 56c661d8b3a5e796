//! `miraft recover`: inspects the directories of stopped nodes, and restarts a group or meta from its best
//! remaining copy after the majority is permanently lost.
//!
//! Running meta nodes are asked only whether a group still works without these copies. Such a group is left
//! alone, because the recovered one would replace it with older data.

mod copies;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use daemon::process;
use serde::Serialize;
use topology::GroupId;

use self::copies::{Found, Part, StoredCopy};
use crate::{
    Outcome,
    admin::Admin,
    cluster::names,
    credentials::Credentials,
    paint::{Paint, Tone},
    table::{Cell, Table},
    target::parse_address,
};

const META_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Data directories of storage nodes, meta nodes or servers. Their processes must be stopped.
    #[arg(required = true)]
    dirs: Vec<PathBuf>,
    /// Recover each group, and meta, from its best copy in these directories, and discard all other copies.
    #[arg(long)]
    write: bool,
    /// Do not ask for confirmation.
    #[arg(long, requires = "write")]
    yes: bool,
    /// Meta nodes that are still running, as comma-separated host:port. Groups that they report as working
    /// are not touched.
    #[arg(long, value_delimiter = ',', value_parser = parse_address)]
    meta: Vec<String>,
    /// Print the output as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    credentials: Credentials,
}

/// The result of `miraft recover`, as `--json` prints it.
#[derive(Debug, Serialize)]
struct Report {
    cluster_id: String,
    parts: Vec<PartReport>,
    /// The recommended next steps, in order.
    next: Vec<String>,
}

/// The recovery report for meta or for one data group.
#[derive(Debug, Serialize)]
struct PartReport {
    /// The group's id, or `None` for meta.
    group: Option<GroupId>,
    copies: Vec<CopyRow>,
    /// The number of voters that the group had, according to its best copy.
    voters: usize,
    /// True if the best copy must contain every acknowledged write.
    complete: bool,
    /// The host:port of each voter whose copy is not in the given directories.
    missing: Vec<String>,
    /// True if the group still works without these copies, so that it needs no recovery.
    serves: bool,
    /// True if this run has recovered the group from its best copy.
    written: bool,
}

#[derive(Debug, Serialize)]
struct CopyRow {
    dir: PathBuf,
    id: u64,
    term: u64,
    last_index: u64,
    time_ms: Option<u64>,
    keys: Option<u64>,
    best: bool,
}

/// Runs `miraft recover`. It must be called outside a tokio runtime, because reading and rewriting the copies
/// start their own.
pub(crate) fn run(args: &Args) -> anyhow::Result<Outcome> {
    let found = copies::read(&args.dirs)?;
    let serving = process::block_on(serving(args, &found))??;
    let mut report = Report::of(&found, &serving);
    if args.write {
        let chosen = chosen(&found, &serving);
        ensure!(
            !chosen.is_empty(),
            "all groups still work without these copies: there is nothing to recover"
        );
        if !confirm(&chosen, args.yes)? {
            eprintln!("nothing was written");
            return Ok(Outcome::Findings);
        }
        for (part, copy) in &chosen {
            let written = match part {
                Part::Meta => meta::recover::make_only_member(&copy.dir),
                Part::Group(group) => storage_node::recover::make_only_member(&copy.dir, group.0),
            };
            written.with_context(|| format!("cannot recover {} from {}", part.name(), copy.dir.display()))?;
        }
        report.written(&chosen);
    }
    match args.json {
        true => println!("{}", serde_json::to_string_pretty(&report)?),
        false => print!("{}", report.text(Paint::of_stdout())),
    }
    Ok(Outcome::Fine)
}

/// Returns the groups, and meta, that still have a working leader according to the reachable meta nodes.
async fn serving(args: &Args, found: &Found) -> anyhow::Result<BTreeSet<Part>> {
    let metas = found.parts.get(&Part::Meta).into_iter().flatten().flat_map(|copy| copy.voters.values());
    let addresses: BTreeSet<String> = args.meta.iter().chain(metas).cloned().collect();
    let admin = Admin::new(args.credentials.env(None)?, addresses.into_iter().collect(), META_TIMEOUT);
    let (denial, replies) = tokio::join!(admin.denial(), admin.query_each());
    // A meta node that refuses this command is not lost, and its groups may well be working.
    if let Some((address, reason)) = denial {
        bail!("cannot ask the meta node at {address} which groups still work: {reason}");
    }
    let has_leader = replies.iter().any(|node| node.answer.as_ref().is_ok_and(|m| m.leader.is_some()));
    let snapshot = if has_leader { admin.settled().await.ok() } else { None };
    let Some(snapshot) = snapshot.filter(|snapshot| snapshot.state.cluster_id == found.cluster_id) else {
        return Ok(BTreeSet::new());
    };
    let health = admin.health().await.ok().flatten();
    let is_served = |group: &GroupId| match &health {
        Some(health) => health.is_served(*group),
        None => snapshot.leaders.contains_key(group),
    };
    let groups = snapshot.state.groups.keys().copied().filter(is_served);
    Ok(groups.map(Part::Group).chain([Part::Meta]).collect())
}

/// Returns the best copy of each group, or meta, that needs recovery.
fn chosen<'a>(found: &'a Found, serving: &BTreeSet<Part>) -> Vec<(Part, &'a StoredCopy)> {
    let lost = found.parts.iter().filter(|(part, _)| !serving.contains(part));
    lost.filter_map(|(&part, copies)| Some((part, copies::best(copies)?))).collect()
}

/// Prints what recovery will do and asks for confirmation, unless `yes` is set.
fn confirm(chosen: &[(Part, &StoredCopy)], yes: bool) -> anyhow::Result<bool> {
    for (part, copy) in chosen {
        eprintln!("{} will be recovered from {} alone", part.name(), copy.dir.display());
    }
    eprintln!(
        "Writes that only other copies hold will be lost permanently, and those copies are never used again."
    );
    crate::confirm::confirmed(yes)
}

impl Part {
    fn name(self) -> String {
        match self {
            Self::Meta => "meta".to_owned(),
            Self::Group(group) => format!("group {group}"),
        }
    }

    fn group(self) -> Option<GroupId> {
        match self {
            Self::Meta => None,
            Self::Group(group) => Some(group),
        }
    }
}

impl Report {
    fn of(found: &Found, serving: &BTreeSet<Part>) -> Self {
        let part =
            |(part, copies): (&Part, &Vec<StoredCopy>)| PartReport::of(*part, copies, serving.contains(part));
        let parts: Vec<PartReport> = found.parts.iter().map(part).collect();
        let next =
            match parts.iter().all(|part| part.serves) {
                true => Vec::new(),
                false => vec![
                "start every node whose data directory still exists: a majority recovers automatically, \
                 without losing data".to_owned(),
                "if most of them are permanently lost, repeat this command with --write to recover from the \
                 best copies".to_owned(),
            ],
            };
        Self { cluster_id: found.cluster_id.clone(), parts, next }
    }

    fn written(&mut self, chosen: &[(Part, &StoredCopy)]) {
        for part in &mut self.parts {
            part.written = chosen.iter().any(|(written, _)| written.group() == part.group);
        }
        self.next = next_steps(chosen);
    }

    fn text(&self, paint: Paint) -> String {
        let parts = self.parts.iter().map(|part| format!("{}\n", part.text(paint)));
        let steps = self.next.iter().zip(1..);
        let steps =
            steps.map(|(step, number)| format!("{} {number}. {step}\n", paint.apply(Tone::Faint, "next:")));
        parts.chain(steps).collect()
    }
}

/// Returns the steps that an operator should take after the chosen copies were recovered.
fn next_steps(chosen: &[(Part, &StoredCopy)]) -> Vec<String> {
    let mut steps = Vec::new();
    let meta = chosen.iter().find(|(part, _)| *part == Part::Meta).map(|(_, copy)| copy);
    if let Some(copy) = meta {
        let others = copy.voters.iter().filter(|(id, _)| **id != copy.id).map(|(_, address)| address.clone());
        let others = names::list(others);
        if !others.is_empty() {
            steps.push(format!(
                "delete the data directories of the other meta nodes ({others}) if they still exist: nodes \
                 started from them would form a second cluster"
            ));
        }
        steps.push(format!("start the meta node of {}", copy.dir.display()));
    }
    let dirs: BTreeSet<&Path> =
        chosen.iter().filter(|(part, _)| *part != Part::Meta).map(|(_, copy)| copy.dir.as_path()).collect();
    if !dirs.is_empty() {
        let dirs = names::list(dirs.into_iter().map(|dir| dir.display().to_string()));
        steps.push(format!("start the storage node of {dirs}, and wait until `miraft status` says ok"));
        steps.push(
            "start the other storage nodes, with their old or an empty directory: their replicas are rebuilt"
                .to_owned(),
        );
    }
    if meta.is_some() {
        steps.push(
            "add meta nodes again: a `miraft server` listed in `join` rejoins automatically with an empty \
             data directory; add others with `miraft cluster metaraft add-learner` and `promote`"
                .to_owned(),
        );
    }
    steps.push("`miraft doctor` reports no problems once redundancy is restored".to_owned());
    steps
}

impl PartReport {
    fn of(part: Part, copies: &[StoredCopy], serves: bool) -> Self {
        let best = copies::best(copies);
        let row = |copy: &StoredCopy| CopyRow {
            dir: copy.dir.clone(),
            id: copy.id,
            term: copy.term,
            last_index: copy.last_index,
            time_ms: copy.time_ms,
            keys: copy.keys,
            best: best.is_some_and(|best| std::ptr::eq(best, copy)),
        };
        Self {
            group: part.group(),
            copies: copies.iter().map(row).collect(),
            voters: best.map_or(0, |best| best.voters.len()),
            complete: copies::are_complete(copies),
            missing: copies::missing(copies),
            serves,
            written: false,
        }
    }

    fn text(&self, paint: Paint) -> String {
        let name = self.group.map_or_else(|| "META".to_owned(), |group| format!("GROUP {group}"));
        let mut table = Table::new([name.as_str(), "TERM", "LAST ENTRY", "WRITTEN", "KEYS", ""]);
        for copy in &self.copies {
            let best = if copy.best { Cell::toned(Tone::Good, "best") } else { Cell::default() };
            table.row([
                Cell::of(copy.dir.display()),
                Cell::of(copy.term),
                Cell::of(copy.last_index),
                Cell::of(copy.time_ms.map(archive::format_time).unwrap_or_default()),
                Cell::of(copy.keys.map(|keys| keys.to_string()).unwrap_or_default()),
                best,
            ]);
        }
        format!("{}{}\n", table.render(paint), self.verdict())
    }

    fn verdict(&self) -> String {
        let missing = names::list(self.missing.iter().cloned());
        if self.written {
            "recovered from the best copy".to_owned()
        } else if self.serves {
            "still works without these copies: they are not touched".to_owned()
        } else if self.complete {
            "the best copy has everything that was acknowledged".to_owned()
        } else {
            format!(
                "the best copy may lack the latest writes: {missing} had copies, too. If one of their \
                 directories still exists, add it to the command"
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{copies::tests::copy, *};

    fn found(copies: Vec<StoredCopy>) -> Found {
        let parts = [(Part::Meta, copies.clone()), (Part::Group(GroupId(1)), copies)];
        Found { cluster_id: "c".to_owned(), parts: parts.into() }
    }

    #[test]
    fn the_best_copy_is_shown_with_what_it_may_lack() {
        let text = Report::of(&found(vec![copy(2, 5, 20)]), &BTreeSet::new()).text(Paint::OFF);
        assert!(text.contains("/data/2  5     20          2026-01-01 00:00:00 UTC  7     best"), "{text}");
        assert!(text.contains("10.0.0.1:7400 and 10.0.0.3:7400 had copies, too"), "{text}");
        let text = Report::of(&found(vec![copy(1, 4, 9), copy(2, 5, 20)]), &BTreeSet::new()).text(Paint::OFF);
        assert!(text.contains("everything that was acknowledged"), "{text}");
    }

    #[test]
    fn working_groups_are_not_recovered() {
        let found = found(vec![copy(2, 5, 20)]);
        let serving = BTreeSet::from([Part::Meta]);
        let parts: Vec<Part> = chosen(&found, &serving).into_iter().map(|(part, _)| part).collect();
        assert_eq!(parts, [Part::Group(GroupId(1))]);
        assert!(Report::of(&found, &serving).text(Paint::OFF).contains("still works without these copies"));
    }

    #[test]
    fn the_first_step_deletes_the_other_meta_directories() {
        let found = found(vec![copy(2, 5, 20)]);
        let steps = next_steps(&chosen(&found, &BTreeSet::new()));
        assert!(steps[0].contains("(10.0.0.1:7400 and 10.0.0.3:7400)"), "{steps:?}");
        assert!(steps[1].starts_with("start the meta node of /data/2"));
        assert!(steps[2].starts_with("start the storage node of /data/2"));
    }
}
