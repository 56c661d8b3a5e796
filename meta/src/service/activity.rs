//! The `Activity` gRPC service, and the task that keeps the node's record of the activity up to date.

use std::time::Duration;

use daemon::{grpc, periodic::next_tick, security::Caller, tls::Role};
use futures::future::join_all;
use proto::v1::{
    ActivityReport, ClusterActivity, GetActivityRequest, GetStateResponse, ReportReceipt,
    activity_client::ActivityClient, activity_report::Node, activity_server::Activity,
};
use tokio::time::{Instant, timeout};
use tonic::{Request, Response, Status};

use super::{Service, not_leader};

const TICK: Duration = Duration::from_millis(500);
/// The longest wait for another meta node's history.
const INHERIT_TIMEOUT: Duration = Duration::from_secs(2);

#[tonic::async_trait]
impl Activity for Service {
    async fn report(&self, request: Request<ActivityReport>) -> Result<Response<ReportReceipt>, Status> {
        let role =
            if matches!(request.get_ref().node, Some(Node::Store(_))) { Role::Storage } else { Role::Proxy };
        Caller::of(&request).require(&[role], "report for this kind of node")?;
        let published = self.core.states.borrow().clone();
        let mut activity = self.core.activity.lock();
        if activity.record(request.into_inner(), &published.state, self.core.env.clock.now_ms()).is_some() {
            self.core.reported.notify_one();
        }
        Ok(Response::new(ReportReceipt { is_watched: activity.is_watched() }))
    }

    async fn get(&self, request: Request<GetActivityRequest>) -> Result<Response<ClusterActivity>, Status> {
        let request @ GetActivityRequest { from_any_node, watches, .. } = request.into_inner();
        let leads = self.core.leadership().is_some();
        if !leads && !from_any_node {
            return Err(not_leader(&self.core));
        }
        let published = self.core.states.borrow().clone();
        let now_ms = self.core.env.clock.now_ms();
        // A new leader has not had a heartbeat from every running node yet.
        let of_heartbeats =
            leads.then(|| self.health()).filter(|health| ::admin::Health::from(health.clone()).is_settled());
        let of_heartbeats =
            of_heartbeats.map(|health| (health, self.core.tracker.lock().present_leaders(Instant::now())));
        let members = Some(self.core.consensus.members());
        let moves = self.moves().moves;
        let mut activity = self.core.activity.lock();
        if watches {
            activity.watch();
        }
        let (health, leaders) = of_heartbeats.unwrap_or_else(|| activity.health(&published.state, now_ms));
        let is_current = leads || self.readiness.get() && !published.state.cluster_id.is_empty();
        let state = is_current.then(|| GetStateResponse {
            state: published.json(),
            version: published.state.version.0,
            leaders,
        });
        let summary = activity.summary(&published.state, request, now_ms);
        Ok(Response::new(ClusterActivity { state, health: Some(health), members, moves, leads, ..summary }))
    }
}

impl Service {
    /// Follows the cluster from the first report on, beginning with what the other meta nodes remember. Never returns.
    pub async fn follow_activity(self) {
        let core = &self.core;
        core.reported.notified().await;
        if let Some(other) = self.longest_history().await {
            core.activity.lock().inherit(other, core.env.clock.now_ms());
        }
        loop {
            let published = core.states.borrow().clone();
            let leader = core.consensus.leader_addr();
            core.activity.lock().tick(&published.state, leader, core.env.clock.now_ms());
            next_tick(TICK).await;
        }
    }

    async fn longest_history(&self) -> Option<ClusterActivity> {
        let env = &self.core.env;
        let consensus = &self.core.consensus;
        let others = consensus.members().members.into_iter().filter(|member| member.id != consensus.id);
        let calls = others.map(async |member| {
            let client = ActivityClient::new(grpc::meta_channel(env, &member.addr).ok()?);
            let request =
                GetActivityRequest { from_any_node: true, with_history: true, ..Default::default() };
            let mut client = client.max_decoding_message_size(grpc::MESSAGE_BYTES_MAX);
            let call = client.get(consensus.cluster.signed(Request::new(request)));
            Some(timeout(INHERIT_TIMEOUT, call).await.ok()?.ok()?.into_inner())
        });
        let samples =
            |other: &ClusterActivity| other.histories.iter().map(|it| it.samples.len()).sum::<usize>();
        join_all(calls).await.into_iter().flatten().max_by_key(samples)
    }
}
