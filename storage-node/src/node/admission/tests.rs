//! Tests the admission of missing, outdated and replaced data directories against a fake meta node.

use std::{fs, path::Path, sync::Arc};

use daemon::grpc;
use futures::stream;
use parking_lot::Mutex;
use proto::v1::{
    Heartbeat, RegisterProxyRequest, RegisterProxyResponse, WatchEvent,
    meta_server::{Meta, MetaServer},
};
use test_kit::{TIMEOUT, lockstep::Lockstep};
use tokio::task::JoinHandle;
use tonic::{Request, Response, Status, Streaming};
use topology::{ClusterState, Command, Start, StoreId};

use super::*;

const NAME: &str = "node";

/// A fake meta node with a real cluster state. It places all groups on the first store that registers.
#[derive(Clone, Default)]
struct FakeMeta(Arc<Mutex<ClusterState>>);

impl FakeMeta {
    /// Starts the fake meta node's gRPC server and returns its address.
    async fn start(&self, env: &Env) -> String {
        let init = Command::Init { cluster_id: "c".to_owned(), replication: 1, format: topology::FORMAT };
        self.apply(&init);
        let listener = env.net.bind("127.0.0.1:0").await.expect("bound");
        let addr = listener.local_addr().expect("an address").to_string();
        let router = grpc::server().add_service(MetaServer::new(self.clone()));
        tokio::spawn(grpc::serve(listener, router, std::future::pending()));
        addr
    }

    fn apply(&self, command: &Command) -> bool {
        self.0.lock().apply(command).is_ok()
    }

    /// Returns the id of the store that is currently registered under the test node's name.
    fn store(&self) -> StoreId {
        let state = self.0.lock();
        let named = state.stores.iter().find(|(_, node)| !node.gone && node.name == NAME);
        *named.expect("registered").0
    }

    fn register(&self, request: RegisterStorageRequest) -> StoreStanding {
        let store = StoreId(request.store_id);
        let (number, id, previous) = (request.start_number, request.start_id, request.previous_start_id);
        let start = Start { number, id, previous };
        let known = self.0.lock().stores.get(&store).cloned();
        if known.as_ref().is_some_and(|node| node.gone) {
            return StoreStanding::StoreReplaced;
        }
        let started = Command::StoreStarted { store, start };
        if known.is_some() && !self.apply(&started) {
            return StoreStanding::StoreOutdated;
        }
        self.apply(&Command::RegisterStore { store, name: request.name, rpc_addr: request.rpc_addr });
        self.apply(&started);
        match self.0.lock().stores[&store].waits_for {
            Some(_) => StoreStanding::StoreWaits,
            None => StoreStanding::StoreAccepted,
        }
    }
}

#[tonic::async_trait]
impl Meta for FakeMeta {
    type WatchStream = stream::Pending<Result<WatchEvent, Status>>;

    async fn register_storage(
        &self,
        request: Request<RegisterStorageRequest>,
    ) -> Result<Response<RegisterStorageResponse>, Status> {
        let standing = self.register(request.into_inner()).into();
        Ok(Response::new(RegisterStorageResponse { cluster_id: "c".to_owned(), version: 1, standing }))
    }

    async fn register_proxy(
        &self,
        _: Request<RegisterProxyRequest>,
    ) -> Result<Response<RegisterProxyResponse>, Status> {
        Err(Status::unimplemented("there are no proxies"))
    }

    async fn watch(&self, _: Request<Streaming<Heartbeat>>) -> Result<Response<Self::WatchStream>, Status> {
        Ok(Response::new(stream::pending()))
    }
}

/// A storage node that a test can start repeatedly on the same directory.
struct Node {
    meta: FakeMeta,
    admission: Arc<Admission>,
    place: tempfile::TempDir,
}

impl Node {
    /// Creates a node that holds a replica, so that meta depends on its data directory.
    async fn with_data() -> Self {
        Lockstep::start();
        let (meta, env) = (FakeMeta::default(), Env::real());
        let place = tempfile::tempdir().expect("temporary directory");
        let options = Options {
            data_dir: place.path().join("data"),
            name: NAME.to_owned(),
            meta: vec![meta.start(&env).await],
            ..Options::default()
        };
        let cluster = OwnCluster::default();
        let client = MetaClient::new(env.clone(), options.meta.clone()).belonging_to(cluster.clone());
        let admission = Admission::new(&options, &env, client, cluster, "h:1", Planted::default());
        let node = Self { meta, admission: Arc::new(admission.expect("options")), place };
        assert_eq!(node.admitted().await.approval, Approval::New);
        fs::create_dir(node.dir().join(crate::paths::LOG)).expect("created");
        assert!(node.meta.apply(&Command::Bootstrap { groups: 1 }));
        node
    }

    fn dir(&self) -> PathBuf {
        self.place.path().join("data")
    }

    fn aside(&self) -> PathBuf {
        self.place.path().join("aside")
    }

    /// Starts the node and waits until it may open its data directory.
    async fn admitted(&self) -> Admitted {
        until_admitted(self.starting()).await
    }

    /// Starts the node's admission in a background task.
    fn starting(&self) -> JoinHandle<anyhow::Result<Admitted>> {
        let admission = self.admission.clone();
        tokio::spawn(async move { admission.admit(None).await })
    }

    /// Waits until a second store has registered and meta has made it wait.
    async fn until_waiting(&self) {
        let waits = || self.meta.0.lock().stores.values().any(|node| node.waits_for.is_some());
        let waiting = async {
            while !waits() {
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(TIMEOUT, waiting).await.expect("it waits");
    }
}

async fn until_admitted(starting: JoinHandle<anyhow::Result<Admitted>>) -> Admitted {
    timeout(TIMEOUT, starting).await.expect("admitted in time").expect("no panic").expect("admitted")
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to.join(crate::paths::LOG)).expect("created");
    fs::copy(from.join("identity.json"), to.join("identity.json")).expect("copied");
}

#[tokio::test]
async fn a_directory_that_was_not_mounted_is_found_when_it_is() {
    let node = Node::with_data().await;
    let store = node.meta.store();
    fs::rename(node.dir(), node.aside()).expect("moved");
    let starting = node.starting();
    node.until_waiting().await;
    assert!(!node.dir().exists(), "nothing is written");
    fs::rename(node.aside(), node.dir()).expect("moved back");
    let admitted = until_admitted(starting).await;
    assert_eq!((admitted.data_dir.identity().store_id, admitted.approval), (store.0, Approval::Existing));
    assert_eq!(node.meta.store(), store);
}

#[tokio::test]
async fn an_older_copy_waits_however_often_it_is_tried() {
    let node = Node::with_data().await;
    copy(&node.dir(), &node.aside());
    for _ in 0..2 {
        drop(node.admitted().await);
    }
    fs::remove_dir_all(node.dir()).expect("removed");
    copy(&node.aside(), &node.dir());
    for _ in 0..4 {
        let starting = node.starting();
        node.until_waiting().await;
        starting.abort();
        assert!(starting.await.is_err_and(|error| error.is_cancelled()), "it waits");
    }
    let (starting, store) = (node.starting(), node.meta.store());
    assert!(node.meta.apply(&Command::AcceptStore { store }));
    let admitted = until_admitted(starting).await;
    assert_eq!((admitted.data_dir.identity().store_id, admitted.approval), (store.0, Approval::Existing));
}

#[tokio::test]
async fn data_that_was_given_up_is_moved_aside() {
    let node = Node::with_data().await;
    let store = node.meta.store();
    assert!(node.meta.apply(&Command::GiveUpStore { store }));
    let admitted = node.admitted().await;
    assert!(admitted.approval == Approval::New && admitted.data_dir.identity().store_id != store.0);
    assert!(!node.dir().join(crate::paths::LOG).exists());
    assert!(node.dir().join("replaced").join(crate::paths::LOG).exists());
    drop(admitted);
    assert_eq!(node.admitted().await.approval, Approval::Existing, "it keeps the new directory");
}
