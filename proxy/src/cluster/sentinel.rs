//! The proxies as Sentinel clients see them: one master, its replicas, and the Sentinels (ADR 48).
//!
//! Every proxy serves every key, so any answer is safe, and proxies need not agree.

use topology::{ClusterState, Proxy, ProxyId, StoreId};

/// One listener of a proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    pub id: ProxyId,
    pub host: String,
    pub port: u16,
}

/// The inputs of a proxy and its client to the choice of the listeners that are named as replicas.
#[derive(Debug, Clone, Copy, Default)]
pub struct ReplicaPorts {
    /// The option `sentinel_cluster_replicas`.
    pub configured: Option<bool>,
    /// True if the client may refuse a replica that calls itself a master.
    pub may_check_role: bool,
}

impl ReplicaPorts {
    /// Returns true for the cluster listeners, and false for the plain ones. An upgraded cluster answers as its earlier
    /// release did, because no request shows which ports a client can reach.
    fn are_cluster_listeners(self, state: &ClusterState) -> bool {
        self.configured.unwrap_or(match state.earlier_format() {
            // The releases before format 4 had no Sentinels.
            None | Some(0..=3) => self.may_check_role,
            Some(4..=7) => true,
            Some(_) => false,
        })
    }
}

/// The listeners that one proxy names to a Sentinel client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SentinelView {
    pub myself: ProxyId,
    /// The plain listener of the proxy next to the leader.
    pub master: Endpoint,
    pub replicas: Vec<Endpoint>,
    /// The other proxies.
    pub sentinels: Vec<Endpoint>,
}

impl SentinelView {
    /// Builds the view of the proxy `myself`, which takes the store `leader` for the leader of the first group.
    /// Returns `None` if no proxy has a port that serves all keys.
    pub fn of(
        state: &ClusterState,
        myself: (&ProxyId, &Proxy),
        leader: Option<StoreId>,
        uses_tls: bool,
        replica_ports: ReplicaPorts,
    ) -> Option<Self> {
        let names_cluster_replicas = replica_ports.are_cluster_listeners(state);
        let realm = state.proxies.get(myself.0).map_or(0, |own| own.realm);
        let is_whole = state.announces_one_master();
        let plain_port = |proxy: &Proxy| {
            let plain = proxy.details.plain_port;
            let tls = proxy.details.tls_port;
            let ports = if uses_tls { [tls, plain] } else { [plain, tls] };
            ports
                .into_iter()
                .find(|port| *port != 0)
                .or((is_whole && proxy.announce_port != 0).then_some(proxy.announce_port))
        };
        let endpoint = |(id, proxy): (&ProxyId, &Proxy), port: Option<u16>| {
            Some(Endpoint { id: id.clone(), host: proxy.announce_host.clone(), port: port? })
        };
        let is_known = |proxy: &Proxy| proxy.realm == realm || state.slots_by_hand;
        // Until the cluster has the format for details, a proxy knows only its own ports.
        let master = state.preferred_proxy(leader, |proxy| is_known(proxy) && plain_port(proxy).is_some());
        let (id, proxy) = master.unwrap_or(myself);
        let master = endpoint((id, proxy), plain_port(proxy))?;
        let except = |own: &ProxyId| {
            let others = state
                .proxies
                .iter()
                .filter(|(id, proxy)| *id != own && proxy.is_available() && is_known(proxy));
            others.collect::<Vec<_>>()
        };
        // One replica in cluster mode turns some clients into cluster clients. Others check that a replica calls itself
        // one, which only the cluster listener does.
        let replica_port = |proxy: &Proxy| match names_cluster_replicas
            && is_whole
            && proxy.master_id.is_some()
            && !proxy.details.lacks_cluster_listener
            && !uses_tls
        {
            true => Some(proxy.announce_port),
            false => plain_port(proxy),
        };
        let sentinel_port = |proxy: &Proxy| {
            Some(proxy.details.sentinel_port).filter(|port| *port != 0).or_else(|| plain_port(proxy))
        };
        let replicas =
            except(id).into_iter().filter_map(|other| endpoint(other, replica_port(other.1))).collect();
        let sentinels =
            except(myself.0).into_iter().filter_map(|other| endpoint(other, sentinel_port(other.1)));
        Some(Self { myself: myself.0.clone(), master, replicas, sentinels: sentinels.collect() })
    }
}

#[cfg(test)]
mod tests {
    use topology::{Command, FORMAT};

    use super::*;

    #[test]
    fn an_upgraded_cluster_names_the_replicas_that_its_earlier_release_named() {
        let by_client = [false, true];
        for (created, last, expected) in [
            (3, 3, by_client),
            (7, 7, [true; 2]),
            (7, 12, [false; 2]),
            (12, 12, [false; 2]),
            (FORMAT, FORMAT, by_client),
        ] {
            let mut state = ClusterState::default();
            state.apply(&Command::Init { cluster_id: "c".into(), replication: 3, format: created }).unwrap();
            for format in [last, FORMAT, FORMAT] {
                state.apply(&Command::RaiseFormat { format }).unwrap();
                assert!(format == FORMAT || state.upgraded_from.is_none(), "an earlier build would lose it");
                let answers = |configured| {
                    by_client.map(|may_check_role| {
                        ReplicaPorts { configured, may_check_role }.are_cluster_listeners(&state)
                    })
                };
                assert_eq!(answers(None), expected, "formats {created}, {last} and {format}");
                assert_eq!(answers(Some(false)), [false; 2]);
                assert_eq!(answers(Some(true)), [true; 2]);
            }
        }
    }
}
