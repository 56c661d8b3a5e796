//! Prints the "ready" line when clients can connect, and until then logs what the server is waiting for.

use std::{convert::Infallible, future::pending, path::PathBuf, time::Duration};

use daemon::{env::Env, meta_client::MetaClient, reminder::Reminder};
use proto::v1::GetStateRequest;
use proxy::PortTls;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
    sync::oneshot,
    time::{sleep, timeout},
};
use topology::ClusterState;

use super::{options::Options, roles::Roles};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const META_TIMEOUT: Duration = Duration::from_secs(2);
const REPLY_BYTES_MAX: u64 = 4096;

/// Waits until this process's proxy has `started` and serves keys, then prints the "ready" line. The future
/// never completes, so that it can be a `select!` branch.
pub(super) fn announce(
    roles: &Roles,
    options: &Options,
    env: Env,
    started: oneshot::Receiver<()>,
) -> impl Future<Output = Infallible> + use<> {
    let local = |listen: &str| listen.replace("0.0.0.0:", "127.0.0.1:").replace("[::]:", "[::1]:");
    let proxy = roles.proxy.as_ref();
    let cluster = proxy.map(|proxy| local(&proxy.listen));
    let plain = proxy.and_then(|proxy| proxy.plain_listen.as_deref()).map(local);
    // The proxy loads the same files, and reports what is wrong with them.
    let secured =
        proxy.and_then(|proxy| env.clone().secured(&proxy.security(), daemon::tls::Role::Proxy).ok());
    let meta = MetaClient::new(secured.unwrap_or(env), roles.meta_addresses.clone());
    let tls_flag = |mode| if mode == Some(PortTls::Yes) { " --tls" } else { "" };
    let cluster_tls = tls_flag(proxy.map(|proxy| proxy.cluster_listener_tls));
    let plain_tls = tls_flag(proxy.map(|proxy| proxy.plain_listener_tls));
    let in_plain_text = [(&cluster, cluster_tls), (&plain, plain_tls)];
    let probed =
        in_plain_text.into_iter().find_map(|(address, tls)| address.clone().filter(|_| tls.is_empty()));
    let dir: PathBuf = options.data_dir.clone();
    let is_open = roles.is_open();
    async move {
        if let (Some(cluster), Ok(())) = (cluster, started.await) {
            until_served(probed.as_deref(), &meta).await;
            let command = |address: &str, flag: &str| match address.rsplit_once(':') {
                Some((host, port)) => {
                    format!("redis-cli{flag} -h {} -p {port}", host.trim_matches(['[', ']']))
                }
                None => String::new(),
            };
            let plain =
                plain.map(|plain| format!(" or {} (plain)", command(&plain, plain_tls))).unwrap_or_default();
            let cluster = command(&cluster, &format!(" -c{cluster_tls}"));
            println!("ready: {cluster} (cluster){plain}; data in {}; Ctrl-C stops it", dir.display());
            if is_open {
                eprintln!("{}", daemon::security::open_warning("the meta or storage port of this machine"));
            }
        }
        pending().await
    }
}

/// Waits until the proxy serves keys, and periodically logs what is still missing. Without a port
/// for plain text to ask, it waits until every group has formed.
async fn until_served(proxy: Option<&str>, meta: &MetaClient) {
    let mut reminder = Reminder::default();
    let is_ready = async || match proxy {
        Some(proxy) => is_served(proxy).await.unwrap_or(false),
        None => state(meta)
            .await
            .is_some_and(|state| !state.groups.is_empty() && state.groups.values().all(|group| group.formed)),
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

/// Sends EXISTS to the proxy and returns true unless it replies CLUSTERDOWN. Other errors, such as NOAUTH,
/// count as ready.
async fn is_served(proxy: &str) -> std::io::Result<bool> {
    let mut stream = TcpStream::connect(proxy).await?;
    stream.write_all(b"EXISTS ready\r\n").await?;
    let mut line = String::new();
    BufReader::new(stream.take(REPLY_BYTES_MAX)).read_line(&mut line).await?;
    Ok(!line.is_empty() && !line.starts_with("-CLUSTERDOWN"))
}
