//! Tests a connection from the client's side, against an in-memory backend.

mod fake;
mod limits;
mod promise;
mod pubsub;
mod refusals;
mod replies;
mod standalone;
mod tracking;

use std::{
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
};

use daemon::env::{BoxIo, Env};
use test_kit::{TIMEOUT, lockstep::Lockstep};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream},
    sync::watch,
    task::{LocalSet, spawn_local},
    time::timeout,
};

use self::fake::FakeBackend;
use crate::{
    authorization::{self, initial_users},
    clients::{ClientInfo, ListenerKind},
    cluster::Cluster,
    connection::{Transport, serve},
    options::Options,
    routing::{Topologies, Topology},
    worker::{Shared, Worker},
};

/// The capacity in bytes of the in-memory pipe between client and proxy.
const PIPE_BYTES: usize = 256 * 1024;

fn identity(port: u16) -> crate::routing::LinkOptions {
    crate::routing::LinkOptions {
        announce_host: "127.0.0.1".to_owned(),
        announce_port: port,
        announce_hostname: String::new(),
        accepts_tls: false,
        details: Default::default(),
    }
}

/// A test fixture: one worker with a fake backend and a topology that the test controls.
struct Fixture {
    worker: Rc<Worker>,
    backend: Rc<FakeBackend>,
    topology: watch::Sender<Topology>,
}

impl Fixture {
    fn new(options: Options) -> Self {
        let (writer, reader) = watch::channel(Topology::unknown());
        let meta = daemon::meta_client::MetaClient::new(Env::real(), Vec::new());
        let backend = Rc::new(FakeBackend::default());
        let shared = Arc::new(Shared::new(&options, Env::real()));
        let (topologies, health) = (Topologies::new(reader), shared.health.clone());
        let cluster = Cluster::new(Env::real(), topologies, health, &identity(7000), meta);
        shared.users.install_initial(initial_users(None, &[], &shared.settings).unwrap());
        let worker = Worker::new(shared, backend.clone(), Rc::default(), cluster, 0);
        Self { worker, backend, topology: writer }
    }

    fn connect(&self, kind: ListenerKind) -> Client {
        let (near, far) = tokio::io::duplex(PIPE_BYTES);
        let shared = &self.worker.shared;
        let id = shared.clients.admit(1000).unwrap();
        let addr = format!("127.0.0.1:{}", 40_000 + id % 10_000).parse().unwrap();
        let info = Arc::new(ClientInfo::new(id, addr, addr, kind, shared.now_ms()));
        shared.clients.insert(info.clone());
        let worker = self.worker.clone();
        spawn_local(async move {
            serve(
                worker.clone(),
                crate::connection::Client::new(info, Box::new(far) as BoxIo, Transport::PlainText),
                super::execute,
            )
            .await;
            worker.shared.clients.remove(id);
        });
        Client { io: near, id }
    }
}

/// The client's end of a test connection.
struct Client {
    io: DuplexStream,
    id: u64,
}

impl Client {
    async fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.io.write_all(bytes.as_ref()).await.unwrap();
    }

    /// Reads as many bytes as `expected` has and asserts that they match.
    async fn expect(&mut self, expected: &str) {
        let mut got = vec![0; expected.len()];
        let read = timeout(TIMEOUT, self.io.read_exact(&mut got)).await;
        let read = read.unwrap_or_else(|_| panic!("no answer: {expected:?} was expected"));
        assert!(read.is_ok(), "closed early: {expected:?} was expected");
        assert_eq!(String::from_utf8_lossy(&got), expected);
    }

    async fn ask(&mut self, command: &str, expected: &str) {
        self.send(format!("{command}\r\n")).await;
        self.expect(expected).await;
    }

    /// Reads until the received text ends with `end`, and returns that text.
    async fn until(&mut self, end: &str) -> String {
        let mut seen = Vec::new();
        while !seen.ends_with(end.as_bytes()) {
            seen.push(timeout(TIMEOUT, self.io.read_u8()).await.unwrap().unwrap());
        }
        String::from_utf8(seen).unwrap()
    }

    /// Reads a bulk or verbatim string.
    async fn text(&mut self) -> String {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n") {
            head.push(timeout(TIMEOUT, self.io.read_u8()).await.unwrap().unwrap());
        }
        let len: usize = std::str::from_utf8(&head[1..head.len() - 2]).unwrap().parse().unwrap();
        let mut body = vec![0; len + 2];
        timeout(TIMEOUT, self.io.read_exact(&mut body)).await.unwrap().unwrap();
        String::from_utf8(body).unwrap()
    }

    /// Reads until the proxy closes the connection, and returns what was received.
    async fn rest(&mut self) -> String {
        let mut rest = Vec::new();
        // A connection reset also counts as closed.
        let _ = timeout(TIMEOUT, self.io.read_to_end(&mut rest)).await.expect("not closed");
        String::from_utf8(rest).unwrap()
    }
}

/// A background thread that repeats some work until this guard is dropped.
struct BackgroundLoop(Arc<AtomicBool>);

impl BackgroundLoop {
    fn new(work: impl Fn() + Send + 'static) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let guard = Self(is_over.clone());
        thread::spawn(move || {
            while !is_over.load(Relaxed) {
                work();
                thread::yield_now();
            }
        });
        guard
    }
}

impl Drop for BackgroundLoop {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// Runs a test on a new single-threaded runtime, with a worker that has received the users from meta.
fn with_worker<F: Future<Output = ()>>(options: Options, test: impl FnOnce(Rc<Fixture>) -> F) {
    before_meta(options, |fixture| {
        authorization::update(&fixture.worker.shared, &topology::Users::default());
        test(fixture)
    });
}

/// Runs a test on a new single-threaded runtime, with a worker that has not heard from meta yet.
fn before_meta<F: Future<Output = ()>>(options: Options, test: impl FnOnce(Rc<Fixture>) -> F) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    LocalSet::new().block_on(&runtime, async {
        Lockstep::start();
        test(Rc::new(Fixture::new(options))).await;
    });
}

/// Yields to other tasks until `done` returns true; panics after a timeout.
async fn until(mut done: impl FnMut() -> bool) {
    let wait = async {
        while !done() {
            tokio::task::yield_now().await;
        }
    };
    timeout(TIMEOUT, wait).await.expect("the condition never came true");
}

/// Yields often enough for the connection tasks to finish their pending work.
async fn settle() {
    for _ in 0..50 {
        tokio::task::yield_now().await;
    }
}
