//! The members of a local cluster and their ports, chosen at the first start and saved in `layout.json`.

use std::{collections::BTreeMap, io, path::Path};

use anyhow::{Context as _, ensure};
use daemon::files;
use serde::{Deserialize, Serialize};

pub use crate::member::{MemberId, Role};
use crate::{
    config::{Bootstrap, Config},
    ports::Ports,
};

const LOOPBACK: &str = "127.0.0.1";

/// Returns the listeners that a member of `role` has.
fn listeners(role: Role) -> &'static [Listener] {
    match role {
        Role::Meta | Role::Storage => &[Listener::Rpc, Listener::Http],
        Role::Proxy => &[Listener::Cluster, Listener::Plain, Listener::Http],
    }
}

/// The kind of a member's listening port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Listener {
    /// The RESP port on which a proxy acts as a Redis Cluster node.
    Cluster,
    /// The RESP port on which a proxy acts as a standalone Redis.
    Plain,
    /// The gRPC port of a meta or storage node.
    Rpc,
    /// The HTTP port for health checks and metrics.
    Http,
}

impl Listener {
    pub fn as_str(self) -> &'static str {
        match self {
            Listener::Cluster => "cluster",
            Listener::Plain => "plain",
            Listener::Rpc => "rpc",
            Listener::Http => "http",
        }
    }
}

/// One server of a local cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    #[serde(flatten)]
    pub id: MemberId,
    /// The member's port for each of its listeners.
    pub ports: BTreeMap<Listener, u16>,
    /// The host at which local clients reach the member's RESP listeners. Its other listeners use the
    /// loopback address.
    #[serde(skip)]
    client_host: String,
}

impl Member {
    /// Returns the host:port at which a local client reaches one of the member's listeners.
    pub fn address(&self, listener: Listener) -> Option<String> {
        let host = match listener {
            Listener::Cluster | Listener::Plain => &self.client_host,
            Listener::Rpc | Listener::Http => LOOPBACK,
        };
        self.ports.get(&listener).map(|port| format!("{host}:{port}"))
    }

    /// Reserves a port for each of the member's listeners, reusing its previous ports where possible.
    fn reserve_ports(&mut self, config: &Config, ports: &mut Ports) -> anyhow::Result<()> {
        reachable(&config.bind).clone_into(&mut self.client_host);
        for &listener in listeners(self.id.role) {
            let port = choose_port(config, self, listener, ports)?;
            self.ports.insert(listener, port);
        }
        Ok(())
    }

    /// Picks a new gRPC port for the member, which takes effect at its next start.
    pub(crate) fn change_address(&mut self, ports: &mut Ports) -> anyhow::Result<()> {
        self.ports.insert(Listener::Rpc, ports.free(LOOPBACK).context("no free port")?);
        Ok(())
    }
}

/// All members of a local cluster, sorted by role (meta first) and number.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Layout {
    pub members: Vec<Member>,
    /// The slot assignment mode of the first start, which cannot be changed later.
    #[serde(default)]
    bootstrap: Option<Bootstrap>,
    /// True if the members run as combined servers, which cannot be changed later.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    servers: bool,
}

impl Layout {
    /// Loads the layout saved in `dir`, or returns an empty one if there is none.
    pub fn load(dir: &Path) -> anyhow::Result<Self> {
        let path = dir.join("layout.json");
        match std::fs::read(&path) {
            Ok(bytes) => {
                serde_json::from_slice(&bytes).with_context(|| format!("{} is damaged", path.display()))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    pub fn save(&self, dir: &Path) -> anyhow::Result<()> {
        let text = serde_json::to_vec_pretty(self)?;
        files::replace(&dir.join("layout.json"), files::DEFAULT_MODE, &text)
            .with_context(|| format!("cannot write into {}", dir.display()))
    }

    pub fn of_role(&self, role: Role) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(move |member| member.id.role == role)
    }

    fn count(&self, role: Role) -> u32 {
        self.of_role(role).count() as u32
    }

    /// Adds the members that `config` asks for and that do not exist yet, and reserves the ports of all
    /// members.
    pub fn grow(&mut self, config: &Config, ports: &mut Ports) -> anyhow::Result<()> {
        self.check(config)?;
        self.bootstrap = Some(config.bootstrap);
        self.servers = config.servers;
        for (role, count) in
            [(Role::Meta, config.meta), (Role::Storage, config.nodes), (Role::Proxy, config.proxies)]
        {
            for number in self.count(role) + 1..=count {
                let id = MemberId { role, number };
                self.members.push(Member { id, ports: BTreeMap::new(), client_host: String::new() });
            }
        }
        self.members.sort_by_key(|member| member.id);
        for member in &mut self.members {
            member.reserve_ports(config, ports)?;
        }
        Ok(())
    }

    /// Adds one member of `role`, and returns its index in `members`.
    pub fn add(&mut self, role: Role, config: &Config, ports: &mut Ports) -> anyhow::Result<usize> {
        let id = MemberId { role, number: self.count(role) + 1 };
        let mut member = Member { id, ports: BTreeMap::new(), client_host: String::new() };
        member.reserve_ports(config, ports)?;
        let at = self.members.partition_point(|other| other.id < id);
        self.members.insert(at, member);
        Ok(at)
    }

    /// Checks that `config` fits the saved layout: proxies and storage nodes may be added but not dropped,
    /// and the number of meta nodes or servers is fixed.
    pub fn check(&self, config: &Config) -> anyhow::Result<()> {
        ensure!(
            config.meta >= 1 && config.nodes >= 1 && config.proxies >= 1,
            "at least one of each is needed"
        );
        ensure!(config.servers || config.meta % 2 == 1, "the number of meta nodes must be odd (1, 3 or 5)");
        if self.members.is_empty() {
            return Ok(());
        }
        let meta = self.count(Role::Meta);
        let nodes = self.count(Role::Storage);
        let proxies = self.count(Role::Proxy);
        let dir = config.dir.display();
        if self.servers {
            let fits = config.servers && config.nodes == nodes;
            ensure!(fits, "{dir} holds a cluster of {nodes} servers; start it with --servers {nodes}");
        } else {
            ensure!(
                !config.servers,
                "{dir} holds a cluster of separate nodes; use another --dir for --servers"
            );
        }
        ensure!(
            config.meta == meta && config.nodes >= nodes && config.proxies >= proxies,
            "{dir} holds a cluster of {meta} meta nodes, {nodes} storage nodes and {proxies} proxies; \
             start it with --meta {meta} and no fewer --nodes and --proxies"
        );
        if let Some(known) = self.bootstrap.filter(|known| *known != config.bootstrap) {
            let known = known.as_str();
            anyhow::bail!(
                "{dir} holds a cluster that began with --bootstrap {known}: pass the same option again, or \
                 use another --dir"
            );
        }
        Ok(())
    }
}

/// Returns the host to connect to for a listener bound to `host`: the loopback address for a wildcard.
fn reachable(host: &str) -> &str {
    match host {
        "0.0.0.0" | "::" => LOOPBACK,
        host => host,
    }
}

fn choose_port(
    config: &Config,
    member: &Member,
    listener: Listener,
    ports: &mut Ports,
) -> anyhow::Result<u16> {
    let remembered = member.ports.get(&listener).copied();
    let (wanted, flag, default) = match listener {
        Listener::Cluster => (config.port, "--port", Some(Config::DEFAULT_PORT)),
        Listener::Plain => (config.plain_port, "--plain-port", Some(Config::DEFAULT_PLAIN_PORT)),
        Listener::Rpc | Listener::Http => (None, "", None),
    };
    let nth = |base: u16| {
        base.checked_add((member.id.number - 1) as u16).with_context(|| format!("{flag} {base} is too high"))
    };
    let host = match listener {
        Listener::Cluster | Listener::Plain => &config.bind,
        Listener::Rpc | Listener::Http => LOOPBACK,
    };
    let port = match (wanted, remembered, default) {
        (None | Some(0), Some(port), _) => port,
        (None, None, Some(base)) | (Some(base @ 1..), _, _) => nth(base)?,
        (Some(0), None, _) | (None, None, None) => return ports.free(host).context("no free port"),
    };
    let claimed = ports.claim(host, port);
    if claimed.is_err() && listener == Listener::Http {
        // An HTTP port that is taken can be replaced, because no other member connects to it.
        return ports.free(host).context("no free port");
    }
    let use_other = if flag.is_empty() { String::new() } else { format!("; choose other ports with {flag}") };
    claimed.with_context(|| {
        format!("the {} listener of {} needs port {port}{use_other}", listener.as_str(), member.id)
    })?;
    Ok(port)
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;

    /// Takes a lock that lets only one test at a time pick ports, because a layout that is not running does
    /// not reserve them. A lock on the test program holds among its threads and among its processes.
    fn drawing() -> File {
        let program = File::open(std::env::current_exe().unwrap()).unwrap();
        program.lock().unwrap();
        program
    }

    fn grown(config: &Config) -> anyhow::Result<Layout> {
        let mut layout = Layout::load(&config.dir)?;
        // The ports stay reserved against other clusters while the file is synced.
        let mut reserved = Ports::default();
        layout.grow(config, &mut reserved)?;
        layout.save(&config.dir)?;
        Ok(layout)
    }

    fn ports(layout: &Layout) -> Vec<u16> {
        layout.members.iter().flat_map(|member| member.ports.values().copied()).collect()
    }

    #[test]
    fn free_ports_are_distinct_and_remembered() {
        let _drawing = drawing();
        let dir = tempfile::tempdir().unwrap();
        let config = Config::on_free_ports(dir.path());
        let first = grown(&config).unwrap();
        let mut distinct = ports(&first);
        distinct.sort_unstable();
        distinct.dedup();
        assert_eq!(distinct.len(), 3 * 2 + 3 * 2 + 3 * 3);
        assert_eq!(grown(&config).unwrap(), first);
        let unasked = Config { port: None, plain_port: None, ..config };
        assert_eq!(grown(&unasked).unwrap(), first, "remembered ports come before the default ones");
    }

    #[test]
    fn a_taken_http_port_is_replaced() {
        let _drawing = drawing();
        let dir = tempfile::tempdir().unwrap();
        let config = Config::on_free_ports(dir.path());
        let first = grown(&config).unwrap();
        let taken = first.members[0].ports[&Listener::Http];
        let _taken = std::net::TcpListener::bind((LOOPBACK, taken)).unwrap();
        let mut second = grown(&config).unwrap();
        assert_ne!(second.members[0].ports.insert(Listener::Http, taken), Some(taken));
        assert_eq!(second, first);
    }

    #[test]
    fn a_given_port_wins_over_the_remembered_one() {
        let _drawing = drawing();
        let dir = tempfile::tempdir().unwrap();
        let remembering = Config { proxies: 1, ..Config::on_free_ports(dir.path()) };
        grown(&remembering).unwrap();
        let other = Ports::default().free(LOOPBACK).unwrap();
        let layout = grown(&Config { port: Some(other), ..remembering }).unwrap();
        let proxy = layout.of_role(Role::Proxy).next().unwrap();
        assert_eq!(proxy.address(Listener::Cluster), Some(format!("{LOOPBACK}:{other}")));
    }

    #[test]
    fn nodes_and_proxies_may_be_added_but_not_left_out() {
        let _drawing = drawing();
        let dir = tempfile::tempdir().unwrap();
        let config = Config::on_free_ports(dir.path());
        let first = grown(&config).unwrap();
        let larger = grown(&Config { nodes: 4, proxies: 5, ..config.clone() }).unwrap();
        assert_eq!(larger.members.len(), 12);
        assert!(first.members.iter().all(|member| larger.members.contains(member)));
        let complaint = grown(&config).unwrap_err().to_string();
        assert!(complaint.contains("3 meta nodes, 4 storage nodes and 5 proxies"), "{complaint}");
        assert!(grown(&Config { meta: 5, nodes: 4, proxies: 5, ..config.clone() }).is_err());
        let by_hand = Config { bootstrap: Bootstrap::Manual, nodes: 4, proxies: 5, ..config };
        let complaint = grown(&by_hand).unwrap_err().to_string();
        assert!(complaint.contains("began with --bootstrap auto"), "{complaint}");
    }

    #[test]
    fn a_directory_keeps_its_kind_of_cluster_and_its_servers() {
        let _drawing = drawing();
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [parts, servers] = dirs.each_ref().map(|dir| Config::on_free_ports(dir.path()));
        let complaint = |config: Config| grown(&config).unwrap_err().to_string();
        grown(&parts).unwrap();
        assert!(complaint(parts.with_servers(3)).contains("separate nodes"));
        grown(&servers.clone().with_servers(2)).unwrap();
        assert!(complaint(servers.clone().with_servers(3)).contains("--servers 2"));
        assert!(complaint(servers).contains("--servers 2"));
    }

    #[test]
    fn a_port_in_use_is_refused_with_the_flag_that_helps() {
        let _drawing = drawing();
        let dir = tempfile::tempdir().unwrap();
        let taken = std::net::TcpListener::bind((LOOPBACK, 0)).unwrap();
        let port = taken.local_addr().unwrap().port();
        let config = Config { port: Some(port), ..Config::on_free_ports(dir.path()) };
        let complaint = format!("{:#}", grown(&config).unwrap_err());
        assert!(
            complaint.contains(&format!("the cluster listener of proxy-1 needs port {port}")),
            "{complaint}"
        );
        assert!(complaint.contains("--port"), "{complaint}");
    }
}
