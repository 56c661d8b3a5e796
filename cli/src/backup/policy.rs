//! `miraft backup policy`: shows and changes the schedule of backups, and the times for which they are kept.

use std::collections::BTreeSet;

use admin::names;
use anyhow::ensure;
use archive::{Archive, MomentId};
use daemon::{env::Env, process};
use serde_json::json;
use topology::{BackupPolicy, Backups, ClusterState, Command};

use super::{
    check_archive, cluster_state, refusal, source,
    time::{self, format_span, parse_span},
};
use crate::{Outcome, cluster, confirm::confirmed, target::Target};

const SPANS: [&str; 4] = ["copy_every", "keep", "log", "moment_every"];

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Time between two copies, such as 6h [default: unchanged, at first 1d].
    #[arg(long, value_name = "SPAN", value_parser = parse_interval)]
    copy_every: Option<u64>,
    /// Time for which copies are kept [default: unchanged, at first 30d].
    #[arg(long, value_name = "SPAN", value_parser = parse_interval)]
    keep: Option<u64>,
    /// Time for which every moment can be restored; 0 keeps only copies [default: unchanged, at first 7d].
    #[arg(long, value_name = "SPAN", value_parser = parse_span)]
    log: Option<u64>,
    /// Time between two moments [default: unchanged, at first 10s].
    #[arg(long, value_name = "SPAN", value_parser = parse_interval)]
    moment_every: Option<u64>,
    /// Remove the policy: copies are then only made on request, and nothing is deleted.
    #[arg(long, conflicts_with_all = SPANS)]
    off: bool,
    /// Remove the policy, and make the cluster forget its archive after the option `archive` was removed from the
    /// storage nodes.
    #[arg(long, conflicts_with_all = SPANS)]
    forget_archive: bool,
    /// Do not ask before a change that deletes backups.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    target: Target,
}

fn parse_interval(text: &str) -> Result<u64, &'static str> {
    Some(parse_span(text)?).filter(|&seconds| seconds > 0).ok_or("give at least 1s")
}

pub(super) fn run(args: &Args) -> anyhow::Result<Outcome> {
    let mut state = cluster_state(&args.target)?;
    let mut changes = Vec::new();
    if [args.copy_every, args.keep, args.log, args.moment_every].iter().any(Option::is_some) {
        check_archive(&state)?;
        let old = state.backups.policy.unwrap_or_default();
        let new = BackupPolicy {
            copy_every_s: args.copy_every.unwrap_or(old.copy_every_s),
            keep_s: args.keep.unwrap_or(old.keep_s),
            log_s: args.log.unwrap_or(old.log_s),
            moment_every_s: args.moment_every.unwrap_or(old.moment_every_s),
        };
        if let Some(warning) = warning(&state, &new) {
            eprintln!("{warning}");
            ensure!(confirmed(args.yes)?, "the policy is unchanged");
        }
        changes.push(Command::SetBackupPolicy { policy: Some(new) });
    }
    if args.off || args.forget_archive {
        changes.push(Command::SetBackupPolicy { policy: None });
    }
    if args.forget_archive {
        changes.push(Command::SetArchive { archive: String::new() });
    }
    for change in &changes {
        state = process::block_on(async {
            let admin = cluster::admin(&args.target)?;
            admin.apply(change).await.map_err(refusal)?;
            anyhow::Ok(admin.snapshot().await?.state)
        })??;
    }
    let report = json!({ "archive": state.backups.archive, "policy": state.backups.policy });
    cluster::print(&args.target, &report, || text(&state.backups))?;
    Ok(Outcome::Fine)
}

/// Returns a description of the backups that `new` deletes and the current policy keeps, if there may be any.
fn warning(state: &ClusterState, new: &BackupPolicy) -> Option<String> {
    if state.backups.are_kept_by(new) {
        return None;
    }
    let Ok((copies, moments)) = losses(state, new) else {
        return Some(
            "this policy may delete backups; this machine cannot read the archive to check".to_owned(),
        );
    };
    let oldest = copies.union(&moments).min()?;
    let newest = copies.union(&moments).max()?;
    Some(format!(
        "this policy deletes {} and {}, from {} to {}",
        if copies.len() == 1 { "1 copy".to_owned() } else { format!("{} copies", copies.len()) },
        names::count(moments.len(), "moment"),
        time::format(oldest.time_ms),
        time::format(newest.time_ms)
    ))
}

/// Returns the copies, and the restorable moments between copies, that only `new` deletes.
fn losses(
    state: &ClusterState,
    new: &BackupPolicy,
) -> anyhow::Result<(BTreeSet<MomentId>, BTreeSet<MomentId>)> {
    let archive = Archive::new(source::store_of(state)?, &state.cluster_id);
    let catalog = archive.catalog()?;
    let records = archive.copy_records(&catalog)?.into_values().filter_map(Result::ok);
    let named = records.filter(|copy| !copy.name.is_empty()).map(|copy| copy.id).collect();
    let now_ms = Env::real().clock.now_ms();
    let expired = |policy: &BackupPolicy| {
        let expired = catalog.expired(policy, &named, now_ms);
        (BTreeSet::from_iter(expired.copies), BTreeSet::from_iter(expired.moments))
    };
    let old = state.backups.policy.as_ref().map(expired).unwrap_or_default();
    let new = expired(new);
    let restorable = catalog.restorable();
    let moments = new.1.difference(&old.1).filter(|id| restorable.get(id).is_some_and(|copy| copy != *id));
    Ok((&new.0 - &old.0, moments.copied().collect()))
}

fn text(backups: &Backups) -> String {
    if backups.archive.is_empty() {
        return "no archive and no policy; backups need the option `archive` on all storage nodes\n"
            .to_owned();
    }
    let policy = match backups.policy {
        None => "no policy: copies are only made on request, and nothing is deleted".to_owned(),
        Some(policy) => {
            let [copy_every, keep, log, moment_every] =
                [policy.copy_every_s, policy.keep_s, policy.log_s, policy.moment_every_s].map(format_span);
            let moments = match policy.log_s {
                0 => "no moments between copies".to_owned(),
                _ => format!("a moment every {moment_every}, kept for {log}"),
            };
            format!("a copy every {copy_every}, kept for {keep}\n{moments}")
        }
    };
    format!("archive {}\n{policy}\n", backups.archive)
}
