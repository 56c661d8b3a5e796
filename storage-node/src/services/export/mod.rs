//! The export service: freezes the groups that this node leads for a moment, and then sends their keys as
//! pieces of an RDB file, or has them written to the archive. `export.proto` describes the steps, and ADR 39 the reasons.
//!
//! A node serves one file at a time. Until the release, every wait for the proxy has a time limit. After it,
//! only a checkpoint is kept, for as long as the proxy keeps the stream open and answers HTTP/2 pings.

mod file;

use std::{
    convert::Infallible,
    sync::{Arc, Weak},
    time::Duration,
};

use daemon::{security::Caller, tls::Role};
use futures::{StreamExt, stream::BoxStream};
use parking_lot::Mutex;
use proto::{
    OwnCluster,
    v1::{
        ExportHeld, ExportOpen, ExportPurpose, ExportReply, ExportRequest, ExportSignal, SlotRanges,
        export_reply::Answer, export_request::Step, export_server::Export,
    },
};
use tokio::{sync::mpsc, task::spawn_blocking, time::timeout};
use tonic::{Request, Response, Status, Streaming};
use topology::GroupId;

use crate::group::marker::Marker;
use crate::{
    backup::{Backups, Replies, Upload, place_of},
    engine::Checkpoint,
    group::{Applied, Replica, journal::Head},
    replicas::Replicas,
    transfer::{closed::ClosedGroup, freeze::Prepared},
};

/// The longest time that a step before the release may take. The group cannot flush meanwhile.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest time that a proxy may ask a group to hold its commits.
const HOLD_MAX: Duration = Duration::from_secs(1);
/// The number of replies that may wait to be sent. The copy pauses while they do.
const REPLIES_MAX: usize = 4;

/// The gRPC service through which proxies and the backup coordinator export this node's groups.
#[derive(Clone)]
pub struct ExportService {
    replicas: Replicas,
    cluster: OwnCluster,
    backups: Arc<Backups>,
    /// The id of the running export. Each of its streams holds a strong reference.
    running: Arc<Mutex<Weak<u64>>>,
}

impl ExportService {
    pub fn new(replicas: Replicas, cluster: OwnCluster, backups: Arc<Backups>) -> Self {
        Self { replicas, cluster, backups, running: Arc::default() }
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
        let is_for_file = open.purpose() == ExportPurpose::ForFile;
        match open.purpose() {
            ExportPurpose::ForFile => call.caller.require(&[Role::Proxy], "export a file")?,
            ExportPurpose::ForCopy => call.caller.require(&[Role::Storage], "make a backup")?,
            // A proxy takes the moment before a flush, but has nothing archived.
            ExportPurpose::ForTail => {}
        }
        let replica = self.replicas.get(GroupId(open.group));
        let leader_hint = replica.as_ref().map_or(0, |replica| replica.leader_hint());
        let Some(replica) = replica.filter(|replica| replica.is_serving()) else {
            return call.send(Answer::NotLeader(leader_hint)).await;
        };
        check_not_loading(&replica)?;
        let _running = is_for_file.then(|| self.admit(open.export)).transpose()?;
        let damage = replica.shared().damage().clone();
        let frozen = Arc::new(freeze(call, replica, open.purpose()).await?);
        let Err(ended) = if is_for_file {
            serve_file(call, &frozen).await
        } else {
            self.serve_backup(call, &open, &frozen).await
        };
        damage.note(&ended.message());
        // Deleting the checkpoint's files may take long.
        let _ = spawn_blocking(move || drop(frozen)).await;
        Err(ended)
    }

    /// Writes tails and copies to the archive until the stream ends.
    async fn serve_backup(
        &self,
        call: &mut Call,
        open: &ExportOpen,
        frozen: &Frozen,
    ) -> Result<Infallible, Status> {
        loop {
            let upload =
                Upload { backups: self.backups.clone(), group: open.group, replies: call.replies.clone() };
            let step = call.next().await?;
            call.caller.require(&[Role::Storage], "make a backup")?;
            let log = || {
                frozen
                    .source
                    .upgrade()
                    .map(|replica| replica.log())
                    .ok_or_else(|| Status::aborted("its leader has stopped"))
            };
            let last = frozen.applied.log_id.map(place_of).unwrap_or_default();
            let answer = match (step, &frozen.checkpoint) {
                (Step::ArchiveTail(request), _) => upload.tail(request, log()?, last).await?,
                (Step::ArchiveEarlierTail(request), _) => {
                    let log = log()?;
                    let until = request.until.ok_or_else(out_of_order)?;
                    let is_unchanged = request.after == Some(until);
                    match until.index <= last.index
                        && (is_unchanged || log.id_at(until.index).map(place_of) == Some(until))
                    {
                        true => upload.tail(request, log, until).await?,
                        false => Answer::Purged(ExportSignal {}),
                    }
                }
                (Step::ArchiveCopy(request), Some(checkpoint)) => {
                    upload.copy(request, checkpoint.clone()).await?
                }
                _ => return Err(out_of_order()),
            };
            call.send(answer).await?;
        }
    }
}

/// A group at the moment of an export.
struct Frozen {
    /// The replica, which the node must be able to stop meanwhile.
    source: Weak<Replica>,
    applied: Applied,
    /// The group time, in milliseconds, by which a key must have expired to be left out of a file.
    time_ms: u64,
    /// The group's data; `None` if only a tail is wanted.
    checkpoint: Option<Arc<Checkpoint>>,
}

/// Takes a leader through the steps up to the release.
async fn freeze(call: &mut Call, replica: Arc<Replica>, purpose: ExportPurpose) -> Result<Frozen, Status> {
    let prepared = match purpose {
        ExportPurpose::ForFile | ExportPurpose::ForCopy => in_time(Prepared::to_freeze(&replica)).await?,
        ExportPurpose::ForTail => Some(Prepared::to_hold(&replica)),
    };
    let prepared = prepared.ok_or_else(|| Status::aborted("its leader cannot write to its disk"))?;
    let source = Arc::downgrade(&replica);
    drop(replica);
    let ended = timeout(STEP_TIMEOUT, prepared.end_returns()).await.ok().flatten();
    ended.ok_or_else(|| Status::aborted("other groups have not confirmed its changes to their keys"))?;
    call.send(Answer::Opened(ExportSignal {})).await?;

    let Step::HoldMs(limit_ms) = in_time(call.next()).await?? else { return Err(out_of_order()) };
    let held = prepared.hold(Duration::from_millis(limit_ms.into()).min(HOLD_MAX)).await;
    let held = held.ok_or_else(|| Status::aborted("its leader did not commit its writes in time"))?;
    // A restore may have begun since the stream was opened.
    source.upgrade().map_or(Ok(()), |replica| check_not_loading(&replica))?;
    let applied = held.applied.clone();
    let time_ms = held.time_ms;
    let bounds = applied.slots.ranges().iter().flat_map(|&(first, last)| [first, last].map(u32::from));
    let slots = Some(SlotRanges { bounds: bounds.collect() });
    let place = Some(applied.log_id.map(place_of).unwrap_or_default());
    let empty_databases = (0..topology::DATABASES_MAX)
        .map(|db| u64::from(applied.key_counts.of(applied.databases().stored(db)) == 0) << db)
        .sum();
    let replica = source.upgrade().filter(|_| purpose == ExportPurpose::ForFile);
    let journal = replica.and_then(|replica| replica.shared().with_state(Head::applied).ok());
    let stamp = journal.as_ref().map(|head| head.clock);
    let has_change_stream = journal.as_ref().is_some_and(|head| head.change_stream_bytes > 0);
    let answer =
        ExportHeld { slots, time_ms, place, keys: held.keys, empty_databases, stamp, has_change_stream };
    call.send(Answer::Held(answer)).await?;
    // A write that waits for the release may have renewed a key that has expired since. Whoever goes on with the journal needs that key.
    let time_ms =
        if journal.is_some_and(|head| head.is_on()) { time_ms.min(applied.time_ms) } else { time_ms };

    let Step::Release(release) = in_time(call.next()).await?? else { return Err(out_of_order()) };
    let released = in_time(held.release(release.stamp)).await?;
    let released = released.ok_or_else(|| Status::aborted("its leader changed or went on too early"))?;
    call.send(Answer::Released(ExportSignal {})).await?;

    let checkpoint = released.checkpoint().await;
    let checkpoint = checkpoint.map_err(|error| Status::internal(format!("cannot freeze it: {error}")))?;
    Ok(Frozen { source, applied, time_ms, checkpoint: checkpoint.map(Arc::new) })
}

/// Sends the pieces of an RDB file until the stream ends.
async fn serve_file(call: &mut Call, frozen: &Arc<Frozen>) -> Result<Infallible, Status> {
    let mut time_ms = frozen.time_ms;
    loop {
        let step = call.next().await?;
        if let Step::KeepExpired(signal) = step {
            time_ms = 0;
            call.send(Answer::Copied(signal)).await?;
            continue;
        }
        let frozen = frozen.clone();
        let replies = call.replies.clone();
        let answer = spawn_blocking(move || {
            let db = frozen.checkpoint.as_ref().ok_or_else(out_of_order)?.reader();
            file::answer(ClosedGroup { db, applied: &frozen.applied }, time_ms, &step, &replies)
        });
        call.send(answer.await.map_err(|error| Status::internal(error.to_string()))??).await?;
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
        let caller = Caller::of(&request);
        let (replies, mut queue) = mpsc::channel(REPLIES_MAX);
        let service = self.clone();
        let mut call = Call { caller, requests: request.into_inner(), replies };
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
    caller: Caller,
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
}

async fn in_time<T>(step: impl Future<Output = T>) -> Result<T, Status> {
    timeout(STEP_TIMEOUT, step).await.map_err(|_| Status::aborted("a step took too long"))
}

/// Refuses a group that a restore or an import is filling, because its keys are incomplete.
fn check_not_loading(replica: &Replica) -> Result<(), Status> {
    let refusal = "the cluster is restoring a backup; try again when `miraft backup restore` has finished";
    if replica
        .shared()
        .with_state(Marker::applied)
        .is_ok_and(|marker| marker.phase() == proto::v1::ImportPhase::ImportLoading)
    {
        return Err(Status::failed_precondition(
            "an import is loading; try again when `miraft import status` shows that it follows",
        ));
    }
    if replica.summary().is_loading { Err(Status::failed_precondition(refusal)) } else { Ok(()) }
}

fn out_of_order() -> Status {
    Status::invalid_argument("a step of the export is unknown or out of order")
}

fn ended() -> Status {
    Status::cancelled("the caller has ended the export")
}
