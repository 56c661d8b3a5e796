//! Derives the options of the meta node, storage node and proxy from those of `miraft server`. The file and
//! the environment can override each of them, as for the separate programs.

use std::path::Path;

use anyhow::Context as _;
use daemon::{
    config::{self, Action, ConfigError, GivenAt, Problem, load_table},
    logging,
    security::TlsMode,
    tls,
};

use crate::{
    hints,
    hosts::Host,
    options::{Options, Role},
    redis,
};

/// The names of the configuration file's tables, one for each role.
pub(crate) const TABLES: [&str; 3] = ["meta", "storage", "proxy"];

const STORAGE_PORT: u16 = 7400;
/// The number of storage nodes that meta waits for before it creates groups, if `join` has that many hosts.
const REPLICAS: usize = 3;

/// The configuration file, environment variables and settings of Redis, from which each role's options are loaded.
#[derive(Default)]
pub(crate) struct ConfigSources {
    pub file: Option<std::path::PathBuf>,
    pub variables: Vec<(String, String)>,
    pub redis: redis::RedisSettings,
}

/// The options of each role that this host runs; `None` for a role that it does not run.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Roles {
    pub meta: Option<meta::Options>,
    pub storage: Option<storage_node::Options>,
    pub proxy: Option<proxy::Options>,
    /// The host:port addresses of the cluster's meta nodes.
    pub meta_addresses: Vec<String>,
}

impl Roles {
    /// Decides which roles the host `own` runs, and loads the options of each.
    pub fn load(options: &Options, own: &Host, given: &ConfigSources) -> anyhow::Result<Self> {
        let file = given.file.as_deref();
        let variables = &given.variables;
        let is_alone = options.join.is_empty();
        let meta_hosts = if is_alone { vec![own.clone()] } else { options.meta_hosts() };
        let is_meta_host = meta_hosts.contains(own);
        let runs = |role| match options.roles.is_empty() {
            true => role != Role::Meta || is_meta_host,
            false => options.roles.contains(&role),
        };
        if is_meta_host && !runs(Role::Meta) {
            let fix = format!(
                "{} must run a meta node, as one of the first {} hosts: add `meta` to `roles`, or list this \
                 host after them in `join`",
                own.name,
                meta_hosts.len()
            );
            refuse(vec![problem("meta", "roles", fix)])?;
        }
        let meta_addresses: Vec<String> = meta_hosts.iter().map(Host::meta_address).collect();
        let listen = |port| match (is_alone, own.name.contains(':')) {
            (true, _) => format!("127.0.0.1:{port}"),
            (false, false) => format!("0.0.0.0:{port}"),
            (false, true) => format!("[::]:{port}"),
        };

        let inner = |port| if own.is_loopback() { own.address(port) } else { listen(port) };

        let meta = runs(Role::Meta).then(|| meta::Options {
            id: 0,
            data_dir: options.data_dir.join("meta"),
            listen: inner(own.meta_port),
            advertise: own.meta_address(),
            peers: meta_addresses.clone(),
            announce: meta::Announce::OneMaster,
            expected_nodes: options.join.len().clamp(1, REPLICAS) as u32,
            ..meta::Options::default().with_security(options.security())
        });
        let storage = runs(Role::Storage).then(|| storage_node::Options {
            data_dir: options.data_dir.join("storage"),
            listen: inner(STORAGE_PORT),
            meta: meta_addresses.clone(),
            ..storage_node::Options::default().with_security(options.security())
        });
        let storage = load(storage, file, variables)?.map(|storage| reachable(storage, own)).transpose()?;
        let mut defaults = given.redis.port_defaults.in_force(&options.data_dir);
        defaults.standalone |= options.standalone;
        let outer = |port| if defaults.all_interfaces { format!("0.0.0.0:{port}") } else { listen(port) };
        let (cluster_port, plain_port) = if defaults.standalone {
            (redis::SECOND_PORT, redis::PORT)
        } else {
            (redis::PORT, redis::SECOND_PORT)
        };
        let proxy = runs(Role::Proxy).then(|| proxy::Options {
            local_storage: storage.as_ref().map(|storage| storage.advertise.clone()).unwrap_or_default(),
            listen: outer(cluster_port),
            plain_listen: Some(outer(plain_port)),
            announce_host: own.name.clone(),
            meta: meta_addresses.clone(),
            settings_file: Some(options.data_dir.join("proxy.conf").display().to_string()),
            ..proxy::Options::default().with_security(options.security())
        });

        let meta = load(meta, file, variables)?;
        let proxy = load(proxy, file, variables)?;
        let proxy = proxy.map(|proxy| given.redis.apply(&proxy, is_alone, defaults)).transpose()?;
        let conflicts = proxy.iter().flat_map(config::Options::check);
        refuse(conflicts.map(|(key, fix)| problem("proxy", key, fix)).collect())?;
        let roles = Self { meta, storage, proxy, meta_addresses };
        refuse(roles.clash_with(options.http_listen.as_deref()).into_iter().collect())?;
        refuse(roles.missed_meta().filter(|_| is_alone).into_iter().collect())?;
        Ok(roles)
    }

    /// Fails if a file, directory or port of any role would stop the start. Nothing is changed.
    pub fn inspect(&self, action: Action) -> Result<(), ConfigError> {
        let mut problems = Vec::new();
        add_obstacles(self.meta.as_ref(), action, &mut problems);
        add_obstacles(self.storage.as_ref(), action, &mut problems);
        add_obstacles(self.proxy.as_ref(), action, &mut problems);
        problems.extend(self.bypassed_password().filter(|_| action != Action::Dump && problems.is_empty()));
        let listeners = self.listeners();
        for (at, &(role, key, address)) in listeners.iter().enumerate().filter(|_| action != Action::Dump) {
            let mut earlier = listeners[..at].iter().filter(|other| other.0 != role);
            if let Some((other_role, other_key, _)) = earlier.find(|other| config::overlap(address, other.2))
            {
                let fix = format!(
                    "`{address}` is also the port of [{other_role}] `{other_key}`: choose another port"
                );
                problems.push(problem(role, key, fix));
            }
        }
        refuse(problems)
    }

    /// Returns true if the meta or storage node obeys anyone on the network, and is to warn of that.
    pub fn warns_of_open_ports(&self) -> bool {
        self.meta
            .as_ref()
            .is_some_and(|meta| meta.warn_of_open_ports && meta.security().is_open_at(&meta.listen))
            || self.storage.as_ref().is_some_and(|storage| {
                storage.warn_of_open_ports && storage.security().is_open_at(&storage.listen)
            })
    }

    /// Returns true if the meta or storage node has a directory of a cluster.
    pub fn has_data(&self) -> bool {
        self.storage.as_ref().is_some_and(|storage| storage_node::cluster_of(&storage.data_dir).is_some())
            || self.meta.as_ref().is_some_and(meta::combined::has_directory)
    }

    /// Returns a problem if a new server is to have passwords, which anyone could get past at its meta or storage port.
    fn bypassed_password(&self) -> Option<Problem> {
        let proxy = self.proxy.as_ref()?;
        let has_logins = !proxy.requirepass.is_empty()
            || proxy.requirepass_file.is_some()
            || proxy.aclfile.is_some()
            || !proxy.acl_users.is_empty();
        let security = proxy.security();
        let is_being_secured = security.has_secret() || security.tls_cluster != TlsMode::No;
        let fix = "is needed, because anyone on the network could get past the password at the meta and storage ports: give every \
            machine the same output of `openssl rand -hex 32`, or set `warn_of_open_ports = false` to join a cluster without a secret";
        (has_logins && !is_being_secured && self.warns_of_open_ports() && !self.has_data())
            .then(|| problem("meta", "cluster_secret", fix.to_owned()))
    }

    /// Returns the role, key and address of every listener.
    fn listeners(&self) -> Vec<(&'static str, &'static str, &str)> {
        let meta = self.meta.as_ref().map(|meta| ("meta", &meta.listen, &meta.http_listen));
        let storage = self.storage.as_ref().map(|storage| ("storage", &storage.listen, &storage.http_listen));
        let of_nodes = meta.into_iter().chain(storage).flat_map(|(role, rpc, http)| {
            [(role, "listen", Some(rpc.as_str())), (role, "http_listen", http.as_deref())]
        });
        let of_proxy =
            self.proxy.iter().flat_map(proxy::Options::listeners).map(|(key, at)| ("proxy", key, at));
        of_nodes.chain(of_proxy).filter_map(|(role, key, address)| Some((role, key, address?))).collect()
    }

    /// Returns the roles that run.
    pub fn running(&self) -> Vec<tls::Role> {
        let runs = [self.meta.is_some(), self.storage.is_some(), self.proxy.is_some()];
        [tls::Role::Meta, tls::Role::Storage, tls::Role::Proxy]
            .into_iter()
            .zip(runs)
            .filter_map(|(role, runs)| runs.then_some(role))
            .collect()
    }

    /// Returns a problem if a role listens on the port of the server's own HTTP listener.
    fn clash_with(&self, http_listen: Option<&str>) -> Option<Problem> {
        let (role, key, address) = self
            .listeners()
            .into_iter()
            .find(|other| http_listen.is_some_and(|own| config::overlap(own, other.2)))?;
        Some(problem(
            role,
            key,
            format!(
                "`{address}` is also the port of the server's `http_listen`: remove it, or choose another port"
            ),
        ))
    }

    /// Returns a problem if another role looks for the only meta node on a port on which that does not listen.
    fn missed_meta(&self) -> Option<Problem> {
        let port = |address: &str| address.rsplit(':').next().unwrap_or_default().to_owned();
        let listens = port(&self.meta.as_ref()?.listen);
        let mut lists = self
            .storage
            .iter()
            .map(|storage| &storage.meta)
            .chain(self.proxy.iter().map(|proxy| &proxy.meta));
        let sought = lists.find(|list| **list == self.meta_addresses)?.first()?;
        let fix = format!(
            "has port {listens}, but the other parts look for meta at {sought}: write \
             `join = [\"127.0.0.1:{listens}\"]` above the tables instead"
        );
        (port(sought) != listens).then(|| problem("meta", "listen", fix))
    }

    /// Renders the effective options of each role as a TOML table.
    pub fn dump(&self, logging: &logging::Options) -> String {
        let tables = [
            self.meta.as_ref().map(|options| table(options, logging)),
            self.storage.as_ref().map(|options| table(options, logging)),
            self.proxy.as_ref().map(|options| table(&options.without_overrides(), logging)),
        ];
        tables.into_iter().flatten().collect()
    }
}

fn problem(role: &'static str, key: &str, fix: String) -> Problem {
    Problem::Invalid { given_at: GivenAt::Role(role), key: key.to_owned(), fix }
}

fn refuse(problems: Vec<Problem>) -> Result<(), ConfigError> {
    match problems.is_empty() {
        true => Ok(()),
        false => Err(ConfigError { program: <Options as config::Options>::PROGRAM, problems }),
    }
}

/// Adds the obstacles of one role, except those that another role has too, as with a shared file.
fn add_obstacles<T: config::Options>(options: Option<&T>, action: Action, problems: &mut Vec<Problem>) {
    for (key, fix) in options.into_iter().flat_map(|options| config::inspect(options, action)) {
        if !problems.iter().any(|known| matches!(known, Problem::Invalid { fix: known, .. } if *known == fix))
        {
            problems.push(problem(T::SECTION, key, fix));
        }
    }
}

fn load<T: config::Options>(
    given: Option<T>,
    file: Option<&Path>,
    variables: &[(String, String)],
) -> Result<Option<T>, ConfigError> {
    given.map(|given| load_table(&given, file, variables)).transpose().map_err(hints::in_table)
}

/// Renders one role's options as a TOML table, without the logging options, which belong to the whole
/// process.
fn table<T: config::Options>(options: &T, logging: &logging::Options) -> String {
    let whole = config::dump(options, logging);
    let log = <logging::Options as config::Options>::FIELDS[0];
    let comment: String = log.doc.lines().map(|line| format!("#{line}\n")).collect();
    let own = whole.rfind(&comment).map_or(whole.as_str(), |end| &whole[..end]);
    format!("\n[{}]\n{}\n", T::SECTION, own.trim_end())
}

/// Sets the storage node's `advertise`, if it is empty, to this host and the port that the node listens on.
fn reachable(storage: storage_node::Options, own: &Host) -> anyhow::Result<storage_node::Options> {
    if !storage.advertise.is_empty() {
        return Ok(storage);
    }
    let port = storage.listen.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    let port = port.context("[storage] listen: write host:port")?;
    Ok(storage_node::Options { advertise: own.address(port), ..storage })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn roles(join: &[&str], own: &str, roles: &[Role]) -> anyhow::Result<Roles> {
        let join = join.iter().map(|&host| host.to_owned()).collect();
        let options = Options { join, roles: roles.to_vec(), ..Options::default() };
        let variables = [("MIRAFT_STORAGE_LISTEN".to_owned(), "0.0.0.0:7401".to_owned())];
        Roles::load(
            &options,
            &Host::parse(own).unwrap(),
            &ConfigSources { variables: variables.into(), ..Default::default() },
        )
    }

    #[test]
    fn the_same_list_gives_each_host_its_part() {
        let first = roles(&["a", "b", "c", "d"], "b", &[]).unwrap();
        let meta = first.meta.unwrap();
        assert_eq!((meta.id, meta.advertise.as_str(), meta.expected_nodes), (0, "b:7300", 3));
        assert_eq!(meta.peers, ["a:7300", "b:7300", "c:7300"]);
        assert_eq!(first.storage.unwrap().advertise, "b:7401");
        assert_eq!(first.proxy.unwrap().meta, meta.peers);

        let fourth = roles(&["a", "b", "c", "d"], "d", &[]).unwrap();
        assert_eq!((fourth.meta, fourth.storage.unwrap().meta), (None, meta.peers));
    }

    #[test]
    fn a_dump_is_a_file_with_the_same_options() {
        let before = roles(&["a", "b", "c"], "b", &[]).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("miraft.toml");
        let dump = before.dump(&logging::Options::default());
        assert!(!dump.contains("log_level"), "{dump}");
        std::fs::write(&file, dump).unwrap();
        let join = ["x", "y", "b"].map(str::to_owned).into();
        let options = Options { join, ..Options::default() };
        let after = Roles::load(
            &options,
            &Host::parse("b").unwrap(),
            &ConfigSources { file: Some(file), ..Default::default() },
        )
        .unwrap();
        assert_eq!((after.meta, after.storage, after.proxy), (before.meta, before.storage, before.proxy));
    }

    #[test]
    fn a_host_alone_is_for_itself() {
        let alone = roles(&[], "127.0.0.1", &[]).unwrap();
        let meta = alone.meta.unwrap();
        assert_eq!((meta.listen.as_str(), meta.expected_nodes), ("127.0.0.1:7300", 1));
        assert_eq!(alone.proxy.unwrap().listen, "127.0.0.1:6379");
    }

    #[test]
    fn a_cluster_on_loopback_opens_no_inner_port() {
        assert_eq!(roles(&["127.0.0.1"], "127.0.0.1", &[]).unwrap().meta.unwrap().listen, "127.0.0.1:7300");
        assert_eq!(roles(&["a"], "a", &[]).unwrap().meta.unwrap().listen, "0.0.0.0:7300");
    }

    #[test]
    fn roles_can_be_limited_but_not_those_of_the_first_hosts() {
        let proxy = roles(&["a", "b", "c"], "x", &[Role::Proxy]).unwrap();
        assert_eq!(
            (proxy.meta.is_some(), proxy.storage.is_some(), proxy.proxy.is_some()),
            (false, false, true)
        );
        assert!(roles(&["a", "b", "c"], "a", &[Role::Proxy]).unwrap_err().to_string().contains("`roles`"));
    }
}
