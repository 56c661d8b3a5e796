//! The activity of a cluster, for the console and `miraft top`: one call to a meta node, arranged for pages and JSON.
//!
//! All text that comes from clients is [printable](crate::names::printable) here, but not yet escaped for HTML.

mod keys;
mod machines;
mod slow;

use std::collections::BTreeMap;

use daemon::{grpc, meta_client::MetaChannel};
pub use proto::v1::{
    BackupList, Breakdown, ClientSet, Figures, History, Latencies, LongScript, NamedFigure, Sample,
    UserSample,
};
use proto::v1::{ClusterActivity, GetActivityRequest, activity_client::ActivityClient, node_sample::Node};
use serde::Serialize;
use tokio::time::timeout;
use topology::{ProxyId, StoreId};

pub use self::{
    keys::{BorrowedKey, HotKey, Keys, LargeKey, Prefix},
    machines::{Disk, Machine, Process},
    slow::{SlowCommand, Wait},
};
use crate::{
    Admin, AdminError, Members, MetaNodeReply, Overview, Snapshot,
    api::describe_replies,
    moves::{self, MoveRow},
    rows::{groups, status::Summary},
};

/// Returns true if the viewer may read a key in a database. `None` stands for every database or every key.
pub type MayRead<'a> = &'a dyn Fn(Option<u8>, Option<&[u8]>) -> bool;

/// The cluster as one meta node sees it.
pub struct Observation {
    pub overview: Overview,
    activity: ClusterActivity,
}

/// The state and the present figures of a cluster.
#[derive(Debug, Serialize)]
pub struct Cluster {
    pub summary: Summary,
    /// False if meta has no leader. The topology is then the last that a meta node has applied.
    pub meta_has_leader: bool,
    pub now: Sample,
    pub machines: Vec<Machine>,
    pub groups: Vec<groups::GroupRow>,
    pub moves: Vec<MoveRow>,
}

/// An election, a step of a move or of a backup, a flush, or the coming or going of a process.
#[derive(Debug, Serialize)]
pub struct Event {
    pub time_ms: u64,
    pub kind: String,
    pub text: String,
}

impl Event {
    /// Returns the letter that marks the event's kind in a chart.
    pub fn letter(&self) -> char {
        self.kind.chars().next().unwrap_or_default().to_ascii_uppercase()
    }
}

/// The figures of the last 20 seconds, of each process that reports.
#[derive(Debug, Clone, Default)]
pub struct Recent {
    pub stores: BTreeMap<StoreId, Figures>,
    pub proxies: BTreeMap<ProxyId, Figures>,
}

fn client(channel: MetaChannel) -> ActivityClient<MetaChannel> {
    ActivityClient::new(channel).max_decoding_message_size(grpc::MESSAGE_BYTES_MAX)
}

impl Admin {
    /// Returns the samples of the shortest history that meta's leader has, or `None` if it does not answer.
    pub async fn recent_samples(&self) -> Option<Vec<Sample>> {
        Some(self.recent_history().await?.samples)
    }

    pub(crate) async fn recent_history(&self) -> Option<History> {
        let request = GetActivityRequest { with_history: true, ..GetActivityRequest::default() };
        self.activity_at_leader(request, self.time_limit / 4).await?.histories.into_iter().next()
    }

    /// Returns `None` if meta's leader does not answer, or is too old to have such figures.
    pub async fn recent_figures(&self) -> Option<Recent> {
        let request = GetActivityRequest { with_figures: true, ..GetActivityRequest::default() };
        let mut recent = Recent::default();
        for sample in self.activity_at_leader(request, self.time_limit * 3 / 4).await?.nodes {
            match sample.node? {
                Node::StoreId(id) => recent.stores.insert(StoreId(id), sample.figures?),
                Node::ProxyId(id) => recent.proxies.insert(ProxyId::parse(&id)?, sample.figures?),
            };
        }
        Some(recent)
    }

    async fn activity_at_leader(
        &self,
        request: GetActivityRequest,
        limit: std::time::Duration,
    ) -> Option<ClusterActivity> {
        let call = self.client.call_with_retries(|channel| async move { client(channel).get(request).await });
        Some(timeout(limit, call).await.ok()?.ok()?.into_inner())
    }

    /// Asks meta's leader, or if there is none, the meta node with the newest state.
    pub async fn observe(&self, with_history: bool) -> Result<Observation, AdminError> {
        let request =
            GetActivityRequest { from_any_node: false, with_history, watches: true, with_figures: false };
        let of_leader =
            self.client.call_with_retries(|channel| async move { client(channel).get(request).await });
        match timeout(self.time_limit / 4, of_leader).await {
            Ok(Ok(activity)) => return Observation::of(activity.into_inner(), None),
            Ok(Err(refused)) => return Err(AdminError::Refused(refused.to_string())),
            Err(_) => {}
        }
        let metas = self.query_each().await;
        let answering = metas.iter().filter(|node| node.answer.is_ok());
        let calls =
            answering.filter_map(|node| self.client.channel_to(&node.address).ok()).map(async |channel| {
                let request = GetActivityRequest { from_any_node: true, ..request };
                timeout(self.time_limit / 2, client(channel).get(request)).await.ok()
            });
        let answers = futures::future::join_all(calls).await;
        let activities = answers.into_iter().flatten().flatten().map(tonic::Response::into_inner);
        let ranked = activities.filter_map(|it| Some(((it.state.as_ref()?.version, it.leads), it)));
        match ranked.max_by_key(|(rank, _)| *rank) {
            Some((_, activity)) => Observation::of(activity, Some(metas)),
            None => Err(AdminError::Unreachable(describe_replies(&metas))),
        }
    }
}

impl Observation {
    /// Arranges an answer. Without the replies of all meta nodes, it is their leader's, which knows whom it reaches.
    fn of(mut activity: ClusterActivity, metas: Option<Vec<MetaNodeReply>>) -> Result<Self, AdminError> {
        let snapshot = Snapshot::of(&activity.state.take().unwrap_or_default())?;
        let mut members = Members::from(activity.members.take().unwrap_or_default());
        members.leader = members.leader.filter(|_| activity.leads);
        let reply = |member: &crate::Member| MetaNodeReply {
            address: member.address.clone(),
            answer: if member.unreached {
                Err("no answer".to_owned())
            } else {
                Ok(Members { process: None, ..members.clone() })
            },
        };
        let metas = metas.unwrap_or_else(|| members.members.iter().map(reply).collect());
        let overview = Overview { snapshot, health: activity.health.take().map(Into::into), members, metas };
        Ok(Self { overview, activity })
    }

    pub fn cluster(&self) -> Cluster {
        Cluster {
            summary: Summary::of(&self.overview),
            meta_has_leader: self.activity.leads,
            now: self.now(),
            machines: Machine::all(&self.overview, &self.activity.nodes),
            groups: groups::Report::of(&self.overview).groups,
            moves: moves::rows(self.activity.moves.clone()),
        }
    }

    /// Returns the figures of the last seconds, with the time of the meta node.
    pub fn now(&self) -> Sample {
        self.activity.now.unwrap_or_default()
    }

    /// Returns the histories, the shortest first.
    pub fn histories(&self) -> &[History] {
        &self.activity.histories
    }

    /// Returns the events, the newest first.
    pub fn events(&self) -> Vec<Event> {
        let events = self.activity.events.iter().rev();
        events
            .map(|it| Event {
                time_ms: it.time_ms,
                kind: it.kind().as_str_name().to_lowercase(),
                text: it.text.clone(),
            })
            .collect()
    }

    /// Returns the sets of similar connections, by the address of their proxy.
    pub fn clients(&self) -> BTreeMap<String, Vec<&ClientSet>> {
        let of = |id: &topology::ProxyId| {
            self.activity.clients.iter().filter(|set| set.proxy_id == id.as_str()).collect()
        };
        self.overview
            .snapshot
            .state
            .live_proxies()
            .map(|(id, proxy)| (crate::names::address(proxy), of(id)))
            .collect()
    }

    /// Returns the busiest users, by their leaders' time.
    pub fn users(&self) -> &[UserSample] {
        &self.activity.users
    }

    pub fn keys(&self, may_read: MayRead<'_>) -> Keys {
        Keys::of(&self.activity, may_read)
    }

    /// Returns the slow commands, the newest first.
    pub fn slow(&self, may_read: MayRead<'_>) -> Vec<SlowCommand> {
        SlowCommand::all(&self.activity.slow, &self.overview.snapshot.state, may_read)
    }
}
