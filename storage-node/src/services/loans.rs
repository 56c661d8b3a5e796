//! The gRPC service that passes letters about loans to the groups that this node leads.

use proto::{
    OwnCluster,
    v1::{Mail, Receipt, loans_server::Loans},
};
use tonic::{Request, Response, Status};
use topology::GroupId;

use crate::replicas::Replicas;

/// The gRPC service through which the leaders of other groups borrow keys, and lend theirs.
pub struct LoansService {
    pub replicas: Replicas,
    pub cluster: OwnCluster,
}

#[tonic::async_trait]
impl Loans for LoansService {
    async fn deliver(&self, request: Request<Mail>) -> Result<Response<Receipt>, Status> {
        self.cluster.admit(&request)?;
        let Mail { group, letters } = request.into_inner();
        Ok(Response::new(match self.replicas.get(GroupId(group)) {
            Some(replica) if replica.is_serving() => {
                replica.shared().receive(letters);
                Receipt { is_taken: true, leader_hint: 0 }
            }
            other => {
                Receipt { is_taken: false, leader_hint: other.map_or(0, |replica| replica.leader_hint()) }
            }
        }))
    }
}
