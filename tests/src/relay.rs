//! A TCP relay that delays data by a random time in both directions, to simulate a slow network between two
//! processes. It can also cut the link, or answer in the place of the target.

use std::{
    net::SocketAddr,
    ops::RangeInclusive,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use daemon::env::Env;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::{mpsc, watch},
    time::{Instant, sleep_until},
};

use crate::rng::Rng;

/// The maximum number of chunks queued in one direction of a connection.
const CHUNKS_QUEUED: usize = 1024;

/// The way in which a relay treats connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Link {
    /// Connections are forwarded.
    Up,
    /// Connections are closed at once.
    Cut,
    /// Each connection gets this reply to its first bytes, and nothing else.
    Answering(&'static str),
}

/// A running TCP relay. It stops with the tokio runtime that started it.
pub struct Relay {
    address: SocketAddr,
    target: Arc<OnceLock<String>>,
    accepted: Arc<AtomicU64>,
    link: watch::Sender<Link>,
}

impl Relay {
    /// Starts a relay on a free port. Each chunk is delayed by a random time in `delay_ms`, and the order is
    /// preserved.
    pub async fn start(delay_ms: RangeInclusive<u64>) -> std::io::Result<Self> {
        Self::start_with(move |_| delay_ms.clone()).await
    }

    /// Starts a relay that asks `delay_ms` for the delays of each new connection, given the number of earlier
    /// connections.
    pub async fn start_with(
        delay_ms: impl Fn(u64) -> RangeInclusive<u64> + Send + 'static,
    ) -> std::io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let relay = Self {
            address: listener.local_addr()?,
            target: Arc::default(),
            accepted: Arc::default(),
            link: watch::Sender::new(Link::Up),
        };
        tokio::spawn(accept(
            listener,
            relay.target.clone(),
            relay.accepted.clone(),
            relay.link.clone(),
            delay_ms,
        ));
        Ok(relay)
    }

    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// Returns the number of connections that were forwarded.
    pub fn accepted(&self) -> u64 {
        self.accepted.load(Ordering::Relaxed)
    }

    /// Closes all connections, and treats new ones as `link` says.
    pub fn set(&self, link: Link) {
        self.link.send_replace(link);
    }

    /// Sets the address to which connections are forwarded. Until then, the relay closes incoming
    /// connections.
    pub fn lead_to(&self, target: String) {
        let _only_the_first_counts = self.target.set(target);
    }
}

async fn accept(
    listener: TcpListener,
    target: Arc<OnceLock<String>>,
    accepted: Arc<AtomicU64>,
    link: watch::Sender<Link>,
    delay_ms: impl Fn(u64) -> RangeInclusive<u64>,
) {
    while let Ok((near, _)) = listener.accept().await {
        let Some(target) = target.get().cloned() else { continue };
        let mut changes = link.subscribe();
        match *changes.borrow_and_update() {
            Link::Up => {}
            Link::Cut => continue,
            Link::Answering(reply) => {
                tokio::spawn(answer(near, reply));
                continue;
            }
        }
        let delay_ms = delay_ms(accepted.fetch_add(1, Ordering::Relaxed));
        tokio::spawn(async move {
            let Ok(far) = TcpStream::connect(target).await else { return };
            let (near_read, near_write) = near.into_split();
            let (far_read, far_write) = far.into_split();
            let both = async {
                tokio::join!(
                    pass(near_read, far_write, delay_ms.clone()),
                    pass(far_read, near_write, delay_ms)
                )
            };
            tokio::select! {
                _ = both => {}
                _ = changes.changed() => {}
            }
        });
    }
}

async fn answer(mut near: TcpStream, reply: &str) -> std::io::Result<u64> {
    near.read_u8().await?;
    near.write_all(reply.as_bytes()).await?;
    // Closing with unread bytes would reset the connection, and the reply could be lost.
    tokio::io::copy(&mut near, &mut tokio::io::sink()).await
}

async fn pass(
    mut from: impl AsyncRead + Unpin,
    to: impl AsyncWrite + Unpin + Send + 'static,
    delay_ms: RangeInclusive<u64>,
) {
    let (queue, chunks) = mpsc::channel(CHUNKS_QUEUED);
    tokio::spawn(deliver(to, chunks));
    let mut random = Rng::new(Env::real().entropy.next_u64(), "relay");
    loop {
        let mut chunk = vec![0; 16 * 1024];
        let Ok(read @ 1..) = from.read(&mut chunk).await else { return };
        chunk.truncate(read);
        let hold = Duration::from_millis(random.range(*delay_ms.start(), delay_ms.end() + 1));
        if queue.send((Instant::now() + hold, chunk)).await.is_err() {
            return;
        }
    }
}

async fn deliver(mut to: impl AsyncWrite + Unpin, mut chunks: mpsc::Receiver<(Instant, Vec<u8>)>) {
    while let Some((due, chunk)) = chunks.recv().await {
        sleep_until(due).await;
        if to.write_all(&chunk).await.is_err() {
            return;
        }
    }
}
