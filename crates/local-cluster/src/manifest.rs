//! `cluster.json`, which describes a running local cluster to tools. It exists only while the cluster is
//! ready.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use daemon::files;
use proto::v1::MetaMember;
use serde::{Deserialize, Serialize};

use topology::{ClusterState, ProxyId};

use crate::{
    LocalCluster,
    layout::{Listener, Member, Role},
};

const FILE: &str = "cluster.json";

/// The content of `cluster.json`: the cluster's id and its members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub cluster_id: String,
    pub nodes: Vec<ManifestNode>,
    /// The directory with `ca.crt`, `admin.crt` and `admin.key`; absent without TLS.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub certificates: Option<PathBuf>,
}

/// The description of one running member in `cluster.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestNode {
    pub role: Role,
    /// The member's name, such as `storage-2`.
    pub name: String,
    /// The member's id in the cluster: a meta node's id, a storage node's store id, or a proxy's 40-digit
    /// node id. It is empty for the meta node that a server keeps in reserve.
    pub id: String,
    pub pid: u32,
    /// The host:port of each of the member's listeners: `cluster`, `plain`, `rpc`, `http`.
    pub addresses: BTreeMap<Listener, String>,
    /// The member's data directory; absent for proxies, which keep no data.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub data_dir: Option<String>,
    pub log: String,
}

impl Manifest {
    pub fn read(dir: &Path) -> io::Result<Self> {
        serde_json::from_slice(&std::fs::read(dir.join(FILE))?).map_err(io::Error::other)
    }

    /// Writes `cluster.json` into `dir` atomically.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        files::replace(&dir.join(FILE), files::DEFAULT_MODE, &serde_json::to_vec_pretty(self)?)
    }

    pub(crate) fn remove(dir: &Path) -> io::Result<()> {
        match std::fs::remove_file(dir.join(FILE)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

impl LocalCluster {
    /// Builds the manifest of the running cluster, fetching the cluster id and store ids from meta.
    pub async fn manifest(&self) -> anyhow::Result<Manifest> {
        let state = self.state().await?;
        let metas = self.meta_members().await?;
        let nodes = self.members().iter().map(|member| self.describe(member, &state, &metas)).collect();
        Ok(Manifest {
            cluster_id: state.cluster_id,
            nodes,
            certificates: self.certificates().map(Path::to_owned),
        })
    }

    /// Writes `cluster.json` into the cluster's directory.
    pub async fn write_manifest(&self) -> anyhow::Result<()> {
        Ok(self.manifest().await?.write(self.dir())?)
    }

    fn describe(&self, member: &Member, state: &ClusterState, metas: &[MetaMember]) -> ManifestNode {
        let address = |&listener| Some((listener, member.address(listener)?));
        ManifestNode {
            role: member.id.role,
            name: member.id.to_string(),
            id: self.public_id(member, state, metas),
            pid: self.pid(member.id).unwrap_or_default(),
            addresses: member.ports.keys().filter_map(address).collect(),
            data_dir: self.data_dir(member.id).map(|dir| dir.display().to_string()),
            log: self.log(member.id).display().to_string(),
        }
    }

    fn public_id(&self, member: &Member, state: &ClusterState, metas: &[MetaMember]) -> String {
        let address = member.address(Listener::Rpc).unwrap_or_default();
        match member.id.role {
            Role::Meta if self.has_servers() => {
                let found = metas.iter().find(|meta| meta.addr == address);
                found.map(|meta| meta.id.to_string()).unwrap_or_default()
            }
            Role::Meta => member.id.number.to_string(),
            Role::Storage => {
                let mut stores = state.stores.iter();
                let found = stores.find(|(_, store)| store.rpc_addr == address && !store.gone);
                found.map(|(id, _)| id.to_string()).unwrap_or_default()
            }
            Role::Proxy => {
                let port = member.ports.get(&Listener::Cluster).copied().unwrap_or_default();
                ProxyId::of_address(self.announced(), port).to_string()
            }
        }
    }
}
