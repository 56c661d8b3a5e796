//! `miraft server`: runs a meta node, a storage node and a proxy in one process. Several such hosts form a
//! cluster.

mod hints;
mod hosts;
mod options;
mod ready;
mod roles;

use std::{future::Future, path::PathBuf, process::ExitCode, time::Duration};

use anyhow::Context as _;
use clap::ArgMatches;
use daemon::{
    config::{self, Action, Loaded, Sources},
    env::Env,
    process::{self, CancellationToken, block_on},
};
use local_cluster::Thread;
use tokio::{sync::oneshot, time::timeout};

pub(crate) use hints::of_flag;
use hosts::Host;
pub(crate) use options::Options;
use roles::Roles;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The configuration file and environment variables, from which each role's options are loaded.
struct ConfigSources {
    file: Option<PathBuf>,
    variables: Vec<(String, String)>,
}

pub(crate) fn main(matches: &ArgMatches) -> ExitCode {
    let variables = Sources::of_process().variables;
    let loaded = config::load_matched::<Options>(matches, &variables, &roles::TABLES);
    let loaded = loaded.map_err(hints::above_tables);
    let given =
        ConfigSources { file: loaded.as_ref().ok().and_then(|loaded| loaded.file.clone()), variables };
    match loaded {
        Ok(loaded) if loaded.action != Action::Run => show(&loaded, &given),
        loaded => {
            process::start(loaded.map_err(Into::into), |options, env, stop| serve(options, given, env, stop))
        }
    }
}

/// Implements `--check-config` and `--dump-config`, including the roles' tables.
fn show(loaded: &Loaded<Options>, given: &ConfigSources) -> ExitCode {
    let own = own_host(loaded);
    match Roles::load(&loaded.options, &own, given.file.as_deref(), &given.variables) {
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

/// Identifies this host for `--dump-config`. Falls back to the first host if names do not resolve, and for
/// `--check-config`, which may run on any machine.
fn own_host(loaded: &Loaded<Options>) -> Host {
    let options = &loaded.options;
    let any = options.meta_hosts().into_iter().next().unwrap_or_else(Host::local);
    if loaded.action == Action::Check {
        return any;
    }
    let found =
        block_on(async { timeout(RESOLVE_TIMEOUT, hosts::own(&options.hosts(), &options.advertise)).await });
    found.ok().and_then(Result::ok).unwrap_or(any)
}

async fn serve(
    options: Options,
    given: ConfigSources,
    env: Env,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let hosts = options.hosts();
    let own = tokio::select! {
        own = hosts::own(&hosts, &options.advertise) => own,
        () = stop.cancelled() => return Ok(()),
    };
    let roles = Roles::load(&options, &own, given.file.as_deref(), &given.variables)?;
    std::fs::create_dir_all(&options.data_dir)
        .with_context(|| format!("cannot create the directory {}", options.data_dir.display()))?;
    let (started, is_started) = oneshot::channel();
    let announcing = ready::announce(&roles, &options, env.clone(), is_started);
    let mut running = start(roles, &env, started)?;
    let end = tokio::select! {
        () = stop.cancelled() => Ok(()),
        end = first_end(&mut running) => end,
        never = announcing => match never {},
    };
    if let Err(error) = &end {
        tracing::error!("stopping: {error:#}");
    }
    // Stop the proxy first, so that its clients still get their pending replies.
    for (name, thread) in running.iter_mut().rev() {
        thread.stop();
        if let Err(error) = ended(thread).await {
            tracing::error!("the {name} ended: {error:#}");
        }
    }
    end
}

type Running = Vec<(&'static str, Thread)>;

/// Starts each role on its own thread. `started` is notified when the proxy is listening.
fn start(roles: Roles, env: &Env, started: oneshot::Sender<()>) -> anyhow::Result<Running> {
    let mut running = Running::new();
    if let Some(options) = roles.meta {
        running.push(thread("meta node", options, env, meta::serve)?);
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
async fn first_end(running: &mut Running) -> anyhow::Result<()> {
    loop {
        for (name, thread) in running.iter_mut() {
            if let Some(end) = thread.ended() {
                let error = end.err().unwrap_or_else(|| anyhow::anyhow!("it was not asked to stop"));
                return Err(error.context(format!("the {name} ended")));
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
