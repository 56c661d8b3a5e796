//! The gRPC service that passes messages about loans to the groups that this node leads.

use std::task::{Context, Poll};

use proto::{
    OwnCluster,
    v1::{Mail, Receipt, loans_server::Loans},
};
use tonic::{Request, Response, Status, Streaming};
use topology::GroupId;

use super::duplex::{Duplex, StreamHandler};
use crate::replicas::Replicas;

/// The gRPC service through which the leaders of other groups borrow keys, and lend theirs.
pub struct LoansService {
    pub replicas: Replicas,
    pub cluster: OwnCluster,
}

#[tonic::async_trait]
impl Loans for LoansService {
    type DeliverStream = Duplex<Receiver>;

    async fn deliver(
        &self,
        request: Request<Streaming<Mail>>,
    ) -> Result<Response<Self::DeliverStream>, Status> {
        let caller = self.cluster.admit(&request)?;
        let receiver = Receiver { replicas: self.replicas.clone(), receipt: None };
        Ok(Response::new(Duplex::new(caller, request.into_inner(), receiver)))
    }
}

/// The end of one courier's stream. The courier waits for each receipt that it asks for.
pub struct Receiver {
    replicas: Replicas,
    receipt: Option<Receipt>,
}

impl StreamHandler for Receiver {
    type Request = Mail;
    type Reply = Receipt;

    fn handle(&mut self, Mail { group, messages, wants_receipt }: Mail) -> Result<(), Status> {
        let receipt = match self.replicas.get(GroupId(group)) {
            Some(replica) if replica.is_serving() => {
                replica.shared().receive(messages);
                Receipt { is_taken: true, leader_hint: 0 }
            }
            other => {
                Receipt { is_taken: false, leader_hint: other.map_or(0, |replica| replica.leader_hint()) }
            }
        };
        if wants_receipt {
            self.receipt = Some(receipt);
        }
        Ok(())
    }

    fn poll_reply(&mut self, _: &mut Context<'_>) -> Poll<Result<Receipt, Status>> {
        self.receipt.take().map_or(Poll::Pending, |receipt| Poll::Ready(Ok(receipt)))
    }
}
