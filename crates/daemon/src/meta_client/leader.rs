//! Tracks meta's leader and chooses the meta node to call next.

use proto::{is_of_another_cluster, v1::WatchEvent};
use tonic::{
    Code, Status,
    transport::{Channel, Endpoint},
};

use super::LEADER_METADATA;
use crate::{env::Env, grpc};

/// The maximum number of addresses learned from meta, in addition to the configured ones.
const LEARNED_MAX: usize = 32;
const ADDR_BYTES_MAX: usize = 255;

#[derive(Default)]
pub(super) struct LeaderTracker {
    configured: Vec<String>,
    /// Addresses of meta nodes that meta reported and that are not configured.
    learned: Vec<String>,
    /// The presumed leader: the node that last replied, or the one that a follower redirected to.
    leader: Option<String>,
    /// The round-robin position in the configured and learned addresses, used while no leader is known.
    next: usize,
    /// The error of the last call, or `None` if it got a reply.
    failure: Option<String>,
    /// Cached gRPC channels to the meta nodes that were called, by address.
    channels: Vec<(String, Channel)>,
}

impl LeaderTracker {
    /// Creates a tracker that first tries the configured address at index `next`.
    pub fn new(configured: Vec<String>, next: usize) -> Self {
        Self { configured, next, ..Self::default() }
    }

    pub fn channel(&mut self, env: &Env) -> Result<(String, Channel), Status> {
        let addr = self.addr().ok_or_else(|| Status::invalid_argument("no meta address is configured"))?;
        self.channel_to(env, &addr).map(|channel| (addr, channel))
    }

    pub fn channel_to(&mut self, env: &Env, addr: &str) -> Result<Channel, Status> {
        if let Some((_, channel)) = self.channels.iter().find(|(known, _)| known == addr) {
            return Ok(channel.clone());
        }
        let channel = grpc::meta_channel(env, addr)
            .map_err(|error| Status::invalid_argument(format!("meta address {addr}: {error}")))?;
        self.close_unused_channels();
        self.channels.push((addr.to_owned(), channel.clone()));
        Ok(channel)
    }

    pub fn addr(&self) -> Option<String> {
        self.leader.clone().or_else(|| {
            let addrs = self.addrs();
            addrs.get(self.next.checked_rem(addrs.len())?).cloned()
        })
    }

    /// Returns all known meta addresses, the configured ones first.
    pub fn addrs(&self) -> Vec<String> {
        self.configured.iter().chain(&self.learned).cloned().collect()
    }

    /// Returns the known meta addresses and the last call's error, as text for a log line.
    pub fn tried(&self) -> (String, String) {
        let failure = self.failure.clone().unwrap_or_else(|| "no answer".to_owned());
        (self.addrs().join(", "), failure)
    }

    /// Closes the channels to addresses that are no longer configured, learned or the leader's.
    fn close_unused_channels(&mut self) {
        let leader = &self.leader;
        let learned = &self.learned;
        let configured = &self.configured;
        self.channels.retain(|(addr, _)| {
            leader.as_ref() == Some(addr) || learned.contains(addr) || configured.contains(addr)
        });
    }

    /// Updates the presumed leader from the outcome of a call to `addr`. After a failure without a redirect,
    /// moves on to the next address.
    pub fn learn(&mut self, addr: &str, error: Option<&Status>) {
        let Some(status) = error.filter(|status| !is_permanent(status)) else {
            self.leader = Some(addr.to_owned());
            self.failure = None;
            return;
        };
        self.failure = Some(format!("{addr}: {}", cause_of(status)));
        let leader = leader_named_by(status).filter(|&leader| leader != addr && is_addr(leader));
        self.leader = leader.map(str::to_owned);
        if self.leader.is_none() {
            self.next = self.next.wrapping_add(1);
        }
    }

    /// Replaces the learned addresses with those in a watch event, if it lists any.
    pub fn learn_addrs(&mut self, event: &WatchEvent) {
        if event.meta_addrs.is_empty() {
            return;
        }
        let news = event.meta_addrs.iter().filter(|addr| is_addr(addr) && !self.configured.contains(addr));
        self.learned = news.take(LEARNED_MAX).cloned().collect();
    }
}

/// Returns true if the error is permanent, so that a retry would fail too. An address that belongs to another
/// cluster, or to a server that is not meta (`Unimplemented`), is not permanent: other addresses are tried.
pub(super) fn is_permanent(status: &Status) -> bool {
    use Code::*;
    match status.code() {
        PermissionDenied => !is_of_another_cluster(status),
        InvalidArgument | NotFound | AlreadyExists | Unauthenticated => true,
        // With a leader's address this is a follower's redirect; without one, the request itself was refused.
        FailedPrecondition => leader_named_by(status).is_none(),
        _ => false,
    }
}

fn cause_of(status: &Status) -> String {
    match status.code() {
        Code::Unimplemented => "not a meta node".to_owned(),
        _ => grpc::cause_of(status),
    }
}

pub(super) fn leader_named_by(status: &Status) -> Option<&str> {
    status.metadata().get(LEADER_METADATA)?.to_str().ok()
}

/// Returns true if `text` is a host:port address that can be dialled.
pub(super) fn is_addr(text: &str) -> bool {
    let port = text.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    let fits = text.len() <= ADDR_BYTES_MAX && port.is_some();
    fits && Endpoint::from_shared(format!("http://{text}")).is_ok()
}

#[cfg(test)]
mod tests {
    use proto::OwnCluster;
    use tonic::Request;

    use super::*;

    fn tracker(configured: &[&str]) -> LeaderTracker {
        LeaderTracker::new(configured.iter().map(ToString::to_string).collect(), 1)
    }

    fn naming(addrs: impl IntoIterator<Item = impl ToString>) -> WatchEvent {
        let meta_addrs = addrs.into_iter().map(|addr| addr.to_string()).collect();
        WatchEvent { meta_addrs, ..WatchEvent::default() }
    }

    /// Returns the distinct addresses that `tracker` tries when every call fails.
    fn asked(tracker: &mut LeaderTracker, tries: usize) -> Vec<String> {
        let mut asked = Vec::new();
        for _ in 0..tries {
            let addr = tracker.addr().expect("an address");
            tracker.learn(&addr, Some(&Status::unavailable("gone")));
            asked.push(addr);
        }
        asked.sort();
        asked.dedup();
        asked
    }

    /// Checks that meta nodes that joined later are tried too.
    // covers: R6
    #[test]
    fn addresses_that_meta_names_are_asked_beside_the_configured_ones() {
        let mut tracker = tracker(&["a:1", "b:1"]);
        assert_eq!(asked(&mut tracker, 4), ["a:1", "b:1"]);
        tracker.learn_addrs(&naming(["b:1", "c:1", "no address", "nowhere", "d:1"]));
        assert_eq!(asked(&mut tracker, 8), ["a:1", "b:1", "c:1", "d:1"]);
        tracker.learn_addrs(&naming([""; 0]));
        assert_eq!(asked(&mut tracker, 8), ["a:1", "b:1", "c:1", "d:1"], "empty: as before");
        tracker.learn_addrs(&naming(["e:1"]));
        assert_eq!(asked(&mut tracker, 6), ["a:1", "b:1", "e:1"]);
        tracker.learn_addrs(&naming((0..1_000).map(|n| format!("n{n}:1"))));
        assert_eq!(asked(&mut tracker, 2_000).len(), 2 + LEARNED_MAX);
    }

    #[test]
    fn redirects_are_followed_unless_malformed() {
        let mut tracker = tracker(&["a:1"]);
        let mut status = Status::failed_precondition("not the leader");
        status.metadata_mut().insert(LEADER_METADATA, "x:1".parse().expect("ascii"));
        tracker.learn("a:1", Some(&status));
        assert_eq!(asked(&mut tracker, 3), ["a:1", "x:1"]);
        status.metadata_mut().insert(LEADER_METADATA, "no address".parse().expect("ascii"));
        tracker.learn("a:1", Some(&status));
        assert_eq!(asked(&mut tracker, 3), ["a:1"]);
        assert!(!is_permanent(&status));
        assert!(is_permanent(&Status::failed_precondition("ERR Node 1 is the last voter")));
        assert!(is_permanent(&Status::permission_denied("ERR")));
    }

    #[test]
    fn foreign_servers_are_never_taken_for_the_leader() {
        let call = OwnCluster::of("a").signed(Request::new(()));
        let foreign = OwnCluster::of("b").admit(&call).expect_err("another cluster");
        for status in [foreign, Status::unimplemented("a storage node")] {
            let mut tracker = tracker(&["a:1", "b:1"]);
            tracker.learn("b:1", Some(&status));
            assert_eq!(tracker.addr().as_deref(), Some("a:1"));
        }
    }

    #[test]
    fn addresses_that_cannot_be_dialled_are_found() {
        let problems = |addrs: &[&str]| {
            let addrs: Vec<String> = addrs.iter().map(ToString::to_string).collect();
            crate::meta_client::problems_of(&addrs).len()
        };
        assert_eq!(problems(&["meta-1:7300", "[::1]:7300", "10.0.0.1:7300"]), 0);
        assert_eq!(problems(&["meta-1", "meta-2:7300", "meta 3:7300"]), 2);
        assert_eq!(problems(&[]), 1);
    }

    #[test]
    fn without_addresses_there_is_no_node_to_call() {
        assert_eq!(LeaderTracker::default().addr(), None);
    }
}
