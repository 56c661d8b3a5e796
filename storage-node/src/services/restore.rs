//! The gRPC service that passes the steps of `miraft backup restore` to the groups that this node leads.

use proto::{
    OwnCluster,
    v1::{RestoreReply, RestoreRequest, restore_reply::Answer, restore_server::Restore},
};
use tonic::{Request, Response, Status};
use topology::GroupId;

use crate::{replicas::Replicas, transfer::load};

/// The gRPC service through which a restore fills this node's groups.
pub struct RestoreService {
    pub replicas: Replicas,
    pub cluster: OwnCluster,
}

#[tonic::async_trait]
impl Restore for RestoreService {
    async fn step(&self, request: Request<RestoreRequest>) -> Result<Response<RestoreReply>, Status> {
        self.cluster.admit(&request)?;
        let request = request.into_inner();
        let group = request.group;
        // The replica is not kept while waiting, because the node must be able to close its database.
        let serving = self.replicas.get(GroupId(group)).filter(|replica| replica.is_serving());
        let answered = match serving.map(|replica| load::submit(&replica, request)) {
            Some(answered) => answered.await,
            None => None,
        };
        let answer = match answered {
            Some(state) => Answer::State(state?),
            None => Answer::NotLeader(
                self.replicas.get(GroupId(group)).map_or(0, |replica| replica.leader_hint()),
            ),
        };
        Ok(Response::new(RestoreReply { answer: Some(answer) }))
    }
}
