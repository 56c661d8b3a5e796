//! gRPC over the [`Net`](crate::env::Net) seam: the same client and server code runs on TCP and in
//! the simulation.

use std::{error::Error as _, future::Future, io, iter, pin::Pin, task, time::Duration};

use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite, BufReader, ReadBuf},
    time::Sleep,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Code, Status,
    service::Routes,
    transport::{Channel, Endpoint, Uri, server::Connected},
};
use tower::layer::{
    LayerFn, layer_fn,
    util::{Identity, Stack},
};

use crate::{
    env::{BoxIo, Env, Listener},
    security::{self, Gate},
    tls::{self, Role},
};

/// The maximum size of a gRPC message: 1 GiB of commands or replies, plus room for the envelope.
pub const MESSAGE_BYTES_MAX: usize = (1 << 30) + (64 << 20);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The idle time after which a gRPC connection sends a keepalive ping.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// The time that a client waits for the reply to a keepalive ping before it closes the connection.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// The time that a server waits for the reply to a keepalive ping. It is longer than a client's, because a
/// busy server may not have read the reply yet; it matches how long a busy storage node keeps its
/// leaderships.
const SERVER_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(15);
/// The time after which the connection of a refused caller is closed.
const REFUSED_LIFETIME: Duration = Duration::from_secs(5);
const SHUTDOWN_GRACE: Duration = Duration::from_millis(500);
/// The maximum HTTP/2 frame size that peers may send. It is large because each frame costs a system call on
/// both sides.
const FRAME_BYTES: u32 = 256 << 10;
/// The size of a connection's read buffer.
const READ_BYTES: usize = 64 << 10;
const STREAM_WINDOW_BYTES: u32 = 8 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;

/// The layers of every gRPC server: only the check of who may call what.
type Layers = Stack<LayerFn<fn(Routes) -> Gate<Routes>>, Identity>;
/// A [`server`] with its services.
pub type Router = tonic::transport::server::Router<Layers>;

/// Creates a gRPC channel to the storage node at `addr` (host:port) that connects on first use and reconnects after a failure.
pub fn channel(env: &Env, addr: &str) -> Result<Channel, tonic::transport::Error> {
    channel_with_ping_timeout(env, addr, KEEPALIVE_TIMEOUT)
}

/// Creates a [`channel`] to a meta node.
pub fn meta_channel(env: &Env, addr: &str) -> Result<Channel, tonic::transport::Error> {
    channel_to(env, addr, Role::Meta, KEEPALIVE_TIMEOUT)
}

/// Creates a [`channel`] whose keepalive timeout is `ping_timeout`. A storage node answers no pings while it
/// executes a long command; a client that gave up would lose the reply and send the same command again.
pub fn channel_with_ping_timeout(
    env: &Env,
    addr: &str,
    ping_timeout: Duration,
) -> Result<Channel, tonic::transport::Error> {
    channel_to(env, addr, Role::Storage, ping_timeout)
}

/// Creates a channel to a node whose certificate, with TLS, must have `role`.
fn channel_to(
    env: &Env,
    addr: &str,
    role: Role,
    ping_timeout: Duration,
) -> Result<Channel, tonic::transport::Error> {
    let env = env.clone();
    let target = addr.to_owned();
    let endpoint = Endpoint::from_shared(format!("http://{addr}"))?
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(ping_timeout)
        .keep_alive_while_idle(true)
        .max_frame_size(FRAME_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    Ok(endpoint.connect_with_connector_lazy(tower::service_fn(move |_: Uri| {
        let env = env.clone();
        let target = target.clone();
        async move {
            env.security
                .dial(&*env.net, &*env.entropy, &target, role)
                .await
                .map(|io| TokioIo::new(buffered(io)))
        }
    })))
}

/// Describes why a gRPC call failed: the server's message if it replied, or else the connection error.
pub fn cause_of(status: &Status) -> String {
    match io_error_of(status) {
        Some(error) => cause_of_io(error),
        None if status.code() == Code::Internal && status.source().is_some() => "no gRPC server".to_owned(),
        None => status.message().to_owned(),
    }
}

/// Returns true if a call failed because the server is there but one side does not accept the other.
pub fn is_denial(status: &Status) -> bool {
    matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied)
        || io_error_of(status).is_some_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
}

fn io_error_of(status: &Status) -> Option<&io::Error> {
    iter::successors(status.source(), |&error| error.source()).find_map(|error| error.downcast_ref())
}

fn cause_of_io(error: &io::Error) -> String {
    // A failed DNS lookup has no `ErrorKind` of its own, so it is recognised by its text.
    const UNRESOLVED: &str = "failed to lookup address information";
    let text = error.to_string();
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        io::ErrorKind::TimedOut => "no answer".to_owned(),
        _ if text.starts_with(UNRESOLVED) => "cannot resolve the name".to_owned(),
        _ => text,
    }
}

/// Returns a function that creates a [`channel`] to the node with `role` at a given address.
pub fn dialer(env: &Env, role: Role) -> impl Fn(&str) -> Result<Channel, tonic::transport::Error> + use<> {
    let env = env.clone();
    move |addr| channel_to(&env, addr, role, KEEPALIVE_TIMEOUT)
}

/// Returns a gRPC server builder with the settings that all Miraft servers use.
pub fn server() -> tonic::transport::Server<Layers> {
    tonic::transport::Server::builder()
        .max_frame_size(FRAME_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(SERVER_KEEPALIVE_TIMEOUT))
        .layer(layer_fn(Gate as fn(Routes) -> Gate<Routes>))
}

/// Serves like [`serve_in`], but without a secret or TLS. Tests use it for their stand-ins.
pub async fn serve(
    listener: Box<dyn Listener>,
    router: Router,
    shutdown: impl Future<Output = ()>,
) -> Result<(), tonic::transport::Error> {
    serve_in(Env::real(), listener, router, shutdown).await
}

/// Serves `router` on `listener`, to the callers that `env` accepts, until `shutdown` resolves. Running calls then get a short grace period and
/// are cut off, because streams between processes never end by themselves.
pub async fn serve_in(
    env: Env,
    listener: Box<dyn Listener>,
    router: Router,
    shutdown: impl Future<Output = ()>,
) -> Result<(), tonic::transport::Error> {
    if let Ok(bound) = listener.local_addr() {
        env.security.warn_if_open(bound);
    }
    let is_on_loopback =
        !env.is_simulated && listener.local_addr().is_ok_and(|bound| bound.ip().to_canonical().is_loopback());
    let incoming = ReceiverStream::new(tls::handshakes(listener, move |accepted| {
        let env = env.clone();
        async move {
            let address = accepted.peer;
            let attempts = env.local.attempts;
            let (io, caller) =
                env.security.accept(&*env.entropy, &env.clock, &attempts, accepted, is_on_loopback).await?;
            let end = caller.is_stranger().then(|| Box::pin(tokio::time::sleep(REFUSED_LIFETIME)));
            Some(io::Result::Ok(ServerIo {
                io: buffered(io),
                connected: security::Connected { address, caller, attempts },
                end,
            }))
        }
    }));
    let (ending, ended) = tokio::sync::oneshot::channel::<()>();
    let grace_over = async {
        shutdown.await;
        drop(ending);
        tokio::time::sleep(SHUTDOWN_GRACE).await;
    };
    tokio::select! {
        served = router.serve_with_incoming_shutdown(incoming, async { drop(ended.await) }) => served,
        () = grace_over => Ok(()),
    }
}

/// Adapts an accepted connection to the traits that tonic requires.
struct ServerIo {
    io: BufReader<BoxIo>,
    connected: security::Connected,
    /// The timer that ends the connection of a refused caller.
    end: Option<Pin<Box<Sleep>>>,
}

fn buffered(io: BoxIo) -> BufReader<BoxIo> {
    BufReader::with_capacity(READ_BYTES, io)
}

impl Connected for ServerIo {
    type ConnectInfo = security::Connected;

    fn connect_info(&self) -> security::Connected {
        self.connected.clone()
    }
}

impl AsyncRead for ServerIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> task::Poll<io::Result<()>> {
        if self.end.as_mut().is_some_and(|end| end.as_mut().poll(cx).is_ready())
            && self.connected.caller.is_stranger()
        {
            return task::Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl AsyncWrite for ServerIo {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
        buf: &[u8],
    ) -> task::Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> task::Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> task::Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> task::Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use proto::v1::{
        DataReply, DataRequest, MembersRequest,
        data_client::DataClient,
        data_server::{Data, DataServer},
        meta_admin_client::MetaAdminClient,
    };
    use test_kit::lockstep::Lockstep;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tonic::{Request, Response, Streaming};

    use super::*;
    use crate::env::{Accepted, BoxFuture, advertised};

    #[test]
    fn the_advertised_address_can_be_dialled() {
        let at = |text: &str| text.parse::<SocketAddr>().unwrap();
        assert_eq!(advertised("", at("10.0.0.1:7")).unwrap(), "10.0.0.1:7");
        assert_eq!(advertised("node:7", at("0.0.0.0:7")).unwrap(), "node:7");
        assert!(advertised("", at("0.0.0.0:7")).is_err());
    }

    /// A data service that answers each stream at once with one message.
    struct Prompt;

    #[tonic::async_trait]
    impl Data for Prompt {
        type StreamStream = tokio_stream::Once<Result<DataReply, Status>>;

        async fn stream(
            &self,
            _: Request<Streaming<DataRequest>>,
        ) -> Result<Response<Self::StreamStream>, Status> {
            Ok(Response::new(tokio_stream::once(Ok(DataReply::default()))))
        }
    }

    /// A listener that simulates a busy server: it reads nothing from a new connection for the given time.
    struct Busy(Box<dyn Listener>, Duration);

    impl Listener for Busy {
        fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
            Box::pin(async {
                let accepted = self.0.accept().await?;
                let until = Box::pin(tokio::time::sleep(self.1));
                Ok(Accepted { io: Box::new(Unread { io: accepted.io, until }), ..accepted })
            })
        }

        fn local_addr(&self) -> io::Result<SocketAddr> {
            self.0.local_addr()
        }
    }

    struct Unread {
        io: BoxIo,
        until: Pin<Box<Sleep>>,
    }

    impl AsyncRead for Unread {
        fn poll_read(
            mut self: Pin<&mut Self>,
            cx: &mut task::Context<'_>,
            buf: &mut ReadBuf<'_>,
        ) -> task::Poll<io::Result<()>> {
            task::ready!(self.until.as_mut().poll(cx));
            Pin::new(&mut self.io).poll_read(cx, buf)
        }
    }

    impl AsyncWrite for Unread {
        fn poll_write(
            mut self: Pin<&mut Self>,
            cx: &mut task::Context<'_>,
            buf: &[u8],
        ) -> task::Poll<io::Result<usize>> {
            Pin::new(&mut self.io).poll_write(cx, buf)
        }

        fn poll_flush(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> task::Poll<io::Result<()>> {
            Pin::new(&mut self.io).poll_flush(cx)
        }

        fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> task::Poll<io::Result<()>> {
            Pin::new(&mut self.io).poll_shutdown(cx)
        }
    }

    #[tokio::test]
    async fn a_long_keepalive_timeout_outlasts_a_busy_server() {
        Lockstep::start();
        let env = Env::real();
        let busy = KEEPALIVE_INTERVAL + KEEPALIVE_TIMEOUT + Duration::from_secs(1);
        let listener = Busy(env.net.bind("127.0.0.1:0").await.unwrap(), busy);
        let addr = listener.local_addr().unwrap().to_string();
        let router = server().add_service(DataServer::new(Prompt));
        tokio::spawn(serve(Box::new(listener), router, std::future::pending()));
        let ask = async |channel: Result<Channel, _>| {
            let requests = Request::new(tokio_stream::pending::<DataRequest>());
            DataClient::new(channel.unwrap()).stream(requests).await.map(drop)
        };
        let (patient, other) =
            tokio::join!(ask(channel_with_ping_timeout(&env, &addr, 2 * busy)), ask(channel(&env, &addr)));
        assert!(patient.is_ok(), "{patient:?}");
        assert!(other.is_err(), "it takes the server to be gone");
    }

    #[tokio::test]
    async fn a_server_of_another_kind_is_named() {
        Lockstep::start();
        let env = Env::real();
        let mut listener = env.net.bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            let mut redis = listener.accept().await.unwrap().io;
            redis.write_all(b"-ERR unknown command 'PRI'\r\n").await.unwrap();
            // Keep the connection open until the client has read the error.
            let _ = redis.read_to_end(&mut Vec::new()).await;
        });
        let mut client = MetaAdminClient::new(channel(&env, &addr).unwrap());
        let status = client.members(MembersRequest {}).await.unwrap_err();
        assert_eq!(cause_of(&status), "no gRPC server", "{status:?}");
    }
}
