//! The flags shared by cluster commands: which cluster to contact, the timeout, and the output format.

use std::{
    io,
    net::TcpStream,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, ensure};
use daemon::{
    env::Env,
    meta_client,
    tls::{self, Authority, Connector, Files},
};
use local_cluster::{Listener, Manifest, Role};

use crate::{
    credentials::Credentials,
    server_file::{self, ServerFile},
};

/// The address of the meta node of a `miraft server` on this machine.
const SERVER: &str = "127.0.0.1:7300";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The default directory of `miraft dev`.
pub(crate) const DEFAULT_DIR: &str = "miraft-data";

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Target {
    /// Meta nodes to contact, as comma-separated host:port [default: those of --config or --dir, else the one on
    /// this machine, else those of its miraft.toml].
    #[arg(long, value_delimiter = ',', value_parser = parse_address)]
    pub meta: Vec<String>,
    /// Configuration file of a server, for the cluster's addresses, secret and password [default: ./miraft.toml or
    /// /etc/miraft/miraft.toml].
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Directory of a running `miraft dev`, or `data_dir` of a `miraft server`.
    #[arg(long, default_value = DEFAULT_DIR)]
    pub dir: PathBuf,
    /// Timeout for requests to meta, in seconds.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    pub timeout_s: u64,
    /// Print the output as JSON.
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    credentials: Credentials,
}

impl Target {
    pub fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout_s)
    }

    /// Returns the environment for calls to meta, with the certificate and secret from the flags, or else with
    /// those of the cluster in `--dir` or of the server's file.
    pub fn env(&self) -> anyhow::Result<Env> {
        self.server_file().credentials(&self.credentials).env(self.found_certificate())
    }

    /// Returns the path of the server's file that describes the cluster. This machine's own counts only if no flag
    /// names a cluster.
    fn server_path(&self) -> Option<PathBuf> {
        let is_open = self.meta.is_empty() && self.manifest().is_none();
        let found = || match self.dir == Path::new(DEFAULT_DIR) {
            true => ServerFile::usual(),
            false => Some(self.dir.join(server_file::NAME)).filter(|file| file.exists()),
        };
        self.config.clone().or_else(|| is_open.then(found)?)
    }

    /// Returns the keys of the server's file; none if there is no such file, or if this user may not read it.
    pub fn server_file(&self) -> ServerFile {
        self.server_path().and_then(|path| ServerFile::read(&path).ok()).unwrap_or_default()
    }

    /// Returns a TLS client for proxies with the certificate of [`Self::env`], if there is a usable one.
    pub fn connector(&self) -> Option<Connector> {
        let Files { cert, key, ca } = self.credentials.files(self.found_certificate())?;
        Connector::new(&ca?, Some((&cert, &key))).ok()
    }

    fn found_certificate(&self) -> Option<Files> {
        match self.manifest() {
            Some(manifest) => Some(Authority::files(&manifest.certificates?, tls::Role::Admin.name())),
            None => self.server_file().admin_certificate(),
        }
    }

    /// Returns at least one meta address: from `--meta`, `--config` or `--dir`, or else from the `miraft server`
    /// of this machine.
    pub fn meta_addresses(&self) -> anyhow::Result<Vec<String>> {
        if !self.meta.is_empty() {
            return Ok(self.meta.clone());
        }
        let dir = self.dir.display();
        if let Some(file) = &self.config {
            let addresses = ServerFile::read(file)?.meta_addresses();
            return Ok(if addresses.is_empty() { vec![SERVER.to_owned()] } else { addresses });
        }
        let manifest = match Manifest::read(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return self.addresses_of_server(),
            read => read
                .with_context(|| format!("cannot read cluster.json in {dir}; name meta nodes with --meta"))?,
        };
        let addresses = addresses(&manifest, Role::Meta, Listener::Rpc);
        ensure!(!addresses.is_empty(), "cluster.json in {dir} names no meta node");
        Ok(addresses)
    }

    /// Returns the meta addresses that the server in `--dir` knows, or without that flag a server of this machine.
    fn addresses_of_server(&self) -> anyhow::Result<Vec<String>> {
        let dirs = match self.dir == Path::new(DEFAULT_DIR) {
            true if listens(SERVER) => return Ok(vec![SERVER.to_owned()]),
            true => server_file::USUAL_DIRS.map(Path::new).to_vec(),
            false => vec![self.dir.as_path()],
        };
        let configured = self.server_path().map(|path| ServerFile::read(&path)).transpose()?;
        let configured = configured.iter().map(ServerFile::meta_addresses);
        let mut found = configured.chain(dirs.into_iter().map(server_file::remembered));
        found.find(|addresses| !addresses.is_empty()).with_context(|| {
            format!(
                "no cluster runs in {}, and no miraft.toml names one: name its meta nodes, such as --meta \
                 10.0.0.1:7300, or a server's file with --config, or start a cluster with `miraft dev`",
                self.dir.display()
            )
        })
    }

    /// Returns the number of nodes with `role` in the cluster in `--dir`, or `None` if `--meta` is given or
    /// there is no manifest.
    pub fn count(&self, role: Role) -> Option<usize> {
        let manifest = self.manifest()?;
        Some(manifest.nodes.iter().filter(|node| node.role == role).count())
    }

    /// Returns the cluster listeners' addresses from the manifest in `--dir`, for use while meta is down.
    pub fn proxies(&self) -> Vec<String> {
        let manifest = self.manifest();
        manifest.map(|manifest| addresses(&manifest, Role::Proxy, Listener::Cluster)).unwrap_or_default()
    }

    fn manifest(&self) -> Option<Manifest> {
        (self.meta.is_empty() && self.config.is_none()).then(|| Manifest::read(&self.dir).ok()).flatten()
    }
}

fn listens(address: &str) -> bool {
    address.parse().is_ok_and(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok())
}

fn addresses(manifest: &Manifest, role: Role, listener: Listener) -> Vec<String> {
    let of_role = manifest.nodes.iter().filter(|node| node.role == role);
    of_role.filter_map(|node| node.addresses.get(&listener).cloned()).collect()
}

/// Validates a host:port argument.
pub(crate) fn parse_address(text: &str) -> Result<String, String> {
    meta_client::dial_problem(text).map_or_else(|| Ok(text.to_owned()), Err)
}

#[cfg(test)]
mod tests {
    use super::parse_address;

    #[test]
    fn addresses_have_a_host_and_a_port() {
        assert_eq!(parse_address("meta-1:7300").as_deref(), Ok("meta-1:7300"));
        assert_eq!(parse_address("[::1]:7300").as_deref(), Ok("[::1]:7300"));
        for wrong in ["", "meta-1", ":7300", "meta-1:", "meta-1:0", "meta-1:70000"] {
            assert!(parse_address(wrong).is_err(), "{wrong}");
        }
    }
}
