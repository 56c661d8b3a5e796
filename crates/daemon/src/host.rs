//! The traits through which a process reaches the wall clock, randomness and the network, and their real
//! implementations. Timers need no trait, because the simulation controls tokio's.

use std::{
    future::Future,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::movable::MovableStream;

/// A bidirectional byte stream, such as a TCP connection.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// A boxed network connection, either accepted or dialled.
pub type BoxIo = Box<dyn Io>;
/// A boxed future, for the object-safe traits below.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The wall clock. It may jump, so a caller that needs monotonic time takes the maximum with its last
/// reading.
pub trait Clock: Send + Sync + 'static {
    /// Returns the milliseconds since the Unix epoch.
    fn now_ms(&self) -> u64;

    /// Returns the microseconds since the Unix epoch, at the clock's resolution.
    fn now_us(&self) -> u64 {
        self.now_ms() * 1000
    }
}

/// A source of randomness for ids, jitter and secrets.
pub trait Entropy: Send + Sync + 'static {
    fn next_u64(&self) -> u64;

    /// Fills `bytes` with randomness for secrets. The real implementation is cryptographically secure.
    fn fill_secret(&self, bytes: &mut [u8]) {
        for chunk in bytes.chunks_mut(8) {
            chunk.copy_from_slice(&self.next_u64().to_le_bytes()[..chunk.len()]);
        }
    }
}

/// A newly accepted connection with its addresses.
pub struct Accepted {
    pub io: BoxIo,
    pub peer: SocketAddr,
    /// The local address of the connection, which matters when the listener is bound to all interfaces.
    pub local: SocketAddr,
}

/// A listening socket that accepts connections.
pub trait Listener: Send + 'static {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>>;
    /// Sets the idle time in seconds after which TCP keepalive probes start on newly accepted connections; 0
    /// disables them.
    fn set_keepalive(&mut self, _idle_s: Arc<AtomicI64>) {}
    /// Makes newly accepted connections follow the thread that uses them.
    fn make_movable(&mut self) {}
    fn local_addr(&self) -> io::Result<SocketAddr>;
}

/// Opens outgoing connections and listening sockets.
pub trait Net: Send + Sync + 'static {
    /// Connects to `addr`, given as host:port.
    fn dial<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<BoxIo>>;
    /// Listens on `addr`, given as host:port; port 0 picks a free port.
    fn bind<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>>;
}

/// Returns the host:port that a process advertises to others: the configured one, or else its listening
/// address.
pub fn advertised(configured: &str, bound: SocketAddr) -> anyhow::Result<String> {
    anyhow::ensure!(
        !configured.is_empty() || !bound.ip().is_unspecified(),
        "advertise: this node listens on every address; set the host:port under which others reach it"
    );
    Ok(if configured.is_empty() { bound.to_string() } else { configured.to_owned() })
}

pub(crate) struct SystemClock;

impl Clock for SystemClock {
    fn now_ms(&self) -> u64 {
        self.now_us() / 1000
    }

    // This is the only place where the code may read the system clock.
    #[allow(clippy::disallowed_methods)]
    fn now_us(&self) -> u64 {
        SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |d| d.as_micros() as u64)
    }
}

pub(crate) struct OsEntropy;

impl Entropy for OsEntropy {
    fn next_u64(&self) -> u64 {
        use std::hash::{BuildHasher, Hasher};
        // `RandomState` is seeded by the operating system and gives a different hash on every call.
        std::collections::hash_map::RandomState::new().build_hasher().finish()
    }

    fn fill_secret(&self, bytes: &mut [u8]) {
        getrandom::fill(bytes).expect("the operating system has randomness");
    }
}

pub(crate) struct Tcp;

pub(crate) struct TcpListener {
    socket: tokio::net::TcpListener,
    keepalive_s: Option<Arc<AtomicI64>>,
    is_movable: bool,
}

impl TcpListener {
    fn boxed(socket: tokio::net::TcpListener) -> Box<dyn Listener> {
        Box::new(Self { socket, keepalive_s: None, is_movable: false })
    }

    /// Returns the TCP keepalive settings for a new connection, or `None` if keepalive is off.
    fn keepalive(&self) -> Option<TcpKeepalive> {
        const PROBES: u32 = 3;
        let idle_s = self.keepalive_s.as_ref()?.load(Relaxed);
        let idle = Duration::from_secs(u64::try_from(idle_s).ok().filter(|&idle| idle > 0)?);
        let between = (idle / PROBES).max(Duration::from_secs(1));
        Some(TcpKeepalive::new().with_time(idle).with_interval(between).with_retries(PROBES))
    }
}

/// The unsent bytes at which the kernel takes no more for an accepted connection. By default it would take megabytes
/// for each peer that does not read, and they count towards the memory limit of a container.
pub const UNSENT_BYTES_MAX: usize = 128 << 10;

impl Listener for TcpListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async move {
            let (stream, peer) = self.socket.accept().await?;
            stream.set_nodelay(true)?;
            #[cfg(target_os = "linux")]
            SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX as u32)?;
            if let Some(keepalive) = self.keepalive() {
                SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
            }
            let local = stream.local_addr()?;
            let io: BoxIo =
                if self.is_movable { Box::new(MovableStream::new(stream)) } else { Box::new(stream) };
            Ok(Accepted { io, peer, local })
        })
    }

    fn set_keepalive(&mut self, idle_s: Arc<AtomicI64>) {
        self.keepalive_s = Some(idle_s);
    }

    fn make_movable(&mut self) {
        self.is_movable = true;
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }
}

impl Net for Tcp {
    fn dial<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<BoxIo>> {
        Box::pin(async move {
            let stream = tokio::net::TcpStream::connect(addr).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as BoxIo)
        })
    }

    fn bind<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move { Ok(TcpListener::boxed(tokio::net::TcpListener::bind(addr).await?)) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the kernel's timer field, from `/proc/net/tcp`, of the connection between two local ports.
    fn timer(local: u16, remote: u16) -> String {
        let connections = std::fs::read_to_string("/proc/net/tcp").unwrap();
        let ends = [format!(":{local:04X}"), format!(":{remote:04X}")];
        let fields = connections.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let mut found =
            fields.filter(|fields| fields[1].ends_with(&ends[0]) && fields[2].ends_with(&ends[1]));
        found.next().expect("the connection is there")[5].to_owned()
    }

    #[tokio::test]
    async fn idle_connections_get_tcp_keepalive() {
        const NO_TIMER: &str = "00:";
        const KEEPALIVE: &str = "02:";
        let net = Tcp;
        let mut listener = net.bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let addr = format!("127.0.0.1:{port}");
        let idle_s = Arc::new(AtomicI64::new(300));
        listener.set_keepalive(idle_s.clone());
        for (seconds, expected) in [(300, KEEPALIVE), (0, NO_TIMER)] {
            idle_s.store(seconds, Relaxed);
            let (_dialled, accepted) = tokio::join!(net.dial(&addr), listener.accept());
            let accepted = accepted.unwrap();
            let timer = timer(port, accepted.peer.port());
            assert!(timer.starts_with(expected), "{seconds}: {timer}");
        }
    }

    #[tokio::test]
    async fn a_connection_has_one_of_the_addresses_of_its_listener() {
        let net = Tcp;
        let mut listener = net.bind("0.0.0.0:0").await.unwrap();
        let addr = format!("127.0.0.1:{}", listener.local_addr().unwrap().port());
        let (_dialled, accepted) = tokio::join!(net.dial(&addr), listener.accept());
        assert_eq!(accepted.unwrap().local.to_string(), addr);
    }
}
