//! The stream over which an export talks to the leader of one group.

use std::time::Duration;

use daemon::{env::Env, grpc};
use proto::v1::{
    ExportOpen, ExportReply, ExportRequest, export_client::ExportClient, export_reply::Answer,
    export_request::Step,
};
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Streaming};
use topology::{GroupId, StoreId};

use super::ExportError;
use crate::{
    routing::{RoutedGroup, Routes, Topology},
    transport::{hinted_leader, replica_after},
};

/// The longest time to wait for the answer to a step before the release. A storage node gives up a little
/// earlier, and says why.
pub const STEP_TIMEOUT: Duration = Duration::from_millis(2500);
/// The time for which a storage node may answer no ping, as during a long command, before it counts as dead.
const PING_TIMEOUT: Duration = Duration::from_secs(15);

/// An open stream to the leader of one group. It has a connection of its own, so that the unread bytes of one
/// group cannot fill the HTTP/2 window of another.
pub struct GroupStream {
    group: GroupId,
    steps: mpsc::Sender<ExportRequest>,
    answers: Streaming<ExportReply>,
}

impl GroupStream {
    /// Finds the leader of a group, and waits until it is ready to freeze its state.
    pub async fn open(
        env: &Env,
        topology: &Topology,
        group: &RoutedGroup,
        export: u64,
    ) -> Result<Self, ExportError> {
        let hint = topology.leaders.iter().find(|hint| hint.group == group.id.0);
        let (mut hint, mut asked) = (hint.and_then(|hint| hinted_leader(hint.store_id)), None);
        let mut error = ExportError::NoLeader(group.id);
        for _ in 0..=group.replicas.len() {
            asked = hint.take().filter(|&hint| Some(hint) != asked).or(replica_after(&group.replicas, asked));
            let Some(store) = asked else { break };
            let opening = Self::open_at(env, &topology.routes, store, group.id, export);
            match timeout(STEP_TIMEOUT, opening).await {
                Ok(Ok((stream, Answer::Opened(_)))) => return Ok(stream),
                Ok(Ok((_, Answer::NotLeader(leader)))) => hint = hinted_leader(leader),
                Ok(Ok((stream, _))) => return Err(stream.unexpected()),
                Ok(Err(ExportError::Busy)) => return Err(ExportError::Busy),
                Ok(Err(failure)) => error = failure,
                Err(_) => {}
            }
        }
        Err(error)
    }

    async fn open_at(
        env: &Env,
        routes: &Routes,
        store: StoreId,
        group: GroupId,
        export: u64,
    ) -> Result<(Self, Answer), ExportError> {
        let channel =
            routes.address(store).and_then(|at| grpc::channel_with_ping_timeout(env, at, PING_TIMEOUT).ok());
        let client = ExportClient::new(channel.ok_or(ExportError::NoLeader(group))?);
        let (steps, queued) = mpsc::channel(1);
        let request = routes.cluster().signed(Request::new(ReceiverStream::new(queued)));
        let opened = client.max_decoding_message_size(grpc::MESSAGE_BYTES_MAX).stream(request).await;
        let answers = opened.map_err(|status| ExportError::of(group, &status))?.into_inner();
        let mut stream = Self { group, steps, answers };
        let answer = stream.ask(Step::Open(ExportOpen { export, group: group.0 })).await?;
        Ok((stream, answer))
    }

    /// Sends a step; the previous one must have been answered. If the stream is broken, the next answer is an
    /// error.
    pub fn send(&self, step: Step) {
        let _ = self.steps.try_send(ExportRequest { step: Some(step) });
    }

    /// Sends a step and waits for its answer, without a time limit.
    pub async fn ask(&mut self, step: Step) -> Result<Answer, ExportError> {
        self.send(step);
        self.answer().await
    }

    pub async fn answer_within(&mut self, limit: Duration) -> Result<Answer, ExportError> {
        let answer = timeout(limit, self.answer()).await;
        answer.unwrap_or_else(|_| Err(self.failure("its leader does not answer")))
    }

    async fn answer(&mut self) -> Result<Answer, ExportError> {
        let reply = self.answers.message().await.map_err(|status| ExportError::of(self.group, &status))?;
        let reply = reply.ok_or_else(|| self.failure("its leader has closed the stream"))?;
        reply.answer.ok_or_else(|| self.unexpected())
    }

    /// Returns the error for an answer that does not fit the step.
    pub fn unexpected(&self) -> ExportError {
        self.failure("its leader has sent an unexpected answer")
    }

    fn failure(&self, cause: &str) -> ExportError {
        ExportError::Group { group: self.group, cause: cause.to_owned() }
    }
}
