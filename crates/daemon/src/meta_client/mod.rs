//! The client of the meta service, used by storage nodes, proxies and the CLI. It finds meta's leader,
//! retries with capped and jittered backoff, and keeps one watch stream open.
//!
//! It tries the configured addresses and the member addresses that meta last reported. So all configured meta
//! nodes may be replaced while the process runs.
//!
//! A lease is counted from when the heartbeat that it answers was *sent*, on this process's monotonic clock.
//! So it never lasts longer than meta assumes, however long the event was delayed or the process suspended.
//!
//! An address may have been taken over by another cluster. Its nodes refuse this process, which then tries
//! the next address.

mod address;
mod leader;
pub mod relay;
mod reports;
mod watch;

use std::{convert::Infallible, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use proto::{
    OwnCluster,
    v1::{
        Heartbeat, LeaderHint, Libraries, RegisterProxyRequest, RegisterProxyResponse,
        RegisterStorageRequest, RegisterStorageResponse, meta_admin_client::MetaAdminClient,
        meta_client as rpc,
    },
};
use tokio::{
    sync::{mpsc, watch as latest},
    time::Instant,
};
use tokio_stream::{Stream, wrappers::ReceiverStream};
use tonic::{Status, service::interceptor::InterceptedService, transport::Channel};

pub use address::{dial_problem, listen_problems};

use crate::{
    backoff::{Backoff, DelayRange},
    env::Env,
    grpc,
    reminder::Reminder,
};
use leader::{LeaderTracker, is_permanent, leader_named_by};
pub use reports::{REPORT_INTERVAL, Reporter};
use watch::Watcher;

/// The gRPC metadata key under which a meta follower returns the leader's address.
pub const LEADER_METADATA: &str = "miraft-leader";
/// The interval at which the latest heartbeat is resent to meta even if unchanged. Short leases shorten it.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(400);
/// The time without any event from meta after which a watch stream counts as broken.
pub const SILENCE_MAX: Duration = Duration::from_secs(3);

const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAYS: DelayRange = DelayRange { first_ms: 20, max_ms: 250 };
/// The maximum number of consecutive redirects to a leader that are followed without backoff.
const REDIRECTS_MAX: u32 = 2;
const EVENTS_QUEUED: usize = 16;

/// A gRPC channel to a meta node that adds this process's cluster id to each call.
pub type MetaChannel = InterceptedService<Channel, OwnCluster>;
/// The gRPC client that [`MetaClient::admin`] passes to its closure.
pub type Admin = MetaAdminClient<MetaChannel>;

/// A client of the meta service. Clones are cheap and share the known leader and the connections.
#[derive(Clone)]
pub struct MetaClient {
    env: Env,
    /// The id of the cluster that this process belongs to, learned at registration.
    cluster: OwnCluster,
    /// The known meta addresses and leader. The lock is never held across an await.
    tracker: Arc<Mutex<LeaderTracker>>,
}

/// One event of a watch on meta: changes of the cluster state, and the current lease.
#[derive(Debug, Clone)]
pub struct Update {
    /// The `topology::ClusterState` as JSON, or empty if it has not changed.
    pub state: Bytes,
    /// The version of meta's cluster state when the event was created.
    pub version: u64,
    /// The end of the lease during which the topology of `version`, and no other, may be shown to clients. It
    /// never decreases for one version.
    pub lease_until: Option<Instant>,
    /// The current leaders of the groups, or empty if they have not changed.
    pub leaders: Vec<LeaderHint>,
    /// The function libraries. `None` if they have not changed, and always for proxies.
    pub libraries: Option<Libraries>,
}

/// A handle that sets the content of a watch's heartbeats. Dropping it ends the watch.
pub struct HeartbeatSender(latest::Sender<Heartbeat>);

impl HeartbeatSender {
    /// Replaces the heartbeat that the watch repeats, and sends it at once if the stream is up. `number` and
    /// `clock_ms` are filled in automatically.
    pub fn send(&self, heartbeat: Heartbeat) {
        self.0.send_replace(heartbeat);
    }

    /// Changes the heartbeat in place and sends it: `sender.update(|h| h.acked_version = 7)`.
    pub fn update(&self, change: impl FnOnce(&mut Heartbeat)) {
        self.0.send_modify(change);
    }
}

/// An error from meta that a retry would not fix.
#[derive(Debug, thiserror::Error)]
#[error("meta refused: {}", .0.message())]
pub struct Refused(Box<Status>);

/// Validates the meta addresses of a process's `meta` option, and returns the errors.
pub fn problems_of(addrs: &[String]) -> Vec<(&'static str, String)> {
    if addrs.is_empty() {
        return vec![("meta", "name at least one meta node".to_owned())];
    }
    addrs.iter().filter_map(|addr| Some(("meta", dial_problem(addr)?))).collect()
}

impl MetaClient {
    /// Creates a client. `addrs` are the host:port addresses of any meta nodes, in any order.
    pub fn new(env: Env, addrs: Vec<String>) -> Self {
        let next = if addrs.is_empty() { 0 } else { env.entropy.next_u64() as usize % addrs.len() };
        let tracker = Arc::new(Mutex::new(LeaderTracker::new(addrs, next)));
        Self { cluster: OwnCluster::of(env.local.cluster_id()), env, tracker }
    }

    /// Sets the cluster id, for a process that may already know it before it registers.
    pub fn belonging_to(self, cluster: OwnCluster) -> Self {
        Self { cluster, ..self }
    }

    /// Registers a storage node with meta, retrying until it succeeds or is permanently refused. Drop the
    /// future to cancel.
    pub async fn register_storage(
        &self,
        request: RegisterStorageRequest,
    ) -> Result<RegisterStorageResponse, Refused> {
        let response = self
            .call_with_retries(|meta_channel| {
                let request = request.clone();
                async move {
                    rpc::MetaClient::new(meta_channel)
                        .register_storage(request)
                        .await
                        .map(tonic::Response::into_inner)
                }
            })
            .await?;
        self.cluster.learn(&response.cluster_id);
        Ok(response)
    }

    /// Registers a proxy with meta, retrying until it succeeds or is permanently refused. Drop the future to
    /// cancel.
    pub async fn register_proxy(
        &self,
        request: RegisterProxyRequest,
    ) -> Result<RegisterProxyResponse, Refused> {
        let response = self
            .call_with_retries(|meta_channel| {
                let request = request.clone();
                async move {
                    rpc::MetaClient::new(meta_channel)
                        .register_proxy(request)
                        .await
                        .map(tonic::Response::into_inner)
                }
            })
            .await?;
        self.cluster.learn(&response.cluster_id);
        Ok(response)
    }

    /// Makes an admin call to meta's current leader: `client.admin(async |mut admin|
    /// admin.members(…).await)`. Retries until it succeeds or is permanently refused, so the call must be
    /// idempotent.
    pub async fn admin<T, F>(&self, call: impl Fn(Admin) -> F) -> Result<T, Refused>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        self.call_with_retries(|meta_channel| {
            let admin = MetaAdminClient::new(meta_channel).max_decoding_message_size(grpc::MESSAGE_BYTES_MAX);
            let answer = call(admin);
            async move { answer.await.map(tonic::Response::into_inner) }
        })
        .await
    }

    /// Returns the configured addresses of meta nodes, and those that meta has reported.
    pub fn addresses(&self) -> Vec<String> {
        self.tracker.lock().addrs()
    }

    /// Returns [`Self::addresses`], each once, beginning with the one that a call to the leader would try.
    pub fn addresses_leader_first(&self) -> Vec<String> {
        let tracker = self.tracker.lock();
        let mut addresses = Vec::from_iter(tracker.addr());
        for address in tracker.addrs() {
            addresses.extend((!addresses.contains(&address)).then_some(address));
        }
        addresses
    }

    /// Returns a channel to one meta node, whether it leads or not.
    pub fn channel_to(&self, addr: &str) -> Result<MetaChannel, Status> {
        let channel = self.tracker.lock().channel_to(&self.env, addr)?;
        Ok(InterceptedService::new(channel, self.cluster.clone()))
    }

    /// Opens a watch on meta's leader that reconnects by itself, repeats the heartbeat, and yields meta's
    /// events. The stream ends if meta does not know the node; the caller must then register and watch again.
    /// Dropping either returned value also ends it.
    pub fn watch(
        &self,
        first: Heartbeat,
    ) -> (HeartbeatSender, impl Stream<Item = Update> + Send + Unpin + use<>) {
        let (heartbeat, heartbeats) = latest::channel(first);
        let (events, yielded) = mpsc::channel(EVENTS_QUEUED);
        let watcher = Watcher::new(self.clone(), heartbeats, events);
        tokio::spawn(watcher.run());
        (HeartbeatSender(heartbeat), ReceiverStream::new(yielded))
    }

    /// Makes a call of any service to meta's leader, with the retries of [`Self::admin`].
    pub async fn call_with_retries<T, F>(&self, call: impl Fn(MetaChannel) -> F) -> Result<T, Refused>
    where
        F: Future<Output = Result<T, Status>>,
    {
        tokio::select! {
            biased;
            answer = self.retry(call) => answer,
            never = self.log_while_waiting() => match never {},
        }
    }

    /// Periodically logs that meta has not answered yet, with the last error and advice. Never returns.
    async fn log_while_waiting(&self) -> Infallible {
        let mut reminder = Reminder::default();
        loop {
            reminder.due().await;
            let (tried, failure) = self.tracker.lock().tried();
            tracing::warn!(
                tried,
                "still waiting for meta ({failure}): start the meta nodes, or correct the option `meta`"
            );
        }
    }

    async fn retry<T, F>(&self, call: impl Fn(MetaChannel) -> F) -> Result<T, Refused>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let mut retries = Retries::new();
        loop {
            match self.call_once(&call).await {
                Ok(answer) => return Ok(answer),
                Err(status) if is_permanent(&status) => return Err(Refused(Box::new(status))),
                Err(status) => {
                    tracing::debug!(%status, "meta did not answer");
                    retries.wait(&self.env, &status).await;
                }
            }
        }
    }

    async fn call_once<T, F>(&self, call: impl Fn(MetaChannel) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let (addr, meta_channel) = self.meta_channel()?;
        let answer = tokio::time::timeout(CALL_TIMEOUT, call(meta_channel)).await;
        let answer = answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time")));
        self.learn(&addr, answer.as_ref().err());
        answer
    }

    /// Returns the address of the meta node to call next, and a channel to it.
    fn meta_channel(&self) -> Result<(String, MetaChannel), Status> {
        let (addr, channel) = self.tracker.lock().channel(&self.env)?;
        Ok((addr, InterceptedService::new(channel, self.cluster.clone())))
    }

    fn learn(&self, addr: &str, error: Option<&Status>) {
        self.tracker.lock().learn(addr, error);
    }
}

/// The pacing of the retries of one call to meta.
struct Retries {
    backoff: Backoff,
    redirects: u32,
}

impl Retries {
    fn new() -> Self {
        Self { backoff: Backoff::new(RETRY_DELAYS), redirects: 0 }
    }

    /// Sleeps before the next retry, or returns at once if `status` redirects to the leader.
    async fn wait(&mut self, env: &Env, status: &Status) {
        if leader_named_by(status).is_some() && self.redirects < REDIRECTS_MAX {
            self.redirects += 1;
            return;
        }
        self.redirects = 0;
        let delay_ms = self.backoff.next_jittered_ms(env.entropy.next_u64());
        tokio::time::sleep(Duration::from_millis(delay_ms)).await;
    }
}
