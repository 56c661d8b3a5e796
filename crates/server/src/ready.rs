//! Finds out when clients can connect, and until then logs what the server is waiting for.

use std::{convert::Infallible, future::pending, path::PathBuf, time::Duration};

use client::{Connection, Limits, Reply};
use daemon::{env::Env, meta_client::MetaClient, reminder::Reminder};
use proto::v1::GetStateRequest;
use proxy::PortTls;
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};
use topology::ClusterState;

use crate::{options::Options, roles::Roles};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const META_TIMEOUT: Duration = Duration::from_secs(2);
const REPLY_BYTES_MAX: u64 = 4096;

/// The description of a server whose proxy serves keys.
#[derive(Debug, Clone)]
pub struct Ready {
    pub cluster: Option<ClientPort>,
    pub plain: Option<ClientPort>,
    pub unixsocket: Option<String>,
    /// The address of the console, if the server has an HTTP listener.
    pub console: Option<String>,
    pub data_dir: PathBuf,
    /// True if the meta or storage node obeys anyone on the network, and is to warn of that.
    pub warns_of_open_ports: bool,
}

/// A listener of the proxy, as a client on the same machine reaches it.
#[derive(Debug, Clone)]
pub struct ClientPort {
    /// The listener's host:port.
    pub address: String,
    pub requires_tls: bool,
}

impl ClientPort {
    fn new(listen: &str, tls: PortTls) -> Self {
        Self { address: from_this_machine(listen), requires_tls: tls == PortTls::Yes }
    }
}

fn from_this_machine(listen: &str) -> String {
    listen.replace("0.0.0.0:", "127.0.0.1:").replace("[::]:", "[::1]:")
}

/// Waits until this server's proxy is `listening` and serves keys, then calls `started`. The future never completes,
/// so that it can be a `select!` branch.
pub(crate) fn announce(
    roles: &Roles,
    options: &Options,
    env: Env,
    listening: oneshot::Receiver<()>,
    started: Box<dyn FnOnce(Ready)>,
) -> impl Future<Output = Infallible> + use<> {
    let proxy = roles.proxy.as_ref();
    let ready = proxy.map(|proxy| Ready {
        cluster: (!proxy.listen.is_empty())
            .then(|| ClientPort::new(&proxy.listen, proxy.cluster_listener_tls)),
        unixsocket: proxy.unixsocket.clone(),
        plain: proxy.plain_listen.as_deref().map(|listen| ClientPort::new(listen, proxy.plain_listener_tls)),
        console: options.http_listen.as_ref().or(proxy.http_listen.as_ref()).map(|listen| {
            format!("{}://{}/", if proxy.tls_http { "https" } else { "http" }, from_this_machine(listen))
        }),
        data_dir: options.data_dir.clone(),
        warns_of_open_ports: roles.warns_of_open_ports(),
    });
    let has_password =
        proxy.is_some_and(|proxy| !proxy.requirepass.is_empty() || proxy.requirepass_file.is_some());
    // The proxy loads the same files, and reports what is wrong with them.
    let secured =
        proxy.and_then(|proxy| env.clone().secured(&proxy.security(), daemon::tls::Role::Proxy).ok());
    let meta = MetaClient::new(secured.unwrap_or_else(|| env.clone()), roles.meta_addresses.clone());
    async move {
        if let (Some(ready), Ok(())) = (ready, listening.await) {
            let probed =
                ready.cluster.iter().chain(&ready.plain).find(|port| !port.requires_tls && !has_password);
            until_served(&env, probed, &meta).await;
            started(ready);
        }
        pending().await
    }
}

/// Waits until the proxy serves keys, and periodically logs what is still missing. If it cannot ask the proxy,
/// because that wants TLS or a password, it waits for the proxy's own readiness.
async fn until_served(env: &Env, proxy: Option<&ClientPort>, meta: &MetaClient) {
    let mut reminder = Reminder::default();
    let is_ready = async || {
        // A probe of a cluster that is still being founded would count as a slow command and as an error.
        if !state(meta).await.is_some_and(|state| state.groups.values().any(|group| group.formed)) {
            return false;
        }
        if let Some(proxy) = proxy
            && let Some(is_served) = is_served(env, &proxy.address).await
        {
            return is_served;
        }
        env.parts.is_ready(daemon::tls::Role::Proxy)
    };
    while !is_ready().await {
        if reminder.is_due() {
            match state(meta).await {
                Some(state) => tracing::info!("{}", missing(&state)),
                None => tracing::info!("waiting for the meta nodes of the first hosts in `join`"),
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn state(meta: &MetaClient) -> Option<ClusterState> {
    let asked = meta.admin(async |mut admin| admin.get_state(GetStateRequest {}).await);
    serde_json::from_slice(&timeout(META_TIMEOUT, asked).await.ok()?.ok()?.state).ok()
}

fn missing(state: &ClusterState) -> String {
    match state.present_stores().count() {
        stores if state.groups.is_empty() => {
            format!("waiting for storage nodes, {stores} so far: run the same command on the other hosts")
        }
        _ if state.stores.values().any(|node| node.waits_for.is_some()) => {
            "waiting for a storage node's missing data directory: `miraft doctor` says what to do".to_owned()
        }
        _ => "waiting for the groups to elect leaders: a majority of the storage nodes must be running"
            .to_owned(),
    }
}

/// Sends EXISTS to the proxy, and returns whether it is served. Returns `None` after an error that says nothing about
/// that, such as NOAUTH.
async fn is_served(env: &Env, proxy: &str) -> Option<bool> {
    let ask = async {
        let mut connection = Connection::open(&*env.net, proxy, Limits::lines(REPLY_BYTES_MAX)).await.ok()?;
        connection.call(&["EXISTS", "ready"]).await.ok()
    };
    match ask.await {
        Some(Reply::Error(text)) => text.starts_with(b"CLUSTERDOWN").then_some(false),
        reply => Some(reply.is_some()),
    }
}
