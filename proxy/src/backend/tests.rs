//! Tests of the backend, including its I/O, against fake storage nodes.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeSet, VecDeque},
    pin::Pin,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
};

use commands::wire;
use daemon::grpc;
use proto::v1::{
    Batch, BatchReply, Changed, DataReply, DataRequest, Refusal,
    data_server::{Data, DataServer},
};
use test_kit::lockstep::Lockstep;
use tokio::{
    sync::{Notify, oneshot},
    task::{LocalSet, spawn_local},
};
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status, Streaming};
use topology::{ClusterState, Group, Replica, ReplicaId, SlotSet, StorageNode, StoreId, Version};

use super::*;
use crate::{
    authorization,
    backend_api::{BlockingOutcome, ReplyTarget, RouteError, Target},
    clients::{ClientInfo, ListenerKind},
    cluster::health::{self, Health},
    options::Options,
    routing::{Routes, Topology},
    server::script_reports,
    transport::Contact,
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
                let waits = command.blocks();
                if waits || command.id == commands::Id::StopWaiting as u16 {
                    let refusal = self.refusals.lock().expect("not poisoned").pop_front();
                    if let Some(refusal) = refusal.map(i32::from) {
                        return Some(BatchReply { id: batch.id, refusal, ..BatchReply::default() });
                    }
                }
                if waits {
                    return None;
                }
                let mut outcome = command.args.first().map_or(b"+OK\r\n".to_vec(), |echo| echo.to_vec());
                if command.id == commands::Id::StopWaiting as u16 {
                    outcome.clear();
                    wire::Outcome::Cancelled.encode(command.flags, &mut outcome);
                }
                wire::put_bytes(&mut replies, &outcome);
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

/// Starts a gRPC server on a free port. Returns its address and a sender that stops it when dropped.
async fn serve(router: grpc::Router) -> (String, oneshot::Sender<()>) {
    // A stall must not make the backend give up a connection or resend a batch.
    Lockstep::start();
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
                promise: None,
                slots: None,
                target: Target::Slot(Slot::new(token as u16 % 16384).expect("valid")),
                id: 1,
                flags: 0,
                db: 0,
                args: &[&token.to_le_bytes()],
                write: true,
                writer: 0,
                announced: false,
            };
            backend.submit(command, Sink::new(self.clone(), token, 1));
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
    tracking: Option<Rc<dyn TrackingEvents>>,
) -> (Backend, tokio::sync::watch::Sender<Topology>) {
    let (writer, receiver) = tokio::sync::watch::channel(topology(state));
    let hooks = Hooks {
        gates: Rc::default(),
        allowances: Arc::default(),
        encoding_limits: Box::new(Vec::new),
        tracking,
        script_events: Rc::new(()),
    };
    (Backend::start(Env::real(), Topologies::new(receiver), Limits::default(), hooks), writer)
}

/// A fake client-side cache that records how many replies and flushes the client had seen when an
/// invalidation arrived.
struct Cache {
    client: Rc<Client>,
    got: Cell<(usize, usize)>,
}

impl TrackingEvents for Cache {
    fn key_read(&self, _: u64, _: &[u8]) {}

    fn read_untracked(&self, _: u64) {}

    fn keys_changed(&self, _: Changed) {
        self.got.set((self.client.answers.borrow().len(), self.client.flushes.get()));
    }

    fn invalidations_lost(&self) {}
}

#[tokio::test]
async fn invalidations_come_after_the_replies_and_before_the_flush() {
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
        assert_eq!(backend.driver.router.borrow().queued_bytes(), 0);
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
async fn unresponsive_groups_are_detected_without_client_traffic() {
    let store = Store::default();
    let router = grpc::server().add_service(DataServer::new(store.clone()));
    let (address, _stop) = serve(router).await;
    let test = async {
        let (backend, changes) = backend(state([&address, &address]));
        let (health, contacts) = (Health::default(), Contacts::default());
        let mut news = health.changes();
        spawn_local(backend.probe(contacts.clone()));
        spawn_local(health::watch(health, contacts, Topologies::new(changes.subscribe())));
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
async fn a_leader_is_found_that_an_outdated_topology_does_not_list_as_a_replica() {
    let (follower, leader) = (Store::default(), Store::default());
    let serve_store = |store: &Store| serve(grpc::server().add_service(DataServer::new(store.clone())));
    let ((first, _stop_first), (second, _stop_second)) =
        (serve_store(&follower).await, serve_store(&leader).await);
    follower.leader.store(2, SeqCst);
    let mut state = state([&first, &second]);
    state.groups.get_mut(&GroupId(1)).expect("it is there").replicas.truncate(1);
    let test = async {
        let ((backend, _topology), contacts) = (backend(state), Contacts::default());
        spawn_local(backend.probe(contacts.clone()));
        let is_found = |contact: &Contact| matches!(contact, Contact::Led { leader: StoreId(2), .. });
        contacts.subscribe().wait_for(|all| all.values().any(is_found)).await.expect("it is watched");
    };
    LocalSet::new().run_until(test).await;
}

#[tokio::test]
async fn the_next_write_reports_the_session_of_a_blocking_write_as_finished() {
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
            let outcome = backend.send_blocking(slot, blpop(), writes, Box::pin(async {})).await;
            assert_eq!(outcome, Ok(BlockingOutcome::Cancelled));
        }
        client.round(&backend, 1).await;
        assert!(backend.driver.one_shots.borrow().is_empty());
    };
    LocalSet::new().run_until(test).await;
    let received = store.received.lock().expect("not poisoned");
    assert_eq!(received.iter().map(|batch| batch.seq).collect::<Vec<_>>(), [1, 0, 0, 1, 1, 2]);
    assert_eq!(received[5].finished_sessions, [received[4].session], "the finished session is reported once");
}

#[tokio::test]
async fn a_blocking_write_follows_its_slot_only_after_the_old_group_refused_it() {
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
        let waiting = backend.send_blocking(slot, blpop(), true, Box::pin(std::future::pending()));
        let follow = async {
            while groups().is_empty() {
                tokio::task::yield_now().await;
            }
            let before = state.groups.get_mut(&GroupId(1)).expect("it is there");
            let after = Group { slots: std::mem::take(&mut before.slots), ..before.clone() };
            state.groups.insert(GroupId(2), after);
            state.version = Version(4);
            changes.send(topology(state)).expect("it is followed");
            while groups().len() < 6 {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            answer = waiting => panic!("{answer:?}"),
            () = follow => {}
        }
    };
    LocalSet::new().run_until(test).await;
    assert_eq!(groups(), [1, 1, 1, 1, 1, 2]);
    let received = store.received.lock().expect("not poisoned");
    assert_eq!(wire::first_id(&received[4].commands), Some(commands::Id::StopWaiting as u16));
    assert_ne!(received[4].session, received[5].session, "the cancelled session is not used again");
    let claims = received[..4].iter().filter(|batch| batch.topology_version == 4);
    assert_eq!(
        claims.count(),
        0,
        "the old group must not get the new version, or it would skip its slot check"
    );
}

#[tokio::test]
async fn a_blocking_write_in_doubt_is_not_repeated_when_its_group_is_gone() {
    for is_cancelled in [false, true] {
        let store = Store::default();
        let (address, _stop) = serve(grpc::server().add_service(DataServer::new(store.clone()))).await;
        store.refusals.lock().expect("not poisoned").extend([Refusal::UnknownOutcome; 1000]);
        let mut state = state([&address, &address]);
        let batches = store.batches.clone();
        let test = async {
            let (backend, changes) = backend(state.clone());
            let merge = async move {
                while batches.load(SeqCst) < 2 {
                    tokio::task::yield_now().await;
                }
                let group = state.groups.remove(&GroupId(1)).expect("it is there");
                state.groups.insert(GroupId(2), group);
                state.version = Version(4);
                changes.send(topology(state)).expect("it is followed");
                if !is_cancelled {
                    std::future::pending::<()>().await;
                }
            };
            backend.send_blocking(Slot::new(1).expect("valid"), blpop(), true, Box::pin(merge)).await
        };
        assert_eq!(LocalSet::new().run_until(test).await, Err(RouteError::Unknown));
        let received = store.received.lock().expect("not poisoned");
        assert!(received.iter().all(|batch| batch.group == 1));
        assert!(received[0].in_doubt_ms == 0 && received[1].in_doubt_ms > 0);
    }
}

#[tokio::test]
async fn early_commands_are_dropped_if_the_first_topology_requires_a_password() {
    let store = Store::default();
    let router = grpc::server().add_service(DataServer::new(store.clone()));
    let (address, _stop) = serve(router).await;
    let shared = Arc::new(Shared::new(&Options::default(), Env::real()));
    let connect = |id| {
        let peer = "127.0.0.1:5000".parse().expect("an address");
        let client = ClientInfo::new(id, peer, peer, ListenerKind::Plain, 0);
        client.login.set_unverified(!shared.users.are_known());
        shared.clients.insert(Arc::new(client));
    };
    let test = async {
        let (writer, reader) = tokio::sync::watch::channel(Topology::unknown());
        let script_events = Rc::new(script_reports::ScriptReports { shared: shared.clone(), number: 0 });
        let (topologies, limits) = (Topologies::new(reader), Limits::default());
        let hooks = Hooks {
            gates: Rc::default(),
            allowances: Arc::default(),
            encoding_limits: Box::new(Vec::new),
            tracking: None,
            script_events,
        };
        let backend = Backend::start(Env::real(), topologies, limits, hooks);
        let (early, late) = (Rc::new(Client::default()), Rc::new(Client::default()));
        connect(2);
        let target = Target::Slot(Slot::new(1).expect("valid"));
        let command = Outgoing {
            promise: None,
            slots: None,
            target,
            id: 1,
            flags: 0,
            db: 0,
            args: &[b"early"],
            write: true,
            writer: 0,
            announced: false,
        };
        backend.submit(command, Sink::new(early.clone(), 0, 2));
        let mut default = acl::User::unrestricted();
        default.set_requirepass(b"hush");
        let default = topology::User { id: 1, rules: acl::latin1(&default.stored()) };
        let by_name = [("default".to_owned(), default)].into();
        authorization::update(&shared, &topology::Users { revision: 1, by_name });
        connect(1);
        writer.send(topology(state([&address, &address]))).expect("it is followed");
        late.round(&backend, 1).await;
        assert_eq!(early.answers.take(), [(0, Err(RouteError::Timeout))]);
    };
    LocalSet::new().run_until(test).await;
    assert_eq!(store.received.lock().expect("not poisoned").len(), 1);
}

#[tokio::test]
async fn catch_up_switches_topology_before_the_background_task_does() {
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
    wire::put_command(&mut command, commands::Id::Blpop as u16, wire::FLAG_BLOCK, 0, args);
    command.into()
}

/// Runs a BLPOP whose attempts get `refusals`, cancels it after `attempts` attempts, and gives the
/// cancellation the refusals `cancel_refusals`. Returns the outcome and the total number of batches sent.
async fn run_blpop(
    attempts: usize,
    refusals: &[Refusal],
    cancel_refusals: &'static [Refusal],
) -> (Result<BlockingOutcome, RouteError>, usize) {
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
                store.refusals.lock().expect("not poisoned").extend(cancel_refusals);
            }
        };
        let outcome = backend.send_blocking(Slot::new(1).expect("valid"), blpop(), true, Box::pin(end)).await;
        // The cancellation is retried until it is answered, even after the client has stopped waiting.
        while outcome != Err(RouteError::Overloaded)
            && received(&store) < attempts + cancel_refusals.len() + 1
        {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
        outcome
    };
    let outcome = LocalSet::new().run_until(test).await;
    (outcome, received(&store))
}

#[tokio::test]
async fn overloaded_is_final_only_for_the_first_attempt() {
    use Refusal::{Overloaded, UnknownOutcome};
    assert_eq!(run_blpop(9, &[Overloaded], &[]).await, (Err(RouteError::Overloaded), 1));
    assert_eq!(
        run_blpop(3, &[UnknownOutcome, Overloaded], &[Overloaded]).await,
        (Ok(BlockingOutcome::Cancelled), 5)
    );
    // The deadline of the command has passed.
    assert_eq!(run_blpop(1, &[], &[Overloaded; 6]).await, (Err(RouteError::Unknown), 8));
}
