//! Simulates several hosts that each run `miraft server` on the default ports, by giving each its own
//! loopback address.

use std::{
    fs::File,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use daemon::env::Env;
use tempfile::TempDir;
use test_kit::TIMEOUT;

use crate::{binary, resp::Connection, wait};

/// The hosts of one test, numbered from 1. Dropping this value kills all their processes.
pub struct Hosts {
    /// The address prefix, usually `127.a.b.` with numbers chosen at random for this test.
    network: String,
    /// The number of founding hosts, whose addresses every host gets in its `join` option.
    first: u8,
    dir: TempDir,
    running: Vec<(u8, Child)>,
    /// Further flags of `miraft server`, the same on every host.
    pub flags: Vec<String>,
}

impl Hosts {
    /// Prepares a cluster with `first` founding hosts, without starting them.
    pub fn new(first: u8) -> Self {
        Self::at(&network(), first)
    }

    /// Prepares a cluster like [`Self::new`], whose addresses are `prefix` and the number of the host.
    pub fn at(prefix: &str, first: u8) -> Self {
        crate::stall::report_with_failures();
        Self {
            network: prefix.to_owned(),
            first,
            dir: tempfile::tempdir().unwrap(),
            running: Vec::new(),
            flags: Vec::new(),
        }
    }

    pub fn address(&self, host: u8) -> String {
        format!("{}{host}", self.network)
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn data_dir(&self, host: u8) -> PathBuf {
        self.dir().join(host.to_string())
    }

    pub fn log(&self, host: u8) -> PathBuf {
        self.dir().join(format!("{host}.log"))
    }

    /// Returns the value of the `join` option: the addresses of the founding hosts.
    pub fn join(&self) -> String {
        (1..=self.first).map(|host| self.address(host)).collect::<Vec<_>>().join(",")
    }

    /// Gives all hosts new addresses. All hosts must be stopped.
    pub fn move_elsewhere(&mut self) {
        self.network = network();
    }

    /// Starts the founding hosts and waits until the meta node of each is a voter.
    pub async fn form(&mut self) {
        (1..=self.first).for_each(|host| self.start(host));
        for host in 1..=self.first {
            self.wait_for_vote(host).await;
        }
    }

    /// Starts `miraft server` on `host`.
    pub fn start(&mut self, host: u8) {
        self.spawn(host, self.server(host));
    }

    /// Returns the command that runs `miraft server` on `host`. The listeners bind to the host's own address,
    /// because all hosts share one machine.
    pub fn server(&self, host: u8) -> Command {
        let own = self.address(host);
        let mut command = Command::new(binary("miraft"));
        command.args(["server", "--join", &self.join(), "--advertise", &own, "--data-dir"]);
        command.arg(self.data_dir(host)).args(&self.flags);
        command.env("MIRAFT_META_LISTEN", format!("{own}:7300"));
        command.env("MIRAFT_STORAGE_LISTEN", format!("{own}:7400"));
        command.env("MIRAFT_PROXY_LISTEN", format!("{own}:6379"));
        command.env("MIRAFT_PROXY_PLAIN_LISTEN", format!("{own}:6380"));
        command
    }

    /// Starts `command` as a process of `host`, with its output appended to the host's log.
    pub fn spawn(&mut self, host: u8, mut command: Command) {
        let log = File::options().create(true).append(true).open(self.log(host)).unwrap();
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        self.running.push((host, command.spawn().unwrap()));
    }

    /// Kills all processes of the host with SIGKILL.
    pub fn kill(&mut self, host: u8) {
        for (_, mut child) in self.running.extract_if(.., |(of, _)| *of == host) {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    /// Returns the id of the host's first process.
    pub fn pid(&self, host: u8) -> u32 {
        self.running.iter().find(|(of, _)| *of == host).unwrap().1.id()
    }

    /// Sends the signal with this name, such as `STOP`, to all processes of the host.
    pub fn signal(&self, host: u8, name: &str) {
        for (_, child) in self.running.iter().filter(|(of, _)| *of == host) {
            let sent = Command::new("kill").args([format!("-{name}"), child.id().to_string()]).status();
            assert!(sent.unwrap().success());
        }
    }

    /// Waits until the host's process has ended by itself, and returns its exit status.
    pub async fn ended(&mut self, host: u8) -> Option<i32> {
        let (_, child) = self.running.iter_mut().find(|(of, _)| *of == host).unwrap();
        let status =
            wait::until("it ends", TIMEOUT, async || child.try_wait().unwrap().ok_or("it runs")).await;
        self.running.retain(|(of, _)| *of != host);
        status.code()
    }

    /// Sends SIGTERM to all processes of the host and waits until they exit successfully.
    pub async fn stop(&mut self, host: u8) {
        let of_host: Vec<_> = self.running.extract_if(.., |(of, _)| *of == host).collect();
        for (_, mut child) in of_host {
            let pid = child.id().to_string();
            assert!(Command::new("kill").args(["-TERM", &pid]).status().unwrap().success());
            let ended = tokio::task::spawn_blocking(move || child.wait().unwrap()).await.unwrap();
            assert!(ended.success(), "{}", text(&self.log(host)));
        }
    }

    /// Returns a connection to the host's cluster listener, once CLUSTER INFO reports `cluster_state:ok`
    /// there.
    pub async fn client(&self, host: u8) -> Connection {
        let address = format!("{}:6379", self.address(host));
        wait::until("the cluster is whole", TIMEOUT, async || {
            let mut client = Connection::open(&address).await.map_err(|error| error.to_string())?;
            let info = client.run("CLUSTER INFO").await.map_err(|error| error.to_string())?.text();
            // An origin that has just started serves no keys until it has heard its standby.
            let role = client.run("ROLE").await.map_err(|error| error.to_string())?;
            if info.contains("cluster_state:ok") && role.error().is_none_or(|it| !it.starts_with("LOADING")) {
                Ok(client)
            } else {
                Err(format!("{info}\n{}", self.logs()))
            }
        })
        .await
    }

    /// Waits until the host's meta node is a voter. Returns the number of members of the meta group.
    pub async fn wait_for_vote(&self, host: u8) -> usize {
        let meta = self.meta(host);
        wait::until("its meta node has a vote", TIMEOUT, async || {
            let shown = crate::miraft(["cluster", "metaraft", "members", "--json", "--meta", &meta])?;
            let report: serde_json::Value = serde_json::from_str(&shown).unwrap_or_default();
            let members = report["members"].as_array().cloned().unwrap_or_default();
            let is_here = members.iter().any(|m| m["addr"] == meta.as_str() && m["voter"] == true);
            if is_here { Ok(members.len()) } else { Err(format!("{report}\n{}", self.logs())) }
        })
        .await
    }

    /// Returns the address of the host's plain listener.
    pub fn plain(&self, host: u8) -> String {
        format!("{}:6380", self.address(host))
    }

    /// Returns the address of the host's meta node.
    pub fn meta(&self, host: u8) -> String {
        format!("{}:7300", self.address(host))
    }

    /// Returns the logs of all hosts, concatenated.
    pub fn logs(&self) -> String {
        (1..=self.first + 1).map(|host| text(&self.log(host))).collect()
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for (_, child) in &mut self.running {
            let _it_may_have_ended = child.kill();
            let _reaped = child.wait();
        }
    }
}

fn network() -> String {
    let random = Env::real().entropy.next_u64();
    format!("127.{}.{}.", 1 + random % 250, random / 250 % 250)
}

/// Returns the content of a file, or an empty string if it cannot be read.
pub fn text(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}
