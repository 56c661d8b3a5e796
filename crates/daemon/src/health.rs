//! The standard gRPC health service of a meta or storage node. It tells as much as `/readyz`, and so needs no login.

use std::time::Duration;

use futures::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use proto::health::{
    HealthCheckRequest, HealthCheckResponse,
    health_check_response::ServingStatus,
    health_server::{Health, HealthServer},
};
use tonic::{Request, Response, Status};

use crate::http::Readiness;

const REQUEST_BYTES_MAX: usize = 1024;
const WATCH_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the service that reports `readiness`.
pub fn service(readiness: Readiness) -> HealthServer<impl Health> {
    HealthServer::new(Service(readiness)).max_decoding_message_size(REQUEST_BYTES_MAX)
}

#[derive(Clone)]
struct Service(Readiness);

impl Service {
    fn status(&self, service: &str) -> ServingStatus {
        match self.0.get() {
            _ if !service.is_empty() && !service.starts_with("miraft.v1.") => ServingStatus::ServiceUnknown,
            true => ServingStatus::Serving,
            false => ServingStatus::NotServing,
        }
    }
}

#[tonic::async_trait]
impl Health for Service {
    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        match self.status(&request.get_ref().service) {
            ServingStatus::ServiceUnknown => Err(Status::not_found("no such service: leave the name empty")),
            status => Ok(Response::new(HealthCheckResponse { status: status.into() })),
        }
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let first = (self.clone(), request.into_inner().service, ServingStatus::Unknown);
        let changes = stream::unfold(first, |(health, service, sent)| async move {
            while health.status(&service) == sent {
                tokio::time::sleep(WATCH_INTERVAL).await;
            }
            let status = health.status(&service);
            Some((Ok(HealthCheckResponse { status: status.into() }), (health, service, status)))
        });
        Ok(Response::new(changes.boxed()))
    }
}
