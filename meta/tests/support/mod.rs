//! Test support: meta nodes in threads of this process, and fake storage nodes and proxies. Nodes address one
//! another by made-up names, which map to free loopback ports. Their time leaves out the stalls of the machine.

mod fakes;

use std::{
    collections::{BTreeMap, HashMap},
    io,
    net::SocketAddr,
    path::PathBuf,
    sync::Arc,
    thread::JoinHandle,
    time::Duration,
};

use daemon::{
    env::{Accepted, BoxFuture, BoxIo, Clock, Env, Listener, Net},
    meta_client::{self, MetaClient, Refused},
    service::Service as _,
};
use parking_lot::Mutex;
use proto::{
    OwnCluster,
    v1::{
        AddLearnerRequest, ApplyRequest, ApplyResponse, GetStateRequest, MembersRequest, MembersResponse,
        PromoteRequest, RemoveRequest, meta_admin_client::MetaAdminClient, meta_client as rpc,
    },
};
use raft_rocks::Durability;
use test_kit::TIMEOUT;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    runtime::Handle,
    time::Instant,
};
use tokio_util::sync::CancellationToken;
use topology::{ClusterState, Command, SlotSet};

pub use fakes::{DISK_FREE_BYTES, DISK_TOTAL_BYTES, FakeProxy, FakeStore, ProxyView, registration};

use test_kit::lockstep::Lockstep;

pub type Admin = MetaAdminClient<tonic::transport::Channel>;

/// A network that maps made-up host names to loopback ports.
#[derive(Clone, Default)]
struct Names(Arc<Mutex<HashMap<String, SocketAddr>>>);

impl Net for Names {
    fn dial<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<BoxIo>> {
        Box::pin(async move {
            let addr = self.0.lock().get(name).copied().ok_or(io::ErrorKind::ConnectionRefused)?;
            Env::real().net.dial(&addr.to_string()).await
        })
    }

    fn bind<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = Env::real().net.bind("127.0.0.1:0").await?;
            self.0.lock().insert(name.to_owned(), listener.local_addr()?);
            Ok(Box::new(Named { listener, names: self.clone() }) as Box<dyn Listener>)
        })
    }
}

/// A listener whose name ends with it, because a node of another test may get its port next.
struct Named {
    listener: Box<dyn Listener>,
    names: Names,
}

impl Listener for Named {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        self.listener.accept()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

impl Drop for Named {
    fn drop(&mut self) {
        let own = self.listener.local_addr().ok();
        self.names.0.lock().retain(|_, addr| Some(*addr) != own);
    }
}

/// A wall clock that runs with the test's time, and is the same on all runtimes.
struct TestClock {
    runtime: Handle,
    started: Instant,
}

impl Clock for TestClock {
    fn now_ms(&self) -> u64 {
        let _entered = self.runtime.enter();
        1_800_000_000_000 + self.started.elapsed().as_millis() as u64
    }
}

/// A wall clock that is off by a fixed number of milliseconds.
struct Skewed(Arc<dyn Clock>, i64);

impl Clock for Skewed {
    fn now_ms(&self) -> u64 {
        self.0.now_ms().saturating_add_signed(self.1)
    }
}

struct Node {
    thread: JoinHandle<()>,
    kill: CancellationToken,
    stop: CancellationToken,
}

/// A group of meta nodes under test. Nodes are numbered from 1.
pub struct Metas {
    env: Env,
    lockstep: Lockstep,
    asking: MetaClient,
    size: u64,
    directory: tempfile::TempDir,
    nodes: HashMap<u64, Node>,
    tweak: fn(&mut meta::Options),
}

impl Metas {
    /// Creates and starts a group of `size` meta nodes.
    pub fn start(size: u64, tweak: fn(&mut meta::Options)) -> Self {
        let mut metas = Self::prepare(size, tweak);
        for id in 1..=size {
            metas.start_node(id);
        }
        metas
    }

    /// Creates and starts a group of `size` meta nodes, each with this checkpoint file and an empty log.
    pub fn start_from(checkpoint: &[u8], size: u64, tweak: fn(&mut meta::Options)) -> Self {
        let mut metas = Self::prepare(size, tweak);
        for id in 1..=size {
            std::fs::create_dir_all(metas.data_dir(id)).unwrap();
            std::fs::write(metas.data_dir(id).join("checkpoint"), checkpoint).unwrap();
            metas.start_node(id);
        }
        metas
    }

    /// Creates a group of `size` meta nodes without starting any.
    pub fn prepare(size: u64, tweak: fn(&mut meta::Options)) -> Self {
        let lockstep = Lockstep::start();
        let clock = Arc::new(TestClock { runtime: Handle::current(), started: Instant::now() });
        let env = Env { clock, net: Arc::new(Names::default()), ..Env::real() };
        let directory = tempfile::tempdir().unwrap();
        let asking = MetaClient::new(env.clone(), (1..=size).map(name).collect());
        Self { env, lockstep, asking, size, directory, nodes: HashMap::new(), tweak }
    }

    /// Starts one of the group's initial members.
    pub fn start_node(&mut self, id: u64) {
        let peers = (1..=self.size).map(|peer| format!("{peer}={}", name(peer))).collect();
        self.start_with(meta::Options { id, peers, ..meta::Options::default() });
    }

    /// Starts a node that waits to be added to the group.
    pub fn start_joining(&mut self, id: u64) {
        self.start_with(meta::Options { id, join: true, ..meta::Options::default() });
        let names = (1..=self.size.max(id)).map(name).collect();
        self.asking = MetaClient::new(self.env.clone(), names);
    }

    /// Starts a node that forms a single-node group of its own.
    pub fn start_alone(&mut self, id: u64) {
        self.start_with(meta::Options { id, ..meta::Options::default() });
    }

    /// Starts a node that picks its own id. `id` only identifies the node within the test.
    pub fn start_unnumbered(&mut self, id: u64) {
        let peers = (1..=self.size).map(name).collect();
        self.start_as(id, meta::Options { id: 0, peers, ..meta::Options::default() });
    }

    /// Starts an initial member at a new address. `peers` holds the configured address of each member,
    /// including this one.
    pub fn start_moved(&mut self, id: u64, peers: &BTreeMap<u64, String>) {
        self.start_copy(id, id, peers);
    }

    /// Starts the member `id` at a new address from the data directory of `key`, which identifies the node
    /// within the test.
    pub fn start_copy(&mut self, key: u64, id: u64, peers: &BTreeMap<u64, String>) {
        let own = peers[&id].clone();
        let peers = peers.iter().map(|(id, addr)| format!("{id}={addr}")).collect();
        self.start_at(key, &own, meta::Options { id, peers, ..meta::Options::default() });
    }

    /// Starts a single-node cluster at `addr` with the node id `id`. `key` identifies the node within the
    /// test.
    pub fn start_foreign(&mut self, key: u64, id: u64, addr: &str) {
        self.start_at(key, addr, meta::Options { id, ..meta::Options::default() });
    }

    /// Points the test's admin client at these addresses of the cluster `cluster_id`.
    pub fn ask_at(&mut self, cluster_id: &str, places: &BTreeMap<u64, String>) {
        let client = MetaClient::new(self.env.clone(), places.values().cloned().collect());
        self.asking = client.belonging_to(OwnCluster::of(cluster_id));
    }

    fn start_with(&mut self, options: meta::Options) {
        self.start_as(options.id, options);
    }

    fn start_as(&mut self, id: u64, options: meta::Options) {
        self.start_at(id, &name(id), options);
    }

    fn start_at(&mut self, id: u64, addr: &str, options: meta::Options) {
        let mut options = meta::Options {
            data_dir: self.data_dir(id),
            listen: addr.to_owned(),
            advertise: addr.to_owned(),
            http_listen: Some(http_name(id)),
            // Slow syncs would move the log to a thread of its own, for which time does not wait.
            durability: Durability::Os,
            ..options
        };
        (self.tweak)(&mut options);
        let (kill, stop) = (CancellationToken::new(), CancellationToken::new());
        let (killed, stopped, env) = (kill.clone(), stop.clone(), self.env.clone());
        let lockstep = self.lockstep.clone();
        let (joined, has_joined) = std::sync::mpsc::channel();
        let thread = std::thread::spawn(move || {
            daemon::process::block_on(async move {
                lockstep.join();
                joined.send(()).unwrap();
                tokio::select! {
                    ended = options.serve(env, stopped) => ended.expect("a meta node failed"),
                    () = killed.cancelled() => {}
                }
            })
            .expect("a runtime");
        });
        has_joined.recv().unwrap();
        self.nodes.insert(id, Node { thread, kill, stop });
    }

    pub fn data_dir(&self, id: u64) -> PathBuf {
        self.directory.path().join(id.to_string())
    }

    /// Returns the content of a node's identity file, or `None` if the file is missing or incomplete.
    pub fn identity(&self, id: u64) -> Option<serde_json::Value> {
        serde_json::from_slice(&std::fs::read(self.data_dir(id).join("node.json")).ok()?).ok()
    }

    /// Stops a node abruptly, without a clean shutdown.
    pub fn kill(&mut self, id: u64) {
        let node = self.nodes.remove(&id).expect("a running node");
        node.kill.cancel();
        node.thread.join().unwrap();
    }

    /// Waits until the node has stopped with an error, and returns the error's text.
    pub async fn failure(&mut self, id: u64) -> String {
        let node = self.nodes.remove(&id).expect("a running node");
        eventually("it fails", async || node.thread.is_finished().then_some(())).await;
        let panic = node.thread.join().expect_err("it ended well");
        panic.downcast_ref::<String>().cloned().unwrap_or_default()
    }

    pub async fn stop(&mut self, id: u64) {
        let node = self.nodes.remove(&id).expect("a running node");
        node.stop.cancel();
        eventually("it stops", async || node.thread.is_finished().then_some(())).await;
        node.thread.join().unwrap();
    }

    /// Returns a new meta client that knows neither the leader nor the cluster id.
    pub fn client(&self) -> MetaClient {
        self.client_to(1..=self.size)
    }

    pub fn client_to(&self, ids: impl IntoIterator<Item = u64>) -> MetaClient {
        MetaClient::new(self.env.clone(), ids.into_iter().map(name).collect())
    }

    /// Returns a new meta client whose wall clock is off by `skew_ms` milliseconds.
    pub fn skewed_client(&self, skew_ms: i64) -> MetaClient {
        let clock = Arc::new(Skewed(self.env.clock.clone(), skew_ms));
        MetaClient::new(Env { clock, ..self.env.clone() }, (1..=self.size).map(name).collect())
    }

    /// Makes an admin call to the current leader, retrying until it replies.
    pub async fn ask<T, F>(&self, call: impl Fn(meta_client::Admin) -> F) -> Result<T, Refused>
    where
        F: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    {
        tokio::time::timeout(TIMEOUT, self.asking.admin(call)).await.expect("no answer")
    }

    pub async fn add_learner(&self, id: u64, addr: &str) -> Result<MembersResponse, Refused> {
        let request = AddLearnerRequest { id, addr: addr.to_owned() };
        self.ask(|mut admin| {
            let request = request.clone();
            async move { admin.add_learner(request).await }
        })
        .await
    }

    pub async fn promote(&self, ids: &[u64]) -> Result<MembersResponse, Refused> {
        self.ask(|mut admin| {
            let request = PromoteRequest { ids: ids.to_vec() };
            async move { admin.promote(request).await }
        })
        .await
    }

    pub async fn remove(&self, ids: &[u64], keep_as_learners: bool) -> Result<MembersResponse, Refused> {
        self.ask(|mut admin| {
            let request = RemoveRequest { ids: ids.to_vec(), keep_as_learners };
            async move { admin.remove(request).await }
        })
        .await
    }

    /// Adds a waiting node as a learner, and promotes it to voter as soon as it has caught up.
    pub async fn join(&self, id: u64) -> MembersResponse {
        self.add_learner(id, &name(id)).await.expect("a new learner");
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match self.promote(&[id]).await {
                Ok(members) => return members,
                Err(refused) => assert!(Instant::now() < deadline, "never promoted: {refused}"),
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Returns true if the node's `/readyz` endpoint reports that it is ready.
    pub async fn is_ready(&self, id: u64) -> bool {
        let Ok(mut io) = self.env.net.dial(&http_name(id)).await else { return false };
        io.write_all(b"GET /readyz HTTP/1.0\r\n\r\n").await.unwrap();
        let mut answer = String::new();
        io.read_to_string(&mut answer).await.unwrap();
        answer.starts_with("HTTP/1.0 200")
    }

    /// Returns the members of the group as its leader sees them.
    pub async fn members(&self) -> MembersResponse {
        // Read the state first: only the leader answers that call, so the client then points at the leader.
        self.state().await;
        self.ask(async |mut admin| admin.members(MembersRequest {}).await).await.unwrap()
    }

    /// Returns the members of the group as the node `id` sees them.
    pub async fn members_at(&self, id: u64) -> MembersResponse {
        self.admin(id).members(MembersRequest {}).await.unwrap().into_inner()
    }

    pub async fn state(&self) -> ClusterState {
        let asked = self.asking.admin(async |mut admin| admin.get_state(GetStateRequest {}).await);
        let answer = tokio::time::timeout(TIMEOUT, asked).await.expect("no answer").unwrap();
        serde_json::from_slice(&answer.state).unwrap()
    }

    /// Waits until the cluster state satisfies `wanted`, and returns that state.
    pub async fn until(&self, what: &str, wanted: impl Fn(&ClusterState) -> bool) -> ClusterState {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let state = self.state().await;
            if wanted(&state) {
                return state;
            }
            assert!(
                Instant::now() < deadline,
                "never: {what}\n{}",
                serde_json::to_string_pretty(&state).unwrap()
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Applies a command at the current leader, retrying until it replies.
    pub async fn apply(&self, operation: &str, command: &Command) -> ApplyResponse {
        let request = request(operation, command, 0);
        let asked = self.asking.admin(|mut admin| {
            let request = request.clone();
            async move { admin.apply(request).await }
        });
        tokio::time::timeout(TIMEOUT, asked).await.expect("no answer").unwrap()
    }

    /// Sends a command to the node `id` once, without retries.
    pub async fn apply_at(
        &self,
        id: u64,
        operation: &str,
        command: &Command,
        timeout_ms: u32,
    ) -> Result<ApplyResponse, tonic::Status> {
        let request = request(operation, command, timeout_ms);
        self.admin(id).apply(request).await.map(tonic::Response::into_inner)
    }

    pub fn admin(&self, id: u64) -> Admin {
        self.admin_at(&name(id))
    }

    pub fn admin_at(&self, addr: &str) -> Admin {
        MetaAdminClient::new(daemon::grpc::meta_channel(&self.env, addr).unwrap())
    }

    /// Returns a client of the node's `Meta` service, where storage nodes and proxies register.
    pub fn meta_service(&self, id: u64) -> rpc::MetaClient<tonic::transport::Channel> {
        rpc::MetaClient::new(daemon::grpc::meta_channel(&self.env, &name(id)).unwrap())
    }

    pub async fn leader(&self) -> u64 {
        self.members().await.leader
    }

    /// Starts fake stores and proxies, and waits until groups have formed and the proxies share the slots.
    pub async fn populate(&self, stores: u64, proxies: u16) -> (Vec<FakeStore>, Vec<FakeProxy>) {
        let stores: Vec<_> =
            (1..=stores).map(|n| FakeStore::start(self.client(), n, &format!("s{n}"))).collect();
        let proxies: Vec<_> = (0..proxies).map(|n| FakeProxy::start(self.client(), 7000 + n)).collect();
        let count = proxies.len();
        self.until("a settled cluster", |state| is_settled(state, count)).await;
        (stores, proxies)
    }
}

impl Drop for Metas {
    fn drop(&mut self) {
        for node in self.nodes.values() {
            node.kill.cancel();
        }
        for (_, node) in self.nodes.drain() {
            // Ignore the result, because a failed node has already printed its panic.
            let _ = node.thread.join();
        }
    }
}

pub fn name(id: u64) -> String {
    format!("meta-{id}:1")
}

fn http_name(id: u64) -> String {
    format!("meta-{id}:2")
}

/// Returns the ids of the voting members.
pub fn voters(members: &MembersResponse) -> Vec<u64> {
    members.members.iter().filter(|member| member.voter).map(|member| member.id).collect()
}

/// Polls `wanted` until it returns a value, and returns that value. Panics after a timeout.
pub async fn eventually<T>(what: &str, wanted: impl AsyncFn() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = wanted().await {
            return found;
        }
        assert!(Instant::now() < deadline, "never: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Polls `wanted` for the duration `time`, and panics if it ever returns false.
pub async fn holds_for(time: Duration, what: &str, wanted: impl AsyncFn() -> bool) {
    let end = Instant::now() + time;
    while Instant::now() < end {
        assert!(wanted().await, "no longer: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn request(operation: &str, command: &Command, timeout_ms: u32) -> ApplyRequest {
    let command = serde_json::to_vec(command).unwrap().into();
    ApplyRequest { operation_id: operation.to_owned(), command, timeout_ms, is_by_node: false }
}

/// Returns true once the cluster has an id. Until then, meta tells nodes that register to try again.
pub fn has_id(state: &ClusterState) -> bool {
    !state.cluster_id.is_empty()
}

/// Returns true if all groups have formed and exactly `proxies` live proxies share the slots.
pub fn is_settled(state: &ClusterState, proxies: usize) -> bool {
    let live = || state.live_proxies().map(|(id, _)| state.announced_slots(id));
    !state.groups.is_empty()
        && state.groups.values().all(|g| g.formed)
        && live().count() == proxies
        && live().all(|slots| !slots.is_empty())
        && (proxies == 0 || live().map(|slots| slots.len()).sum::<usize>() == SlotSet::all().len())
}
