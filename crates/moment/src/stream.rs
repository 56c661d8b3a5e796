//! The stream over which the coordinator of a moment talks to the leader of one group.

use std::time::Duration;

use client::LeaderSearch;
use daemon::{env::Env, grpc};
use proto::{
    OwnCluster,
    v1::{
        ExportOpen, ExportReply, ExportRequest, export_client::ExportClient, export_reply::Answer,
        export_request::Step,
    },
};
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Streaming};
use topology::GroupId;

use crate::Error;

/// The longest time to wait for the answer to a step before the release. A storage node gives up a little
/// earlier, and says why.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_millis(2500);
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
    pub(crate) async fn open(
        env: &Env,
        cluster: &OwnCluster,
        mut search: LeaderSearch,
        open: ExportOpen,
    ) -> Result<Self, Error> {
        let mut error = Error::NoLeader(GroupId(open.group));
        while let Some((_, address)) = search.next() {
            match timeout(STEP_TIMEOUT, Self::open_at(env, cluster, &address, open)).await {
                Ok(Ok((stream, Answer::Opened(_)))) => return Ok(stream),
                Ok(Ok((_, Answer::NotLeader(leader)))) => search.redirect(leader),
                Ok(Ok((stream, _))) => return Err(stream.unexpected()),
                Ok(Err(refusal @ (Error::Busy | Error::Refused(_)))) => return Err(refusal),
                Ok(Err(failure)) => error = failure,
                Err(_) => {}
            }
        }
        Err(error)
    }

    async fn open_at(
        env: &Env,
        cluster: &OwnCluster,
        address: &str,
        open: ExportOpen,
    ) -> Result<(Self, Answer), Error> {
        let group = GroupId(open.group);
        let channel = grpc::channel_with_ping_timeout(env, address, PING_TIMEOUT);
        let client = ExportClient::new(channel.map_err(|_| Error::NoLeader(group))?);
        let (steps, queued) = mpsc::channel(1);
        let request = cluster.signed(Request::new(ReceiverStream::new(queued)));
        let opened = client.max_decoding_message_size(grpc::MESSAGE_BYTES_MAX).stream(request).await;
        let answers = opened.map_err(|status| Error::of(group, &status))?.into_inner();
        let mut stream = Self { group, steps, answers };
        let answer = stream.ask(Step::Open(open)).await?;
        Ok((stream, answer))
    }

    pub fn group(&self) -> GroupId {
        self.group
    }

    /// Sends a step; the previous one must have been answered. If the stream is broken, the next answer is an
    /// error.
    pub fn send(&self, step: Step) {
        let _ = self.steps.try_send(ExportRequest { step: Some(step) });
    }

    /// Sends a step and waits for its answer, without a time limit.
    pub async fn ask(&mut self, step: Step) -> Result<Answer, Error> {
        self.send(step);
        self.answer().await
    }

    pub async fn answer_within(&mut self, limit: Duration) -> Result<Answer, Error> {
        let answer = timeout(limit, self.answer()).await;
        answer.unwrap_or_else(|_| Err(self.failure("its leader does not answer")))
    }

    /// Waits for the next answer, without a time limit.
    pub async fn answer(&mut self) -> Result<Answer, Error> {
        let reply = self.answers.message().await.map_err(|status| Error::of(self.group, &status))?;
        let reply = reply.ok_or_else(|| self.failure("its leader has closed the stream"))?;
        reply.answer.ok_or_else(|| self.unexpected())
    }

    /// Returns the error for an answer that does not fit the step.
    pub fn unexpected(&self) -> Error {
        self.failure("its leader has sent an unexpected answer")
    }

    fn failure(&self, cause: &str) -> Error {
        Error::Group { group: self.group, cause: cause.to_owned() }
    }
}
