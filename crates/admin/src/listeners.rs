//! The addresses of the proxies' listeners, with the number of clients at each.

use serde::Serialize;
use topology::{ClusterState, Proxy};

use crate::{activity::Recent, names};

/// One listener of one proxy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Listener {
    /// The announced host:port.
    pub address: String,
    /// The number of connections; `None` if the proxy does not report it.
    pub clients: Option<u64>,
}

/// The listeners of all live proxies, each kind in the order of their addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Listeners {
    pub cluster: Vec<Listener>,
    pub plain: Vec<Listener>,
}

impl Listeners {
    pub fn of(state: &ClusterState, recent: Option<&Recent>) -> Self {
        let mut proxies = Vec::from_iter(state.live_proxies());
        proxies.sort_by_key(|(_, proxy)| (&proxy.announce_host, proxy.announce_port));
        let mut all = Self::default();
        for (id, proxy) in proxies {
            let figures = recent.and_then(|recent| recent.proxies.get(id));
            let listener = |announce_port, clients| {
                let address = names::address(&Proxy { announce_port, ..proxy.clone() });
                Listener { address, clients }
            };
            if !proxy.details.lacks_cluster_listener {
                all.cluster.push(listener(proxy.announce_port, figures.and_then(|it| it.cluster_clients)));
            }
            let plain_port =
                [proxy.details.plain_port, proxy.details.tls_port].into_iter().find(|port| *port > 0);
            all.plain.extend(plain_port.map(|port| listener(port, figures.and_then(|it| it.plain_clients))));
        }
        all
    }
}

/// Returns some listeners as words for a message.
pub fn listed(listeners: &[Listener]) -> String {
    if listeners.is_empty() {
        return "none".to_owned();
    }
    names::list(listeners.iter().map(|Listener { address, clients }| match clients {
        Some(count) => format!("{address} ({})", names::count(*count as usize, "client")),
        None => address.clone(),
    }))
}
