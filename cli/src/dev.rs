//! `miraft dev`: runs a whole cluster on this machine until a signal stops it.

use std::{
    io::{IsTerminal as _, Write as _},
    path::PathBuf,
    time::Duration,
};

use anyhow::{Context as _, anyhow};
use archive::{Location, Recipients};
use clap::ValueEnum;
use daemon::{
    build, logging,
    process::{CancellationToken, stop_on_signals},
    tls::Authority,
};
use indicatif::{ProgressBar, ProgressStyle};
use local_cluster::{Bootstrap, Config, Listener, LocalCluster, Mode, Progress, Role};

/// The interval for checking whether a node of the local cluster has died.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);
/// The longest wait for the backup coordinator to announce the archive, and the interval for checking.
const ARCHIVE_WAIT: Duration = Duration::from_secs(10);
const ARCHIVE_POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Directory for all data and logs; existing data is reused.
    #[arg(long, default_value = crate::target::DEFAULT_DIR)]
    dir: PathBuf,
    /// Number of meta nodes: 1, 3 or 5.
    #[arg(long, default_value_t = 3)]
    meta: u32,
    /// Number of storage nodes.
    #[arg(long, default_value_t = 3)]
    nodes: u32,
    /// Number of proxies.
    #[arg(long, default_value_t = 3)]
    proxies: u32,
    /// Run N times `miraft server`, as in production, instead of separate nodes and proxies; 3 if N is left out.
    #[arg(long, value_name = "N", num_args = 0..=1, default_missing_value = "3")]
    #[arg(conflicts_with_all = ["meta", "nodes", "proxies"])]
    servers: Option<u32>,
    /// Port of the first cluster listener; 0 picks free ports [default: that of the last run, else 7000].
    #[arg(long)]
    port: Option<u16>,
    /// Port of the first plain listener; 0 picks free ports [default: that of the last run, else 7100].
    #[arg(long)]
    plain_port: Option<u16>,
    /// Address that the proxies listen on.
    #[arg(long, default_value = "127.0.0.1")]
    bind: String,
    /// Address announced to cluster clients [default: that of --bind].
    #[arg(long)]
    announce: Option<String>,
    /// Run each node or server as a child process instead of a thread.
    #[arg(long)]
    processes: bool,
    /// Use TLS between the nodes and for clients, with certificates that are made in DIR/tls.
    #[arg(long)]
    tls: bool,
    /// Slot assignment mode: automatic or manual.
    #[arg(long, value_enum, default_value_t = BootstrapArg::Auto)]
    bootstrap: BootstrapArg,
    /// Number of Raft groups, created at the first start; 0 means one per storage node [default: 1].
    #[arg(long)]
    groups: Option<u32>,
    /// Durability of acknowledged writes.
    #[arg(long, value_enum, default_value_t = DurabilityArg::Fsync)]
    durability: DurabilityArg,
    /// Place for backups: a directory, which is created, or s3://bucket/prefix.
    #[arg(long, value_name = "DIR|URL")]
    archive: Option<String>,
    /// Allow `miraft import URL`, and keep what the origin sends in this directory.
    #[arg(long, value_name = "DIR")]
    spool_dir: Option<PathBuf>,
    /// Public keys for which backups are encrypted, separated by commas.
    #[arg(long, value_name = "KEYS", value_delimiter = ',', requires = "archive")]
    archive_recipients: Vec<String>,
    /// Log filter: `info`, `debug`, `info,meta=debug`.
    #[arg(long, default_value = logging::DEFAULT_FILTER)]
    log_level: String,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum BootstrapArg {
    /// Meta distributes the slots among all proxies.
    Auto,
    /// You assign the slots, with `redis-cli --cluster create`.
    Manual,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum DurabilityArg {
    /// Acknowledge writes after fdatasync: they survive a power cut.
    Fsync,
    /// Acknowledge writes after the write call: they survive kill -9.
    Os,
}

pub async fn run(args: Args) -> anyhow::Result<()> {
    let stop = CancellationToken::new();
    stop_on_signals(stop.clone())?;
    let config = config(&args)?;
    start_log(&args)?;
    if build::current().kind == build::Kind::Quick {
        eprintln!(
            "This build is not optimised: it is for a first try, not for measuring. `./run dev` and `cargo run \
             --release -- dev` build the fast one."
        );
    }
    let mut cluster = LocalCluster::launch(config).await?;
    let outcome = tokio::select! {
        outcome = serve(&mut cluster, &args) => outcome,
        () = stop.cancelled() => Ok(()),
    };
    eprintln!("stopping");
    let stopped = cluster.stop().await;
    outcome.and(stopped)
}

fn config(args: &Args) -> anyhow::Result<Config> {
    let bootstrap = match args.bootstrap {
        BootstrapArg::Auto => Bootstrap::Auto,
        BootstrapArg::Manual => Bootstrap::Manual,
    };
    let durability = match args.durability {
        DurabilityArg::Fsync => "fsync",
        DurabilityArg::Os => "os",
    };
    let announce = args.announce.clone().unwrap_or_else(|| match args.bind.as_str() {
        "0.0.0.0" | "::" => "127.0.0.1".to_owned(),
        bind => bind.to_owned(),
    });
    let mode = if args.processes {
        Mode::Subcommands { miraft: std::env::current_exe().context("cannot find this program")? }
    } else {
        Mode::Threads
    };
    let mut config = Config {
        meta: args.meta,
        nodes: args.nodes,
        proxies: args.proxies,
        port: args.port,
        plain_port: args.plain_port,
        bind: args.bind.clone(),
        announce,
        mode,
        bootstrap,
        ..Config::new(&args.dir)
    };
    if let Some(count) = args.servers {
        config = config.with_servers(count);
    }
    if args.tls {
        config = config
            .with_tls()?
            .option(Role::Proxy, "cluster_listener_tls", "yes")
            .option(Role::Proxy, "plain_listener_tls", "yes")
            .option(Role::Proxy, "tls_auth_clients", "optional");
    }
    config = config.option(Role::Storage, "durability", durability);
    if let Some(dir) = &args.spool_dir {
        config = config.option(Role::Proxy, "spool_dir", std::path::absolute(dir)?.display());
    }
    if let Some(place) = &args.archive {
        Recipients::parse(&args.archive_recipients)
            .map_err(|problem| anyhow!("--archive-recipients {problem}"))?;
        config = config.option(Role::Storage, "archive", prepare_archive(place)?);
    }
    if !args.archive_recipients.is_empty() {
        config = config.option(Role::Storage, "archive_recipients", args.archive_recipients.join(","));
    }
    for role in Role::ALL {
        config = config.option(role, "log_level", &args.log_level);
    }
    Ok(match args.groups {
        Some(groups) => config.option(Role::Meta, "groups", groups),
        None => config,
    })
}

/// Returns the `archive` option for a place. A directory is created and made absolute, so that commands find it
/// from anywhere.
fn prepare_archive(place: &str) -> anyhow::Result<String> {
    let location: Location = place.parse().map_err(|problem| anyhow!("--archive {problem}"))?;
    let Some(dir) = location.directory() else { return Ok(location.to_string()) };
    let created = daemon::files::create_dir(dir).and_then(|()| dir.canonicalize());
    Ok(created
        .with_context(|| format!("cannot create the directory {}", dir.display()))?
        .display()
        .to_string())
}

/// Waits until the cluster state names the archive, so that the commands for backups find it.
async fn await_archive(cluster: &LocalCluster) {
    let named = async {
        while !cluster.state().await.is_ok_and(|state| !state.backups.archive.is_empty()) {
            tokio::time::sleep(ARCHIVE_POLL_INTERVAL).await;
        }
    };
    if tokio::time::timeout(ARCHIVE_WAIT, named).await.is_err() {
        eprintln!(
            "warning: the cluster does not use its archive yet; `miraft backup policy` shows when it does"
        );
    }
}

/// Sets up this process's log file, to which nodes that run as threads write.
fn start_log(args: &Args) -> anyhow::Result<()> {
    let dir = LocalCluster::log_dir(&args.dir);
    daemon::files::create_dir(&dir)
        .with_context(|| format!("cannot create the directory {}", dir.display()))?;
    let options = logging::Options { log_level: args.log_level.clone(), ..logging::Options::default() };
    logging::init_file(&options, &dir.join("miraft.log")).context("cannot start the log")
}

async fn serve(cluster: &mut LocalCluster, args: &Args) -> anyhow::Result<()> {
    let display = Display::new(cluster.members().len());
    let ready = cluster.wait_ready(|progress| display.show(progress)).await;
    display.finish();
    for warning in ready? {
        eprintln!("warning: {warning}");
    }
    if args.archive.is_some() {
        await_archive(cluster).await;
    }
    cluster.write_manifest().await.context("cannot write cluster.json")?;
    announce(cluster, args)?;
    loop {
        cluster.take_dead().iter().for_each(|(_, message)| eprintln!("{message}"));
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
}

fn announce(cluster: &LocalCluster, args: &Args) -> anyhow::Result<()> {
    let first = |addresses: Vec<String>| addresses.into_iter().next().unwrap_or_default();
    let authority = cluster.certificates().map(|dir| dir.join(Authority::CERT_FILE));
    let tls = authority.map(|file| format!(" --tls --cacert {}", file.display())).unwrap_or_default();
    let redis_cli = |address: &str, flag: &str| match address.rsplit_once(':') {
        Some((host, port)) => format!("redis-cli{flag}{tls} -h {host} -p {port}"),
        None => String::new(),
    };
    let state = match args.bootstrap {
        BootstrapArg::Auto => "ready",
        BootstrapArg::Manual => "ready for redis-cli --cluster create",
    };
    let mut out = std::io::stdout().lock();
    writeln!(
        out,
        "{state}: {} (cluster) or {} (plain); data in {}; Ctrl-C stops it; console at http://{}/",
        redis_cli(&first(cluster.cluster_addresses()), " -c"),
        redis_cli(&first(cluster.plain_addresses()), ""),
        cluster.dir().display(),
        first(cluster.addresses(Role::Proxy, Listener::Http))
    )?;
    Ok(out.flush()?)
}

/// Shows the startup progress: a progress bar on a terminal, or else one line for each step.
enum Display {
    Bar(ProgressBar),
    Lines(std::cell::Cell<Option<usize>>),
}

impl Display {
    fn new(members: usize) -> Self {
        if !std::io::stderr().is_terminal() {
            return Self::Lines(std::cell::Cell::new(None));
        }
        let bar = ProgressBar::new(members as u64);
        if let Ok(style) = ProgressStyle::with_template("{spinner} {pos}/{len} ready {wide_msg}") {
            bar.set_style(style);
        }
        Self::Bar(bar)
    }

    fn show(&self, progress: &Progress) {
        match self {
            Self::Bar(bar) => {
                bar.set_position(progress.ready as u64);
                bar.set_message(progress.waiting_for.clone());
                bar.tick();
            }
            Self::Lines(shown) => {
                if shown.replace(Some(progress.ready)) != Some(progress.ready) {
                    eprintln!("{}/{} ready {}", progress.ready, progress.members, progress.waiting_for);
                }
            }
        }
    }

    fn finish(&self) {
        if let Self::Bar(bar) = self {
            bar.finish_and_clear();
        }
    }
}
