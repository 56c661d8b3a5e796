//! Tests of the backend, including its I/O, against fake storage nodes and a fake meta node.

use std::{
    collections::{BTreeSet, VecDeque},
    pin::Pin,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
};

use commands::wire;
use daemon::{grpc, meta_client::MetaClient};
use proto::v1::{
    BatchReply, DataRequest, Heartbeat, LeaderHint, Refusal, RegisterProxyRequest, RegisterProxyResponse,
    RegisterStorageRequest, RegisterStorageResponse, WatchEvent,
    data_server::{Data, DataServer},
    meta_server::{Meta, MetaServer},
};
use tokio::{sync::oneshot, task::LocalSet};
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status, Streaming};
use topology::{ClusterState, Group, Replica, ReplicaId, SlotSet, StorageNode, Version};

use super::*;
use crate::{
    backend_api::{Target, Waited},
    clients::{ClientInfo, Side},
    cluster::health::{self, Health},
    options::Options,
    server::script_reports,
    users,
    worker::Shared,
};

type Replies<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// A fake storage node that answers each command with its first argument. It leaves blocking commands
/// unanswered, and refuses everything if it is not the leader.
#[derive(Clone, Default)]
struct Store {
    /// The store id to name as leader in refusals, or 0 if this store is the leader.
    leader: Arc<AtomicU64>,
    /// The refusals to return, one each, to the next blocking commands and cancellations.
    refusals: Arc<Mutex<VecDeque<Refusal>>>,
    batches: Arc<AtomicU64>,
    received: Arc<Mutex<Vec<Batch>>>,
}

impl Store {
    fn answer(&self, request: DataRequest) -> DataReply {
        let leader_hint = self.leader.load(SeqCst);
        let replies = request.batches.into_iter().filter_map(|batch| {
            self.batches.fetch_add(1, SeqCst);
            self.received.lock().expect("not poisoned").push(batch.clone());
            if leader_hint != 0 {
                let refusal = Refusal::NotLeader.into();
                return Some(BatchReply { id: batch.id, refusal, leader_hint, ..BatchReply::default() });
            }
            let mut replies = Vec::new();
            for command in wire::commands(&batch.commands) {
                let command = command.expect("well formed");
                // The same flag bit has another meaning for commands that cannot block.
                let waits =
                    command.flags & wire::FLAG_WAIT != 0 && command.id != commands::Id::LibraryStats as u16;
                if waits || command.id == commands::Id::StopWaiting as u16 {
                    let refusal = self.refusals.lock().expect("not poisoned").pop_front();
                    if let Some(refusal) = refusal.map(i32::from) {
                        return Some(BatchReply { id: batch.id, refusal, ..BatchReply::default() });
                    }
                }
                if waits {
                    return None;
                }
                wire::put_bytes(&mut replies, command.args.first().unwrap_or(&&b"+OK\r\n"[..]));
            }
            Some(BatchReply { id: batch.id, replies: replies.into(), ..BatchReply::default() })
        });
        DataReply { replies: replies.collect(), changes: vec![Changed::default()], ..DataReply::default() }
    }
}

#[tonic::async_trait]
impl Data for Store {
    type StreamStream = Replies<DataReply>;

    async fn stream(
        &self,
        requests: Request<Streaming<DataRequest>>,
    ) -> Result<Response<Self::StreamStream>, Status> {
        let store = self.clone();
        let answer = move |request: Result<DataRequest, Status>| request.map(|r| store.answer(r));
        Ok(Response::new(Box::pin(requests.into_inner().map(answer))))
    }
}

/// A fake meta node that grants a lease for every heartbeat and records the acknowledged versions.
#[derive(Clone)]
struct MetaNode {
    state: ClusterState,
    leader: Option<String>,
    acked: Arc<Mutex<Vec<u64>>>,
}

impl MetaNode {
    fn check_leader(&self) -> Result<(), Status> {
        let Some(leader) = &self.leader else { return Ok(()) };
        let mut status = Status::failed_precondition("not the leader");
        status.metadata_mut().insert("miraft-leader", leader.parse().expect("ascii"));
        Err(status)
    }
}

#[tonic::async_trait]
impl Meta for MetaNode {
    type WatchStream = Replies<WatchEvent>;

    async fn register_storage(
        &self,
        _: Request<RegisterStorageRequest>,
    ) -> Result<Response<RegisterStorageResponse>, Status> {
        Err(Status::unimplemented("no storage here"))
    }

    async fn register_proxy(
        &self,
        _: Request<RegisterProxyRequest>,
    ) -> Result<Response<RegisterProxyResponse>, Status> {
        self.check_leader()?;
        Ok(Response::new(RegisterProxyResponse::default()))
    }

    async fn watch(
        &self,
        heartbeats: Request<Streaming<Heartbeat>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        self.check_leader()?;
        let node = self.clone();
        let answer = move |heartbeat: Result<Heartbeat, Status>| {
            let heartbeat = heartbeat?;
            node.acked.lock().expect("not poisoned").push(heartbeat.acked_version);
            let is_new = heartbeat.acked_version < node.state.version.0;
            let state = if is_new { serde_json::to_vec(&node.state).expect("JSON") } else { Vec::new() };
            Ok(WatchEvent {
                state: state.into(),
                version: node.state.version.0,
                lease_ms: 60_000,
                leaders: vec![LeaderHint { group: 1, store_id: 1, term: 1 }],
                answers: heartbeat.number,
                ..WatchEvent::default()
            })
        };
        Ok(Response::new(Box::pin(heartbeats.into_inner().map(answer))))
    }
}

/// Starts a gRPC server on a free port. Returns its address and a sender that stops it when dropped.
async fn serve(router: tonic::transport::server::Router) -> (String, oneshot::Sender<()>) {
    let listener = Env::real().net.bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    let (stop, stopped) = oneshot::channel::<()>();
    tokio::spawn(grpc::serve(listener, router, async {
        let _ = stopped.await;
    }));
    (address, stop)
}

/// Returns a cluster state with one group that serves all slots and has replicas on stores 1 and 2.
fn state(addresses: [&str; 2]) -> ClusterState {
    let mut state = ClusterState { version: Version(3), ..ClusterState::default() };
    let replicas = vec![
        Replica { id: ReplicaId(11), store: StoreId(1) },
        Replica { id: ReplicaId(12), store: StoreId(2) },
    ];
    state
        .groups
        .insert(GroupId(1), Group { slots: SlotSet::all(), replicas, formed: true, ..Group::default() });
    for (store, address) in (1..).map(StoreId).zip(addresses) {
        let node =
            StorageNode { name: address.to_owned(), rpc_addr: address.to_owned(), ..StorageNode::default() };
        state.stores.insert(store, node);
    }
    state
}

/// A fake client connection that collects replies and counts flushes.
#[derive(Default)]
struct Client {
    answers: RefCell<Vec<(u64, Result<Bytes, RouteError>)>>,
    flushes: Cell<usize>,
    flushed: Notify,
}

impl ReplyTarget for Client {
    fn reply(&self, token: u64, result: Result<Bytes, RouteError>) -> bool {
        self.answers.borrow_mut().push((token, result));
        true
    }

    fn flush(self: Rc<Self>) {
        self.flushes.set(self.flushes.get() + 1);
        self.flushed.notify_one();
    }
}

impl Client {
    /// Submits `count` writes and waits for their replies.
    async fn round(self: &Rc<Self>, backend: &Backend, count: u64) {
        for token in 0..count {
            let command = Outgoing {
                target: Target::Slot(Slot::new(token as u16 % 16384).expect("valid")),
                id: 1,
                flags: 0,
                db: 0,
                args: &[&token.to_le_bytes()],
                write: true,
                writer: 0,
                announced: false,
            };
            backend.submit(command, Sink { to: self.clone(), token, origin: 1 });
        }
        while (self.answers.borrow().len() as u64) < count {
            self.flushed.notified().await;
        }
        for (token, answer) in self.answers.take() {
            assert_eq!(answer, Ok(Bytes::copy_from_slice(&token.to_le_bytes())));
        }
    }
}

fn topology(state: ClusterState) -> Topology {
    let routes = Arc::new(Routes::of(state, &topology::ProxyId::of_address("h", 1)));
    Topology { routes, ..Topology::unknown() }
}

fn backend(state: ClusterState) -> (Backend, tokio::sync::watch::Sender<Topology>) {
    backend_with(state, None)
}

fn backend_with(
    state: ClusterState,
    caches: Option<Rc<dyn Caches>>,
) -> (Backend, tokio::sync::watch::Sender<Topology>) {
    let (writer, receiver) = tokio::sync::watch::channel(topology(state));
    (
        Backend::start(
            Env::real(),
            Topologies::new(receiver),
            Limits::default(),
            Arc::default(),
            caches,
            Rc::new(()),
        ),
        writer,
    )
}

/// A fake client-side cache that records how many replies and flushes the client had seen when an
/// invalidation arrived.
struct Cache {
    client: Rc<Client>,
    got: Cell<(usize, usize)>,
}

impl Caches for Cache {
    fn has_read(&self, _: u64, _: &[u8]) {}

    fn is_unsure(&self, _: u64) {}

    fn changed(&self, _: Changed) {
        self.got.set((self.client.answers.borrow().len(), self.client.flushes.get()));
    }

    fn stream_lost(&self) {}
}

#[tokio::test]
async fn changes_are_told_behind_the_replies_and_before_these_are_written() {
    let router = grpc::server().add_service(DataServer::new(Store::default()));
    let (address, _stop) = serve(router).await;
    let test = async {
        let client = Rc::new(Client::default());
        let cache = Rc::new(Cache { client: client.clone(), got: Cell::default() });
        let (backend, _topology) = backend_with(state([&address, &address]), Some(cache.clone()));
        client.round(&backend, 1).await;
        assert_eq!(cache.got.get(), (1, 0));
    };
    LocalSet::new().run_until(test).await;
}

#[tokio::test]
async fn replies_come_back_in_few_messages() {
    let store = Store::default();
    let router = grpc::server().add_service(DataServer::new(store.clone()));
    let (address, _stop) = serve(router).await;
    let local = LocalSet::new();
    let test = async {
        let (backend, _topology) = backend(state([&address, "127.0.0.1:1"]));
        let client = Rc::new(Client::default());
        for _ in 0..3 {
            client.round(&backend, 1000).await;
        }
        assert!(client.flushes.get() < 100, "{} flushes", client.flushes.get());
        assert!(store.batches.load(SeqCst) < 100, "{:?} batches", store.batches);
        assert_eq!(backend.core.session.borrow().waiting_bytes(), 0);
    };
    local.run_until(test).await;
}

#[tokio::test]
async fn the_leader_is_found_through_a_hint_and_past_a_dead_node() {
    let (follower, leader) = (Store::default(), Store::default());
    let serve_store = |store: &Store| serve(grpc::server().add_service(DataServer::new(store.clone())));
    let (first, stop_first) = serve_store(&follower).await;
    let (second, _stop_second) = serve_store(&leader).await;
    follower.leader.store(2, SeqCst);
    let local = LocalSet::new();
    let test = async {
        let (backend, _topology) = backend(state([&first, &second]));
        let client = Rc::new(Client::default());
        client.round(&backend, 10).await;
        assert!(follower.batches.load(SeqCst) > 0 && leader.batches.load(SeqCst) > 0);
        drop(stop_first);
        leader.leader.store(1, SeqCst);
        let wait = client.round(&backend, 10);
        let recover = async {
            // The live node names the dead node as leader, so the backend alternates between the two.
            while leader.batches.load(SeqCst) < 5 {
                tokio::task::yield_now().await;
            }
            leader.leader.store(0, SeqCst);
        };
        tokio::join!(wait, recover);
    };
    local.run_until(test).await;
}

#[tokio::test]
async fn groups_that_do_not_answer_are_known_without_clients() {
    let store = Store::default();
    let router = grpc::server().add_service(DataServer::new(store.clone()));
    let (address, _stop) = serve(router).await;
    let test = async {
        let (backend, changes) = backend(state([&address, &address]));
        let health = Health::default();
        let mut news = health.news();
        spawn_local(health::watch(health, backend, Topologies::new(changes.subscribe())));
        // A leader hint of 1 makes the store refuse every batch.
        for (leader, silent) in [(0, None), (1, Some(GroupId(1))), (0, None)] {
            store.leader.store(leader, SeqCst);
            let silent: BTreeSet<GroupId> = silent.into_iter().collect();
            news.wait_for(|known| known.as_deref() == Some(&silent)).await.expect("it is watched");
        }
    };
    LocalSet::new().run_until(test).await;
}

#[tokio::test]
async fn what_waited_to_write_leaves_a_session_until_the_next_write() {
    let store = Store::default();
    let router = grpc::server().add_service(DataServer::new(store.clone()));
    let (address, _stop) = serve(router).await;
    let test = async {
        let (backend, _topology) = backend(state([&address, "127.0.0.1:1"]));
        let client = Rc::new(Client::default());
        // A first write, after which the backend knows the leader.
        client.round(&backend, 1).await;
        for writes in [false, true] {
            let slot = Slot::new(1).expect("valid");
            let waited = backend.wait(slot, blpop(), writes, Box::pin(async {})).await;
            assert_eq!(waited, Ok(Waited::Ended));
        }
        client.round(&backend, 1).await;
        assert!(backend.core.attempts.borrow().is_empty());
    };
    LocalSet::new().run_until(test).await;
    let received = store.received.lock().expect("not poisoned");
    assert_eq!(received.iter().map(|batch| batch.seq).collect::<Vec<_>>(), [1, 0, 0, 1, 1, 2]);
    assert_eq!(received[5].finished_sessions, [received[4].session], "and named once");
}

#[tokio::test]
async fn what_may_have_been_served_follows_its_slot_only_when_told_to() {
    let store = Store::default();
    let router = grpc::server().add_service(DataServer::new(store.clone()));
    let (address, _stop) = serve(router).await;
    let unknown = [Refusal::UnknownOutcome; 3];
    store.refusals.lock().expect("not poisoned").extend(unknown.into_iter().chain([Refusal::WrongGroup]));
    let groups = || {
        let received = store.received.lock().expect("not poisoned");
        received.iter().map(|batch| batch.group).collect::<Vec<_>>()
    };
    let mut state = state([&address, &address]);
    let test = async {
        let (backend, changes) = backend(state.clone());
        let slot = Slot::new(1).expect("valid");
        let waiting = backend.wait(slot, blpop(), true, Box::pin(std::future::pending()));
        let follow = async {
            while groups().is_empty() {
                tokio::task::yield_now().await;
            }
            let before = state.groups.get_mut(&GroupId(1)).expect("it is there");
            let after = Group { slots: std::mem::take(&mut before.slots), ..before.clone() };
            state.groups.insert(GroupId(2), after);
            state.version = Version(4);
            changes.send(topology(state)).expect("it is followed");
            while groups().len() < 5 {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            answer = waiting => panic!("{answer:?}"),
            () = follow => {}
        }
    };
    LocalSet::new().run_until(test).await;
    assert_eq!(groups(), [1, 1, 1, 1, 2]);
    let received = store.received.lock().expect("not poisoned");
    let claims = received.iter().filter(|batch| batch.group == 1 && batch.topology_version == 4);
    assert_eq!(claims.count(), 0, "the old group is told that the slot is its own");
}

#[tokio::test]
async fn what_waits_for_keys_that_have_parted_is_answered() {
    let store = Store::default();
    let router = grpc::server().add_service(DataServer::new(store.clone()));
    let (address, _stop) = serve(router).await;
    store.refusals.lock().expect("not poisoned").push_back(Refusal::WrongGroup);
    let (a, b) = (topology::slot_of(b"a"), topology::slot_of(b"b"));
    let mut state = state([&address, &address]);
    let first = state.groups.get_mut(&GroupId(1)).expect("it is there");
    first.slots = SlotSet::from_slots(SlotSet::all().iter().filter(|&slot| slot != b));
    let other = Group { slots: SlotSet::from_slots([b]), ..first.clone() };
    state.groups.insert(GroupId(2), other);
    let test = async {
        let (backend, _topology) = backend(state);
        backend.wait(a, blpop_of(&[b"a", b"b", b"0"]), true, Box::pin(std::future::pending())).await
    };
    assert_eq!(LocalSet::new().run_until(test).await, Err(RouteError::Scattered));
    let received = store.received.lock().expect("not poisoned");
    let sent: Vec<_> = received.iter().map(|batch| (batch.group, batch.topology_version)).collect();
    assert_eq!(sent, [(1, 0)], "the group is not told that the keys are its own");
}

#[tokio::test]
async fn what_came_without_a_password_is_not_executed_once_one_is_needed() {
    let store = Store::default();
    let router = grpc::server().add_service(DataServer::new(store.clone()));
    let (address, _stop) = serve(router).await;
    let shared = Arc::new(Shared::new(&Options::default(), Env::real()));
    let connect = |id| {
        let peer = "127.0.0.1:5000".parse().expect("an address");
        let client = ClientInfo::new(id, peer, peer, Side::Plain, 0);
        client.set_doubtful(!shared.accounts.are_known());
        shared.clients.insert(Arc::new(client));
    };
    let test = async {
        let (writer, reader) = tokio::sync::watch::channel(Topology::unknown());
        let notices = Rc::new(notices::Listener { shared: shared.clone(), number: 0 });
        let (topologies, limits) = (Topologies::new(reader), Limits::default());
        let backend = Backend::start(Env::real(), topologies, limits, Arc::default(), None, notices);
        let (early, late) = (Rc::new(Client::default()), Rc::new(Client::default()));
        connect(2);
        let target = Target::Slot(Slot::new(1).expect("valid"));
        let command = Outgoing {
            target,
            id: 1,
            flags: 0,
            db: 0,
            args: &[b"early"],
            write: true,
            writer: 0,
            announced: false,
        };
        backend.submit(command, Sink { to: early.clone(), token: 0, origin: 2 });
        let mut default = acl::User::anyone();
        default.require(b"hush");
        let default = topology::User { id: 1, rules: acl::latin1(&default.stored()) };
        let by_name = [("default".to_owned(), default)].into();
        accounts::update(&shared, &topology::Users { revision: 1, by_name });
        connect(1);
        writer.send(topology(state([&address, &address]))).expect("it is followed");
        late.round(&backend, 1).await;
        assert_eq!(early.answers.take(), [(0, Err(RouteError::Timeout))]);
    };
    LocalSet::new().run_until(test).await;
    assert_eq!(store.received.lock().expect("not poisoned").len(), 1);
}

#[tokio::test]
async fn a_change_is_in_force_before_who_follows_it_has_had_a_turn() {
    let test = async {
        let mut state = state(["127.0.0.1:1"; 2]);
        let group = state.groups.get_mut(&GroupId(1)).expect("it is there");
        let slots = std::mem::take(&mut group.slots);
        let (backend, changes) = backend(state.clone());
        tokio::task::yield_now().await;
        state.groups.get_mut(&GroupId(1)).expect("it is there").slots = slots;
        state.version = Version(4);
        changes.send(topology(state)).expect("it is followed");
        let slot = Slot::new(1).expect("valid");
        assert_eq!(backend.group_of(slot), None);
        backend.catch_up();
        assert_eq!(backend.group_of(slot), Some(GroupId(1)));
    };
    LocalSet::new().run_until(test).await;
}

/// Returns an encoded BLPOP with the flag that makes it block.
fn blpop() -> Bytes {
    blpop_of(&[b"key", b"0"])
}

fn blpop_of(args: &[&[u8]]) -> Bytes {
    let mut command = Vec::new();
    wire::put_command(&mut command, commands::Id::Blpop as u16, wire::FLAG_WAIT, 0, args);
    command.into()
}

/// Runs a BLPOP whose attempts get `refusals`, cancels it after `attempts` attempts, and gives the
/// cancellation the refusals `of_end`. Returns the outcome and the total number of batches sent.
async fn waited(
    attempts: usize,
    refusals: &[Refusal],
    of_end: &'static [Refusal],
) -> (Result<Waited, RouteError>, usize) {
    let store = Store::default();
    let router = grpc::server().add_service(DataServer::new(store.clone()));
    let (address, _stop) = serve(router).await;
    store.refusals.lock().expect("not poisoned").extend(refusals);
    let received = |store: &Store| store.received.lock().expect("not poisoned").len();
    let test = async {
        let (backend, _topology) = backend(state([&address, &address]));
        let end = {
            let store = store.clone();
            async move {
                while received(&store) < attempts {
                    tokio::task::yield_now().await;
                }
                store.refusals.lock().expect("not poisoned").extend(of_end);
            }
        };
        let outcome = backend.wait(Slot::new(1).expect("valid"), blpop(), true, Box::pin(end)).await;
        // The cancellation is retried until it is answered, even after the client has stopped waiting.
        while outcome != Err(RouteError::Overloaded) && received(&store) < attempts + of_end.len() + 1 {
            tokio::task::yield_now().await;
        }
        outcome
    };
    let outcome = LocalSet::new().run_until(test).await;
    (outcome, received(&store))
}

#[tokio::test]
async fn too_much_to_do_is_final_only_for_what_nobody_knows_of() {
    use Refusal::{Overloaded, UnknownOutcome};
    assert_eq!(waited(9, &[Overloaded], &[]).await, (Err(RouteError::Overloaded), 1));
    assert_eq!(waited(3, &[UnknownOutcome, Overloaded], &[Overloaded]).await, (Ok(Waited::Ended), 5));
    // Past the patience of the client.
    assert_eq!(waited(1, &[], &[Overloaded; 6]).await, (Err(RouteError::Unknown), 8));
}

// covers: T4
#[tokio::test]
async fn the_link_finds_the_leader_of_meta_and_acknowledges_versions() {
    let acked = Arc::new(Mutex::new(Vec::new()));
    let leading = MetaNode { state: state(["a:1", "b:1"]), leader: None, acked: acked.clone() };
    let (leader, _stop) = serve(grpc::server().add_service(MetaServer::new(leading.clone()))).await;
    let following = MetaNode { leader: Some(leader), ..leading };
    let (follower, _stop) = serve(grpc::server().add_service(MetaServer::new(following))).await;
    let options = LinkOptions {
        announce_host: "127.0.0.1".to_owned(),
        announce_port: 6379,
        announce_hostname: String::new(),
    };
    let (run, topologies) =
        link(&Env::real(), MetaClient::new(Env::real(), vec![follower]), options, Box::new(|_| ()));
    let running = tokio::spawn(run);
    let deadline = Instant::now() + Duration::from_secs(10);
    let routes = topologies.fresh_until(deadline).await.expect("a lease");
    assert_eq!(routes.version, Version(3));
    assert_eq!(topologies.newest().leaders.len(), 1);
    let acknowledged = async {
        while !acked.lock().expect("not poisoned").contains(&3) {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout_at(deadline, acknowledged).await.expect("at once, not with the next heartbeat");
    running.abort();
}
