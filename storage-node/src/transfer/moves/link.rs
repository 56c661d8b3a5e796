//! The calls from the source of a move to the leader of its target.

use std::{collections::BTreeMap, time::Duration};

use daemon::{env::Env, grpc};
use proto::{
    OwnCluster,
    v1::{MoveRequest, MoveState, move_reply::Answer, move_request::Step, moves_client::MovesClient},
};
use tokio::time::timeout;
use tonic::{Request, Status, transport::Channel};

use crate::group::StartedMove;

/// The time to wait for the answer to a step, and the rate in bytes per second at which its size adds to that.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
const SLOWEST_RATE: u64 = 1 << 20;

/// The connections to the replicas of a target, and the one that is presumed to lead.
pub(super) struct Link {
    env: Env,
    cluster: OwnCluster,
    leader: u64,
    channels: BTreeMap<String, Channel>,
}

impl Link {
    pub fn new(env: Env, cluster: OwnCluster) -> Self {
        Self { env, cluster, leader: 0, channels: BTreeMap::new() }
    }

    /// Sends a step once. After a failure, the next step goes to the leader that the replica named, or to another replica.
    pub async fn send(
        &mut self,
        StartedMove { listed, target_nodes }: &StartedMove,
        step: Step,
    ) -> Result<MoveState, Status> {
        let at = target_nodes.iter().position(|(store, _)| *store == self.leader).unwrap_or(0);
        let (store, address) =
            target_nodes.get(at).ok_or_else(|| Status::unavailable("the target has no replica"))?;
        self.leader = target_nodes[(at + 1) % target_nodes.len()].0;
        let bytes = if let Step::Piece(piece) = &step { piece.changed.len() + piece.copied.len() } else { 0 };
        let request = MoveRequest { group: listed.target.0, started: listed.started.0, step: Some(step) };
        let mut client =
            MovesClient::new(self.channel(address)?).max_decoding_message_size(grpc::MESSAGE_BYTES_MAX);
        let time_limit = STEP_TIMEOUT + Duration::from_secs(bytes as u64 / SLOWEST_RATE);
        let Ok(reply) = timeout(time_limit, client.step(self.cluster.signed(Request::new(request)))).await
        else {
            // The connection may be dead without knowing it.
            self.channels.remove(address);
            return Err(Status::unavailable(format!("the target's replica at {address} does not answer")));
        };
        match reply?.into_inner().answer {
            Some(Answer::State(state)) => {
                self.leader = *store;
                return Ok(state);
            }
            Some(Answer::NotLeader(hint)) if hint != 0 => self.leader = hint,
            _ => {}
        }
        Err(Status::unavailable("the target's leader is being sought"))
    }

    fn channel(&mut self, address: &str) -> Result<Channel, Status> {
        if !self.channels.contains_key(address) {
            let channel =
                grpc::channel(&self.env, address).map_err(|error| Status::unavailable(error.to_string()))?;
            self.channels.insert(address.to_owned(), channel);
        }
        Ok(self.channels[address].clone())
    }
}
