//! `miraft backup rdb`: writes a moment of a backup as an RDB file, without any cluster.

use std::{
    fs::{self, File, OpenOptions},
    io::Write as _,
    ops::ControlFlow,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use admin::names;
use anyhow::{Context as _, ensure};
use archive::{Archive, Catalog, MomentId};
use datatypes::rdb::export::{Version, Wanted};
use serde::Serialize;
use storage_node::rebuild::{Plan, write_rdb};

use super::{
    damage,
    reading::{self, Reading},
    source::{self, Source},
    time,
};
use crate::{Outcome, cluster, progress::Transfer, target::Target};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The file to write, which must not exist.
    file: PathBuf,
    /// Time, moment id or name of the backup, as for a restore [default: the newest moment].
    #[arg(long, value_name = "WHEN")]
    at: Option<String>,
    /// RDB version: 10, 11, 12, 14, or 80 for Valkey 9 [default: the oldest that can store the data].
    #[arg(long, value_name = "N", value_parser = parse_version)]
    rdb_version: Option<Version>,
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    reading: Reading,
    #[command(flatten)]
    target: Target,
}

fn parse_version(text: &str) -> Result<Version, &'static str> {
    text.parse().ok().and_then(Version::of).ok_or("must be 10, 11, 12 or 80")
}

/// The file that was written, as `--json` prints it.
#[derive(Debug, Serialize)]
struct Report {
    from: String,
    moment: MomentId,
    bytes: u64,
    rdb_version: u8,
}

pub(super) fn run(args: &Args) -> anyhow::Result<Outcome> {
    let name = args.file.display();
    ensure!(args.file.symlink_metadata().is_err(), "{name} exists; delete it, or name another file");
    let archive = args.source.open(&args.target)?;
    let catalog = archive.catalog()?;
    let moment = source::resolve(&archive, &catalog, args.at.as_deref())?;
    // The file only gets its name once it is complete.
    let partial = args.file.with_added_extension(format!("{}.partial", std::process::id()));
    let report = write(args, &archive, &catalog, moment, &partial).map_err(|error| {
        let _ = fs::remove_file(&partial);
        damage::explain(&archive, &catalog, moment, error)
    })?;
    let bytes = names::bytes(report.bytes);
    let time = time::format(moment.time_ms);
    let text = format!(
        "wrote {name} ({bytes}, RDB version {}) as of {time} (moment {moment})\n",
        report.rdb_version
    );
    cluster::print(&args.target, &report, || text)?;
    Ok(Outcome::Fine)
}

fn write(
    args: &Args,
    archive: &Archive,
    catalog: &Catalog,
    moment: MomentId,
    partial: &Path,
) -> anyhow::Result<Report> {
    let plan = Plan::new(archive, catalog, moment, &args.reading.identities()?)?;
    let wanted = Wanted { version: args.rdb_version, is_for_redis: args.rdb_version.is_some() };
    let contents = Contents { time_ms: moment.time_ms, wanted, is_wanted: &|_, _| true };
    let cannot = || format!("cannot write {}", args.file.display());
    let (file, version) = convert(&plan, &args.reading, &contents, partial, cannot)?;
    let rdb_version = version as u8;
    file.sync_all().and_then(|()| fs::rename(partial, &args.file)).with_context(cannot)?;
    Ok(Report { from: archive.cluster_id().to_owned(), moment, bytes: file.metadata()?.len(), rdb_version })
}

/// The keys and the version of a file.
pub(super) struct Contents<'a> {
    /// The time of the moment, in Unix milliseconds.
    pub time_ms: u64,
    pub wanted: Wanted,
    pub is_wanted: &'a dyn Fn(u8, &[u8]) -> bool,
}

/// Rebuilds the groups of `plan` and writes them to a new file at `path`. `cannot` describes a failure of that file.
pub(super) fn convert(
    plan: &Plan,
    reading: &Reading,
    contents: &Contents<'_>,
    path: &Path,
    cannot: impl Fn() -> String,
) -> anyhow::Result<(File, Version)> {
    let stop = reading::stop_on_signals()?;
    let mut file =
        OpenOptions::new().write(true).create_new(true).mode(0o600).open(path).with_context(&cannot)?;
    // The groups are read, and then about as much as their copies is written.
    let sizes = plan.groups().map(|group| plan.bytes_of(group));
    let transfer = Transfer::new("converting", sizes.map(|(copy, tails)| 2 * copy + tails).sum());
    let groups = plan.groups().map(|group| reading.rebuild(plan, group, &transfer, &stop));
    let (groups, mut written) = (groups.collect::<Result<Vec<_>, _>>()?, Ok(()));
    let version = write_rdb(&groups, contents.time_ms, contents.wanted, contents.is_wanted, |bytes| {
        transfer.add(bytes.len() as u64);
        written = file.write_all(bytes);
        if written.is_err() || stop.is_cancelled() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    });
    written.with_context(cannot)?;
    Ok((file, version?))
}
