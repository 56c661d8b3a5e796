//! The gRPC service of `backup.proto`, and the coordinator's calls to it.

use std::{collections::HashMap, sync::Arc, time::Duration};

use daemon::{env::Env, grpc};
use proto::{
    OwnCluster,
    v1::{
        ArchivedRequest, ArchivedResponse, BackupStatus, BackupStatusRequest, backup_client::BackupClient,
        backup_server::Backup,
    },
};
use tonic::{Request, Response, Status};
use topology::ClusterState;

use super::Backups;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);

pub struct BackupService {
    pub backups: Arc<Backups>,
    pub cluster: OwnCluster,
}

#[tonic::async_trait]
impl Backup for BackupService {
    async fn archived(
        &self,
        request: Request<ArchivedRequest>,
    ) -> Result<Response<ArchivedResponse>, Status> {
        self.cluster.admit(&request)?;
        self.backups.archived.set(request.into_inner().indexes);
        Ok(Response::new(ArchivedResponse {}))
    }

    async fn status(&self, request: Request<BackupStatusRequest>) -> Result<Response<BackupStatus>, Status> {
        self.cluster.admit(&request)?;
        Ok(Response::new(self.backups.status.lock().clone()))
    }
}

/// Tells all storage nodes, in the background, how far each group's log is archived. A node that misses this
/// only keeps its log until the next call.
pub fn announce_archived(env: &Env, state: &ClusterState, indexes: &HashMap<u64, u64>) {
    for node in state.stores.values().filter(|node| node.is_member()) {
        let Ok(channel) = grpc::channel(env, &node.rpc_addr) else { continue };
        let request = Request::new(ArchivedRequest { indexes: indexes.clone() });
        let request = OwnCluster::of(&state.cluster_id).signed(request);
        tokio::spawn(tokio::time::timeout(CALL_TIMEOUT, async {
            BackupClient::new(channel).archived(request).await
        }));
    }
}
