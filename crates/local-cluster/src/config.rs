//! The configuration of a local cluster.

use std::{path::PathBuf, time::Duration};

use daemon::{
    env::Env,
    security,
    tls::{self, Authority, Subject},
};
use serde::{Deserialize, Serialize};

use crate::member::{MemberId, Role};

/// The way in which a local cluster's members run: as threads or as processes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Mode {
    /// Each member runs as a thread of this process.
    Threads,
    /// Each member runs as a child process: a subcommand of the program at the path `miraft`.
    Subcommands { miraft: PathBuf },
    /// Each member runs as a child process, started from its own program in `binaries`, such as `miraft-proxy`.
    Processes { binaries: PathBuf },
}

/// The mode in which slots are assigned to proxies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Bootstrap {
    /// Meta distributes the slots among all proxies.
    Auto,
    /// The operator assigns the slots, with `redis-cli --cluster create`.
    Manual,
}

impl Bootstrap {
    pub fn as_str(self) -> &'static str {
        match self {
            Bootstrap::Auto => "auto",
            Bootstrap::Manual => "manual",
        }
    }
}

/// The description of a local cluster to start.
#[derive(Debug, Clone)]
pub struct Config {
    /// The directory for all data and logs of the cluster.
    pub dir: PathBuf,
    pub meta: u32,
    pub nodes: u32,
    pub proxies: u32,
    /// True if the three members of each number run together, as one `miraft server`. Set by
    /// [`Config::with_servers`].
    pub servers: bool,
    /// The first port of the cluster listeners. `Some(0)` picks free ports and remembers them; `None` uses
    /// the remembered ports, or else the default.
    pub port: Option<u16>,
    /// The first port of the plain listeners, with the same special values as `port`.
    pub plain_port: Option<u16>,
    /// The address that the client listeners bind. All other listeners bind the loopback address.
    pub bind: String,
    /// The address announced to cluster clients.
    pub announce: String,
    pub mode: Mode,
    pub bootstrap: Bootstrap,
    /// Extra options as (role, key, value), passed to all members of that role.
    pub options: Vec<(Role, String, String)>,
    /// Extra environment variables as (member, name, value). They apply only to child processes.
    pub variables: Vec<(MemberId, String, String)>,
    /// The certificate and secret with which this process calls meta.
    pub operator: security::Options,
    /// The time after which starting the cluster fails if it is not ready.
    pub start_timeout: Duration,
    /// The time for which an existing cluster waits until its ports are free.
    pub port_timeout: Duration,
}

impl Config {
    pub const DEFAULT_PORT: u16 = 7000;
    pub const DEFAULT_PLAIN_PORT: u16 = 7100;

    /// Returns the default configuration: three members of each role as threads, automatic slot assignment,
    /// and the default ports.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            meta: 3,
            nodes: 3,
            proxies: 3,
            servers: false,
            port: None,
            plain_port: None,
            bind: "127.0.0.1".to_owned(),
            announce: "127.0.0.1".to_owned(),
            mode: Mode::Threads,
            bootstrap: Bootstrap::Auto,
            options: Vec::new(),
            variables: Vec::new(),
            operator: security::Options::default(),
            start_timeout: Duration::from_secs(120),
            port_timeout: Duration::from_secs(3),
        }
    }

    /// Returns the default configuration of [`Config::new`], but with free ports.
    pub fn on_free_ports(dir: impl Into<PathBuf>) -> Self {
        Self { port: Some(0), plain_port: Some(0), ..Self::new(dir) }
    }

    /// Makes the cluster consist of `count` servers, each with a meta node, a storage node and a proxy.
    pub fn with_servers(self, count: u32) -> Self {
        Self { meta: count, nodes: count, proxies: count, servers: true, ..self }
    }

    /// Returns the name of the thread or process in which a member runs, such as `storage-2` or `server-2`.
    pub(crate) fn process_name(&self, id: MemberId) -> String {
        if self.servers { format!("server-{}", id.number) } else { id.to_string() }
    }

    /// Returns the directory in which [`Config::with_tls`] keeps the authority and its certificates.
    pub fn certificates(&self) -> PathBuf {
        self.dir.join("tls")
    }

    /// Requires TLS between all members. Issues a new certificate for each role and one named `client`, from an
    /// authority that is created at the first start.
    pub fn with_tls(mut self) -> anyhow::Result<Self> {
        let dir = std::path::absolute(self.certificates())?;
        let now_s = Env::real().clock.now_ms() / 1000;
        let authority = Authority::open_or_create(&dir, now_s)?;
        let issue = |name: &str, role: Option<tls::Role>| {
            let mut subject = Subject { roles: role.into_iter().collect(), ..Subject::new(name, now_s) };
            if !subject.hosts.contains(&self.announce) {
                subject.hosts.push(self.announce.clone());
            }
            authority.issue(name, &subject)
        };
        issue("client", None)?;
        for role in tls::Role::ALL {
            issue(role.name(), Some(role))?;
        }
        self.operator = security::Options::with_tls(Authority::files(&dir, tls::Role::Admin.name()));
        for role in Role::ALL {
            let files = Authority::files(&dir, role.as_str());
            self = self
                .option(role, "tls_cluster", "yes")
                .option(role, "tls_cert_file", files.cert.display())
                .option(role, "tls_key_file", files.key.display())
                .option(role, "tls_ca_cert_file", dir.join(Authority::CERT_FILE).display());
        }
        Ok(self)
    }

    /// Adds an option for all members of `role`.
    pub fn option(mut self, role: Role, key: &str, value: impl ToString) -> Self {
        self.options.push((role, key.to_owned(), value.to_string()));
        self
    }
}
