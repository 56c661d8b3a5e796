//! In-memory transport from a proxy to a storage node in the same process, which bypasses gRPC.

use std::{
    collections::HashMap,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
};

use parking_lot::Mutex;
use proto::v1::{DataReply, DataRequest};
use tonic::{Request, Status};

/// The in-process equivalent of a storage node's gRPC service `miraft.v1.Data`.
pub trait LocalData: Send + Sync {
    /// Opens the equivalent of one `Stream` call. `caller` carries the metadata that names the caller's
    /// cluster.
    fn open(&self, caller: &Request<()>) -> Result<Box<dyn DataStream>, Status>;
}

/// An open in-process stream of requests and replies. Dropping it ends the stream.
pub trait DataStream: Send {
    fn send(&mut self, request: DataRequest);
    /// Polls for the next reply. Yields `None` once the storage node has stopped.
    fn poll_reply(&mut self, cx: &mut Context<'_>) -> Poll<Option<DataReply>>;
}

/// A registry of the storage nodes in this process, by advertised address. Clones share the registry.
#[derive(Clone, Default)]
pub struct LocalNodes {
    nodes: Arc<Mutex<HashMap<String, Arc<dyn LocalData>>>>,
    cluster_id: Arc<OnceLock<String>>,
}

impl LocalNodes {
    /// Records the cluster whose data this process has, so that its proxy joins no other. Only the first call
    /// counts.
    pub fn set_cluster_id(&self, id: String) {
        self.cluster_id.get_or_init(|| id);
    }

    /// Returns the id of the cluster whose data this process has; empty if that is not known.
    pub fn cluster_id(&self) -> &str {
        self.cluster_id.get().map_or("", String::as_str)
    }

    /// Registers a storage node under `address` until the returned guard is dropped.
    pub fn add(&self, address: &str, node: Arc<dyn LocalData>) -> LocalNode {
        self.nodes.lock().insert(address.to_owned(), node);
        LocalNode { registry: self.clone(), address: address.to_owned() }
    }

    pub fn get(&self, address: &str) -> Option<Arc<dyn LocalData>> {
        self.nodes.lock().get(address).cloned()
    }
}

/// A guard that removes a storage node from [`LocalNodes`] when it is dropped.
pub struct LocalNode {
    registry: LocalNodes,
    address: String,
}

impl Drop for LocalNode {
    fn drop(&mut self) {
        self.registry.nodes.lock().remove(&self.address);
    }
}
