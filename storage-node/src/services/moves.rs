//! The gRPC service that passes the steps of moves to the targets that this node leads.

use proto::{
    OwnCluster,
    v1::{MoveReply, MoveRequest, move_reply::Answer, moves_server::Moves},
};
use tonic::{Request, Response, Status};
use topology::GroupId;

use crate::{replicas::Replicas, transfer::moves::target};

/// The gRPC service through which the source of a move fills a group of this node.
pub struct MovesService {
    pub replicas: Replicas,
    pub cluster: OwnCluster,
}

#[tonic::async_trait]
impl Moves for MovesService {
    async fn step(&self, request: Request<MoveRequest>) -> Result<Response<MoveReply>, Status> {
        self.cluster.admit(&request)?;
        let request = request.into_inner();
        let group = GroupId(request.group);
        // The replica is not kept while waiting, because the node must be able to close its database.
        let serving = self.replicas.get(group).filter(|replica| replica.is_serving());
        let answered = match serving.map(|replica| replica.shared().load(move |it| target::run(it, &request)))
        {
            Some(answered) => answered.await,
            None => None,
        };
        let answer = match answered {
            Some(state) => Answer::State(state?),
            None => Answer::NotLeader(self.replicas.get(group).map_or(0, |replica| replica.leader_hint())),
        };
        Ok(Response::new(MoveReply { answer: Some(answer) }))
    }
}
