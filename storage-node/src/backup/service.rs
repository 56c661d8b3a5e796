//! The gRPC service of `backup.proto`, and the coordinator's calls to it.

use std::{collections::HashMap, sync::Arc, time::Duration};

use daemon::{env::Env, grpc};
use proto::{
    OwnCluster,
    v1::{
        ArchiveCheck, ArchivedRequest, ArchivedResponse, BackupStatus, BackupStatusRequest, ProbeRequest,
        ProbeResponse, backup_client::BackupClient, backup_server::Backup,
    },
};
use tonic::{Request, Response, Status};
use topology::ClusterState;

use super::{Backups, Failure, sharing};

const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The time that a check may take for an operator who waits.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);

pub struct BackupService {
    pub env: Env,
    pub backups: Arc<Backups>,
    pub cluster: OwnCluster,
}

impl BackupService {
    fn report(&self) -> BackupStatus {
        let repeating =
            self.backups.target.as_ref().and_then(|target| target.repeating()).unwrap_or_default();
        BackupStatus { repeating, ..self.backups.status.lock().clone() }
    }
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
        Ok(Response::new(self.report()))
    }

    async fn check(&self, request: Request<BackupStatusRequest>) -> Result<Response<BackupStatus>, Status> {
        self.cluster.admit(&request)?;
        let check = sharing::check(&self.env, &self.backups, Duration::ZERO);
        if self.report().coordinates && tokio::time::timeout(CHECK_TIMEOUT, check).await.is_err() {
            let error = "the archive does not answer; check its server and the network".to_owned();
            let check = Some(ArchiveCheck { error, ..ArchiveCheck::default() });
            return Ok(Response::new(BackupStatus { check, ..self.report() }));
        }
        Ok(Response::new(self.report()))
    }

    async fn probe(&self, request: Request<ProbeRequest>) -> Result<Response<ProbeResponse>, Status> {
        self.cluster.admit(&request)?;
        match sharing::answer(&self.backups, request.into_inner()).await {
            Ok(()) => Ok(Response::new(ProbeResponse::default())),
            Err(Failure::Lasting(fault)) => Ok(Response::new(ProbeResponse { fault })),
            Err(Failure::Passing(cause)) => Err(Status::unavailable(cause)),
        }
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
