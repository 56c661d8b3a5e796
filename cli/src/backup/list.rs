//! `miraft backup list`: shows a cluster's copies, the times that can be restored, and where many keys vanished.

use std::collections::BTreeMap;

use admin::names;
use archive::{Archive, Catalog, CopyRow, Error, Listing, Loss, MomentId, Range};
use serde::Serialize;
use storage_node::rebuild::fetch_ahead;

use super::{source::Source, time};
use crate::{
    Outcome, cluster, styles,
    table::{Cell, Table},
    target::Target,
};

/// The number of moments whose keys are counted, each by a request to the archive, and of the losses that are shown.
const COUNTED_MOMENTS: usize = 1000;
const LOSSES_SHOWN: usize = 10;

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
    /// The number of keys at each of the newest moments.
    #[serde(skip_serializing_if = "Option::is_none")]
    moment_keys: Option<BTreeMap<MomentId, u64>>,
    losses: Vec<Loss>,
    other_clusters: Vec<String>,
    /// The failures that the running cluster reports of its backups.
    problems: Vec<String>,
}

/// The time between two ranges.
#[derive(Debug, Serialize)]
struct Gap {
    after: MomentId,
    before: MomentId,
}

pub(super) fn run(args: &Args) -> anyhow::Result<Outcome> {
    let coordinator = args.source.is_default().then(|| super::coordinator(&args.target)).flatten();
    let mut report = Report::of(&args.source.open_with(&args.target, |store| store)?, args.moments)?;
    report.problems = coordinator.unwrap_or_default().failures();
    cluster::print(&args.target, &report, || report.text())?;
    Ok(Outcome::Fine)
}

/// Returns the number of keys at each of the moments whose record can be read.
fn keys_at(archive: &Archive, catalog: &Catalog, moments: &[MomentId]) -> BTreeMap<MomentId, u64> {
    let read = |&id: &MomentId| match catalog.moments.get(&id) {
        Some(&previous) => archive.moment(id, previous).map(|moment| moment.keys()),
        None => archive.copy(id).map(|copy| copy.keys()),
    };
    let mut keys = BTreeMap::new();
    let Ok(()) = fetch_ahead(
        moments,
        |_| 0,
        read,
        |&id, count| {
            keys.extend(count.map(|count| (id, count)));
            Ok::<_, std::convert::Infallible>(())
        },
    );
    keys
}

impl Report {
    fn of(archive: &Archive, with_moments: bool) -> Result<Self, Error> {
        let catalog = archive.catalog()?;
        let Listing { copies, restorable, ranges, losses } = Listing::of(archive, &catalog)?;
        let moments = with_moments.then(|| Vec::from_iter(restorable));
        let counted = moments.as_deref().map(|all| &all[all.len().saturating_sub(COUNTED_MOMENTS)..]);
        let mut other_clusters = archive.store().clusters()?;
        other_clusters.retain(|id| id != archive.cluster_id());
        Ok(Self {
            archive: archive.store().location().to_string(),
            cluster: archive.cluster_id().to_owned(),
            copies,
            gaps: ranges.windows(2).map(|pair| Gap { after: pair[0].last, before: pair[1].first }).collect(),
            ranges,
            losses,
            moment_keys: counted.map(|newest| keys_at(archive, &catalog, newest)),
            moments,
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
            let mut table = Table::new(["MOMENT AT", "KEYS", "ID"]);
            let keys = |id| Cell::known(self.moment_keys.as_ref().and_then(|keys| keys.get(id)));
            moments.iter().for_each(|id| table.row([time_cell(*id), keys(id), Cell::of(id)]));
            sections.push(table.render());
        }
        if !self.losses.is_empty() {
            sections.push(self.losses_text());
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

    fn losses_text(&self) -> String {
        let mut table = Table::new(["KEYS VANISHED AFTER", "CAUSE", "KEYS BEFORE", "KEYS AFTER", "ID"]);
        let (earlier, shown) = self.losses.split_at(self.losses.len().saturating_sub(LOSSES_SHOWN));
        for loss in shown {
            let cause =
                Cell::styled(styles::WARNING, if loss.flushed { "flush" } else { "deletion or expiry" });
            table.row([
                time_cell(loss.moment),
                cause,
                Cell::of(loss.keys_before),
                Cell::known(loss.keys_after),
                Cell::of(loss.moment),
            ]);
        }
        let more = if earlier.is_empty() {
            String::new()
        } else {
            format!("--json shows {} earlier ones\n", earlier.len())
        };
        format!(
            "{}{more}bring keys back with `miraft backup restore --keys PATTERN --at ID`\n",
            table.render()
        )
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

fn time_cell(id: MomentId) -> Cell {
    Cell::of(time::format(id.time_ms))
}
