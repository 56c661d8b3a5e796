//! Decides which requests count as logins. A browser sends its password with each of them.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use daemon::http::Peer;
use tokio::time::Instant;
use topology::ClusterState;

/// The time after which a request counts as a new login, and the most logins that are remembered.
const SESSION: Duration = Duration::from_secs(3600);
const LOGINS_MAX: usize = 1024;

/// Returns true if CONFIG SET, or else the configuration of any proxy, has turned the records of logins on.
pub fn are_recorded(state: &ClusterState) -> bool {
    const NAME: &str = "audit-logins";
    let of_proxies = state.live_proxies().filter_map(|(_, proxy)| proxy.configuration.as_ref());
    let mut configured =
        of_proxies.chain(&state.shared_configuration).filter_map(|it| it.parameters.as_ref()?.get(NAME));
    state.parameters.get(NAME).or_else(|| configured.next()).is_some_and(|value| value == "yes")
}

/// The time of the last login of each user from each host.
#[derive(Default)]
pub struct Logins(BTreeMap<(Vec<u8>, IpAddr), Instant>);

impl Logins {
    /// Returns true unless the user has lately logged in from this host.
    pub fn is_new(&mut self, user: &[u8], peer: Peer) -> bool {
        self.0.retain(|_, at| at.elapsed() < SESSION);
        let login = (user.to_vec(), peer.remote.ip());
        let is_new = !self.0.contains_key(&login);
        if is_new && self.0.len() < LOGINS_MAX {
            self.0.insert(login, Instant::now());
        }
        is_new
    }
}
