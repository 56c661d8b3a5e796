//! `miraft server`: runs a meta node, a storage node and a proxy in one process. Several such hosts form a
//! cluster.

mod disks;
mod false_start;
mod hints;
mod hosts;
mod membership;
mod options;
mod ready;
mod redis;
mod retirement;
mod roles;

use std::{cell::Cell, ffi::OsString, future::Future, path::PathBuf, process::ExitCode, time::Duration};

use anyhow::Context as _;
use daemon::{
    config::{self, Action, Loaded, Sources},
    env::Env,
    process::{self, CancellationToken, block_on},
};
use local_cluster::Thread;
use meta::combined;
use tokio::{sync::oneshot, time::timeout};

use disks::Directories;
use false_start::FalseStart;
use hosts::Host;
use membership::Membership;
pub(crate) use options::Options;
use redis::{CommandLine, RedisSettings};
use retirement::Retirement;
use roles::Roles;

const META: &str = "meta node";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The configuration file, environment variables and settings of Redis, from which each role's options are loaded.
#[derive(Default)]
struct ConfigSources {
    file: Option<PathBuf>,
    variables: Vec<(String, String)>,
    redis: RedisSettings,
}

/// The reason why a server has ended without a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Stopped,
    Retired,
    /// The server has founded a cluster, and then heard from the one that it belongs to.
    Contested,
}

/// Returns the parser of the server's own flags.
pub(crate) fn command() -> clap::Command {
    let command = config::command::<Options>();
    let after = format!("{}\n\n{}", command.get_after_help().unwrap_or_default(), redis::HELP);
    let about = "Run this machine's part of a cluster: a meta node, a storage node and a proxy";
    command.name("server").about(about).after_help(after)
}

/// Runs `miraft server` with the arguments after these two words.
pub(crate) fn main(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let line = CommandLine::split(arguments, &command());
    let own = std::iter::once("miraft server".into()).chain(line.own.iter().cloned());
    let matches = command().try_get_matches_from(own).unwrap_or_else(|error| hints::of_flag(error).exit());
    let redis = match RedisSettings::load(&line) {
        Ok(redis) => redis,
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::from(process::STATUS_BAD_CONFIG);
        }
    };
    let variables = [Sources::of_process().variables, redis.variables.clone()].concat();
    let mut loaded =
        config::load_matched::<Options>(&matches, &variables, &roles::TABLES).map_err(hints::above_tables);
    if let Ok(Loaded { options, .. }) = &mut loaded {
        if options.join.is_empty() && options.advertise.is_empty() {
            options.advertise = redis.private_host().unwrap_or_default();
        }
        redis.warnings(options).iter().for_each(|warning| eprintln!("{warning}"));
    }
    let given =
        ConfigSources { file: loaded.as_ref().ok().and_then(|loaded| loaded.file.clone()), variables, redis };
    match loaded {
        Ok(loaded) if loaded.action != Action::Run => show(&loaded, &given),
        loaded => {
            let end = &Cell::new(End::Stopped);
            let status = process::start(loaded.map_err(Into::into), |options, env, stop| async move {
                serve(options, given, env, stop).await.map(|ended| end.set(ended))
            });
            // Service managers do not restart a process after this status.
            if end.get() == End::Retired { ExitCode::from(process::STATUS_BAD_CONFIG) } else { status }
        }
    }
}

/// Implements `--check-config` and `--dump-config`, including the roles' tables.
fn show(loaded: &Loaded<Options>, given: &ConfigSources) -> ExitCode {
    let own = own_host(loaded);
    let roles = Roles::load(&loaded.options, &own, given);
    match roles.and_then(|roles| Ok(roles.inspect(loaded.action).map(|()| roles)?)) {
        Err(error) => {
            eprintln!("{error:#}");
            return ExitCode::from(process::STATUS_BAD_CONFIG);
        }
        Ok(_) if loaded.action == Action::Check => println!("the configuration of miraft server is valid"),
        Ok(roles) => {
            print!("{}{}", config::dump(&loaded.options, &loaded.logging), roles.dump(&loaded.logging));
        }
    }
    ExitCode::SUCCESS
}

/// Identifies this host for `--check-config` and `--dump-config`. Falls back to the first host if names do not
/// resolve.
fn own_host(loaded: &Loaded<Options>) -> Host {
    let options = &loaded.options;
    let any = options.meta_hosts().into_iter().next().unwrap_or_else(Host::local);
    let found =
        block_on(async { timeout(RESOLVE_TIMEOUT, hosts::own(&options.hosts(), &options.advertise)).await });
    found.ok().and_then(Result::ok).unwrap_or(any)
}

async fn serve(
    options: Options,
    given: ConfigSources,
    env: Env,
    stop: CancellationToken,
) -> anyhow::Result<End> {
    let hosts = options.hosts();
    let own = tokio::select! {
        own = hosts::own(&hosts, &options.advertise) => own,
        () = stop.cancelled() => return Ok(End::Stopped),
    };
    let mut roles = Roles::load(&options, &own, &given)?;
    tokio::select! {
        () = disks::wait_until_mounted(&options, &roles) => {}
        () = stop.cancelled() => return Ok(End::Stopped),
    }
    let retirement = Retirement::of(&options, &roles);
    if retirement.is_marked() {
        retirement.log();
        return Ok(End::Retired);
    }
    roles.inspect(Action::Run)?;
    disks::warn_of_data_elsewhere(&options, &roles);
    let secured = membership::secured(&env, &roles)?;
    let membership = Membership::prepare(&mut roles, &options, &own, &given);
    let contacts = membership.server.contacts.clone();
    contacts.stored_cluster().into_iter().for_each(|id| env.local.set_cluster_id(id));
    let (directories, false_start) = (Directories::open(&options, &roles), FalseStart::of(&options, &roles));
    let (started, is_started) = oneshot::channel();
    let announcing = ready::announce(&roles, &options, env.clone(), is_started);
    let mut running = start(roles, membership.server.clone(), &env, started)?;
    let end = tokio::select! {
        // The directories come first, because their exchange may make the roles fail.
        biased;
        exchanged = directories.until_exchanged() => disks::start_anew_with(&exchanged),
        mounted = membership.keep(secured) => disks::start_anew_with(&mounted),
        () = stop.cancelled() => Ok(End::Stopped),
        error = first_end(&mut running) => match retirement.mark_if_removed(&error) {
            true => Ok(End::Retired),
            false => Err(error),
        },
        () = contacts.until_contested() => Ok(End::Contested),
        never = announcing => match never {},
    };
    match &end {
        Ok(End::Stopped | End::Contested) => {}
        Ok(End::Retired) => retirement.log(),
        Err(error) => tracing::error!("stopping: {error:#}"),
    }
    // Stop the proxy first, so that its clients still get their pending replies.
    for (name, thread) in running.iter_mut().rev() {
        thread.stop();
        if let Err(error) = ended(thread).await {
            tracing::error!("the {name} ended: {error:#}");
        }
    }
    if matches!(end, Ok(End::Contested)) && !stop.is_cancelled() {
        false_start.undo_if_unused().unwrap_or_else(|error| tracing::error!("{error:#}"));
        disks::start_anew();
    }
    end
}

type Running = Vec<(&'static str, Thread)>;

/// Starts each role on its own thread. `started` is notified when the proxy is listening.
fn start(
    roles: Roles,
    server: combined::Server,
    env: &Env,
    started: oneshot::Sender<()>,
) -> anyhow::Result<Running> {
    let mut running = Running::new();
    match roles.meta {
        Some(options) if options.id == 0 => {
            let env = env.clone();
            let thread = Thread::start(META, move |stop| combined::run(&options, &server, &env, &stop));
            running.push((META, thread.context("cannot start the meta node")?));
        }
        Some(options) => running.push(thread(META, options, env, meta::serve)?),
        None => {}
    }
    if let Some(options) = roles.storage {
        running.push(thread("storage node", options, env, storage_node::serve)?);
    }
    if let Some(options) = roles.proxy {
        running.push(thread("proxy", options, env, |options, env, stop| {
            let on_started = |at: proxy::Addresses| {
                tracing::info!(cluster = %at.cluster, plain = ?at.plain, http = ?at.http, "the proxy is listening");
                // The receiver is gone if the process is already stopping.
                let _ = started.send(());
            };
            proxy::run(options, env, Box::new(on_started), stop)
        })?);
    }
    Ok(running)
}

fn thread<T, F>(
    name: &'static str,
    options: T,
    env: &Env,
    serve: impl FnOnce(T, Env, CancellationToken) -> F + Send + 'static,
) -> anyhow::Result<(&'static str, Thread)>
where
    T: Send + 'static,
    F: Future<Output = anyhow::Result<()>>,
{
    let env = env.clone();
    let thread = Thread::start(name, move |stop| block_on(serve(options, env, stop))?);
    Ok((name, thread.with_context(|| format!("cannot start the {name}"))?))
}

/// Waits until any role's thread ends and returns that as an error, because roles should run until they are
/// stopped.
async fn first_end(running: &mut Running) -> anyhow::Error {
    loop {
        for (name, thread) in running.iter_mut() {
            if let Some(end) = thread.ended() {
                let error = end.err().unwrap_or_else(|| anyhow::anyhow!("it was not asked to stop"));
                return error.context(format!("the {name} ended"));
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn ended(thread: &mut Thread) -> anyhow::Result<()> {
    while thread.is_running() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    thread.ended().unwrap_or(Ok(()))
}
