//! The `Seats` gRPC service, through which servers offer their meta nodes to [`Seats`].

use std::time::Duration;

use proto::v1::{OfferRequest, OfferResponse, SparesRequest, SparesResponse, seats_server};
use tonic::{Request, Response, Status};

use super::{Service, registration::check_addr};
use crate::seats::Seats;

/// The time after its election by which the leader has the offers of all running servers.
const OFFERS_COMPLETE_AFTER: Duration = Duration::from_secs(2);

pub(crate) struct SeatsService {
    pub service: Service,
    pub seats: Seats,
}

#[tonic::async_trait]
impl seats_server::Seats for SeatsService {
    async fn offer(&self, request: Request<OfferRequest>) -> Result<Response<OfferResponse>, Status> {
        let request = request.into_inner();
        self.service.leadership()?;
        check_addr("addr", &request.addr)?;
        if !request.storage_addr.is_empty() {
            check_addr("storage_addr", &request.storage_addr)?;
        }
        if request.id == 0 {
            return Err(Status::invalid_argument("id: must not be 0"));
        }
        self.seats.record(request);
        Ok(Response::new(OfferResponse {}))
    }

    async fn spares(&self, _: Request<SparesRequest>) -> Result<Response<SparesResponse>, Status> {
        tokio::time::sleep_until(self.service.leadership()?.begun + OFFERS_COMPLETE_AFTER).await;
        self.service.leadership()?;
        Ok(Response::new(SparesResponse { addrs: self.seats.spares() }))
    }
}
