//! Determines the address under which this proxy is announced to cluster clients.

use std::net::{IpAddr, SocketAddr};

use topology::{ClusterState, ProxyDetails, Setting};

use crate::{
    options::{Options, PortTls},
    routing::{LinkOptions, Topologies},
    settings::cluster_wide,
};

/// Returns the announced address: the configured host and port, or by default those of the bound listener.
pub fn announced_address(options: &Options, bound: SocketAddr) -> LinkOptions {
    let host = match options.announce_host.as_str() {
        "" if bound.ip().is_unspecified() => "127.0.0.1".to_owned(),
        "" => bound.ip().to_string(),
        configured => configured.to_owned(),
    };
    let port = if options.announce_port == 0 { bound.port() } else { options.announce_port };
    LinkOptions {
        announce_host: host,
        announce_port: port,
        announce_hostname: options.announce_hostname.clone(),
        accepts_tls: options.cluster_listener_tls != PortTls::No,
        details: ProxyDetails::default(),
    }
}

/// Returns the details to report to meta, given the bound addresses of the plain listener, its separate port for
/// TLS, and the Sentinel listener.
pub fn details(options: &Options, [plain, tls, sentinel]: [Option<SocketAddr>; 3]) -> ProxyDetails {
    let port = |bound: Option<SocketAddr>, announced| {
        bound.map_or(0, |at| if announced == 0 { at.port() } else { announced })
    };
    let plain_port = port(plain, options.announce_plain_port);
    ProxyDetails {
        plain_port,
        tls_port: if options.plain_listener_tls == PortTls::No { port(tls, 0) } else { plain_port },
        sentinel_port: port(sentinel, options.announce_sentinel_port),
        local_storage: options.local_storage.clone(),
        lacks_cluster_listener: options.listen.is_empty(),
        settings: options.cluster_settings(),
    }
}

/// Logs a warning for each cluster-wide setting in the configuration that the cluster does not have.
pub async fn warn_of_other_settings(identity: LinkOptions, mut topologies: Topologies) {
    let is_described = |state: &ClusterState| {
        state.proxies.get(&identity.proxy_id()).is_some_and(|own| own.details == identity.details)
    };
    while !is_described(&topologies.newest().routes.state) {
        if !topologies.changed().await {
            return;
        }
    }
    let routes = topologies.newest().routes;
    let is_covered =
        |setting| matches!(setting, Setting::Databases(count) if count < routes.state.settings.databases);
    for &setting in &identity.details.settings {
        if !routes.state.has_setting(setting) && !is_covered(setting) {
            let (name, configured) = setting.show();
            let actual = cluster_wide::value(&routes.state, name).unwrap_or_default();
            tracing::warn!(
                "the cluster keeps `{name}` at \"{actual}\", although this proxy is configured with \"{configured}\": \
                 change it with CONFIG SET"
            );
        }
    }
}

/// Logs one warning if the announced host is local (loopback or unspecified) although the cluster spans
/// several machines. An explicitly configured loopback address is accepted, because containers publish their
/// ports there.
pub async fn warn_if_local(options: Options, identity: LinkOptions, mut topologies: Topologies) {
    let LinkOptions { announce_host: host, announce_port: port, .. } = identity;
    let is_intended = !options.announce_host.is_empty() && !is_unspecified(&host);
    if is_intended || !is_local(&host) {
        return;
    }
    while !has_other_machines(&topologies.newest().routes.state) {
        if !topologies.changed().await {
            return;
        }
    }
    tracing::warn!(
        "this proxy is announced as {host}:{port}, which cluster clients on other machines cannot reach: set \
         `announce_host` to a name or address of this machine"
    );
}

/// Returns true if any storage node or live proxy has a non-local address.
fn has_other_machines(state: &ClusterState) -> bool {
    let stores = state.stores.values().filter(|store| !store.gone);
    let stores = stores.filter_map(|store| Some(store.rpc_addr.rsplit_once(':')?.0));
    let proxies = state.proxies.values().filter(|proxy| proxy.live);
    proxies.map(|proxy| proxy.announce_host.as_str()).chain(stores).any(|host| !is_local(host))
}

/// Returns true if `host` is `localhost`, a loopback address or the unspecified address.
fn is_local(host: &str) -> bool {
    let is_loopback = || ip(host).is_some_and(|ip| ip.to_canonical().is_loopback());
    host.eq_ignore_ascii_case("localhost") || is_unspecified(host) || is_loopback()
}

fn is_unspecified(host: &str) -> bool {
    ip(host).is_some_and(|ip| ip.is_unspecified())
}

fn ip(host: &str) -> Option<IpAddr> {
    host.trim_start_matches('[').trim_end_matches(']').parse().ok()
}

#[cfg(test)]
mod tests {
    use topology::{Proxy, ProxyId, StorageNode, StoreId};

    use super::*;

    #[test]
    fn the_announced_address_defaults_to_the_bound_one() {
        let announced = |announce_host: &str, bound: &str| {
            let options = Options { announce_host: announce_host.to_owned(), ..Options::default() };
            let LinkOptions { announce_host, announce_port, .. } =
                announced_address(&options, bound.parse().unwrap());
            format!("{announce_host}:{announce_port}")
        };
        assert_eq!(announced("", "10.0.0.1:7"), "10.0.0.1:7");
        assert_eq!(announced("", "0.0.0.0:7"), "127.0.0.1:7");
        assert_eq!(announced("cache", "0.0.0.0:7"), "cache:7");
    }

    #[test]
    fn other_machines_have_addresses_that_lead_there() {
        let state = |store: &str, proxy: &str| {
            let store = StorageNode { rpc_addr: store.to_owned(), ..StorageNode::default() };
            let proxy = Proxy { announce_host: proxy.to_owned(), live: true, ..Proxy::default() };
            ClusterState {
                stores: [(StoreId(1), store)].into(),
                proxies: [(ProxyId::of_address("h", 1), proxy)].into(),
                ..ClusterState::default()
            }
        };
        for (store, proxy, expected) in [
            ("127.0.0.1:7400", "localhost", false),
            ("[::1]:7400", "0.0.0.0", false),
            ("10.0.0.2:7400", "127.0.0.1", true),
            ("127.0.0.1:7400", "proxy-2", true),
            ("[fd00::2]:7400", "127.0.0.1", true),
        ] {
            assert_eq!(has_other_machines(&state(store, proxy)), expected, "{store} {proxy}");
        }
    }
}
