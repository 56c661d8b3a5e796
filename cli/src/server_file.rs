//! Reads from a server's configuration file and data directory what a command needs to reach its cluster.
//!
//! Other keys are not checked, so that a mistake in them does not stop the doctor.

use std::{
    collections::BTreeSet,
    fs,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, anyhow};
use daemon::tls::{Authority, Files, Role};
use serde::Deserialize;

use crate::credentials::{ConfiguredSecrets, Credentials};

pub(crate) const NAME: &str = "miraft.toml";
/// The usual configuration files and data directories of a `miraft server`, in the order in which they are tried.
const USUAL_FILES: [&str; 2] = [NAME, "/etc/miraft/miraft.toml"];
pub(crate) const USUAL_DIRS: [&str; 2] = ["miraft-server", "/var/lib/miraft"];
const META_PORT: u16 = 7300;

/// The keys of the file of a server, storage node or proxy, or of one of its tables.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ServerFile {
    join: Vec<String>,
    data_dir: Option<PathBuf>,
    /// A list of addresses for a storage node or proxy, and a table for a server.
    meta: Option<toml::Value>,
    #[serde(flatten)]
    secrets: ConfiguredSecrets,
    requirepass: Option<String>,
    requirepass_file: Option<PathBuf>,
    tls_cluster: Option<toml::Value>,
    plain_listener_tls: Option<toml::Value>,
    tls_ca_cert_file: Option<PathBuf>,
    tls_cluster_ca_cert_file: Option<PathBuf>,
    storage: Option<Box<Self>>,
    proxy: Option<Box<Self>>,
}

impl ServerFile {
    /// Returns the path of this machine's configuration file, if it has one in a usual place.
    pub fn usual() -> Option<PathBuf> {
        USUAL_FILES.into_iter().map(PathBuf::from).find(|file| file.exists())
    }

    pub fn read(file: &Path) -> anyhow::Result<Self> {
        let unreadable = || format!("cannot read {}; name meta nodes with --meta", file.display());
        let text = daemon::secret_file::read(file).with_context(unreadable)?;
        // The parser's full message would quote the line, which may hold a secret.
        toml::from_str(&String::from_utf8_lossy(&text))
            .map_err(|_| anyhow!("--check-config shows its mistakes"))
            .with_context(unreadable)
    }

    fn tables(&self) -> impl Iterator<Item = &Self> {
        [Some(self), self.storage.as_deref(), self.proxy.as_deref()].into_iter().flatten()
    }

    /// Returns the meta addresses in the file, and those that its server remembers.
    pub fn meta_addresses(&self) -> Vec<String> {
        let listed = self.tables().filter_map(|table| table.meta.as_ref()?.as_array()).flatten();
        let hosts = self.join.iter().map(String::as_str).chain(listed.filter_map(toml::Value::as_str));
        let remembered = self.data_dir.iter().flat_map(|dir| remembered(dir));
        hosts.map(meta_address).chain(remembered).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Returns `given` with the file's secrets, unless it has one.
    pub fn credentials(&self, given: &Credentials) -> Credentials {
        given.or_secret(&self.secrets)
    }

    /// Returns the certificate `admin` that lies beside the authority of a server with TLS, if this user may read its key.
    pub fn admin_certificate(&self) -> Option<Files> {
        self.tls_cluster.as_ref()?.as_str().filter(|mode| *mode != "no")?;
        let authority = self.tls_cluster_ca_cert_file.as_ref().or(self.tls_ca_cert_file.as_ref())?;
        let files = Authority::files(authority.parent()?, Role::Admin.name());
        fs::File::open(&files.key).is_ok().then(|| Files { ca: Some(authority.clone()), ..files })
    }

    /// Returns the file of the authority if the plain listener demands TLS.
    pub fn authority_for_clients(&self) -> Option<PathBuf> {
        let demands_tls = self.tables().any(|table| table.plain_listener_tls == Some("yes".into()));
        self.tables().find_map(|table| table.tls_ca_cert_file.clone()).filter(|_| demands_tls)
    }

    /// Returns the password of this machine's proxy, or `None` if it has none that this user can read.
    pub fn password(&self) -> Option<String> {
        self.read_password().ok().flatten()
    }

    /// Returns the password of this machine's proxy, if it has one. As there, its variables override the file.
    pub fn read_password(&self) -> anyhow::Result<Option<String>> {
        let password = std::env::var("MIRAFT_PROXY_REQUIREPASS")
            .ok()
            .or_else(|| self.tables().find_map(|table| table.requirepass.clone()))
            .filter(|password| !password.is_empty());
        let file = std::env::var_os("MIRAFT_PROXY_REQUIREPASS_FILE")
            .filter(|path| !path.is_empty())
            .map(PathBuf::from)
            .or_else(|| self.tables().find_map(|table| table.requirepass_file.clone()));
        match file {
            Some(file) if password.is_none() => daemon::secret_file::read_password(&file).map(Some),
            _ => Ok(password),
        }
    }
}

/// Returns the meta addresses that a `miraft server` remembers in its data directory; none if it cannot be read.
pub(crate) fn remembered(data_dir: &Path) -> Vec<String> {
    #[derive(Deserialize)]
    struct Remembered {
        meta: Vec<String>,
    }
    let json = fs::read(data_dir.join("meta-nodes.json")).unwrap_or_default();
    serde_json::from_slice(&json).map_or_else(|_| Vec::new(), |file: Remembered| file.meta)
}

/// Returns the host:port of the meta node of a host, which may be written with its port.
pub(crate) fn meta_address(host: &str) -> String {
    match host.parse::<IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, META_PORT).to_string(),
        Err(_) if host.contains(':') => host.to_owned(),
        Err(_) => format!("{host}:{META_PORT}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configuration_file_names_meta_nodes() {
        let dir = tempfile::tempdir().unwrap();
        let read = |text: &str| {
            fs::write(dir.path().join(NAME), text).unwrap();
            let file = ServerFile::read(&dir.path().join(NAME));
            file.map(|file| file.meta_addresses()).map_err(|error| format!("{error:#}"))
        };
        let server = "join = ['a', 'b:1', 'fd00::1']\n[meta]\nid = 1\n[proxy]\nmeta = ['c:2']";
        assert_eq!(read(server).unwrap(), ["[fd00::1]:7300", "a:7300", "b:1", "c:2"]);
        assert_eq!(read("meta = ['d:3']").unwrap(), ["d:3"]);
        assert!(!read("cluster_secret = 'hidden").unwrap_err().contains("hidden"));
    }
}
