//! Makes this cluster's greetings, and answers those of another (ADR 103).
//!
//! Invariants:
//! - A greeting counts only if its sender has logged in as the user that `miraft standby follow` made for these two clusters.
//!   One that has inherited such a login can only fence with it, in the name of the standby for which it was made.
//! - A greeting counts only if no switch has changed the receiver since the sender looked at its own state.
//! - A link ends with the data that it was made for: its greetings are then answered as those of a forgotten cluster.

use std::sync::Arc;

use bytes::Bytes;
use import::live::Status;
use prost::Message as _;
use proto::{
    standby_user,
    v1::{
        EarlierOrigins, Greeting, MarkerRequest, MarkerState, Region, RegionChange, RegionRoute, StandbyPage,
        marker_request::Step, region::Relation, region_change::Change,
    },
};
use resp::Reply;

use super::role;
use crate::{
    local::{Outcome, journal::Groups, standbys, syntax_error},
    worker::Worker,
};

/// The longest route that is stored. Most of it is the PEM of authorities.
const ROUTE_BYTES_MAX: usize = 64 << 10;

fn own_id(worker: &Worker) -> String {
    worker.cluster.routes().state.cluster_id.clone()
}

/// Reads the marker of the group that remembers the other clusters.
pub(super) async fn read(groups: &Groups) -> Result<Arc<MarkerState>, Reply> {
    match groups.oldest()? {
        oldest if oldest == groups.ids()?[0] => role::read(groups).await,
        oldest => groups.marker(oldest, &MarkerRequest::default()).await.map(Arc::new),
    }
}

/// Changes the remembered clusters, and returns the new state. A greeting counts only if the marker still has this `attempt`.
pub(super) async fn change(groups: &Groups, attempt: u64, change: Change) -> Result<MarkerState, Reply> {
    let step = Some(Step::Region(RegionChange { change: Some(change) }));
    groups.marker(groups.oldest()?, &MarkerRequest { attempt, step, ..MarkerRequest::default() }).await
}

/// Returns the origin and the remembered clusters.
pub(super) fn others(marker: &MarkerState) -> impl Iterator<Item = Region> {
    marker.origin().into_iter().chain(marker.regions.iter().cloned())
}

/// Returns the greeting for another cluster, which has the way to this one unless that cluster has followed it.
pub(super) fn greeting_for(worker: &Worker, marker: &MarkerState, other: &Region) -> Greeting {
    let relation = other.relation();
    let is_callable = relation == Relation::Origin || relation.is_earlier_origin();
    Greeting {
        sender_id: own_id(worker),
        receiver_id: other.cluster_id.clone(),
        relation: other.relation,
        attempt: marker.attempt,
        receiver_attempt: None,
        unseen_ms: other.unseen_ms,
        follows: relation == Relation::Origin && Status::from(marker.clone()).problem().is_none(),
        route: other.route.clone().filter(|_| is_callable).map(|route| way_back(worker, route)),
        earlier_origins: None,
    }
}

/// Returns the route to this cluster for the one that `route` leads to. Both have the user, and trust the same authorities.
fn way_back(worker: &Worker, route: RegionRoute) -> RegionRoute {
    let uses_tls = route.url.starts_with("rediss:");
    let mut servers = standbys::servers(worker, uses_tls);
    servers.sort();
    let url =
        format!("redis{}://{}", if uses_tls { "s" } else { "" }, servers.first().map_or("", String::as_str));
    RegionRoute { url, servers, ..route }
}

/// Returns the standby in whose name a greeting with the login of `user` fences this cluster. Its sender may have inherited the login.
fn fencing_standby<'a>(marker: &'a MarkerState, user: &[u8], greeting: &Greeting) -> Option<&'a Region> {
    let is_of_link = |region: &&Region| {
        matches!(region.relation(), Relation::Standby | Relation::Successor | Relation::Forgotten)
            && region.user().as_bytes() == user
    };
    let is_from_origin = marker.origin().is_some_and(|origin| origin.cluster_id == greeting.sender_id);
    marker
        .regions
        .iter()
        .find(is_of_link)
        .filter(|_| greeting.relation().is_earlier_origin() && !is_from_origin)
}

/// Returns true if a greeting is about data that this cluster has since replaced with that of another.
fn is_outdated(marker: &MarkerState, user: &[u8], greeting: &Greeting) -> bool {
    let origin = marker.origin();
    if greeting.relation() == Relation::Origin
        || origin.as_ref().is_some_and(|it| it.cluster_id == greeting.sender_id)
    {
        return false;
    }
    let has_other_link =
        |known: &Region| known.cluster_id == greeting.sender_id && known.user().as_bytes() != user;
    let has_other_data = origin.is_some() && marker.has_had_copy() && greeting.relation().is_earlier_origin();
    has_other_data || marker.regions.iter().any(has_other_link)
}

/// Answers the greeting of a client that is logged in as `user`.
pub async fn answer(groups: &Groups, user: Bytes, mut greeting: Greeting) -> Outcome {
    let own = own_id(&groups.worker);
    if greeting.receiver_id != own {
        return Err(Reply::error("ERR this is another cluster"));
    }
    let marker = read(groups).await?;
    if let Some(standby) = fencing_standby(&marker, &user, &greeting) {
        greeting.sender_id.clone_from(&standby.cluster_id);
    }
    let sender = greeting.sender_id.clone();
    if ![&sender, &own].into_iter().any(|id| standby_user(id) == user) {
        return Err(Reply::error("NOPERM only the user of a standby may speak for that standby"));
    }
    if let Some(route) = &mut greeting.route {
        let is_url = import::live::Address::parse(&route.url).is_ok_and(|url| url.to_string() == route.url);
        if !is_url || route.encoded_len() > ROUTE_BYTES_MAX {
            return Err(syntax_error());
        }
        route.user = String::from_utf8_lossy(&user).into();
    }
    let mut other = Region { cluster_id: sender, ..Region::default() };
    let claims_origin = greeting.route.is_some();
    let is_standby = greeting.relation() == Relation::Origin;
    let marker = match greeting.receiver_attempt {
        // With a second group or a namespace, the operator has given the standby up.
        _ if claims_origin && standbys::group(groups).is_err() || is_outdated(&marker, &user, &greeting) => {
            other.set_relation(Relation::Forgotten);
            marker
        }
        Some(attempt) => Arc::new(change(groups, attempt, Change::Greeting(greeting)).await?),
        None => marker,
    };
    let known = others(&marker).find(|known| known.cluster_id == other.cluster_id);
    let other = known.filter(|_| other.relation() == Relation::Unrelated).unwrap_or(other);
    let earlier_origins = (other.relation() == Relation::Standby && is_standby)
        .then(|| EarlierOrigins { regions: marker.earlier_origins().cloned().collect() });
    let greeting = Greeting { earlier_origins, ..greeting_for(&groups.worker, &marker, &other) };
    let page = StandbyPage { greeting: Some(greeting), ..StandbyPage::default() };
    Ok(Reply::Array(vec![Reply::Bulk(page.encode_to_vec().into())]))
}
