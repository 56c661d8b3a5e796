//! Three machines that each run `miraft server`, with a network, a disk and a clock that a test can break.

use std::process::Command;

use miraft_tests::{
    clock::Clock,
    cluster::metrics::{http_get, led_groups},
    disk::Disk,
    hosts::Hosts,
    memory_limit::MemoryLimit,
    network::{Network, PREFIX},
    resp::Connection,
    wait,
};
pub use test_kit::TIMEOUT;

pub const ALL: [u8; 3] = [1, 2, 3];
/// A fourth machine, which runs only while it stands in for a retired one.
pub const SPARE: u8 = 4;
pub const DISK_BYTES: u64 = 1 << 30;
pub const RESERVE_BYTES: u64 = 64 << 20;
pub const META_HTTP_PORT: u16 = 9300;
pub const STORAGE_HTTP_PORT: u16 = 9400;
pub const PROXY_HTTP_PORT: u16 = 9379;
/// The environment variable that makes this program a storage node with a planted bug, on the directory that it
/// names.
pub const PLANTED_DIR: &str = "PLANTED_STORAGE_DIR";

/// The differences of a test's servers from the usual ones.
#[derive(Default)]
pub struct Setup {
    /// Further environment variables of every server.
    pub variables: Vec<(&'static str, &'static str)>,
    /// The memory of each machine, which also holds its disk.
    pub memory_bytes: Option<u64>,
    /// The directory for backups.
    pub archive: Option<tempfile::TempDir>,
    /// True if each machine has a small disk in memory, which can fill up.
    pub has_disks: bool,
    /// True if each machine runs a storage node with a planted bug instead of the server's own.
    pub has_planted_bug: bool,
}

pub struct Machines {
    /// The processes. They come first, so that they are killed before their disks are unmounted.
    pub hosts: Hosts,
    pub network: Network,
    disks: Vec<Disk>,
    limits: Vec<MemoryLimit>,
    clocks: [Clock; 4],
    setup: Setup,
}

impl Machines {
    /// Forms the cluster. Returns `None` if this machine does not allow namespaces or mounts.
    pub async fn start(setup: Setup) -> Option<Self> {
        Self::start_in(Network::new(SPARE)?, setup).await
    }

    pub async fn start_in(network: Network, setup: Setup) -> Option<Self> {
        let hosts = Hosts::at(PREFIX, 3);
        let mut disks = Vec::new();
        for host in ALL.into_iter().filter(|_| setup.has_disks) {
            let disk = Disk::in_memory(DISK_BYTES)?;
            std::os::unix::fs::symlink(&disk.place, hosts.data_dir(host)).unwrap();
            disks.push(disk);
        }
        let clocks = [1, 2, 3, SPARE].map(|host| Clock::new(hosts.dir(), &format!("clock{host}")));
        let limits = (1..=SPARE).filter_map(|_| setup.memory_bytes).map(MemoryLimit::new);
        let Some(limits) = limits.collect() else {
            test_kit::skip("cannot create a control group");
            return None;
        };
        let mut machines = Self { limits, hosts, network, disks, clocks, setup };
        ALL.into_iter().for_each(|host| machines.boot(host));
        for host in ALL {
            machines.hosts.wait_for_vote(host).await;
        }
        machines.wait_until_whole().await;
        Some(machines)
    }

    /// Starts the processes of `host`.
    pub fn boot(&mut self, host: u8) {
        let mut server = self.hosts.server(host);
        server.envs(self.setup.variables.iter().copied());
        server.envs(self.setup.archive.iter().map(|dir| ("MIRAFT_STORAGE_ARCHIVE", dir.path())));
        server.env("MIRAFT_PROXY_PROTECTED_MODE", "false");
        // The tests ask a server for its clients while other machines are cut off.
        server.env("MIRAFT_PROXY_CLUSTER_WIDE_CLIENTS", "false");
        server.env("MIRAFT_PROXY_HTTP_LISTEN", address(host, PROXY_HTTP_PORT));
        server.env("MIRAFT_META_HTTP_LISTEN", address(host, META_HTTP_PORT));
        server.env("MIRAFT_STORAGE_HTTP_LISTEN", address(host, STORAGE_HTTP_PORT));
        if self.setup.has_disks {
            server.env("MIRAFT_STORAGE_DISK_RESERVE_BYTES", RESERVE_BYTES.to_string());
            server.env("MIRAFT_STORAGE_LOG_SEGMENT_BYTES", (4 << 20).to_string());
        }
        if self.setup.has_planted_bug {
            server.args(["--roles", "meta,proxy"]);
            let mut storage = Command::new(std::env::current_exe().unwrap());
            storage.args(["--exact", "storm::a_planted_bug_is_found", "--nocapture"]);
            storage.env(PLANTED_DIR, self.hosts.data_dir(host));
            self.spawn(host, storage);
        }
        self.spawn(host, server);
    }

    fn spawn(&mut self, host: u8, mut command: Command) {
        command.envs(self.clock(host).variables());
        if let Some(limit) = self.limits.get(usize::from(host) - 1) {
            command = limit.around(&command);
        }
        self.network.place(host, &mut command);
        self.hosts.spawn(host, command);
    }

    pub fn clock(&self, host: u8) -> &Clock {
        &self.clocks[usize::from(host) - 1]
    }

    pub fn disk(&self, host: u8) -> &Disk {
        &self.disks[usize::from(host) - 1]
    }

    /// Waits until every meta node and storage node has caught up and every proxy serves.
    pub async fn wait_until_whole(&self) {
        for port in [META_HTTP_PORT, STORAGE_HTTP_PORT, PROXY_HTTP_PORT] {
            for at in ALL.map(|host| address(host, port)) {
                let is_ready = async || http_get(&at, "/readyz").await.map_err(|error| self.with_logs(error));
                wait::until(&format!("{at} is ready"), TIMEOUT, is_ready).await;
            }
        }
    }

    /// Waits until exactly one of the machines `among` leads the group, and returns it.
    pub async fn leader_among(&self, among: &[u8]) -> u8 {
        wait::until("one machine leads", TIMEOUT, async || {
            let mut leaders = Vec::new();
            for &host in among {
                let led = led_groups(&address(host, STORAGE_HTTP_PORT)).await;
                leaders.extend(led.unwrap_or_default().first().map(|_| host));
            }
            if let [leader] = leaders[..] { Ok(leader) } else { Err(self.with_logs(format!("{leaders:?}"))) }
        })
        .await
    }

    pub async fn leader(&self) -> u8 {
        self.leader_among(&ALL).await
    }

    /// Repeats a command of `miraft` until it succeeds, and returns its JSON.
    pub async fn operate(&self, words: &str) -> serde_json::Value {
        wait::until(words, TIMEOUT, async || try_to_operate(words).await.map_err(|said| self.with_logs(said)))
            .await
    }

    fn with_logs(&self, complaint: impl std::fmt::Display) -> String {
        format!("{complaint}\n{}", self.hosts.logs())
    }
}

/// Runs a command of `miraft` while the test's clients go on, and returns its JSON.
pub async fn try_to_operate(words: &str) -> Result<serde_json::Value, String> {
    let line = format!("{words} --json --meta {}", ALL.map(|host| address(host, 7300)).join(","));
    let shown = tokio::task::spawn_blocking(move || miraft_tests::miraft(line.split(' '))).await.unwrap()?;
    serde_json::from_str(&shown).map_err(|error| format!("{error}: {shown}"))
}

pub fn address(host: u8, port: u16) -> String {
    format!("{PREFIX}{host}:{port}")
}

/// Returns the two machines besides `host`.
pub fn others(host: u8) -> [u8; 2] {
    [host % 3 + 1, (host + 1) % 3 + 1]
}

/// Opens a connection to the plain listener of `host`.
pub async fn connect(host: u8) -> std::io::Result<Connection> {
    Connection::open(&address(host, 6380)).await
}

/// Sends one command to `host` on a new connection, and returns the reply as text.
pub async fn ask(host: u8, command: &str) -> String {
    miraft_tests::resp::run(&mut connect(host).await.unwrap(), command).await
}

/// Sends a blocking command to `host`, and returns its connection once the command waits for data.
pub async fn block(host: u8, command: &str) -> Connection {
    let mut client = connect(host).await.unwrap();
    let id = client.run("CLIENT ID").await.unwrap();
    client.write(&miraft_tests::resp::encode(command.split(' '))).await.unwrap();
    let is_blocked = async || ask(host, &format!("CLIENT LIST ID {id}")).await.contains(" flags=b ");
    wait::until_true("the client is blocked", TIMEOUT, is_blocked).await;
    client
}
