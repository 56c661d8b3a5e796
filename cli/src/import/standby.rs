//! `miraft standby`: makes a cluster follow another one, shows its lag, and lets it take over.

use std::{cell::Cell, os::unix::ffi::OsStringExt as _, rc::Rc, time::Duration};

use admin::names;
use anyhow::{Context as _, bail, ensure};
use daemon::{env::Env, process};
use import::live::{
    Address, Cluster, ImportPlan, LIMITS, Origin, Status,
    standby::{self, Attachment, Route},
};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{
    Proxy,
    live::{OriginTls, PASSWORD, read, restart_without_password, unreached},
    regions,
    report::Meter,
};
use crate::{Outcome, confirm::confirmed, progress::Progress, target::parse_address};

const POLL: Duration = Duration::from_millis(100);
/// The lag up to which a standby counts as having caught up.
const CAUGHT_UP_MS: u64 = 2000;
/// The time for which a command waits until a proxy takes the work on.
const TAKE_OVER: Duration = Duration::from_secs(15);
pub(super) const NO_STANDBY: &str =
    "the cluster is no standby, and takes writes unless it has an import: name the standby with --to";

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Make the cluster of --to the standby of the cluster at URL, its origin. Returns once it has caught up.
    Follow(FollowArgs),
    /// Show how far the standby is behind its origin. The exit status is 1 if it does not follow.
    Status(StatusArgs),
    /// Let the standby take the writes without losing one, and make its origin the standby.
    Switch(SwitchArgs),
    /// Let the standby take writes although its origin is lost. The origin is fenced as soon as it answers.
    Promote(regions::PromoteArgs),
    /// Let the cluster of --to part from its standby or its origin. Both then take writes of their own.
    Forget(regions::ForgetArgs),
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "The origin's password is read from MIRAFT_ORIGIN_PASSWORD, and is otherwise that of --to."
)]
pub(crate) struct FollowArgs {
    /// Any server of the origin, as redis://[user@]host:port, or as rediss://… for TLS.
    url: String,
    #[command(flatten)]
    proxy: Proxy,
    #[command(flatten)]
    tls: OriginTls,
    /// Give up the data that the cluster of --to has, and make a new full copy.
    #[arg(long)]
    replace: bool,
    /// Proceed without asking.
    #[arg(long)]
    yes: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    proxy: Proxy,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct SwitchArgs {
    /// The URL at which this machine reaches the origin [default: the addresses that the standby knows].
    url: Option<String>,
    #[command(flatten)]
    proxy: Proxy,
    #[command(flatten)]
    tls: OriginTls,
    /// The host:port at which the origin's servers reach the standby [default: that of --to, or an announced one in place of a
    /// loopback address].
    #[arg(long, value_parser = parse_address, value_name = "ADDRESS")]
    back_to: Option<String>,
    /// Let the origin follow without TLS, although the standby has followed it with TLS.
    #[arg(long, conflicts_with = "tls")]
    unencrypted: bool,
}

pub(crate) fn run(mut command: Command) -> anyhow::Result<Outcome> {
    let (Command::Follow(FollowArgs { proxy, .. })
    | Command::Status(StatusArgs { proxy, .. })
    | Command::Switch(SwitchArgs { proxy, .. })
    | Command::Promote(regions::PromoteArgs { proxy, .. })
    | Command::Forget(regions::ForgetArgs { proxy, .. })) = &mut command;
    proxy.locate();
    process::block_on(Box::pin(async {
        match &command {
            Command::Follow(args) => follow(args).await,
            Command::Status(args) => status(args).await,
            Command::Switch(args) => switch(args).await,
            Command::Promote(args) => regions::promote(args).await,
            Command::Forget(args) => regions::forget(args).await,
        }
    }))?
}

/// Parses the URL of an origin. A password in it is moved out of the arguments of this process.
fn address(url: &str) -> anyhow::Result<Address> {
    let address = Address::parse(url)?;
    if address.password.is_empty() { Ok(address) } else { Err(restart_without_password(url, &address)) }
}

/// Returns the plan by which this command logs in at the origin. Without a login of its own, that of `proxy` is used.
fn plan(address: &Address, proxy: &Proxy, tls: &OriginTls) -> anyhow::Result<ImportPlan> {
    let (user, password) = match std::env::var_os(PASSWORD) {
        Some(password) => (address.user.clone(), password.into_vec()),
        None => {
            let user =
                Some(address.user.clone()).filter(|user| !user.is_empty()).or(proxy.login.user.clone());
            (user.unwrap_or_default(), proxy.login.password().unwrap_or_default().into_bytes())
        }
    };
    Ok(ImportPlan {
        origin: address.to_string(),
        user,
        password: password.into(),
        authorities: read(tls.origin_cacert.as_ref())?.into(),
        certificate: read(tls.origin_cert.as_ref())?.into(),
        key: read(tls.origin_key.as_ref())?.into(),
        ..ImportPlan::default()
    })
}

/// Returns a client of the cluster of --to. It also tries the login of the `origin`, whose users a standby has.
pub(super) fn client(
    proxy: &Proxy,
    command: &'static str,
    origin: Option<&ImportPlan>,
) -> anyhow::Result<Cluster> {
    let second = origin.filter(|plan| !plan.password.is_empty()).map(|plan| {
        let user = Some(plan.user.clone()).filter(|user| !user.is_empty());
        proxy.login.as_user(user, String::from_utf8_lossy(&plan.password).into())
    });
    let shared = Rc::new((proxy.address()?, proxy.login.clone(), second, Cell::new(false)));
    let cluster = Cluster::new(move || {
        let shared = shared.clone();
        Box::pin(async move {
            let (to, login, second, has_answered) = &*shared;
            let mut opened = login.open(to, None, None, LIMITS).await;
            if let (Err(_), Some(second)) = (&opened, second) {
                opened = second.open(to, None, None, LIMITS).await.or(opened);
            }
            opened
                .inspect(|_| has_answered.set(true))
                .map_err(|error| unreached(to, "standby", has_answered.get(), &error))
        })
    });
    Ok(cluster.for_standby(command))
}

fn pem_text(pem: &[u8]) -> anyhow::Result<String> {
    String::from_utf8(pem.to_vec()).context("the file of authorities is not in PEM format")
}

async fn follow(args: &FollowArgs) -> anyhow::Result<Outcome> {
    let env = Env::real();
    let plan = plan(&address(&args.url)?, &args.proxy, &args.tls)?;
    let mut cluster = client(&args.proxy, "follow", Some(&plan))?;
    let route = Route {
        url: plan.origin.clone(),
        authorities: pem_text(&plan.authorities)?,
        needs_certificate: !plan.certificate.is_empty(),
    };
    let mut origin = standby::client_of(Origin::new(env.clone(), plan, Vec::new())?, Status::default().notes);
    let attachment =
        Attachment::plan(&env, &mut cluster, &mut origin, route).await.context("nothing has changed")?;
    if !attachment.losses.is_empty() {
        let losses = attachment.losses.join(", ");
        let to = args.proxy.address()?;
        ensure!(
            args.replace,
            "nothing has changed, because the cluster at {to} would lose {losses}: save what only it has, as with \
             `miraft backup now` or `redis-cli --rdb`, and then add --replace"
        );
        println!("the cluster at {to} refuses writes from now on, and loses {losses}");
        if !confirmed(args.yes)? {
            return Ok(Outcome::Findings);
        }
    }
    let new_standby = attachment.new_standby();
    attachment.carry_out(&env, &mut cluster, &mut origin, args.replace).await?;
    if let Some(id) = new_standby {
        standby::yield_to_earlier(&mut origin, &id).await?;
    }
    Ok(show(&until_current(&mut cluster, &mut origin).await?, false))
}

/// Shows the progress until the standby has caught up since this call. The proxies go on if this is interrupted.
async fn until_current(cluster: &mut Cluster, origin: &mut Cluster) -> anyhow::Result<Status> {
    let mut progress = Progress::new(false);
    let mut meter = Meter::default();
    let since_ms = cluster.status().await?.time_ms;
    let mut alive_at = Instant::now();
    loop {
        let status = cluster.status().await?;
        ensure!(status.is_standby(), "another command has promoted the standby");
        let is_current = status.is_copied()
            && !status.notes.hands_over
            && status.notes.current_at >= Some(since_ms)
            && status.lag_ms() <= Some(CAUGHT_UP_MS);
        if status.is_alive() {
            alive_at = Instant::now();
        }
        match status.problem() {
            Some(problem) if status.notes.stopped || alive_at.elapsed() > TAKE_OVER => bail!("{problem}"),
            Some(problem) if status.is_alive() => progress.print_line(problem),
            Some(_) => {}
            None if !is_current => meter.show(&status, &mut progress),
            None if standby::has_same_users(cluster, origin).await? => return Ok(status),
            None => progress
                .print_line("waiting for the origin's users, which need the meta groups of both clusters"),
        }
        sleep(POLL).await;
    }
}

/// Returns the sentence that says how old the data of a standby is.
pub(super) fn age(status: &Status) -> String {
    match (status.notes.current_at, status.lag_ms()) {
        (Some(at), Some(lag)) => format!(
            "it has every write that {} had acknowledged by {} ({} ago), and may lack later ones",
            status.notes.origin,
            names::time(at),
            names::lag(lag)
        ),
        _ => "it has the data with which it became a standby, and none that was copied since".to_owned(),
    }
}

async fn status(args: &StatusArgs) -> anyhow::Result<Outcome> {
    let mut cluster = client(&args.proxy, "status", None)?;
    let outcome = show(&cluster.status().await?, args.json);
    if !args.json {
        regions::show(&cluster.regions().await?);
    }
    Ok(outcome)
}

fn show(status: &Status, as_json: bool) -> Outcome {
    let origin = &status.notes.origin;
    let problem = status.problem().filter(|_| status.is_standby());
    let copied = status.notes.copied;
    let expected = status.notes.expected;
    let (phase, text) = match status.lag_ms() {
        _ if !status.is_standby() => ("none", "the cluster is no standby".to_owned()),
        Some(lag) if status.is_copied() => (
            "following",
            format!("the cluster is the standby of {origin}, and at most {} behind", names::lag(lag)),
        ),
        _ if status.has_whole_copy() => (
            "loading",
            format!("the cluster is the standby of {origin}, and waits for a full copy; {}", age(status)),
        ),
        _ => (
            "loading",
            format!("the cluster is the standby of {origin}, and has {copied} of about {expected} keys"),
        ),
    };
    if as_json {
        let of_standby = Some(status).filter(|status| status.is_standby());
        let json = json!({
            "phase": phase,
            "origin": of_standby.map(|_| origin),
            "lag_seconds": of_standby.and_then(Status::lag_ms).map(|ms| ms as f64 / 1000.0),
            "keys": status.keys,
            "problem": problem,
        });
        println!("{json:#}");
    } else {
        println!("{text}");
        status.saved().into_iter().for_each(|saved| println!("note: {saved}"));
        problem.into_iter().for_each(|problem| println!("problem: {problem}"));
    }
    if status.is_standby() && problem.is_none() { Outcome::Fine } else { Outcome::Findings }
}

async fn switch(args: &SwitchArgs) -> anyhow::Result<Outcome> {
    let env = Env::real();
    let login = &args.proxy.login;
    let named = args.url.as_deref().map(address).transpose()?;
    let mut cluster = client(&args.proxy, "switch", None)?;
    let status = cluster.status().await?;
    if !status.is_standby() && cluster.has_had_standby().await {
        let client_of = |address: &Address| {
            let origin = Origin::new(env.clone(), plan(address, &args.proxy, &args.tls)?, Vec::new())?;
            anyhow::Ok(standby::client_of(origin, Status::default().notes))
        };
        standby::confirm_switched(&mut cluster, named.as_ref().map(client_of).transpose()?).await?;
        println!(
            "nothing has changed, because the cluster takes the writes already, and its standby follows it"
        );
        return Ok(Outcome::Fine);
    }
    ensure!(status.is_standby(), NO_STANDBY);
    ensure!(
        login.tls || args.unencrypted || !status.notes.origin.starts_with("rediss:"),
        "nothing has changed, because the link between the clusters would lose its encryption: add --tls and --cacert, or \
         accept that with --unencrypted"
    );
    let address = named.map_or_else(|| Address::parse(&status.notes.origin), Ok)?;
    let mut plan = plan(&address, &args.proxy, &args.tls)?;
    if plan.authorities.is_empty() {
        plan.authorities = status.notes.authorities.clone().into();
    }
    if plan.certificate.is_empty() && status.notes.needs_certificate {
        (plan.certificate, plan.key) = (read(login.cert.as_ref())?.into(), read(login.key.as_ref())?.into());
    }
    let mut origin =
        standby::client_of(Origin::new(env.clone(), plan, Vec::new())?, status.notes).for_standby("switch");
    let mut back_to = args.back_to.clone().map_or_else(|| args.proxy.address(), Ok)?;
    let is_local = |server: &str| names::is_loopback(topology::host_of(server));
    if args.back_to.is_none() && is_local(&back_to) && !is_local(&address.server) {
        back_to = cluster.announced_server(login.tls).await?.unwrap_or(back_to);
    }
    let back = Route {
        url: format!("redis{}://{back_to}", if login.tls { "s" } else { "" }),
        authorities: pem_text(&read(login.cacert.as_ref())?)?,
        needs_certificate: login.cert.is_some(),
    };
    let paused = standby::switch(&env, &mut cluster, &mut origin, back).await?;
    println!(
        "the cluster has every write and takes new ones, after a pause of {} ms: point the application at it",
        paused.as_millis()
    );
    until_current(&mut origin, &mut cluster).await.context("the earlier origin does not follow yet")?;
    println!("{address} is its standby");
    Ok(Outcome::Fine)
}
