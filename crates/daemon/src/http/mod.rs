//! The HTTP listener of a process, for operators and their tools:
//!
//! | | |
//! |---|---|
//! | `GET /healthz` | 200 while the process runs |
//! | `GET /readyz` | 200 once it can do its work, 503 before, while it stops, and while its certificate is expired |
//! | `GET /metrics` | Prometheus (OpenMetrics text) |
//! | `GET /log-level`, `PUT /log-level` | the log filter: read, change (body: the new filter; from the same machine) |

mod process_metrics;

use std::{
    fmt, io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use axum::{
    Router,
    extract::{ConnectInfo, State, connect_info::Connected},
    http::{StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
    serve::IncomingStream,
};
use prometheus_client::registry::Registry;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::mpsc,
};
use tokio_util::sync::CancellationToken;

use crate::{
    env::{Accepted, BoxIo, Env},
    logging,
    tls::{self, ClientAuth, Credentials, Expiry, Greeting},
};

/// A shared flag that says whether the process is ready to serve (`/readyz`). It is initially false.
#[derive(Debug, Clone, Default)]
pub struct Readiness(Arc<AtomicBool>);

impl Readiness {
    pub fn set(&self, ready: bool) {
        self.0.store(ready, Ordering::Release);
    }

    pub fn get(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// The state that the HTTP handlers report: readiness and metrics.
#[derive(Clone)]
struct Shown {
    condition: Condition,
    registry: Arc<Registry>,
}

/// The inputs of `/readyz`: the server's own verdict, and the certificates in its environment.
#[derive(Clone)]
struct Condition {
    readiness: Readiness,
    env: Env,
}

impl Condition {
    /// Returns the reply that says why the process is not ready, or `None` if it is.
    fn obstacle(&self) -> Option<String> {
        let now_s = self.env.clock.now_ms() / 1000;
        let expiries = self.env.security.expiries();
        match expiries.iter().find(|expiry| !expiry.is_authority && now_s > expiry.not_after_s) {
            Some(Expiry { file, not_after_s, .. }) => Some(format!(
                "not ready: the certificate in {} expired at {}: replace it\n",
                file.display(),
                tls::date(*not_after_s)
            )),
            None => (!self.readiness.get()).then(|| "not ready\n".to_owned()),
        }
    }
}

impl fmt::Debug for Condition {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.readiness.fmt(formatter)
    }
}

/// Starts the HTTP server on `addr` (host:port) in a background task that runs until `stop`, and returns the
/// bound address. Adds the process metrics to the server's `registry`.
pub async fn start(
    env: &Env,
    addr: &str,
    mut registry: Registry,
    readiness: Readiness,
    stop: CancellationToken,
) -> io::Result<SocketAddr> {
    let condition = Condition { readiness, env: env.clone() };
    process_metrics::register(&mut registry, condition.clone(), env.clock.now_ms());
    let listener = env.net.bind(addr).await?;
    let bound = listener.local_addr()?;
    let app = router(Shown { condition, registry: Arc::new(registry) });
    let app = app.into_make_service_with_connect_info::<Peer>();
    let certificate = env.security.http();
    let connections = tls::handshakes(listener, move |accepted| secure(certificate.clone(), accepted));
    tokio::spawn(async move {
        let serve = axum::serve(AxumListener { connections, bound }, app);
        if let Err(error) = serve.with_graceful_shutdown(stop.cancelled_owned()).await {
            tracing::error!(%error, "the HTTP listener failed");
        }
    });
    Ok(bound)
}

fn router(shown: Shown) -> Router {
    Router::new()
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .route("/log-level", get(log_level).put(put_log_level))
        .with_state(shown)
}

async fn readyz(State(shown): State<Shown>) -> (StatusCode, String) {
    match shown.condition.obstacle() {
        None => (StatusCode::OK, "ready\n".to_owned()),
        Some(obstacle) => (StatusCode::SERVICE_UNAVAILABLE, obstacle),
    }
}

async fn metrics(State(shown): State<Shown>) -> Response {
    const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    let mut text = String::new();
    match prometheus_client::encoding::text::encode(&mut text, &shown.registry) {
        Ok(()) => ([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

async fn log_level() -> Response {
    match logging::filter() {
        Some(filter) => format!("{filter}\n").into_response(),
        None => (StatusCode::NOT_FOUND, logging::LogError::NotSetUp.to_string()).into_response(),
    }
}

/// Handles `PUT /log-level`. Only loopback clients may change the level, because remote metrics scrapers
/// reach this listener too.
async fn put_log_level(ConnectInfo(Peer(peer)): ConnectInfo<Peer>, body: String) -> Response {
    if !peer.ip().to_canonical().is_loopback() {
        return (StatusCode::FORBIDDEN, "the log level can be changed only from localhost\n").into_response();
    }
    match logging::set_filter(body.trim()) {
        Ok(()) => {
            tracing::info!(filter = body.trim(), "log level changed");
            StatusCode::NO_CONTENT.into_response()
        }
        Err(error) => (StatusCode::BAD_REQUEST, format!("{error}\n")).into_response(),
    }
}

/// The address of an HTTP client.
#[derive(Debug, Clone, Copy)]
struct Peer(SocketAddr);

impl Connected<IncomingStream<'_, AxumListener>> for Peer {
    fn connect_info(stream: IncomingStream<'_, AxumListener>) -> Self {
        Self(*stream.remote_addr())
    }
}

/// Performs the TLS handshake if the listener has a certificate. A client without TLS gets an HTTP error.
async fn secure(certificate: Option<Credentials>, accepted: Accepted) -> Option<(BoxIo, SocketAddr)> {
    const USE_HTTPS: &[u8] =
        b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\r\nthis port requires TLS: use https://\n";
    /// The number of bytes of a refused request that are read, because closing over unread bytes resets the
    /// connection.
    const REQUEST_BYTES: u64 = 4096;
    let Some(certificate) = certificate else { return Some((accepted.io, accepted.peer)) };
    let (greeting, mut io) = tls::greeting(accepted.io).await.ok()?;
    if greeting != Greeting::Tls {
        let refuse = async {
            io.write_all(USE_HTTPS).await?;
            io.shutdown().await?;
            tokio::io::copy(&mut io.take(REQUEST_BYTES), &mut tokio::io::sink()).await
        };
        let _ = tokio::time::timeout(tls::HANDSHAKE_TIMEOUT, refuse).await;
        return None;
    }
    let secured = certificate.accept(io, ClientAuth::No).await;
    let secured = secured.inspect_err(|error| tracing::debug!(%error, "an HTTPS handshake failed")).ok()?;
    Some((secured.io, accepted.peer))
}

/// Adapts the connections that are ready for HTTP to axum's listener trait.
struct AxumListener {
    connections: mpsc::Receiver<(BoxIo, SocketAddr)>,
    bound: SocketAddr,
}

impl axum::serve::Listener for AxumListener {
    type Io = BoxIo;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (BoxIo, SocketAddr) {
        match self.connections.recv().await {
            Some(connection) => connection,
            // The accept loop only ends when the runtime shuts down.
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.bound)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_log_level_is_changed_from_the_same_machine_only() {
        for (peer, may) in [
            ("127.0.0.1:5000", true),
            ("[::1]:5000", true),
            ("[::ffff:127.0.0.1]:5000", true),
            ("10.0.0.7:5000", false),
            ("[2001:db8::7]:5000", false),
        ] {
            let asked = put_log_level(ConnectInfo(Peer(peer.parse().unwrap())), "lots".to_owned()).await;
            assert_eq!(asked.status() != StatusCode::FORBIDDEN, may, "{peer}");
        }
    }
}
