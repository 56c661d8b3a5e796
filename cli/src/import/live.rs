//! `miraft import URL`, and the further steps of a live import.

use std::{
    cell::Cell,
    ffi::OsString,
    fmt, io,
    os::unix::{ffi::OsStringExt as _, process::CommandExt as _},
    path::PathBuf,
    process::Command,
    rc::Rc,
    time::Duration,
};

use anyhow::{Context as _, anyhow, bail, ensure};
use daemon::{env::Env, process};
use import::live::{
    self, Address, Cluster, Cutover, ImportPlan, LIMITS, Method, Origin, Phase, Status, Switched, Way,
    machine::Dirty,
};
use tokio::time::{sleep, timeout};

use super::report::{self, Meter};
use crate::{Outcome, confirm::confirmed, login::Login, progress::Progress, target::parse_address};

pub(super) const PASSWORD: &str = "MIRAFT_ORIGIN_PASSWORD";
const STEPS: [&str; 8] = ["check", "scan", "status", "compare", "cutover", "back", "revert", "close"];
const POLL: Duration = Duration::from_millis(250);
/// The time for which a step that can do without the origin waits for it.
const ORIGIN_PATIENCE: Duration = Duration::from_secs(5);
/// The bytes of commands that the cluster may lag behind when it counts as having caught up.
const CAUGHT_UP_BYTES: u64 = 1 << 20;

#[derive(Debug, clap::Args)]
#[group(id = "live")]
#[command(next_help_heading = "Live import (the origin's password is read from MIRAFT_ORIGIN_PASSWORD)")]
pub(super) struct Args {
    /// Leave out the keys that match this pattern. May be given several times.
    #[arg(long, value_name = "PATTERN")]
    skip_keys: Vec<String>,
    #[command(flatten)]
    tls: OriginTls,
    /// Let `compare` read only about this many keys of each database.
    #[arg(long, value_name = "KEYS")]
    sample: Option<u64>,
    /// The host:port at which the origin reaches a proxy after `cutover` [default: that of --to].
    #[arg(long, value_parser = parse_address, value_name = "ADDRESS")]
    back_to: Option<String>,
    /// Let `cutover` and `back` make an origin that uses TLS follow the cluster in plain text.
    #[arg(long)]
    back_without_tls: bool,
    /// Confirm to `cutover` that no application writes to the origin any more.
    #[arg(long)]
    writers_stopped: bool,
    /// Keep `cutover` and `back` from saving the origin's replication role in its configuration file.
    #[arg(long)]
    no_config_rewrite: bool,
    /// Let `check`, `status` and `compare` print JSON.
    #[arg(long)]
    json: bool,
    /// Let `close` proceed without asking, and `cutover` with an origin that cannot reach the cluster.
    #[arg(long)]
    yes: bool,
}

/// The files with which the origin is reached by TLS.
#[derive(Debug, clap::Args)]
pub(super) struct OriginTls {
    /// The PEM file with the authority of the origin's certificate [default: the authorities of the system].
    #[arg(long, value_name = "FILE")]
    pub origin_cacert: Option<PathBuf>,
    /// The client certificate to present to the origin, in PEM format.
    #[arg(long, requires = "origin_key", value_name = "FILE")]
    pub origin_cert: Option<PathBuf>,
    /// The private key of that certificate.
    #[arg(long, requires = "origin_cert", value_name = "FILE")]
    pub origin_key: Option<PathBuf>,
}

/// Returns the contents of a file, or nothing if no file is named.
pub(super) fn read(path: Option<&PathBuf>) -> anyhow::Result<Vec<u8>> {
    path.map_or(Ok(Vec::new()), |path| {
        std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))
    })
}

/// Returns the arguments if they ask for a live import. A file of the same name as a step is a file.
pub(super) fn words(paths: &[PathBuf]) -> Option<Vec<&str>> {
    let words = Vec::from_iter(paths.iter().map(|path| path.to_str().unwrap_or_default()));
    // The error for a missing file would repeat the password.
    let has_url =
        paths.iter().any(|path| Address::may_have_password(&path.to_string_lossy()) && !path.exists());
    (has_url || STEPS.contains(&words[0]) && !paths[0].exists()).then_some(words)
}

pub(super) fn run(args: &super::Args, words: &[&str]) -> anyhow::Result<Outcome> {
    let (step, url) = match *words {
        [step] if STEPS.contains(&step) => (step, None),
        [url] if Address::is_url(url) => (if args.check { "check" } else { "follow" }, Some(url)),
        [_] => bail!(
            "there is no such file: name one, or write the origin as redis://host:port, or as rediss://host:port for TLS"
        ),
        [step, url] if STEPS.contains(&step) => (step, Some(url)),
        _ => bail!(
            "name one origin, as in `miraft import redis://HOST:PORT`: any node of a cluster stands for all"
        ),
    };
    let mut address = url.map(Address::parse).transpose()?;
    if let Some(address) = address.as_mut().filter(|address| address.has_one_word) {
        let plan = plan(args, step, Some(address.clone()), &Status::default())?;
        if plan.password.is_empty()
            && process::block_on(Box::pin(live::has_password_as_user(&Env::real(), &plan)))??
        {
            address.password = std::mem::take(&mut address.user).into_bytes();
        }
    }
    if let Some((url, address)) =
        url.zip(address.as_ref()).filter(|(_, address)| !address.password.is_empty())
    {
        return Err(restart_without_password(url, address));
    }
    process::block_on(Box::pin(run_step(args, step, address)))?
}

/// Replaces this process by one that has the password in its environment, because every user can read a process's arguments.
pub(super) fn restart_without_password(url: &str, address: &Address) -> anyhow::Error {
    let hidden = address.with_user();
    let args = std::env::args_os().skip(1).map(|arg| if arg == url { OsString::from(&hidden) } else { arg });
    let error = std::env::current_exe().map(|program| {
        Command::new(program).args(args).env(PASSWORD, OsString::from_vec(address.password.clone())).exec()
    });
    anyhow::Error::new(error.unwrap_or_else(|error| error))
        .context(format!("give the password in {PASSWORD}, and not in the URL"))
}

/// The failure to reach a proxy that has answered before.
#[derive(Debug)]
struct Lost(String);

impl fmt::Display for Lost {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

/// Returns the error with advice for a connection to the proxy `to` that could not be opened.
pub(super) fn unreached(to: &str, step: &str, has_answered: bool, error: &anyhow::Error) -> anyhow::Error {
    if has_answered {
        let state = match step {
            "cutover" | "revert" => ", and both sides may refuse writes",
            "follow" | "scan" => ", and the import may have stalled",
            _ => "",
        };
        anyhow::Error::msg(Lost(format!(
            "the connection to {to} is lost ({error}){state}: repeat the command, with a running proxy in --to"
        )))
    } else if error
        .downcast_ref::<io::Error>()
        .is_some_and(|it| it.kind() == io::ErrorKind::ConnectionRefused)
    {
        anyhow!("cannot connect to {to} ({error}): name a running proxy with --to")
    } else {
        anyhow!("cannot log in at {to} ({error}): check --to, --user, --password and the flags for TLS")
    }
}

fn cluster_at(to: String, login: Login, step: String) -> Cluster {
    let shared = Rc::new((to, login, step, Cell::new(false)));
    Cluster::new(move || {
        let shared = shared.clone();
        Box::pin(async move {
            let (to, login, step, has_answered) = &*shared;
            let opened = login.open(to, None, None, LIMITS).await;
            opened
                .inspect(|_| has_answered.set(true))
                .map_err(|error| unreached(to, step, has_answered.get(), &error))
        })
    })
}

async fn run_step(args: &super::Args, step: &str, address: Option<Address>) -> anyhow::Result<Outcome> {
    let to = args.proxy.address()?;
    let live = &args.live;
    let mut cluster = cluster_at(to.clone(), args.proxy.login.clone(), step.to_owned());
    let status = if step == "status" { cluster.settled_status().await? } else { cluster.status().await? };
    ensure!(!status.is_standby(), live::machine::Refusal::IsStandby);
    // These two steps also work if the origin is gone, or if its password is not given.
    let known_origin = || Origin::new(Env::real(), plan(args, step, None, &status)?, Vec::new());
    match step {
        "status" => {
            let look = async { live::problem_at_origin(&known_origin()?, &mut cluster).await };
            let seen = match status.phase() {
                Phase::None | Phase::Loading | Phase::Returning(_) => None,
                Phase::Following if status.notes.back_to.is_empty() => None,
                _ => briefly(look).await,
            };
            let seen = seen.unwrap_or_else(|| status.open_switch().map(str::to_owned));
            return Ok(report::status(&status, seen.as_deref(), live.json));
        }
        "close" => return close(&mut cluster, &status, known_origin(), live.yes).await,
        _ => {}
    }
    let plan = plan(args, step, address, &status)?;
    let origin = Origin::new(Env::real(), plan.clone(), Vec::new())?;
    match step {
        "compare" => {
            if let Some(note) = live::other_master(&origin, &mut cluster).await? {
                eprintln!("note: {note}");
            }
            let progress = std::cell::RefCell::new(Progress::new(true));
            let show = |keys: u64| {
                progress.borrow_mut().show(keys as usize, 2 * status.keys as usize, &format!("{keys} keys"))
            };
            let found = live::compare(&origin, &mut cluster, live.sample, &show).await?;
            drop(progress);
            let outcome = report::comparison(&found, live.json);
            if matches!(outcome, Outcome::Findings) && !live.json {
                report::remedy(&status);
            }
            return Ok(outcome);
        }
        "back" if status.way_back() != Some(Way::Replica) => {
            cluster.start(&plan).await?;
            if cluster.status().await?.notes.dirty == Dirty::All {
                println!(
                    "the origin is getting a full copy: `miraft import status` says so until that has ended"
                );
            } else {
                println!("the origin follows the cluster");
            }
        }
        "cutover" | "back" => {
            let settings = Cutover {
                back_to: live.back_to.clone().unwrap_or(to),
                uses_tls: args.proxy.login.tls,
                accepts_plain_text: live.back_without_tls,
                has_no_writers: live.writers_stopped,
                is_forced: live.yes,
                keeps_file: live.no_config_rewrite,
                ..Cutover::default()
            };
            let Switched { paused, warnings, trouble } =
                live::cut_over(&origin, &mut cluster, &settings).await?;
            println!("the cluster takes writes; they were paused for {} ms", paused.as_millis());
            for warning in warnings {
                println!("note: {warning}");
            }
            trouble.map_or(Ok(()), Err).context("the way back is not open yet")?;
            println!(
                "the origin follows the cluster: return with `miraft import revert`, or stay with `miraft import close`"
            );
        }
        "revert" => {
            for warning in live::revert(&origin, &mut cluster).await? {
                println!("note: {warning}");
            }
            println!(
                "the origin has every write and takes new ones; the cluster refuses them until `miraft import close`"
            );
        }
        _ => {
            let mut checked = live::check(&origin, &mut cluster).await.context("nothing was imported")?;
            let writes_per_s = checked.count_writes(&origin).await.context("nothing was imported")?;
            report::checked(&checked, writes_per_s, live.json);
            if step != "check" {
                let lags = live::lag_test(&origin, &mut cluster).await.context("nothing was imported")?;
                let is_in_doubt = args.replace
                    && !plan.copies_anew
                    && checked.method == status.notes.method
                    && live::continues_copy(&origin, &mut cluster).await?;
                match cluster.start(&plan).await {
                    Err(error) if error.is::<Lost>() => return Err(error),
                    started => started.context("nothing was imported")?,
                }
                let mut reached = watch(&mut cluster, &lags).await?;
                if is_in_doubt && differs(&origin, &mut cluster).await? {
                    println!("the full copy begins again");
                    cluster.start(&ImportPlan { copies_anew: true, accepts_empty: false, ..plan }).await?;
                    reached = watch(&mut cluster, &lags).await?;
                }
                report::status(&reached, None, false);
            }
        }
    }
    Ok(Outcome::Fine)
}

/// Compares both sides for `--replace`, so that a repeated command leaves a good copy alone.
async fn differs(origin: &Origin, cluster: &mut Cluster) -> anyhow::Result<bool> {
    println!("comparing both sides, because the full copy is replaced only if it differs");
    let found = Box::pin(live::compare(origin, cluster, None, &|_| ())).await?;
    Ok(matches!(report::comparison(&found, false), Outcome::Findings))
}

/// Returns the plan for a step. The steps after the first take the origin and what is left out from the marker.
fn plan(
    args: &super::Args,
    step: &str,
    address: Option<Address>,
    status: &Status,
) -> anyhow::Result<ImportPlan> {
    let is_first = ["follow", "scan", "check"].contains(&step);
    let address = match address {
        Some(address) => address,
        None if is_first => bail!("name the origin, as in `miraft import {step} redis://HOST:PORT`"),
        None => {
            ensure!(!status.notes.origin.is_empty(), live::machine::Refusal::NoImport);
            Address { user: status.notes.user.clone(), ..Address::parse(&status.notes.origin)? }
        }
    };
    let (skipped, skipped_keys) = if is_first {
        (args.skip.clone(), args.live.skip_keys.clone())
    } else {
        (status.notes.skipped_names.clone(), status.notes.skipped_keys.clone())
    };
    let method = match step {
        "scan" => Method::Scan,
        "back" => Method::Back,
        _ => Method::Follow,
    };
    Ok(ImportPlan {
        method: method.into(),
        origin: address.to_string(),
        user: address.user,
        password: std::env::var_os(PASSWORD).unwrap_or_default().into_vec().into(),
        authorities: read(args.live.tls.origin_cacert.as_ref())?.into(),
        certificate: read(args.live.tls.origin_cert.as_ref())?.into(),
        key: read(args.live.tls.origin_key.as_ref())?.into(),
        skipped,
        skipped_keys: skipped_keys.into_iter().map(Into::into).collect(),
        accepts_empty: args.replace,
        // A full copy that has stopped may never catch up, which a comparison needs.
        copies_anew: args.replace && status.notes.stopped,
    })
}

/// Shows the progress until the cluster has caught up. The proxy goes on if this is interrupted.
async fn watch(cluster: &mut Cluster, lags: impl Fn(&Status) -> bool) -> anyhow::Result<Status> {
    let mut progress = Progress::new(false);
    let mut meter = Meter::default();
    loop {
        let status = cluster.status().await?;
        ensure!(status.is_unfinished(), "another command has ended the import: see `miraft import status`");
        if !status.is_alive() && cluster.revives().await? {
            continue;
        }
        match status.problem() {
            Some(problem) if !status.is_alive() || status.is_too_fast() => bail!("{problem}"),
            Some(problem) => progress.print_line(problem),
            None if status.is_copied() && status.behind() <= CAUGHT_UP_BYTES && !lags(&status) => {
                return Ok(status);
            }
            None => meter.show(&status, &mut progress),
        }
        sleep(POLL).await;
    }
}

/// Returns the result of work at the origin, if it succeeds soon.
async fn briefly<T>(work: impl Future<Output = anyhow::Result<T>>) -> Option<T> {
    timeout(ORIGIN_PATIENCE, work).await.ok()?.ok()
}

async fn close(
    cluster: &mut Cluster,
    status: &Status,
    origin: anyhow::Result<Origin>,
    yes: bool,
) -> anyhow::Result<Outcome> {
    let consequence = match status.phase() {
        Phase::None => {
            println!("there is no import");
            return Ok(Outcome::Fine);
        }
        Phase::Loading if !status.has_whole_copy() => {
            "the keys that were copied so far are deleted from the cluster"
        }
        Phase::Loading | Phase::Following if !status.is_copied() || status.problem().is_some() => {
            "the cluster keeps its data, which is not up to date, and takes writes: it lacks those that the origin has taken \
             since the import was interrupted, and all later ones"
        }
        Phase::Loading | Phase::Following => {
            "the cluster keeps its data and takes writes, and so does the origin: later writes there are not copied"
        }
        Phase::Finished(_) | Phase::Returning(_) => {
            "the origin gets no further writes, and `miraft import revert` is no longer possible"
        }
        Phase::Returned(_) => {
            "the cluster takes writes again, and lacks those that the origin has taken since the return"
        }
    };
    println!("{consequence}");
    if let Some(saved) = status.saved() {
        println!("note: {saved}");
    }
    if let (Phase::Returned(_), Ok(origin)) = (status.phase(), &origin)
        && let Some(problem) = briefly(live::problem_at_origin(origin, cluster)).await.flatten()
    {
        println!("note: {problem}");
    }
    if !confirmed(yes)? {
        return Ok(Outcome::Findings);
    }
    if status.way_back() == Some(Way::Replica) || status.is_unfinished() && !status.notes.back_to.is_empty() {
        match briefly(async { live::detach(&origin?, cluster).await }).await {
            Some(true) => println!(
                "the origin keeps its data as a Redis replica of nobody, and refuses writes until it gets REPLICAOF NO ONE"
            ),
            Some(false) => {
                println!("note: the origin is no Redis replica of the cluster, and may take writes")
            }
            None => println!(
                "note: the origin cannot be reached, and may still be a Redis replica: to use it again, send it REPLICAOF NO ONE, and reset its `masteruser` and `masterauth`"
            ),
        }
    }
    let are_users_deleted = live::close(cluster, status.clone()).await?;
    if !are_users_deleted && !status.notes.back_to.is_empty() {
        println!(
            "note: the origin's user `{}…` may be left in the cluster: once meta answers, find it with ACL USERS, and remove it with ACL DELUSER",
            live::ORIGIN_USER
        );
    }
    println!("the import is closed");
    Ok(Outcome::Fine)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dead_proxy_is_not_blamed_on_the_login() {
        let refused = anyhow::Error::new(io::Error::from(io::ErrorKind::ConnectionRefused));
        let lost = unreached("a:1", "revert", true, &refused);
        assert!(lost.is::<Lost>() && lost.to_string().contains("both sides may refuse writes: repeat"));
        assert!(unreached("a:1", "revert", false, &refused).to_string().contains("a running proxy"));
        assert!(unreached("a:1", "revert", false, &anyhow!("WRONGPASS")).to_string().contains("--password"));
    }
}
