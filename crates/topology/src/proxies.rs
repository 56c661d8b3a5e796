//! The details that a proxy reports about itself, and the choice of the proxy that clients should prefer.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{ClusterState, Proxy, ProxyId, Refused, Setting, StoreId};

/// The further ports and the configuration of a proxy process. A port is 0 if the proxy has no such listener.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProxyDetails {
    /// The announced port of the plain listener.
    pub plain_port: u16,
    /// The announced port on which the plain listener accepts TLS.
    pub tls_port: u16,
    /// The announced port of the Sentinel listener.
    pub sentinel_port: u16,
    /// The address of the storage node on the proxy's machine; empty if none is configured.
    pub local_storage: String,
    /// True if the proxy has no cluster listener, and so announces the port of its plain listener, or 0.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_cluster_listener: bool,
    /// The cluster-wide settings in the proxy's configuration.
    pub settings: Vec<Setting>,
}

/// The checksums of a user in a configuration, by which the next start recognises an edit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserChecksums {
    pub passwords: u32,
    pub other_rules: u32,
}

/// The part of a proxy's configuration that concerns the whole cluster (ADR 67).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Configuration {
    pub settings: Vec<Setting>,
    pub users: BTreeMap<String, UserChecksums>,
    /// The parameters of CONFIG that differ from their defaults, and [`Self::AT_DEFAULT`]; `None` if they were not recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parameters: Option<BTreeMap<String, String>>,
}

impl Configuration {
    /// The entry of `parameters` that names, separated by blanks, those that are configured with their default values.
    /// Miraft 0.12.0 does not write the entry, but keeps it.
    pub const AT_DEFAULT: &str = "(at default)";
}

/// Returns the host of a `host:port` address, without the brackets of an IPv6 address.
pub fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

/// The distance from a proxy to a storage node, nearest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Distance {
    Beside,
    SameHost,
    Remote,
}

impl Proxy {
    /// Returns true if clients may be sent to this proxy: it is live, and has not begun to stop.
    pub fn is_available(&self) -> bool {
        self.live && !self.stopping
    }

    /// Returns the distance to the storage node with this address.
    pub(crate) fn distance_to(&self, address: &str) -> Distance {
        if self.details.local_storage == address {
            Distance::Beside
        } else if self.announce_host == host_of(address) {
            Distance::SameHost
        } else {
            Distance::Remote
        }
    }
}

impl ClusterState {
    /// Returns the available proxy that is nearest to the store `leader`, among those that `is_eligible` accepts.
    /// On a tie a proxy with slots comes first, and then the lowest address.
    pub fn preferred_proxy(
        &self,
        leader: Option<StoreId>,
        is_eligible: impl Fn(&Proxy) -> bool,
    ) -> Option<(&ProxyId, &Proxy)> {
        let address = leader.and_then(|store| self.stores.get(&store)).map(|node| node.rpc_addr.as_str());
        let distance = |proxy: &Proxy| address.map_or(Distance::Remote, |it| proxy.distance_to(it));
        let eligible = self.proxies.iter().filter(|(_, proxy)| proxy.is_available() && is_eligible(proxy));
        eligible.min_by_key(|(_, proxy)| {
            (distance(proxy), proxy.slots.is_empty(), &proxy.announce_host, proxy.announce_port)
        })
    }

    pub(crate) fn record_configuration(
        &mut self,
        id: &ProxyId,
        configuration: &Configuration,
        is_shared: bool,
    ) -> Result<(), Refused> {
        self.proxy_mut(id)?.configuration = Some(configuration.clone());
        if is_shared {
            self.shared_configuration = Some(configuration.clone());
        }
        Ok(())
    }

    /// Records a proxy's details, and applies those of its settings that its configuration has gained. A restart
    /// thus undoes no CONFIG SET. A proxy that joins a running cluster changes nothing, because its configuration
    /// may be meant for another.
    pub(crate) fn describe_proxy(
        &mut self,
        id: &ProxyId,
        details: &ProxyDetails,
        is_new: bool,
    ) -> Result<(), Refused> {
        let before = std::mem::replace(&mut self.proxy_mut(id)?.details, details.clone());
        let is_running = self.groups.values().any(|group| group.formed);
        if is_new && is_running && self.proxies.len() > 1 {
            return Ok(());
        }
        for &setting in details.settings.iter().filter(|setting| !before.settings.contains(setting)) {
            // Only a lower number of databases is refused, and the cluster's number serves as well.
            let _ = self.configure(setting);
        }
        Ok(())
    }
}
