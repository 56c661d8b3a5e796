//! `miraft backup restore`: chooses a backup, fills an empty cluster from it, and reports the result (ADR 40).

use std::{
    sync::{Arc, OnceLock},
    time::Instant,
};

use admin::names;
use anyhow::{anyhow, ensure};
use archive::{Archive, MomentId};
use daemon::process::{self, CancellationToken};
use restore::{Cluster, GroupStatus, Progress, Restore, RestorePoint, StepError};
use serde::Serialize;
use storage_node::rebuild::{self, Plan};
use topology::GroupId;

use super::{
    damage, keys,
    reading::{self, Reading},
    source::{self, Source},
};
use crate::{
    Outcome,
    cluster::{self, admin},
    progress::Transfer,
    target::Target,
};

const STILL_LOADING: &str = "The cluster answers LOADING until a restore succeeds. Run the command again to go on, or \
    `miraft backup restore --abort` to empty the cluster.";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Time such as "2026-12-25 14:05" (local unless it has a zone), moment id, name of the backup, or `before-loss`
    /// for the last time that many keys vanished. A time means the newest moment at or before it [default: the newest
    /// moment].
    #[arg(long, value_name = "WHEN")]
    at: Option<String>,
    /// End an unfinished restore: delete the keys that it has loaded, and open the cluster to clients.
    #[arg(long, conflicts_with_all = ["at", "keys"])]
    abort: bool,
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    reading: Reading,
    #[command(flatten)]
    target: Target,
    #[command(flatten, next_help_heading = "Single keys")]
    keys: keys::Choice,
}

/// The result of a restore, as `--json` prints it.
#[derive(Debug, Serialize)]
struct Report {
    #[serde(flatten)]
    point: RestorePoint,
    /// The number of stored keys, which includes the shards of namespaces and keys that have expired since.
    keys: u64,
    duration_ms: u64,
    /// The users of the backup that the cluster already had with other rules, which it has kept.
    kept_users: Vec<String>,
}

impl Report {
    fn text(&self) -> String {
        let keys = names::count(self.keys as usize, "key");
        let took = names::duration(self.duration_ms);
        let mut text = format!("restored {keys} in {took}: {}\n", self.point.text());
        if !self.kept_users.is_empty() {
            let users = names::list(self.kept_users.iter().map(|name| name.escape_debug().to_string()));
            text += &format!(
                "kept this cluster's own passwords and permissions, not the backup's, for: {users}\n"
            );
        }
        text
    }
}

pub(super) fn run(args: &Args) -> anyhow::Result<Outcome> {
    if args.abort {
        return process::block_on(abort(&args.target))?;
    }
    if args.keys.is_made() {
        return keys::run(&args.keys, args.at.as_deref(), &args.source, &args.reading, &args.target);
    }
    let started = Instant::now();
    let (state, groups) = process::block_on(async {
        let cluster = Cluster::connect(admin(&args.target)?).await?;
        anyhow::Ok((cluster.state().await?, cluster.inspect().await?))
    })??;
    let choose = || {
        let archive = args.source.open_for_restore(&args.target, &state)?;
        let catalog = archive.catalog()?;
        let moment = source::resolve(&archive, &catalog, args.at.as_deref())?;
        anyhow::Ok((RestorePoint { from: archive.cluster_id().to_owned(), moment }, archive, catalog))
    };
    let (point, keys, kept_users) = match restore::partly_open(&groups) {
        Some((attempt, point)) => {
            ensure!(args.at.is_none() || choose()?.0 == point, "{}", restore::only_finishing(&point));
            process::block_on(async {
                restore::finish(&Cluster::reconnect(admin(&args.target)?).await?, attempt).await
            })??;
            (point, groups.iter().map(|group| group.keys).sum(), Vec::new())
        }
        None => {
            restore::check_empty(&groups)?;
            let (point, archive, catalog) = choose()?;
            let explain = |error| damage::explain(&archive, &catalog, point.moment, error);
            let plan = plan(args, &archive, &catalog, point.moment).map_err(explain)?;
            let mut is_loading = groups.iter().any(GroupStatus::is_loading);
            let keys = plan.keys();
            let stop = reading::stop_on_signals()?;
            let restored = process::block_on(async {
                // Cancelling also ends the work of other threads, for which the runtime waits.
                let _ends = stop.drop_guard_ref();
                let restored = stop.run_until_cancelled(fill(args, &point, plan, &stop, &mut is_loading));
                restored.await.unwrap_or_else(|| Err(rebuild::Error::Stopped.into()))
            })?;
            let kept_users = restored.map_err(|error| match (is_loading, error.downcast_ref()) {
                (false, _) | (_, Some(StepError::Superseded)) => explain(error),
                (true, _) => anyhow!("{:#}\n{STILL_LOADING}", explain(error)),
            })?;
            (point, keys, kept_users)
        }
    };
    let report = Report { point, keys, duration_ms: started.elapsed().as_millis() as u64, kept_users };
    cluster::print(&args.target, &report, || report.text())?;
    Ok(Outcome::Fine)
}

/// Checks the backup, the secret key and the scratch space.
fn plan(
    args: &Args,
    archive: &Archive,
    catalog: &archive::Catalog,
    moment: MomentId,
) -> anyhow::Result<Plan> {
    drop(args.reading.scratch()?);
    Ok(Plan::new(archive, catalog, moment, &args.reading.identities()?)?)
}

/// Runs one attempt while showing its progress, and returns the users that were kept.
async fn fill(
    args: &Args,
    point: &RestorePoint,
    plan: Plan,
    stop: &CancellationToken,
    is_loading: &mut bool,
) -> anyhow::Result<Vec<String>> {
    let cluster = Cluster::reconnect(admin(&args.target)?).await?;
    let what = point.text();
    let transfer = OnceLock::new();
    let progress = Arc::new(move |progress| match progress {
        Progress::Begun => eprintln!("restoring {what}"),
        Progress::Bytes { done, total } => {
            transfer.get_or_init(|| Transfer::new("restoring", total)).set(done, total)
        }
    });
    let scratch = args.reading.scratch_parent();
    Restore { cluster, plan: Arc::new(plan), scratch, stop: stop.clone(), progress }
        .run(point, is_loading)
        .await
}

/// The result of `--abort`, as `--json` prints it.
#[derive(Debug, Serialize)]
struct Aborted {
    /// The groups that were loading, and are empty now.
    aborted: Vec<GroupId>,
}

async fn abort(target: &Target) -> anyhow::Result<Outcome> {
    let cluster = Cluster::connect(admin(target)?).await?;
    let report = Aborted { aborted: restore::abort(&cluster).await? };
    let text = match report.aborted.is_empty() {
        true => "no restore is unfinished, so nothing was changed\n",
        false => "aborted the restore and deleted the keys that it had loaded\n",
    };
    cluster::print(target, &report, || text.to_owned())?;
    Ok(Outcome::Fine)
}
