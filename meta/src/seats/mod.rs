//! Keeps meta's group at three voters, or five, from the servers that offer their meta nodes
//! ([`combined`](crate::combined)). It runs only in the meta node of a `miraft server`, while that leads.
//!
//! Offers are not replicated: every server repeats its offer, so a new leader soon has all of them. [`plan`]
//! decides each change, and [`MembershipChanger`] carries it out with the checks of an operator's change.

mod plan;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use daemon::{periodic::next_tick, reminder::Reminder};
use parking_lot::Mutex;
use proto::v1::OfferRequest;
use tokio::time::Instant;
use topology::{ClusterState, StorePhase};

use crate::{
    core::Core,
    membership::{MembershipChange, MembershipChanger},
    peers,
};
use plan::{Server, Situation};

/// The number of voters that meta grows to, unless five hosts are configured to run a meta node.
pub(crate) const VOTERS: usize = 3;
const VOTERS_MAX: usize = 5;
const OFFERS_MAX: usize = 4096;
/// The time for which an offer counts. A server repeats it several times within that.
const OFFER_LIFETIME: Duration = Duration::from_secs(5);
/// The time for which a server is passed over after the leader could not reach it.
const UNREACHABLE_PAUSE: Duration = Duration::from_secs(5);
const PLAN_INTERVAL: Duration = Duration::from_millis(100);
/// The interval while there is no spare server and every member votes.
const PLAN_INTERVAL_SETTLED: Duration = Duration::from_millis(500);

/// The servers' offers, and the task that turns them into changes of meta's members. Clones share the offers.
#[derive(Clone)]
pub(crate) struct Seats {
    core: Arc<Core>,
    /// The latest offer from each address. The lock is held briefly and never across an await.
    offers: Arc<Mutex<BTreeMap<String, Offer>>>,
}

struct Offer {
    request: OfferRequest,
    received: Instant,
    /// True if a member at this address was removed in favour of this server.
    is_returning: bool,
    /// The last time at which the leader could not reach the server at its address.
    unreachable_at: Option<Instant>,
}

/// The times since which the members have been as the leader sees them now.
struct Watch {
    silent_since: BTreeMap<u64, Instant>,
    voters: BTreeSet<u64>,
    voters_since: Instant,
}

impl Seats {
    pub fn new(core: Arc<Core>) -> Self {
        Self { core, offers: Arc::default() }
    }

    pub fn record(&self, request: OfferRequest) {
        let mut offers = self.offers.lock();
        let received = Instant::now();
        offers.retain(|_, offer| received - offer.received < OFFER_LIFETIME);
        let known = offers.remove(&request.addr).filter(|known| known.request.id == request.id);
        let (is_returning, unreachable_at) =
            known.map_or((false, None), |it| (it.is_returning, it.unreachable_at));
        if offers.len() < OFFERS_MAX {
            offers.insert(request.addr.clone(), Offer { request, received, is_returning, unreachable_at });
        }
    }

    /// Returns the meta addresses of the servers that have no vote and could take one.
    pub fn spares(&self) -> Vec<String> {
        self.situation().spares().map(|server| server.addr.clone()).collect()
    }

    /// Changes meta's members whenever this node leads. A voter that has been silent for `replace_after` is
    /// replaced by a spare server.
    pub async fn fill(self, membership: MembershipChanger, replace_after: Duration) {
        let mut leaderships = self.core.leadership.subscribe();
        while let Ok(Some(begun)) = leaderships.wait_for(Option::is_some).await.map(|leadership| *leadership)
        {
            let mut watch = Watch::new();
            let mut reminder = Reminder::default();
            while begun.is_same(&self.core.leadership()) {
                let situation = Situation { replace_after, ..watch.complete(self.situation()) };
                match situation.next_change() {
                    None => reminder = Reminder::default(),
                    Some(change) if !self.reaches_newcomer(&situation, &change).await => {}
                    Some(change) => {
                        if let Err(error) = membership.change(change.clone()).await
                            && reminder.is_due()
                        {
                            tracing::warn!(%error, ?change, "cannot change the members of meta yet");
                        }
                    }
                }
                let is_settled = situation.spares().next().is_none()
                    && situation.view.members.len() == situation.view.voters.len()
                    && situation.unchanged_for > OFFER_LIFETIME;
                next_tick(if is_settled { PLAN_INTERVAL_SETTLED } else { PLAN_INTERVAL }).await;
            }
        }
    }

    /// Returns the group and the current offers, without the times that [`Watch`] adds.
    fn situation(&self) -> Situation {
        let published = self.core.states.borrow().clone();
        let offers = self.offers.lock();
        let is_reachable =
            |offer: &&Offer| offer.unreachable_at.is_none_or(|at| at.elapsed() >= UNREACHABLE_PAUSE);
        let current = || offers.values().filter(|offer| offer.received.elapsed() < OFFER_LIFETIME);
        let server = |offer: &Offer| Server {
            id: offer.request.id,
            addr: offer.request.addr.clone(),
            is_leaving: is_leaving(&published.state, &offer.request.storage_addr),
            is_returning: offer.is_returning,
            is_preferred: offer.request.preferred,
        };
        let listed = current().map(|offer| offer.request.listed_hosts as usize).max();
        let wanted = current().filter(|offer| offer.request.preferred).count().max(listed.unwrap_or(0));
        Situation {
            view: self.core.consensus.view(),
            servers: current().filter(is_reachable).map(server).collect(),
            target: if wanted >= VOTERS_MAX { VOTERS_MAX } else { VOTERS },
            ..Situation::default()
        }
    }

    /// Returns false if `change` makes room for a server that the leader does not reach at its address.
    async fn reaches_newcomer(&self, situation: &Situation, change: &MembershipChange) -> bool {
        let members = &situation.view.members;
        let (addr, replaces) = match change {
            MembershipChange::AddLearner { addr, .. } => (Some(addr), false),
            MembershipChange::Remove { ids, .. } => (ids.first().and_then(|id| members.get(id)), true),
            _ => return true,
        };
        let is_newcomer = |server: &&Server| Some(&server.addr) == addr && !members.contains_key(&server.id);
        let Some(Server { id, addr, .. }) = situation.spares().find(is_newcomer) else { return true };
        let reply = peers::query(&self.core.env, addr, &self.core.consensus.cluster).await;
        let is_there = reply.is_ok_and(|reply| reply.view.own_id == *id);
        if let Some(offer) = self.offers.lock().get_mut(addr) {
            offer.is_returning |= replaces;
            offer.unreachable_at = (!is_there).then(Instant::now);
        }
        if !is_there {
            tracing::warn!(
                "meta needs the server at {addr} but cannot reach it there: open the port, or correct its `advertise`"
            );
        }
        is_there
    }
}

impl Watch {
    fn new() -> Self {
        Self { silent_since: BTreeMap::new(), voters: BTreeSet::new(), voters_since: Instant::now() }
    }

    /// Adds to `situation` for how long its members have been silent and its voters unchanged.
    fn complete(&mut self, situation: Situation) -> Situation {
        let view = &situation.view;
        let now = Instant::now();
        let silent = view.members.keys().filter(|id| !view.answering.contains(id));
        self.silent_since =
            silent.map(|id| (*id, self.silent_since.get(id).copied().unwrap_or(now))).collect();
        if self.voters != view.voters {
            (self.voters, self.voters_since) = (view.voters.clone(), now);
        }
        let silent_for = self.silent_since.iter().map(|(id, since)| (*id, now - *since)).collect();
        Situation { silent_for, unchanged_for: now - self.voters_since, ..situation }
    }
}

/// Returns true if the storage node at `addr` is draining or was removed, and no other has taken its place.
fn is_leaving(state: &ClusterState, addr: &str) -> bool {
    let phases = || state.stores.values().filter(|node| node.rpc_addr == addr).map(|node| node.phase());
    phases().any(|phase| matches!(phase, StorePhase::Draining | StorePhase::Removed))
        && phases().all(|phase| phase != StorePhase::Active)
}
