//! `miraft backup verify`: checks that backups are complete, and with `--read` that they can be restored.

use std::{collections::BTreeSet, fmt::Write as _};

use admin::names;
use archive::{Archive, Catalog, MomentId};
use serde::Serialize;
use storage_node::rebuild::{self, Piece, Plan};

use super::{
    damage::{self, Fault},
    reading::{self, Reading},
    source::{self, Source},
    time,
};
use crate::{Outcome, cluster, progress::Transfer, target::Target};

/// The most faults that are listed one by one.
const LISTED_MAX: usize = 100;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Time, moment id or name of the backup to check [default: all].
    at: Option<String>,
    /// Check all data as well: rebuild every group as a restore does.
    #[arg(long)]
    read: bool,
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    reading: Reading,
    #[command(flatten)]
    target: Target,
}

/// The result of the checks, as `--json` prints it.
#[derive(Debug, Serialize)]
struct Report {
    cluster: String,
    /// True if the data was read, and not only its lengths.
    read: bool,
    /// The checked moments that can be restored, and those that a fault prevents.
    whole: Moments,
    lost: Moments,
    /// The first [`LISTED_MAX`] faults, and the number of the others.
    faults: Vec<Finding>,
    further_faults: usize,
}

#[derive(Debug, Serialize)]
struct Finding {
    problem: String,
    needed_by: Moments,
}

/// A set of moments, given by its size and its ends.
#[derive(Debug, Serialize)]
struct Moments {
    count: usize,
    first: Option<MomentId>,
    last: Option<MomentId>,
}

impl Moments {
    fn of<'a>(ids: impl Iterator<Item = &'a MomentId> + Clone) -> Self {
        Self { count: ids.clone().count(), first: ids.clone().min().copied(), last: ids.max().copied() }
    }

    fn text(&self) -> String {
        let [first, last] = [self.first, self.last].map(|id| id.map(|id| time::format(id.time_ms)));
        match (self.count, first.zip(last)) {
            (_, None) => "no moment".to_owned(),
            (1, Some((only, _))) => format!("the moment {only}"),
            (count, Some((first, last))) => format!("{count} moments from {first} to {last}"),
        }
    }
}

pub(super) fn run(args: &Args) -> anyhow::Result<Outcome> {
    let archive = args.source.open(&args.target)?;
    let catalog = archive.catalog()?;
    let breaks = if args.at.is_none() { breaks(&catalog) } else { Vec::new() };
    // With a broken chain there is something to report, even if nothing can be restored.
    let chosen =
        breaks.is_empty().then(|| source::resolve(&archive, &catalog, args.at.as_deref())).transpose()?;
    let (pieces, checked) = match chosen.filter(|_| args.at.is_some()) {
        Some(moment) => (Piece::route(&catalog, moment)?, BTreeSet::from([moment])),
        None => (damage::all_pieces(&catalog), damage::whole(&catalog, [])),
    };
    let mut faults = damage::find(&archive, &catalog, &pieces)?;
    let whole_with = |faults: &[Fault]| &damage::whole(&catalog, faults.iter().map(|it| it.piece)) & &checked;
    if args.read {
        let found = read(args, &archive, &catalog, &whole_with(&faults))?;
        faults.extend(found);
    }

    let finding = |at: usize| Finding {
        problem: faults[at].problem.clone(),
        needed_by: Moments::of(checked.difference(&whole_with(&faults[at..=at]))),
    };
    let whole = whole_with(&faults);
    let mut lost = checked.clone();
    let count = faults.len() + breaks.len();
    let mut findings = Vec::new();
    for (missing, next) in breaks.into_iter().take(LISTED_MAX) {
        let cut_off = cut_off_by(&catalog, next);
        let problem = format!("the record of the moment {missing} is missing");
        findings.push(Finding { problem, needed_by: Moments::of(cut_off.iter()) });
        lost.extend(cut_off);
    }
    findings.extend((0..faults.len()).take(LISTED_MAX - findings.len()).map(finding));
    let report = Report {
        cluster: archive.cluster_id().to_owned(),
        read: args.read,
        whole: Moments::of(whole.iter()),
        lost: Moments::of(lost.difference(&whole)),
        further_faults: count - findings.len(),
        faults: findings,
    };
    cluster::print(&args.target, &report, || report.text())?;
    Ok(if count == 0 { Outcome::Fine } else { Outcome::Findings })
}

/// Returns each moment that has no record, together with the moment that needs it as its previous one.
fn breaks(catalog: &Catalog) -> Vec<(MomentId, MomentId)> {
    let is_recorded = |id: &MomentId| catalog.moments.contains_key(id) || catalog.copies.contains(id);
    let links = catalog.moments.iter().filter_map(|(&id, &previous)| Some((previous?, id)));
    links.filter(|(previous, id)| !is_recorded(previous) && !catalog.copies.contains(id)).collect()
}

/// Returns the moment `first` and the later ones whose only way back leads through it.
fn cut_off_by(catalog: &Catalog, first: MomentId) -> BTreeSet<MomentId> {
    let mut mended = catalog.clone();
    mended.copies.insert(first);
    mended.restorable().into_iter().filter(|(_, copy)| *copy == first).map(|(id, _)| id).collect()
}

/// Rebuilds every group at the last of each chain of `moments`, which checks the earlier ones on the way.
fn read(
    args: &Args,
    archive: &Archive,
    catalog: &Catalog,
    moments: &BTreeSet<MomentId>,
) -> anyhow::Result<Vec<Fault>> {
    let tails = moments.iter().filter(|id| !catalog.copies.contains(id));
    let passed: BTreeSet<MomentId> = tails.filter_map(|id| *catalog.moments.get(id)?).collect();
    let identities = args.reading.identities()?;
    let mut faults = Vec::<Fault>::new();
    let mut plans = Vec::new();
    let mut note = |checked: Result<(), rebuild::Error>| {
        if let Some(fault) = checked.err().map(Fault::of).transpose()?
            && faults.iter().all(|known| known.problem != fault.problem)
        {
            faults.push(fault);
        }
        Ok::<_, rebuild::Error>(())
    };
    for &last in moments.difference(&passed) {
        note(Plan::new(archive, catalog, last, &identities).map(|plan| plans.push(plan)))?;
    }
    let sizes = plans.iter().flat_map(|plan| plan.groups().map(|group| plan.bytes_of(group)));
    let transfer = Transfer::new("reading", sizes.map(|(copy, tails)| copy + tails).sum());
    let stop = reading::stop_on_signals()?;
    for plan in &plans {
        note(plan.check_settings())?;
        for group in plan.groups() {
            note(args.reading.rebuild(plan, group, &transfer, &stop).and_then(|it| it.check_structure()))?;
        }
    }
    Ok(faults)
}

impl Report {
    fn text(&self) -> String {
        let mut text = String::new();
        for Finding { problem, needed_by } in &self.faults {
            let _ = writeln!(text, "{problem}; it is needed by {}", needed_by.text());
        }
        if self.further_faults > 0 {
            let _ = writeln!(text, "and {}", names::count(self.further_faults, "further fault"));
        }
        let depth = if self.read { "all data read" } else { "lengths only; --read also checks the data" };
        let _ = writeln!(text, "whole: {} ({depth})", self.whole.text());
        if !self.faults.is_empty() {
            let next = "put good copies of the objects back, or make a new backup with `miraft backup now`";
            let _ = writeln!(text, "lost: {}; {next}", self.lost.text());
        }
        text
    }
}
