//! Starts, controls and stops the members of a local cluster.

use std::{
    fs::File,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use daemon::{env::Env, meta_client::MetaClient, service::Handle, tls};
use proto::v1::{GetHealthRequest, GetStateRequest, MembersRequest, MetaMember};
use rustix::process::Signal;
use tokio::time::{Instant, sleep};
use topology::ClusterState;

use crate::{
    arguments,
    config::{Bootstrap, Config, Mode},
    layout::{Layout, Listener, Member, MemberId, Role},
    manifest::Manifest,
    ports::Ports,
    process::Process,
    readiness::{self, Progress, Topology},
    thread,
};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
const META_TIMEOUT: Duration = Duration::from_secs(10);

/// A running local cluster. Dropping it kills every child process, and waits for every thread to stop.
pub struct LocalCluster {
    config: Config,
    /// The cluster's directory (`config.dir`) as an absolute path.
    dir: PathBuf,
    layout: Layout,
    /// The environment with the certificate and secret of `config.operator`.
    env: Env,
    /// The thread or process of each member, in the order of `layout.members`. A server has the place of its
    /// storage node.
    running: Vec<Running>,
    /// The reservations of the members' ports, held as long as the cluster runs.
    ports: Ports,
    /// The time by which all members must have ended, once the cluster is stopping.
    stop_deadline: Option<std::time::Instant>,
    _lock: File,
}

enum Running {
    Stopped,
    Thread(Handle),
    Process(Process),
}

impl LocalCluster {
    /// Starts a cluster and waits until it is ready.
    pub async fn start(config: Config) -> anyhow::Result<Self> {
        let mut cluster = Self::launch(config).await?;
        cluster.wait_ready(|_| ()).await?;
        Ok(cluster)
    }

    /// Starts all members without waiting for them to be ready.
    pub async fn launch(config: Config) -> anyhow::Result<Self> {
        let (dir, lock) = open_dir(&config.dir)?;
        Manifest::remove(&dir)?;
        let (layout, ports) = reserve_layout(&config, &dir).await?;
        layout.save(&dir)?;
        let running = layout.members.iter().map(|_| Running::Stopped).collect();
        let env = Env::real().secured(&config.operator, tls::Role::Admin)?;
        let mut cluster = Self { config, dir, layout, env, running, ports, stop_deadline: None, _lock: lock };
        for id in cluster.processes() {
            cluster.start_at(cluster.position(id)?)?;
        }
        Ok(cluster)
    }

    pub fn members(&self) -> &[Member] {
        &self.layout.members
    }

    /// Returns one member for each thread or process. A server is represented by its storage node.
    pub fn processes(&self) -> Vec<MemberId> {
        let all = self.layout.members.iter().map(|member| member.id);
        all.filter(|id| !self.config.servers || id.role == Role::Storage).collect()
    }

    /// Returns the absolute path of the directory that holds the cluster's data and logs.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the address of one kind of listener for each member of a role, such as every proxy's plain
    /// listener.
    pub fn addresses(&self, role: Role, listener: Listener) -> Vec<String> {
        self.layout.of_role(role).filter_map(|member| member.address(listener)).collect()
    }

    pub fn cluster_addresses(&self) -> Vec<String> {
        self.addresses(Role::Proxy, Listener::Cluster)
    }

    pub fn plain_addresses(&self) -> Vec<String> {
        self.addresses(Role::Proxy, Listener::Plain)
    }

    pub fn meta_addresses(&self) -> Vec<String> {
        arguments::meta_addresses(&self.layout)
    }

    /// Returns a client of this cluster's meta group.
    pub fn meta_client(&self) -> MetaClient {
        MetaClient::new(self.env.clone(), self.meta_addresses())
    }

    /// Fetches the cluster state from meta, with a linearizable read.
    pub async fn state(&self) -> anyhow::Result<ClusterState> {
        let client = self.meta_client();
        let asked = client.admin(async |mut admin| admin.get_state(GetStateRequest {}).await);
        let answer = tokio::time::timeout(META_TIMEOUT, asked).await.context("meta did not answer")??;
        serde_json::from_slice(&answer.state).context("cannot parse the cluster state from meta")
    }

    /// Fetches the members of meta's Raft group.
    pub(crate) async fn meta_members(&self) -> anyhow::Result<Vec<MetaMember>> {
        let client = self.meta_client();
        let asked = client.admin(async |mut admin| admin.members(MembersRequest {}).await);
        Ok(tokio::time::timeout(META_TIMEOUT, asked).await.context("meta did not answer")??.members)
    }

    /// Fetches the cluster state, and then counts the proxies that have acknowledged it. In this order, no
    /// proxy is counted too early.
    async fn topology(&self) -> anyhow::Result<Topology> {
        let state = self.state().await?;
        let client = self.meta_client();
        let asked = client.admin(async |mut admin| admin.get_health(GetHealthRequest {}).await);
        let health = tokio::time::timeout(META_TIMEOUT, asked).await.context("meta did not answer")??;
        let acknowledged =
            health.proxies.iter().filter(|p| p.connected && p.acked_version >= state.version.0);
        let up_to_date = acknowledged.count();
        Ok(Topology { state, up_to_date })
    }

    /// Returns the member's data directory, or `None` for a proxy.
    pub fn data_dir(&self, id: MemberId) -> Option<PathBuf> {
        (id.role != Role::Proxy).then(|| arguments::data_dir(id, &self.config, &self.dir))
    }

    /// Returns the log directory of the cluster in `dir`.
    pub fn log_dir(dir: &Path) -> PathBuf {
        dir.join("logs")
    }

    /// Returns the path of the member's log file. Members that are threads share this process's log, which
    /// `miraft dev` writes to that path.
    pub fn log(&self, id: MemberId) -> PathBuf {
        let name = match self.config.mode {
            Mode::Subcommands { .. } | Mode::Processes { .. } => self.config.process_name(id),
            Mode::Threads => "miraft".to_owned(),
        };
        Self::log_dir(&self.dir).join(format!("{name}.log"))
    }

    /// Returns the process id of a running member. For a thread, that is this process's id.
    pub fn pid(&self, id: MemberId) -> Option<u32> {
        match self.running.get(self.position(id).ok()?)? {
            Running::Stopped => None,
            Running::Thread(_) => Some(std::process::id()),
            Running::Process(process) => Some(process.pid()),
        }
    }

    /// Kills a member with SIGKILL. The member must be a child process.
    pub fn kill(&mut self, id: MemberId) -> anyhow::Result<()> {
        self.process(id)?.kill().with_context(|| format!("cannot kill {id}"))?;
        let at = self.position(id)?;
        self.running[at] = Running::Stopped;
        Ok(())
    }

    /// Freezes a member with SIGSTOP until [`LocalCluster::resume`] is called.
    pub fn pause(&mut self, id: MemberId) -> anyhow::Result<()> {
        self.process(id)?.signal(Signal::STOP).with_context(|| format!("cannot pause {id}"))
    }

    /// Resumes a paused member with SIGCONT.
    pub fn resume(&mut self, id: MemberId) -> anyhow::Result<()> {
        self.process(id)?.signal(Signal::CONT).with_context(|| format!("cannot resume {id}"))
    }

    /// Restarts a stopped member with its existing data.
    pub fn restart(&mut self, id: MemberId) -> anyhow::Result<()> {
        let at = self.position(id)?;
        ensure!(matches!(self.running[at], Running::Stopped), "{id} is already running");
        self.start_at(at)
    }

    /// Changes the options with which members start from now on, and the operator's certificate and secret.
    pub fn reconfigure(&mut self, change: impl FnOnce(Config) -> Config) -> anyhow::Result<()> {
        self.config = change(self.config.clone());
        self.env = Env::real().secured(&self.config.operator, tls::Role::Admin)?;
        Ok(())
    }

    /// Adds a storage node to the cluster and starts it.
    pub fn add_storage(&mut self) -> anyhow::Result<MemberId> {
        ensure!(!self.config.servers, "a cluster of servers has no separate storage nodes");
        let at = self.layout.add(Role::Storage, &self.config, &mut self.ports)?;
        self.running.insert(at, Running::Stopped);
        self.layout.save(&self.dir)?;
        self.start_at(at)?;
        Ok(self.layout.members[at].id)
    }

    /// Gives a stopped meta or storage node a new address, as if its machine had moved. Members that start
    /// later get the new meta addresses.
    pub fn change_address(&mut self, id: MemberId) -> anyhow::Result<()> {
        let at = self.position(id)?;
        ensure!(matches!(self.running[at], Running::Stopped), "{id} is still running");
        ensure!(
            id.role != Role::Proxy && !self.config.servers,
            "the address of a proxy or server is part of the configuration"
        );
        self.layout.members[at].change_address(&mut self.ports)?;
        self.layout.save(&self.dir)
    }

    /// Deletes the data directory of a stopped member.
    pub fn wipe(&mut self, id: MemberId) -> anyhow::Result<()> {
        let at = self.position(id)?;
        ensure!(matches!(self.running[at], Running::Stopped), "{id} is still running");
        let Some(dir) = self.data_dir(id) else { return Ok(()) };
        std::fs::remove_dir_all(&dir).with_context(|| format!("cannot delete {}", dir.display()))
    }

    /// Stops one member gracefully and waits until it has ended.
    pub async fn terminate(&mut self, id: MemberId) -> anyhow::Result<()> {
        let at = self.position(id)?;
        self.signal_stop(at)?;
        self.wait_ended(at, Instant::now() + STOP_TIMEOUT).await
    }

    /// Returns the members that have exited on their own since the last call, each with a message that names its
    /// exit status or error, and its log.
    pub fn take_dead(&mut self) -> Vec<(MemberId, String)> {
        let mut dead = Vec::new();
        for at in 0..self.running.len() {
            if let Some(how) = ended(&mut self.running[at]) {
                self.running[at] = Running::Stopped;
                let id = self.layout.members[at].id;
                let name = self.config.process_name(id);
                dead.push((id, format!("{name} ended: {how}; its log is {}", self.log(id).display())));
            }
        }
        dead
    }

    /// Waits until the cluster is ready, reporting to `progress` meanwhile, and returns any warnings about
    /// it. Fails if a member exits or `config.start_timeout` expires.
    pub async fn wait_ready(&mut self, mut progress: impl FnMut(&Progress)) -> anyhow::Result<Vec<String>> {
        let deadline = Instant::now() + self.config.start_timeout;
        loop {
            if let Some((_, message)) = self.take_dead().into_iter().next() {
                bail!(message);
            }
            let (seen, warnings) = self.check_members().await;
            progress(&seen);
            if seen.is_complete() {
                return Ok(warnings);
            }
            ensure!(Instant::now() < deadline, "not ready in time: {}", seen.waiting_for);
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Checks the startup progress once. Also returns warnings about the cluster when all members are up.
    async fn check_members(&self) -> (Progress, Vec<String>) {
        let (mut seen, is_denied) = readiness::check_members(&self.layout.members).await;
        if !seen.is_complete() {
            return (seen, Vec::new());
        }
        let proxies = self.layout.of_role(Role::Proxy).count();
        match self.topology().await {
            Ok(topology) => {
                seen.waiting_for = topology.pending(proxies, self.config.bootstrap).unwrap_or_default();
                (seen, self.warnings(&topology, is_denied))
            }
            Err(error) => (Progress { waiting_for: error.to_string(), ..seen }, Vec::new()),
        }
    }

    fn warnings(&self, topology: &Topology, is_denied: bool) -> Vec<String> {
        let dir = self.dir.display();
        let bind = &self.config.bind;
        let missing = match self.config.bootstrap {
            Bootstrap::Auto => topology.missing(),
            Bootstrap::Manual => Vec::new(),
        };
        let setup = |what: String| format!("{what}: `miraft cluster setup --dir {dir}` fixes that");
        let mut warnings: Vec<String> = missing.into_iter().map(setup).collect();
        if is_denied {
            warnings.push(format!(
                "protected mode refuses clients at {bind} until a password is set: start once with --bind \
                 0.0.0.0, and set one with CONFIG SET requirepass through 127.0.0.1"
            ));
        }
        warnings
    }

    /// Stops all members gracefully: first proxies, then storage nodes, then meta nodes.
    pub async fn stop(mut self) -> anyhow::Result<()> {
        Manifest::remove(&self.dir)?;
        let deadline = Instant::now() + STOP_TIMEOUT;
        self.stop_deadline = Some(deadline.into_std());
        for role in Role::ALL.into_iter().rev() {
            let of_role = |at: &usize| self.layout.members[*at].id.role == role;
            let positions: Vec<usize> = (0..self.running.len()).filter(of_role).collect();
            for &at in &positions {
                self.signal_stop(at)?;
            }
            for at in positions {
                self.wait_ended(at, deadline).await?;
            }
        }
        Ok(())
    }

    pub(crate) fn has_servers(&self) -> bool {
        self.config.servers
    }

    /// Returns the directory of the certificates, if the cluster uses TLS.
    pub fn certificates(&self) -> Option<&Path> {
        self.config.operator.tls_cert_file.as_deref()?.parent()
    }

    pub(crate) fn announced(&self) -> &str {
        &self.config.announce
    }

    /// Returns the index in `running` of the thread or process in which a member runs.
    fn position(&self, id: MemberId) -> anyhow::Result<usize> {
        let id = if self.config.servers { MemberId::storage(id.number) } else { id };
        let found = self.layout.members.iter().position(|member| member.id == id);
        found.with_context(|| format!("there is no {id}"))
    }

    fn process(&mut self, id: MemberId) -> anyhow::Result<&mut Process> {
        let at = self.position(id)?;
        match &mut self.running[at] {
            Running::Process(process) => Ok(process),
            Running::Thread(_) => bail!("{id} is a thread; start the cluster in child processes"),
            Running::Stopped => bail!("{id} is not running"),
        }
    }

    fn start_at(&mut self, at: usize) -> anyhow::Result<()> {
        let member = &self.layout.members[at];
        let id = member.id;
        let role = (!self.config.servers).then_some(id.role);
        let mut arguments = match role {
            Some(_) => arguments::of_member(member, &self.layout, &self.config, &self.dir),
            None => arguments::of_server(id, &self.layout, &self.config, &self.dir),
        };
        let (binary, subcommand) = match (&self.config.mode, role) {
            (Mode::Threads, _) => {
                let name = self.config.process_name(id);
                self.running[at] = Running::Thread(thread::start(&name, role, arguments)?);
                return Ok(());
            }
            (Mode::Subcommands { miraft }, _) => (miraft.clone(), Some(role.map_or("server", Role::as_str))),
            (Mode::Processes { binaries }, Some(role)) => (binaries.join(role.binary()), None),
            (Mode::Processes { binaries }, None) => (binaries.join("miraft"), Some("server")),
        };
        let extra = self.config.variables.iter().filter(|(id, ..)| self.position(*id).ok() == Some(at));
        arguments.variables.extend(extra.map(|(_, name, value)| (name.clone(), value.clone())));
        self.running[at] = Running::Process(Process::start(&binary, subcommand, arguments, &self.log(id))?);
        Ok(())
    }

    fn signal_stop(&mut self, at: usize) -> anyhow::Result<()> {
        match &mut self.running[at] {
            Running::Stopped => {}
            Running::Thread(thread) => thread.stop(),
            Running::Process(process) => {
                if process.ended()?.is_none() {
                    process.signal(Signal::TERM)?;
                }
            }
        }
        Ok(())
    }

    async fn wait_ended(&mut self, at: usize, deadline: Instant) -> anyhow::Result<()> {
        let id = self.layout.members[at].id;
        while !matches!(self.running[at], Running::Stopped) {
            if let Some(how) = ended(&mut self.running[at]) {
                self.running[at] = Running::Stopped;
                tracing::info!(member = %id, how, "stopped");
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "{id} did not stop in time");
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

impl Drop for LocalCluster {
    /// RocksDB aborts a process that exits while one of its threads is still closing a database.
    fn drop(&mut self) {
        let deadline = self.stop_deadline.unwrap_or_else(|| std::time::Instant::now() + STOP_TIMEOUT);
        let mut threads = Vec::new();
        for running in self.running.drain(..) {
            if let Running::Thread(thread) = running {
                thread.stop();
                threads.push(thread);
            }
        }
        while !threads.is_empty() && std::time::Instant::now() < deadline {
            std::thread::park_timeout(POLL_INTERVAL);
            threads.retain_mut(|thread| thread.ended().is_none());
        }
    }
}

/// Returns a description of how a member exited, or `None` if it is still running or was not started.
fn ended(running: &mut Running) -> Option<String> {
    match running {
        Running::Stopped => None,
        Running::Thread(thread) => Some(match thread.ended()? {
            Ok(()) => "ended".to_owned(),
            Err(error) => format!("{error:#}"),
        }),
        Running::Process(process) => match process.ended() {
            Ok(status) => Some(status?.to_string()),
            Err(error) => Some(error.to_string()),
        },
    }
}

/// Loads or creates the layout and reserves its ports. It retries, because children of a killed
/// cluster in this directory may still hold them.
async fn reserve_layout(config: &Config, dir: &Path) -> anyhow::Result<(Layout, Ports)> {
    let known = Layout::load(dir)?;
    known.check(config)?;
    let time_limit = if known.members.is_empty() { Duration::ZERO } else { config.port_timeout };
    let deadline = Instant::now() + time_limit;
    loop {
        let mut layout = known.clone();
        let mut ports = Ports::default();
        match layout.grow(config, &mut ports) {
            Ok(()) => return Ok((layout, ports)),
            Err(error) if Instant::now() >= deadline => return Err(error),
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Creates the cluster's directory and locks it. Returns its absolute path and the lock file.
fn open_dir(dir: &Path) -> anyhow::Result<(PathBuf, File)> {
    let create = |dir: &Path| {
        daemon::files::create_dir(dir)
            .with_context(|| format!("cannot create the directory {}", dir.display()))
    };
    create(&LocalCluster::log_dir(dir))?;
    let dir = dir.canonicalize().with_context(|| format!("cannot open {}", dir.display()))?;
    let file = File::options().create(true).truncate(false).write(true).open(dir.join("lock"))?;
    match file.try_lock() {
        Ok(()) => Ok((dir, file)),
        Err(std::fs::TryLockError::WouldBlock) => {
            bail!("another cluster already runs in {}; stop it, or use another --dir", dir.display())
        }
        Err(std::fs::TryLockError::Error(error)) => Err(error).context("cannot lock the directory"),
    }
}
