//! The process's link to meta: registers this proxy, keeps the watch stream open, and publishes each topology
//! to the workers.

use std::{
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Context as _, ensure};
use daemon::{
    env::Env,
    meta_client::{HeartbeatSender, MetaClient, Update},
};
use proto::v1::{Heartbeat, RegisterProxyRequest, heartbeat};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tokio_stream::StreamExt as _;
use topology::{ClusterState, FORMAT, ProxyDetails, ProxyId, Version};

use super::topologies::{Topologies, Topology};

/// The delay before registering again after meta refused this proxy or the watch stream ended.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The address under which this proxy is announced to cluster clients. It also determines the proxy's id.
#[derive(Debug, Clone)]
pub struct LinkOptions {
    pub announce_host: String,
    pub announce_port: u16,
    /// The announced host name; empty if there is none.
    pub announce_hostname: String,
    /// True if the announced port accepts TLS. Meta is not told, because the port is the same either way.
    pub accepts_tls: bool,
    pub details: ProxyDetails,
}

impl LinkOptions {
    /// Returns the id of the proxy that announces this address.
    pub fn proxy_id(&self) -> ProxyId {
        ProxyId::of_address(&self.announce_host, self.announce_port)
    }
}

/// A callback that receives each new cluster state before workers see it and before meta gets the
/// acknowledgement. It returns true if the proxy's configured password is not in force, which meta is told.
pub type OnState = Box<dyn Fn(&ClusterState) -> bool + Send + Sync>;

/// Creates the link to meta. Returns its task (spawn it once, drop it to stop) and the receiver of the
/// topologies that it publishes.
pub fn link(
    env: &Env,
    meta: MetaClient,
    options: LinkOptions,
    configured: proto::v1::ConfiguredUsers,
    on_state: OnState,
    redis_replicas: watch::Receiver<Vec<String>>,
) -> (impl Future<Output = ()> + Send + use<>, Topologies) {
    let (publish, receiver) = watch::channel(Topology::unknown());
    let link = Link {
        incarnation: env.entropy.next_u64(),
        me: options.proxy_id(),
        meta,
        options,
        configured,
        on_state,
        redis_replicas,
        password_differs: AtomicBool::new(false),
        publish,
    };
    (link.run(), Topologies::new(receiver))
}

struct Link {
    meta: MetaClient,
    options: LinkOptions,
    configured: proto::v1::ConfiguredUsers,
    on_state: OnState,
    /// The last result of `on_state`.
    password_differs: AtomicBool,
    /// The addresses of the Redis replicas that follow through this proxy.
    redis_replicas: watch::Receiver<Vec<String>>,
    me: ProxyId,
    publish: watch::Sender<Topology>,
    incarnation: u64,
}

impl Link {
    async fn run(self) {
        loop {
            match self.meta.register_proxy(self.registration()).await {
                Ok(registered) => {
                    registered.notices.iter().for_each(|notice| tracing::warn!("{notice}"));
                    self.watch().await;
                }
                Err(refused) => tracing::error!(%refused, "meta refused to register this proxy; retrying"),
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Publishes the updates that meta sends, until meta no longer knows this proxy or sends a state that it
    /// cannot use.
    async fn watch(&self) {
        let (heartbeat, mut updates) = self.meta.watch(self.heartbeat());
        let mut reporting = std::pin::pin!(self.report_replicas(&heartbeat));
        loop {
            let update = tokio::select! {
                biased;
                update = updates.next() => update,
                never = &mut reporting => match never {},
            };
            let Some(update) = update else { return };
            match self.apply(update) {
                Ok(None) => {}
                Ok(Some(version)) => heartbeat.update(|h| {
                    h.acked_version = version.0;
                    h.password_differs = self.password_differs.load(Relaxed);
                }),
                Err(error) => {
                    tracing::error!("{error:#}; registering again");
                    return;
                }
            }
        }
    }

    /// Sends meta each change of the Redis replicas at once.
    async fn report_replicas(&self, heartbeat: &HeartbeatSender) -> std::convert::Infallible {
        let mut replicas = self.redis_replicas.clone();
        while replicas.changed().await.is_ok() {
            heartbeat.update(|h| h.redis_replicas.clone_from(&replicas.borrow()));
        }
        std::future::pending().await
    }

    /// Publishes one update from meta. Returns the version of the topology if it is a new one.
    fn apply(&self, update: Update) -> anyhow::Result<Option<Version>> {
        let mut routes = None;
        if !update.state.is_empty() {
            let state: ClusterState =
                serde_json::from_slice(&update.state).context("meta sent a malformed topology")?;
            // Only a meta node of an older version registers a proxy in such a cluster.
            ensure!(
                !state.is_too_old(),
                "the cluster is too old for this proxy: {}",
                topology::way_to_oldest_format()
            );
            let newer = Some(state).filter(|state| state.version > self.version());
            newer.iter().for_each(|state| self.password_differs.store((self.on_state)(state), Relaxed));
            let last = self.publish.borrow().routes.clone();
            routes = newer.map(|state| Arc::new(last.next(state, &self.me)));
        }
        let version = routes.as_ref().map(|routes| routes.version);
        self.publish.send_modify(|topology| {
            topology.updated_at = Instant::now();
            if let Some(routes) = routes {
                tracing::info!(version = %routes.version, "switched to a new topology");
                topology.routes = routes;
                topology.lease_until = None;
            }
            if !update.leaders.is_empty() {
                topology.leaders = Arc::from(update.leaders);
            }
            // A lease is valid for one version only, so ignore a lease for any other version.
            if Version(update.version) == topology.routes.version {
                topology.lease_until = topology.lease_until.max(update.lease_until);
            }
        });
        Ok(version)
    }

    fn version(&self) -> Version {
        self.publish.borrow().routes.version
    }

    fn heartbeat(&self) -> Heartbeat {
        Heartbeat {
            node: Some(heartbeat::Node::ProxyId(self.me.to_string())),
            acked_version: self.version().0,
            incarnation: self.incarnation,
            format: FORMAT,
            password_differs: self.password_differs.load(Relaxed),
            redis_replicas: self.redis_replicas.borrow().clone(),
            ..Heartbeat::default()
        }
    }

    fn registration(&self) -> RegisterProxyRequest {
        RegisterProxyRequest {
            proxy_id: self.me.to_string(),
            announce_host: self.options.announce_host.clone(),
            announce_port: u32::from(self.options.announce_port),
            announce_hostname: self.options.announce_hostname.clone(),
            cluster_id: self.publish.borrow().routes.state.cluster_id.clone(),
            incarnation: self.incarnation,
            format: FORMAT,
            configured: Some(self.configured.clone()),
            details: serde_json::to_vec(&self.options.details).expect("the details serialize to JSON").into(),
        }
    }
}
