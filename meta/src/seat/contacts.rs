//! A server's search for its cluster: it asks all meta addresses that it knows for their members, again and
//! again.
//!
//! Each query names the server's cluster and the addresses of its meta nodes. That is how a host whose `join`
//! names only itself learns, after losing its disk, that its cluster lives and where.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::Arc,
    time::Duration,
};

use daemon::{env::Env, grpc, meta_client::dial_problem, reminder::Reminder};
use futures::future::join_all;
use parking_lot::Mutex;
use proto::{OwnCluster, cluster_named_by, v1::MembersRequest};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep},
};
use tonic::{Request, transport::Channel};

use crate::{
    history::HistoryId,
    peers::{self, PeerReply, QueryError},
};

/// The gRPC metadata key under which a server sends the addresses of its meta nodes, separated by commas.
const META_NODES_KEY: &str = "miraft-meta-nodes";
/// The maximum number of addresses that are taken from one message.
const ADDRESSES_MAX: usize = 16;
/// The pause between two rounds of queries.
const INTERVAL: Duration = Duration::from_millis(400);
/// The pause while meta has a leader and all addresses answer. A host that has lost its disk listens twice as long.
const INTERVAL_SETTLED: Duration = Duration::from_secs(1);
/// The pause between two rounds during the first [`STARTUP`] of a process.
const INTERVAL_SHORT: Duration = Duration::from_millis(100);
const STARTUP: Duration = Duration::from_secs(10);

/// A function that returns the id of the cluster whose data this host has, if it has any.
pub type StoredCluster = Box<dyn Fn() -> Option<String> + Send + Sync>;

/// The knowledge of one `miraft server` about its cluster's meta nodes, shared by the server's threads.
pub struct Contacts {
    /// The meta addresses that follow from `join`.
    configured: Vec<String>,
    stored_cluster: StoredCluster,
    /// The lock is held briefly and never across an await.
    known: Mutex<Known>,
    surveys: watch::Sender<Arc<Survey>>,
    /// Notified when a server of another cluster calls after this process has founded one.
    contested: Notify,
}

#[derive(Default)]
struct Known {
    /// The addresses of meta's members according to its last leader, perhaps before this process started.
    members: Vec<String>,
    /// The id of a cluster whose processes have called this host.
    calling_cluster: Option<String>,
    /// The meta addresses that the last such caller named.
    hints: Vec<String>,
    /// True if this process has founded its cluster.
    has_founded: bool,
    foreign: Reminder,
}

/// The replies to one round of queries.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    /// The time at which the round began; `None` before the first.
    begun: Option<Instant>,
    pub replies: BTreeMap<String, Result<PeerReply, QueryError>>,
    /// The address of the member that knows meta's group best.
    best: Option<String>,
}

impl Contacts {
    /// Creates the contacts from the `configured` meta addresses and those `remembered` from the last run.
    pub fn new(configured: Vec<String>, remembered: Vec<String>, stored_cluster: StoredCluster) -> Arc<Self> {
        let known = Mutex::new(Known { members: remembered, ..Known::default() });
        Arc::new(Self {
            configured,
            stored_cluster,
            known,
            surveys: watch::Sender::default(),
            contested: Notify::new(),
        })
    }

    /// Returns the addresses of meta's members if its leader has just named them.
    pub fn current_members(&self) -> Option<Vec<String>> {
        self.latest().leader().map(|(_, leader)| addresses_in(leader).collect())
    }

    /// Waits until a server of another cluster counts this host as its own, although this process has founded a
    /// cluster that no other server has joined.
    pub async fn until_contested(&self) {
        loop {
            self.contested.notified().await;
            if self.current_members().is_some_and(|members| members.len() == 1) {
                return;
            }
        }
    }

    pub(crate) fn note_founding(&self) {
        self.known.lock().has_founded = true;
    }

    /// Queries the meta addresses in rounds, for as long as the server runs.
    pub async fn run(&self, env: &Env) -> Infallible {
        let started = Instant::now();
        let mut channels = BTreeMap::new();
        loop {
            let survey = self.survey(env, &mut channels).await;
            if let Some((_, leader)) = survey.leader() {
                self.known.lock().members = addresses_in(leader).collect();
            }
            let is_settled = survey.leader().is_some() && survey.replies.values().all(Result::is_ok);
            self.surveys.send_replace(Arc::new(survey));
            let pause = if is_settled { INTERVAL_SETTLED } else { INTERVAL };
            sleep(if started.elapsed() < STARTUP { INTERVAL_SHORT } else { pause }).await;
        }
    }

    /// Queries each address once. Keeps in `channels` the connections over which a reply came.
    async fn survey(&self, env: &Env, channels: &mut BTreeMap<String, Channel>) -> Survey {
        let begun = Some(Instant::now());
        let cluster = self.own_cluster();
        let last = self.latest();
        let (remembered, hints) = {
            let known = self.known.lock();
            (known.members.clone(), known.hints.clone())
        };
        let members = last.group().map_or(remembered.clone(), |(_, group)| addresses_in(group).collect());
        let named = last.replies.values().flatten().flat_map(addresses_in);
        let addresses: BTreeSet<String> =
            self.configured.iter().cloned().chain(remembered).chain(hints).chain(named).collect();

        let ask = |addr: String| {
            let channel = channels.remove(&addr).or_else(|| grpc::meta_channel(env, &addr).ok());
            let mut request = cluster.signed(Request::new(MembersRequest {}));
            if let Ok(members) = members.join(",").parse() {
                request.metadata_mut().insert(META_NODES_KEY, members);
            }
            async move {
                let reply = match channel.clone() {
                    Some(channel) => peers::query_over(channel, request).await,
                    None => Err(QueryError::Silent),
                };
                (addr, reply, channel)
            }
        };
        let answers = join_all(addresses.into_iter().map(ask)).await;
        channels.clear();
        let mut replies = BTreeMap::new();
        for (addr, reply, channel) in answers {
            channels.extend(channel.filter(|_| reply.is_ok()).map(|channel| (addr.clone(), channel)));
            replies.insert(addr, reply);
        }
        Survey { begun, best: best_member(&replies, &self.configured), replies }
    }

    pub(crate) fn latest(&self) -> Arc<Survey> {
        self.surveys.borrow().clone()
    }

    /// Waits for the end of a round of queries.
    pub async fn until_surveyed(&self) {
        self.surveys.subscribe().changed().await.expect("this value holds the sender");
    }

    /// Waits for a round of queries that begins after this call.
    pub(crate) async fn next(&self) -> Arc<Survey> {
        let now = Instant::now();
        let mut surveys = self.surveys.subscribe();
        let survey = surveys.wait_for(|survey| survey.begun >= Some(now)).await;
        survey.expect("this value holds the sender").clone()
    }

    /// Returns the id of the cluster whose data this host has, if it has any.
    pub fn stored_cluster(&self) -> Option<String> {
        (self.stored_cluster)()
    }

    /// Returns the cluster whose data this host has, for signing and checking calls.
    pub(crate) fn own_cluster(&self) -> OwnCluster {
        OwnCluster::of(&self.stored_cluster().unwrap_or_default())
    }

    /// Returns the id of the cluster whose data this host has, or else of one that has called this host.
    pub(crate) fn living_cluster(&self) -> Option<String> {
        self.stored_cluster().or_else(|| self.known.lock().calling_cluster.clone())
    }

    /// Notes the cluster that an incoming call names, and the addresses of its meta nodes. Earlier builds name
    /// only the cluster.
    pub(crate) fn hear<T>(&self, request: &Request<T>) {
        let Some(cluster) = cluster_named_by(request).and_then(HistoryId::parse) else { return };
        let text = request.metadata().get(META_NODES_KEY).and_then(|text| text.to_str().ok());
        let hints = text.unwrap_or_default().split(',').filter(|addr| dial_problem(addr).is_none());
        let hints: Vec<String> = hints.take(ADDRESSES_MAX).map(str::to_owned).collect();
        let is_foreign =
            !hints.is_empty() && self.stored_cluster().is_some_and(|own| own != cluster.cluster_id());
        let mut known = self.known.lock();
        if is_foreign && known.has_founded {
            self.contested.notify_one();
        }
        if !is_foreign {
            known.calling_cluster = Some(cluster.cluster_id().to_owned());
            if !hints.is_empty() {
                known.hints = hints;
            }
        } else if known.foreign.is_due() {
            tracing::error!(
                "the servers of another cluster, with meta at {}, count this host as theirs: if it should be, stop \
                 it, move its `data_dir` away and start it again; if not, take it out of their `join`",
                hints.join(", ")
            );
        }
    }
}

impl Survey {
    /// Returns the address and reply of the member that knows meta's group best, if any member replied.
    pub fn group(&self) -> Option<(&str, &PeerReply)> {
        let addr = self.best.as_deref()?;
        Some((addr, self.replies.get(addr)?.as_ref().ok()?))
    }

    /// Returns the address and reply of meta's leader, if it replied.
    pub fn leader(&self) -> Option<(&str, &PeerReply)> {
        self.group().filter(|(_, reply)| reply.is_from_leader())
    }
}

fn addresses_in(reply: &PeerReply) -> impl Iterator<Item = String> {
    reply.view.members.iter().take(ADDRESSES_MAX).map(|member| member.addr.clone())
}

/// Returns the address of the member with the newest history, preferring a leader. If several clusters replied,
/// the one at the `configured` addresses counts.
fn best_member(
    replies: &BTreeMap<String, Result<PeerReply, QueryError>>,
    configured: &[String],
) -> Option<String> {
    let cluster_of = |reply: &PeerReply| reply.history_id.as_ref().map(|id| id.cluster_id().to_owned());
    let meant = configured.iter().find_map(|addr| cluster_of(replies.get(addr)?.as_ref().ok()?));
    let answers = replies.iter().filter_map(|(addr, reply)| Some((addr, reply.as_ref().ok()?)));
    let members = answers.filter(|(_, reply)| reply.lists(reply.view.own_id));
    let ours = members.filter(|(_, reply)| meant.is_none() || cluster_of(reply) == meant);
    let best = ours
        .max_by_key(|(_, it)| (it.history_id.clone(), it.is_from_leader(), it.view.term, it.view.last_index));
    best.map(|(addr, _)| addr.clone())
}

#[cfg(test)]
mod tests {
    use proto::v1::{MembersResponse, MetaMember};

    use super::*;

    /// Returns the reply of the node `own_id` about a group of the members 1 and 2.
    fn reply(history: &str, own_id: u64, leader: u64, term: u64) -> Result<PeerReply, QueryError> {
        let members = [1, 2].map(|id| MetaMember { id, ..MetaMember::default() }).into();
        let view = MembersResponse { members, own_id, leader, term, ..MembersResponse::default() };
        Ok(PeerReply { view, history_id: HistoryId::parse(history), process: None })
    }

    #[test]
    fn the_leader_of_the_configured_cluster_knows_best() {
        let best = |replies: [Result<PeerReply, QueryError>; 2], configured: &str| {
            let replies = ["a", "b"].map(str::to_owned).into_iter().zip(replies).collect();
            best_member(&replies, &[configured.to_owned()]).unwrap_or_default()
        };
        assert_eq!(best([reply("c", 1, 2, 5), reply("c", 2, 2, 5)], "a"), "b");
        assert_eq!(best([reply("c", 1, 1, 9), reply("c-7-2-104", 2, 0, 7)], "a"), "b", "it was recovered");
        assert_eq!(best([reply("c", 1, 0, 5), reply("d", 2, 2, 9)], "a"), "a", "the other is a stranger");
        assert_eq!(best([reply("c", 3, 2, 5), Err(QueryError::Silent)], "a"), "", "a spare only repeats");
    }

    #[test]
    fn only_calls_that_name_a_cluster_show_that_it_lives() {
        let contacts = Contacts::new(Vec::new(), Vec::new(), Box::new(|| None));
        let call = |cluster| {
            let mut request = OwnCluster::of(cluster).signed(Request::new(()));
            request.metadata_mut().insert(META_NODES_KEY, "b:1,no address,c:1".parse().unwrap());
            contacts.hear(&request);
            (contacts.living_cluster(), contacts.known.lock().hints.clone())
        };
        assert_eq!(call(""), (None, Vec::new()));
        assert_eq!(call("c1-7-1-104"), (Some("c1".to_owned()), vec!["b:1".to_owned(), "c:1".to_owned()]));
    }
}
