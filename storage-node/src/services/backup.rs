//! The gRPC service of `backup.proto`.

use std::{sync::Arc, time::Duration};

use daemon::env::Env;
use proto::{
    OwnCluster,
    v1::{
        ArchiveCheck, ArchivedRequest, ArchivedResponse, BackupList, BackupStatus, BackupStatusRequest,
        FlushMoment, ProbeRequest, ProbeResponse, backup_server::Backup,
    },
};
use tonic::{Request, Response, Status};

use crate::backup::{Backups, Failure, sharing};

/// The time that a check may take for an operator who waits.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);

pub struct BackupService {
    pub env: Env,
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
        self.backups.flushes.forget_before(&request.get_ref().indexes);
        self.backups.archived.set(request.into_inner().indexes);
        Ok(Response::new(ArchivedResponse {}))
    }

    async fn before_flush(
        &self,
        request: Request<FlushMoment>,
    ) -> Result<Response<ArchivedResponse>, Status> {
        self.cluster.admit(&request)?;
        self.backups.flushes.add(request.into_inner(), self.env.entropy.next_u64() as u32);
        Ok(Response::new(ArchivedResponse {}))
    }

    async fn list(&self, request: Request<BackupStatusRequest>) -> Result<Response<BackupList>, Status> {
        self.cluster.admit(&request)?;
        // The listing goes on if its caller gives up, so that the next one finds it done.
        let backups = self.backups.clone();
        let listed = tokio::spawn(async move { backups.list().await })
            .await
            .map_err(|error| Status::internal(error.to_string()))?;
        listed.map(Response::new).map_err(|failure| Status::unavailable(failure.to_string()))
    }

    async fn status(&self, request: Request<BackupStatusRequest>) -> Result<Response<BackupStatus>, Status> {
        self.cluster.admit(&request)?;
        Ok(Response::new(self.backups.report()))
    }

    async fn check(&self, request: Request<BackupStatusRequest>) -> Result<Response<BackupStatus>, Status> {
        self.cluster.admit(&request)?;
        let check = sharing::check(&self.env, &self.backups, Duration::ZERO);
        if self.backups.report().coordinates && tokio::time::timeout(CHECK_TIMEOUT, check).await.is_err() {
            let error = "the archive does not answer; check its server and the network".to_owned();
            let check = Some(ArchiveCheck { error, ..ArchiveCheck::default() });
            return Ok(Response::new(BackupStatus { check, ..self.backups.report() }));
        }
        Ok(Response::new(self.backups.report()))
    }

    async fn probe(&self, request: Request<ProbeRequest>) -> Result<Response<ProbeResponse>, Status> {
        self.cluster.admit(&request)?;
        match sharing::answer(&self.backups, request.into_inner()).await {
            Ok(()) => Ok(Response::new(ProbeResponse::default())),
            Err(Failure::Permanent(fault)) => Ok(Response::new(ProbeResponse { fault })),
            Err(Failure::Transient(cause)) => Err(Status::unavailable(cause)),
        }
    }
}
