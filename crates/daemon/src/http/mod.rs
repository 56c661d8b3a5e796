//! The HTTP listener of a process, for operators and their tools:
//!
//! | | |
//! |---|---|
//! | `GET /healthz` | 200 while the process runs |
//! | `GET /readyz` | 200 once it can do its work, 503 before, while it stops, and while its certificate is expired |
//! | `GET /readyz/ROLE` | the readiness of one role of a server |
//! | `GET /metrics` | Prometheus (OpenMetrics text) |
//! | `GET /log-level`, `PUT /log-level` | the log filter: read, change (body: the new filter; from the same machine) |

mod deadline;
mod parts;
mod process_metrics;

use std::{io, net::SocketAddr, sync::Arc};

use axum::{
    Router,
    extract::{ConnectInfo, connect_info::Connected},
    http::{StatusCode, Uri, header},
    response::{IntoResponse, Response},
    routing::{get, put},
    serve::IncomingStream,
};
use prometheus_client::{
    encoding::text::{encode_eof, encode_registry},
    registry::Registry,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::mpsc,
};
use tokio_util::sync::CancellationToken;

use self::parts::{Degree, Shown};
pub use self::parts::{Part, Parts, Readiness};
use crate::{
    host::{Accepted, BoxIo, Clock, Net},
    logging,
    security::Security,
    tls::{self, ClientAuth, Credentials, Greeting, Role},
};

/// The things that a listener serves.
pub struct Site {
    parts: Parts,
    roles: Vec<Role>,
    pages: Router,
}

impl Site {
    /// Returns the site of one role.
    pub fn of(part: &Arc<Part>) -> Self {
        let parts = Parts::default();
        parts.add(part.clone());
        Self::of_all(parts, vec![part.role])
    }

    /// Returns the site of a process whose `roles` add themselves to `parts`.
    pub fn of_all(parts: Parts, roles: Vec<Role>) -> Self {
        Self { parts, roles, pages: without_console() }
    }

    /// Adds the routes of a console, which include `PUT /log-level`. Their handlers can extract a `ConnectInfo<Peer>`.
    pub fn with_pages(self, pages: Router) -> Self {
        Self { pages, ..self }
    }

    /// Serves on `addr` (host:port) in a background task that runs until `stop`, and returns the bound address.
    pub(crate) async fn start(
        self,
        (net, clock, security): (&dyn Net, &Arc<dyn Clock>, &Security),
        addr: &str,
        stop: CancellationToken,
    ) -> io::Result<SocketAddr> {
        let listener = net.bind(addr).await?;
        let bound = listener.local_addr()?;
        if !bound.ip().is_loopback() {
            self.parts.set_public();
        }
        let shown = Shown { parts: self.parts, roles: self.roles, clock: clock.clone() };
        let app = router(shown).merge(self.pages).into_make_service_with_connect_info::<Peer>();
        let certificate = security.http();
        let connections = tls::handshakes(listener, move |accepted| secure(certificate.clone(), accepted));
        tokio::spawn(async move {
            let serve = axum::serve(AxumListener { connections, bound }, app);
            if let Err(error) = serve.with_graceful_shutdown(stop.cancelled_owned()).await {
                tracing::error!(%error, "the HTTP listener failed");
            }
        });
        Ok(bound)
    }
}

fn router(shown: Shown) -> Router {
    let process = Arc::new(process_metrics::registry(shown.clone(), shown.clock.now_ms()));
    let parts = shown.parts.clone();
    let mut router = Router::new()
        .route("/healthz", get(async || "ok\n"))
        .route("/metrics", get(async move || metrics(&parts, &process)))
        .route("/log-level", get(log_level));
    for role in shown.roles.iter().copied().map(Some).chain([None]) {
        let path = role.map(|role| format!("/{role}")).unwrap_or_default();
        let shown = shown.clone();
        let handler = async move |uri: Uri| {
            let wanted = if uri.query() == Some("partly") { Degree::Partly } else { Degree::Fully };
            readyz(shown.obstacle(role, wanted))
        };
        router = router.route(&format!("/readyz{path}"), get(handler));
    }
    router
}

fn readyz(obstacle: Option<String>) -> (StatusCode, String) {
    match obstacle {
        None => (StatusCode::OK, "ready\n".to_owned()),
        Some(obstacle) => (StatusCode::SERVICE_UNAVAILABLE, obstacle),
    }
}

fn metrics(parts: &Parts, process: &Registry) -> Response {
    const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    let mut text = String::new();
    let parts = parts.all();
    let mut registries = parts.iter().map(|part| &part.registry).chain([process]);
    let encoded = registries.try_for_each(|registry| encode_registry(&mut text, registry));
    match encoded.and_then(|()| encode_eof(&mut text)) {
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

/// Returns the routes that stand in for those of a console.
pub(crate) fn without_console() -> Router {
    Router::new().route("/log-level", put(async |ConnectInfo(peer), body: String| put_log_level(peer, &body)))
}

/// Handles `PUT /log-level`. Only loopback clients may change the level, because remote metrics scrapers
/// reach this listener too.
pub fn put_log_level(peer: Peer, body: &str) -> Response {
    if !peer.remote.ip().to_canonical().is_loopback() {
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

/// The addresses of both ends of an HTTP connection.
#[derive(Debug, Clone, Copy)]
pub struct Peer {
    pub remote: SocketAddr,
    pub local: SocketAddr,
}

impl Connected<IncomingStream<'_, AxumListener>> for Peer {
    fn connect_info(stream: IncomingStream<'_, AxumListener>) -> Self {
        *stream.remote_addr()
    }
}

/// Performs the TLS handshake if the listener has a certificate. A client without TLS gets an HTTP error.
async fn secure(certificate: Option<Credentials>, accepted: Accepted) -> Option<(BoxIo, Peer)> {
    const USE_HTTPS: &[u8] =
        b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\r\nthis port requires TLS: use https://\n";
    /// The number of bytes of a refused request that are read, because closing over unread bytes resets the
    /// connection.
    const REQUEST_BYTES: u64 = 4096;
    let peer = Peer { remote: accepted.peer, local: accepted.local };
    let Some(certificate) = certificate else { return Some((accepted.io, peer)) };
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
    Some((secured.io, peer))
}

/// Adapts the connections that are ready for HTTP to axum's listener trait.
struct AxumListener {
    connections: mpsc::Receiver<(BoxIo, Peer)>,
    bound: SocketAddr,
}

impl axum::serve::Listener for AxumListener {
    type Io = BoxIo;
    type Addr = Peer;

    async fn accept(&mut self) -> (BoxIo, Peer) {
        match self.connections.recv().await {
            Some((io, peer)) => (Box::new(deadline::WithDeadline::new(io)), peer),
            // The accept loop only ends when the runtime shuts down.
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<Peer> {
        Ok(Peer { remote: self.bound, local: self.bound })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_level_is_changed_from_the_same_machine_only() {
        for (peer, may) in [
            ("127.0.0.1:5000", true),
            ("[::1]:5000", true),
            ("[::ffff:127.0.0.1]:5000", true),
            ("10.0.0.7:5000", false),
            ("[2001:db8::7]:5000", false),
        ] {
            let ends = Peer { remote: peer.parse().unwrap(), local: ([10, 0, 0, 1], 8080).into() };
            let asked = put_log_level(ends, "lots");
            assert_eq!(asked.status() != StatusCode::FORBIDDEN, may, "{peer}");
        }
    }
}
