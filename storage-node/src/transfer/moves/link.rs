//! The calls from the source of a move to the leader of its target.

use std::time::Duration;

use daemon::grpc;
use proto::v1::{MoveRequest, MoveState, move_reply, move_request::Step, moves_client::MovesClient};
use tonic::Status;

use crate::{
    group::StartedMove,
    transfer::link::{Answer, Link},
};

/// The time to wait for the answer to a short step.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends a step once.
pub(super) async fn send(link: &mut Link, started: &StartedMove, step: Step) -> Result<MoveState, Status> {
    let bytes = if let Step::Piece(piece) = &step { piece.changed.len() + piece.copied.len() } else { 0 };
    let request =
        MoveRequest { group: started.listed.target.0, started: started.listed.started.0, step: Some(step) };
    let call = |channel, request| async move {
        let mut client = MovesClient::new(channel).max_decoding_message_size(grpc::MESSAGE_BYTES_MAX);
        Ok(match client.step(request).await?.into_inner().answer {
            Some(move_reply::Answer::State(state)) => Answer::OfLeader(state),
            Some(move_reply::Answer::NotLeader(hint)) => Answer::NotLeader(hint),
            None => Answer::NotLeader(0),
        })
    };
    let state = link.call(&started.target_nodes, (request, bytes), call).await?;
    state.ok_or_else(|| Status::unavailable("the target's leader is being sought"))
}
