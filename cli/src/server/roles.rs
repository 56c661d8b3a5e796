//! Derives the options of the meta node, storage node and proxy from those of `miraft server`. The file and
//! the environment can override each of them, as for the separate programs.

use std::path::Path;

use anyhow::{Context as _, ensure};
use daemon::{
    config::{self, ConfigError, load_table},
    logging,
};
use local_cluster::Role;

use super::{hints, hosts::Host, options::Options};

/// The names of the configuration file's tables, one for each role.
pub(super) const TABLES: [&str; 3] = ["meta", "storage", "proxy"];

const STORAGE_PORT: u16 = 7400;
const CLUSTER_PORT: u16 = 6379;
const PLAIN_PORT: u16 = 6380;
/// The number of storage nodes that meta waits for before it creates groups, if `join` has that many hosts.
const REPLICAS: usize = 3;

/// The options of each role that this host runs; `None` for a role that it does not run.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Roles {
    pub meta: Option<meta::Options>,
    pub storage: Option<storage_node::Options>,
    pub proxy: Option<proxy::Options>,
    /// The host:port addresses of the cluster's meta nodes.
    pub meta_addresses: Vec<String>,
}

impl Roles {
    /// Decides which roles the host `own` runs, and loads the options of each.
    pub fn load(
        options: &Options,
        own: &Host,
        file: Option<&Path>,
        variables: &[(String, String)],
    ) -> anyhow::Result<Self> {
        let is_alone = options.join.is_empty();
        let meta_hosts = if is_alone { vec![own.clone()] } else { options.meta_hosts() };
        let is_meta_host = meta_hosts.contains(own);
        let runs = |role| match options.roles.is_empty() {
            true => role != Role::Meta || is_meta_host,
            false => options.roles.contains(&role),
        };
        ensure!(
            runs(Role::Meta) || !is_meta_host,
            "{} must run a meta node, as one of the first {} hosts: add `meta` to `roles`, or list this \
             host after them in `join`",
            own.name,
            meta_hosts.len()
        );
        let meta_addresses: Vec<String> = meta_hosts.iter().map(Host::meta_address).collect();
        let listen = |port| match (is_alone, own.name.contains(':')) {
            (true, _) => format!("127.0.0.1:{port}"),
            (false, false) => format!("0.0.0.0:{port}"),
            (false, true) => format!("[::]:{port}"),
        };

        let meta = runs(Role::Meta).then(|| meta::Options {
            id: 0,
            data_dir: options.data_dir.join("meta"),
            listen: listen(own.meta_port),
            advertise: own.meta_address(),
            peers: meta_addresses.clone(),
            expected_nodes: options.join.len().clamp(1, REPLICAS) as u32,
            ..meta::Options::default().with_security(options.security())
        });
        let storage = runs(Role::Storage).then(|| storage_node::Options {
            data_dir: options.data_dir.join("storage"),
            listen: listen(STORAGE_PORT),
            meta: meta_addresses.clone(),
            ..storage_node::Options::default().with_security(options.security())
        });
        let proxy = runs(Role::Proxy).then(|| proxy::Options {
            listen: listen(CLUSTER_PORT),
            plain_listen: Some(listen(PLAIN_PORT)),
            announce_host: own.name.clone(),
            meta: meta_addresses.clone(),
            settings_file: Some(options.data_dir.join("proxy.conf").display().to_string()),
            ..proxy::Options::default().with_security(options.security())
        });

        let (meta, storage, proxy) =
            (load(meta, file, variables)?, load(storage, file, variables)?, load(proxy, file, variables)?);
        let storage = storage.map(|storage| reachable(storage, own)).transpose()?;
        Ok(Self { meta, storage, proxy, meta_addresses })
    }

    /// Renders the effective options of each role as a TOML table.
    pub fn dump(&self, logging: &logging::Options) -> String {
        let tables = [
            self.meta.as_ref().map(|options| table(options, logging)),
            self.storage.as_ref().map(|options| table(options, logging)),
            self.proxy.as_ref().map(|options| table(options, logging)),
        ];
        tables.into_iter().flatten().collect()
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
        Roles::load(&options, &Host::parse(own).unwrap(), None, &variables)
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
        let after = Roles::load(&options, &Host::parse("b").unwrap(), Some(&file), &[]).unwrap();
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
    fn roles_can_be_limited_but_not_those_of_the_first_hosts() {
        let proxy = roles(&["a", "b", "c"], "x", &[Role::Proxy]).unwrap();
        assert_eq!(
            (proxy.meta.is_some(), proxy.storage.is_some(), proxy.proxy.is_some()),
            (false, false, true)
        );
        assert!(roles(&["a", "b", "c"], "a", &[Role::Proxy]).unwrap_err().to_string().contains("`roles`"));
    }
}
