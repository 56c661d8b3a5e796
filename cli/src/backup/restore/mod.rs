//! `miraft backup restore`: fills an empty cluster from a backup (ADR 40).
//!
//! Invariants:
//! - Everything that can be checked without reading all data is checked before the first write.
//! - No group opens before all groups have their keys and meta has the settings. So once one group of an attempt
//!   is open, the others only have to be opened too.
//! - Groups begin, finish and abort in the order of their ids, so the first group decides between two commands.

mod cluster;
mod load;
mod settings;

use std::{sync::Arc, time::Instant};

use anyhow::{anyhow, bail, ensure};
use archive::{Archive, MomentId};
use daemon::{
    env::Env,
    process::{self, CancellationToken},
};
use proto::v1::{RestoreBegin, RestoreMarker, RestorePhase, RestoreSignal, restore_request::Step};
use serde::Serialize;
use storage_node::rebuild::{self, Plan};
use topology::GroupId;

use self::{
    cluster::{Cluster, GroupStatus, StepError},
    load::Loader,
};
use super::{
    damage,
    reading::{self, Reading},
    source::{self, Source},
    time,
};
use crate::{Outcome, cluster::names, target::Target};

const STILL_LOADING: &str = "The cluster answers LOADING until a restore succeeds. Run the command again to go on, or \
    `miraft backup restore --abort` to empty the cluster.";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Time such as "2026-12-25 14:05" (local unless it has a zone), moment id, or name of the backup. A time means
    /// the newest moment at or before it [default: the newest moment].
    #[arg(long, value_name = "WHEN")]
    at: Option<String>,
    /// End an unfinished restore: delete the keys that it has loaded, and open the cluster to clients.
    #[arg(long, conflicts_with = "at")]
    abort: bool,
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    reading: Reading,
    #[command(flatten)]
    target: Target,
}

/// A moment of one cluster's backups. Groups keep it in their markers as `cluster/moment`.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Origin {
    from: String,
    moment: MomentId,
}

impl Origin {
    fn of(marker: &RestoreMarker) -> Option<Self> {
        let (from, moment) = marker.source.split_once('/')?;
        Some(Self { from: from.to_owned(), moment: moment.parse().ok()? })
    }

    fn source(&self) -> String {
        format!("{}/{}", self.from, self.moment)
    }

    fn text(&self) -> String {
        format!("cluster {} as of {} (moment {})", self.from, time::format(self.moment.time_ms), self.moment)
    }
}

/// The result of a restore, as `--json` prints it.
#[derive(Debug, Serialize)]
struct Report {
    #[serde(flatten)]
    origin: Origin,
    /// The number of stored keys, which includes the shards of namespaces and keys that have expired since.
    keys: u64,
    duration_ms: u64,
    /// The users of the backup that the cluster already had with other rules, which it has kept.
    kept_users: Vec<String>,
}

impl Report {
    fn text(&self) -> String {
        let (keys, took) = (names::count(self.keys as usize, "key"), names::duration(self.duration_ms));
        let mut text = format!("restored {keys} in {took}: {}\n", self.origin.text());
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
    let started = Instant::now();
    let (state, groups) = process::block_on(async {
        let cluster = Cluster::connect(&args.target).await?;
        anyhow::Ok((cluster.state().await?, cluster.inspect().await?))
    })??;
    let choose = || {
        let archive = args.source.open_for_restore(&args.target, &state)?;
        let catalog = archive.catalog()?;
        let moment = source::resolve(&archive, &catalog, args.at.as_deref())?;
        anyhow::Ok((Origin { from: archive.cluster_id().to_owned(), moment }, archive, catalog))
    };
    let (origin, keys, kept_users) = match partly_open(&groups) {
        Some((attempt, origin)) => {
            ensure!(args.at.is_none() || choose()?.0 == origin, "{}", only_finishing(&origin));
            process::block_on(async { finish(&Cluster::reconnect(&args.target).await?, attempt).await })??;
            (origin, groups.iter().map(|group| group.keys).sum(), Vec::new())
        }
        None => {
            check_empty(&groups)?;
            let (origin, archive, catalog) = choose()?;
            let explain = |error| damage::explain(&archive, &catalog, origin.moment, error);
            let plan = plan(args, &archive, &catalog, origin.moment).map_err(explain)?;
            let mut is_loading = groups.iter().any(GroupStatus::is_loading);
            let (keys, stop) = (plan.keys(), reading::stop_on_signals()?);
            let restored = process::block_on(async {
                // Cancelling also ends the work of other threads, for which the runtime waits.
                let _ends = stop.drop_guard_ref();
                let restored = stop.run_until_cancelled(restore(args, &origin, plan, &stop, &mut is_loading));
                restored.await.unwrap_or_else(|| Err(rebuild::Error::Stopped.into()))
            })?;
            let kept_users = restored.map_err(|error| match (is_loading, error.downcast_ref()) {
                (false, _) | (_, Some(StepError::Superseded)) => explain(error),
                (true, _) => anyhow!("{:#}\n{STILL_LOADING}", explain(error)),
            })?;
            (origin, keys, kept_users)
        }
    };
    let report = Report { origin, keys, duration_ms: started.elapsed().as_millis() as u64, kept_users };
    crate::cluster::print(&args.target, &report, || report.text())?;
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

/// Restores all keys and settings, and returns the users that were kept. Updates `is_loading` when groups start or
/// stop to refuse clients.
async fn restore(
    args: &Args,
    origin: &Origin,
    plan: Plan,
    stop: &CancellationToken,
    is_loading: &mut bool,
) -> anyhow::Result<Vec<String>> {
    let (cluster, plan) = (Cluster::reconnect(&args.target).await?, Arc::new(plan));
    settings::check_namespaces(&cluster.state().await?.namespaces, &plan.settings.namespaces)?;
    let attempt = Env::real().entropy.next_u64().max(1);
    begin(&cluster, attempt, origin, is_loading).await?;
    eprintln!("restoring {}", origin.text());
    settings::add_namespaces(&cluster, &plan.settings.namespaces).await?;
    let loaded =
        Loader { cluster: &cluster, attempt, plan: plan.clone(), reading: &args.reading, stop }.run().await?;
    for GroupStatus { id, marker, keys } in cluster.inspect().await? {
        let sent = loaded.keys.get(&id).copied().unwrap_or(0);
        ensure!((marker.attempt, marker.phase()) == (attempt, RestorePhase::Loading), StepError::Superseded);
        ensure!(keys == sent, "group {id} has {keys} keys, but {sent} were sent; abort, and restore again");
    }
    let kept_users = settings::restore(&cluster, &plan.settings, loaded.libraries.1).await?;
    finish(&cluster, attempt).await.map(|()| kept_users)
}

/// Makes all groups load for `attempt`. If a client writes to one of them first, opens the others again.
async fn begin(
    cluster: &Cluster,
    attempt: u64,
    origin: &Origin,
    is_loading: &mut bool,
) -> anyhow::Result<()> {
    let groups = cluster.inspect().await?;
    ensure!(partly_open(&groups).is_none(), StepError::Superseded);
    check_empty(&groups)?;
    *is_loading = true;
    for (at, group) in groups.iter().enumerate() {
        let begin = RestoreBegin { seen: Some(group.marker.clone()), source: origin.source() };
        let begun = cluster.step(group.id, attempt, Step::Begin(begin)).await;
        if let Err(StepError::HasKeys) = begun {
            for earlier in &groups[..at] {
                cluster.step(earlier.id, attempt, Step::Abort(RestoreSignal {})).await?;
            }
            *is_loading = groups[at..].iter().any(GroupStatus::is_loading);
        }
        begun?;
    }
    Ok(())
}

async fn finish(cluster: &Cluster, attempt: u64) -> anyhow::Result<()> {
    for &group in cluster.groups.keys() {
        cluster.step(group, attempt, Step::Finish(RestoreSignal {})).await?;
    }
    cluster.await_reports().await;
    Ok(())
}

/// The result of `--abort`, as `--json` prints it.
#[derive(Debug, Serialize)]
struct Aborted {
    /// The groups that were loading, and are empty now.
    aborted: Vec<GroupId>,
}

async fn abort(target: &Target) -> anyhow::Result<Outcome> {
    let cluster = Cluster::connect(target).await?;
    let groups = cluster.inspect().await?;
    if let Some((_, origin)) = partly_open(&groups) {
        bail!("{}", only_finishing(&origin));
    }
    let mut report = Aborted { aborted: Vec::new() };
    for group in groups.iter().filter(|group| group.is_loading()) {
        cluster.step(group.id, group.marker.attempt, Step::Abort(RestoreSignal {})).await?;
        report.aborted.push(group.id);
    }
    cluster.await_reports().await;
    let text = match report.aborted.is_empty() {
        true => "no restore is unfinished, so nothing was changed\n",
        false => "aborted the restore and deleted the keys that it had loaded\n",
    };
    crate::cluster::print(target, &report, || text.to_owned())?;
    Ok(Outcome::Fine)
}

/// Returns the attempt that has opened some groups and not yet the others, if there is one.
fn partly_open(groups: &[GroupStatus]) -> Option<(u64, Origin)> {
    let open = groups.iter().map(|group| &group.marker).find(|it| it.phase() == RestorePhase::Restored)?;
    let has_closed = groups.iter().any(|group| group.is_loading() && group.marker.attempt == open.attempt);
    Some((open.attempt, Origin::of(open).filter(|_| has_closed)?))
}

fn only_finishing(origin: &Origin) -> String {
    format!(
        "a restore of {} has loaded everything, and some groups already serve clients; run `miraft backup restore` \
         without --at or --abort to open the others",
        origin.text()
    )
}

/// Fails if the cluster has keys other than those of an unfinished restore.
fn check_empty(groups: &[GroupStatus]) -> anyhow::Result<()> {
    let keys: u64 = groups.iter().filter(|group| !group.is_loading()).map(|group| group.keys).sum();
    if keys == 0 {
        return Ok(());
    }
    let restored = groups.iter().find(|group| group.marker.phase() == RestorePhase::Restored);
    let restored = restored.and_then(|group| Origin::of(&group.marker));
    let history =
        restored.map(|origin| format!(" (it was restored from {})", origin.text())).unwrap_or_default();
    let first = if groups.iter().any(GroupStatus::is_loading) { "run this with --abort and " } else { "" };
    bail!(
        "the cluster is not empty but has {}{history}; restore into a new cluster, or {first}delete all its keys \
         with FLUSHALL",
        names::count(keys as usize, "key")
    )
}
