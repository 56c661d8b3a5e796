//! `miraft backup list`: shows a cluster's copies, and the times that can be restored.
//!
//! It needs no key. It checks the lengths of the copies' objects, and leaves the tails to `miraft backup verify`.

use std::collections::BTreeSet;

use admin::names;
use archive::{Archive, Catalog, CopyRecord, Error, MomentId};
use daemon::process;
use serde::Serialize;

use super::{
    source::{self, Source},
    time,
};
use crate::{
    Outcome, cluster, styles,
    table::{Cell, Table},
    target::Target,
};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// List every moment that can be restored, too.
    #[arg(long)]
    moments: bool,
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    target: Target,
}

/// The backups of one cluster, as `--json` prints them.
#[derive(Debug, Serialize)]
struct Report {
    archive: String,
    cluster: String,
    copies: Vec<CopyRow>,
    ranges: Vec<Range>,
    gaps: Vec<Gap>,
    #[serde(skip_serializing_if = "Option::is_none")]
    moments: Option<Vec<MomentId>>,
    other_clusters: Vec<String>,
    /// The failures that the running cluster reports of its backups.
    problems: Vec<String>,
}

/// A copy. The facts from its record are `None` if that cannot be read.
#[derive(Debug, Serialize)]
struct CopyRow {
    id: MomentId,
    time_ms: u64,
    name: String,
    keys: Option<u64>,
    bytes: Option<u64>,
    encrypted: Option<bool>,
    /// True if all its objects are there with the right lengths.
    complete: bool,
    /// The first reason why it is not complete.
    problem: Option<String>,
}

/// Restorable moments of which each follows on an earlier one without a gap.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Range {
    first: MomentId,
    last: MomentId,
    moments: usize,
}

/// The time between two ranges.
#[derive(Debug, Serialize)]
struct Gap {
    after: MomentId,
    before: MomentId,
}

pub(super) fn run(args: &Args) -> anyhow::Result<Outcome> {
    let mut report = Report::of(&args.source.open_with(&args.target, |store| store)?, args.moments)?;
    if args.source.is_default() {
        report.problems = process::block_on(problems(&args.target))?.unwrap_or_default();
    }
    cluster::print(&args.target, &report, || report.text())?;
    Ok(Outcome::Fine)
}

/// Returns the failures that the backup coordinator knows of, or `None` if it does not answer.
async fn problems(target: &Target) -> Option<Vec<String>> {
    let admin = cluster::admin(target).ok()?;
    let coordinator = admin.coordinator(&admin.snapshot().await.ok()?).await?;
    Some(coordinator.failures())
}

impl Report {
    fn of(archive: &Archive, with_moments: bool) -> Result<Self, Error> {
        let catalog = archive.catalog()?;
        let copies = source::copies(archive, &catalog)?.into_iter();
        let copies = copies.map(|(id, record)| CopyRow::of(archive, id, record));
        let copies = copies.filter_map(Result::transpose).collect::<Result<Vec<_>, _>>()?;
        let complete: BTreeSet<_> = copies.iter().filter(|copy| copy.complete).map(|copy| copy.id).collect();
        let restorable = catalog.restorable().into_iter().filter(|(_, copy)| complete.contains(copy));
        let restorable: BTreeSet<_> = restorable.map(|(id, _)| id).collect();
        let ranges = ranges(&catalog, &restorable);
        let mut other_clusters = archive.store().clusters()?;
        other_clusters.retain(|id| id != archive.cluster_id());
        Ok(Self {
            archive: archive.store().location().to_string(),
            cluster: archive.cluster_id().to_owned(),
            copies,
            gaps: ranges.windows(2).map(|pair| Gap { after: pair[0].last, before: pair[1].first }).collect(),
            ranges,
            moments: with_moments.then(|| restorable.into_iter().collect()),
            other_clusters,
            problems: Vec::new(),
        })
    }

    fn text(&self) -> String {
        let mut sections = vec![format!("cluster {} in {}\n", self.cluster, self.archive)];
        sections.push(match self.copies.is_empty() {
            true => "no copies yet; make one with `miraft backup now`\n".to_owned(),
            false => self.copies_text(),
        });
        if !self.ranges.is_empty() {
            sections.push(self.ranges_text());
        }
        if let Some(moments) = &self.moments {
            let mut table = Table::new(["MOMENT AT", "ID"]);
            moments.iter().for_each(|id| table.row([time_cell(*id), Cell::of(id)]));
            sections.push(table.render());
        }
        if !self.other_clusters.is_empty() {
            let others = self.other_clusters.join(", ");
            sections.push(format!("other clusters in this archive, for --from: {others}\n"));
        }
        if !self.problems.is_empty() {
            sections.push(self.problems.iter().map(|problem| format!("warning: {problem}\n")).collect());
        }
        sections.join("\n")
    }

    fn copies_text(&self) -> String {
        let mut table = Table::new(["COPY AT", "NAME", "KEYS", "SIZE", "ENCRYPTED", "STATE", "ID"]);
        for copy in &self.copies {
            table.row([
                time_cell(copy.id),
                Cell::of(if copy.name.is_empty() { "-" } else { &copy.name }),
                Cell::known(copy.keys),
                Cell::known(copy.bytes.map(names::bytes)),
                Cell::known(copy.encrypted.map(|encrypted| if encrypted { "yes" } else { "no" })),
                if copy.complete {
                    Cell::styled(styles::GOOD, "complete")
                } else {
                    Cell::styled(styles::BAD, "BROKEN")
                },
                Cell::of(copy.id),
            ]);
        }
        let problems = self.copies.iter().filter_map(|copy| copy.problem.as_ref());
        problems.fold(table.render(), |text, problem| text + problem + "\n")
    }

    fn ranges_text(&self) -> String {
        let mut table = Table::new(["RESTORABLE FROM", "TO", "MOMENTS"]);
        for (index, range) in self.ranges.iter().enumerate() {
            table.row([time_cell(range.first), time_cell(range.last), Cell::of(range.moments)]);
            if let Some(gap) = self.gaps.get(index) {
                table.row([
                    time_cell(gap.after),
                    time_cell(gap.before),
                    Cell::styled(styles::WARNING, "gap"),
                ]);
            }
        }
        table.render()
    }
}

impl CopyRow {
    /// Checks a copy. Returns `None` if it is being deleted.
    fn of(archive: &Archive, id: MomentId, record: Result<CopyRecord, Error>) -> Result<Option<Self>, Error> {
        let problem = match &record {
            Ok(copy) => archive.faults(copy.objects())?.into_iter().next(),
            Err(error) => Some(error.clone()),
        };
        if problem.is_some() && matches!(archive.copy(id), Err(Error::Missing(_))) {
            return Ok(None);
        }
        let copy = record.as_ref().ok();
        Ok(Some(Self {
            id,
            time_ms: id.time_ms,
            name: copy.map(|copy| copy.name.clone()).unwrap_or_default(),
            keys: copy.map(|copy| copy.groups.values().map(|part| part.keys).sum()),
            bytes: copy.map(|copy| copy.objects().map(|object| object.bytes).sum()),
            encrypted: copy.map(|copy| !copy.recipients.is_empty()),
            complete: problem.is_none(),
            problem: problem.map(|error| error.to_string()),
        }))
    }
}

fn time_cell(id: MomentId) -> Cell {
    Cell::of(time::format(id.time_ms))
}

/// Joins the restorable moments into ranges. A copy that no other moment is linked with forms none.
fn ranges(catalog: &Catalog, restorable: &BTreeSet<MomentId>) -> Vec<Range> {
    let mut ranges: Vec<Range> = Vec::new();
    for &id in restorable {
        let previous = catalog.moments.get(&id).copied().flatten();
        match ranges.last_mut() {
            Some(range) if previous.is_some_and(|previous| restorable.contains(&previous)) => {
                (range.last, range.moments) = (id, range.moments + 1);
            }
            _ => ranges.push(Range { first: id, last: id, moments: 1 }),
        }
    }
    ranges.retain(|range| range.moments > 1);
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_ends_where_the_tails_do() {
        let id = |time_ms| MomentId { time_ms, nonce: 0 };
        // The copy at 5 is alone, the one at 30 is within a chain, and the one at 50 has failed.
        let links = [(10, None), (20, Some(10)), (30, Some(20)), (50, None), (60, Some(50)), (70, Some(60))];
        let catalog = Catalog {
            moments: links.map(|(moment, previous)| (id(moment), previous.map(id))).into(),
            copies: [5, 10, 30, 60].map(id).into(),
        };
        let range = |first, last, moments| Range { first: id(first), last: id(last), moments };
        let restorable = catalog.restorable().into_keys().collect();
        assert_eq!(ranges(&catalog, &restorable), [range(10, 30, 3), range(60, 70, 2)]);
    }
}
