//! The export service: freezes the groups that this node leads when a proxy asks for it, and sends their keys
//! as pieces of an RDB file. `export.proto` describes the steps, and ADR 39 the reasons.
//!
//! A node serves one export at a time. Until the release, every wait for the proxy has a time limit. After it,
//! only a checkpoint is kept, for as long as the proxy keeps the stream open and answers HTTP/2 pings.

mod copy;

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use futures::{StreamExt, stream::BoxStream};
use parking_lot::Mutex;
use proto::{
    OwnCluster,
    v1::{
        ExportHeld, ExportReply, ExportRequest, ExportSignal, SlotRanges, export_reply::Answer,
        export_request::Step, export_server::Export,
    },
};
use tokio::{sync::mpsc, task::spawn_blocking, time::timeout};
use tonic::{Request, Response, Status, Streaming};

use self::copy::FrozenGroup;
use crate::node::Replicas;

/// The longest time that a step before the release may take. The group cannot flush meanwhile.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest time that a proxy may ask a group to hold its commits.
const HOLD_MAX: Duration = Duration::from_secs(1);
/// The number of replies that may wait to be sent. The copy pauses while they do.
const REPLIES_MAX: usize = 4;

type Replies = mpsc::Sender<Result<ExportReply, Status>>;

/// The gRPC service through which proxies export this node's groups.
#[derive(Clone)]
pub struct ExportService {
    replicas: Replicas,
    cluster: OwnCluster,
    /// The id of the running export. Each of its streams holds a strong reference.
    running: Arc<Mutex<Weak<u64>>>,
}

impl ExportService {
    pub fn new(replicas: Replicas, cluster: OwnCluster) -> Self {
        Self { replicas, cluster, running: Arc::default() }
    }

    /// Counts a stream towards `export` while the result lives. Fails if another export is running.
    fn admit(&self, export: u64) -> Result<Arc<u64>, Status> {
        let mut running = self.running.lock();
        let id = running.upgrade().unwrap_or_else(|| Arc::new(export));
        *running = Arc::downgrade(&id);
        if *id == export { Ok(id) } else { Err(Status::resource_exhausted("another export is running")) }
    }

    async fn serve(&self, call: &mut Call) -> Result<(), Status> {
        let Step::Open(open) = in_time(call.next()).await?? else { return Err(out_of_order()) };
        let replica = self.replicas.get(open.group);
        let leader_hint = replica.as_ref().map_or(0, |replica| replica.leader_hint());
        let Some(replica) = replica.filter(|replica| replica.is_serving()) else {
            return call.send(Answer::NotLeader(leader_hint)).await;
        };
        let _running = self.admit(open.export)?;
        let prepared = in_time(replica.prepare_freeze()).await?;
        let prepared = prepared.ok_or_else(|| Status::aborted("its leader cannot write to its disk"))?;
        drop(replica);
        call.send(Answer::Opened(ExportSignal {})).await?;

        let Step::HoldMs(limit_ms) = in_time(call.next()).await?? else { return Err(out_of_order()) };
        let held = prepared.hold(Duration::from_millis(limit_ms.into()).min(HOLD_MAX)).await;
        let held = held.ok_or_else(|| Status::aborted("its leader did not commit its writes in time"))?;
        let (applied, time_ms) = (held.applied.clone(), held.time_ms);
        let bounds = applied.slots.ranges().iter().flat_map(|&(first, last)| [first, last].map(u32::from));
        let slots = Some(SlotRanges { bounds: bounds.collect() });
        call.send(Answer::Held(ExportHeld { slots, time_ms, ..ExportHeld::default() })).await?;

        let Step::Release(_) = in_time(call.next()).await?? else { return Err(out_of_order()) };
        let released = in_time(held.release()).await?;
        let released = released.ok_or_else(|| Status::aborted("its leader changed or went on too early"))?;
        call.send(Answer::Released(ExportSignal {})).await?;

        let checkpoint = released.checkpoint().await;
        let checkpoint =
            checkpoint.map_err(|error| Status::internal(format!("cannot freeze it: {error}")))?;
        let group = Arc::new(FrozenGroup { checkpoint, applied, time_ms, replies: call.replies.clone() });
        let copied = call.copy(&group).await;
        // Deleting the checkpoint's files may take long.
        let _ = spawn_blocking(move || drop(group)).await;
        copied
    }
}

#[tonic::async_trait]
impl Export for ExportService {
    type StreamStream = BoxStream<'static, Result<ExportReply, Status>>;

    async fn stream(
        &self,
        request: Request<Streaming<ExportRequest>>,
    ) -> Result<Response<Self::StreamStream>, Status> {
        self.cluster.admit(&request)?;
        let (replies, mut queue) = mpsc::channel(REPLIES_MAX);
        let (service, mut call) = (self.clone(), Call { requests: request.into_inner(), replies });
        tokio::spawn(async move {
            if let Err(status) = service.serve(&mut call).await {
                let _ = call.replies.send(Err(status)).await;
            }
        });
        Ok(Response::new(futures::stream::poll_fn(move |cx| queue.poll_recv(cx)).boxed()))
    }
}

/// Both directions of one stream.
struct Call {
    requests: Streaming<ExportRequest>,
    replies: Replies,
}

impl Call {
    async fn next(&mut self) -> Result<Step, Status> {
        self.requests.message().await?.ok_or_else(ended)?.step.ok_or_else(out_of_order)
    }

    async fn send(&mut self, answer: Answer) -> Result<(), Status> {
        self.replies.send(Ok(ExportReply { answer: Some(answer) })).await.map_err(|_| ended())
    }

    /// Answers requests for the frozen state, off the node's thread, until the stream ends or fails.
    async fn copy(&mut self, group: &Arc<FrozenGroup>) -> Result<(), Status> {
        loop {
            let (step, group) = (self.next().await?, group.clone());
            let answer = spawn_blocking(move || group.answer(&step)).await;
            self.send(answer.map_err(|error| Status::internal(error.to_string()))??).await?;
        }
    }
}

async fn in_time<T>(step: impl Future<Output = T>) -> Result<T, Status> {
    timeout(STEP_TIMEOUT, step).await.map_err(|_| Status::aborted("a step took too long"))
}

fn out_of_order() -> Status {
    Status::invalid_argument("a step of the export is unknown or out of order")
}

fn ended() -> Status {
    Status::cancelled("the proxy has ended the export")
}
