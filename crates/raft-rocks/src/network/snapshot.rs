//! Sends and receives Raft snapshots, each on a connection of its own.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures::{Stream, StreamExt, stream::Peekable};
use openraft::{
    errors::{NetworkError, StreamingError, Unreachable},
    raft::SnapshotResponse,
};
use parking_lot::Mutex;
use proto::{
    Caller,
    v1::{SnapshotChunk, SnapshotResult, raft_peer_client::RaftPeerClient},
};
use tokio::{sync::Notify, time::Instant};
use tonic::{Request, Status, Streaming};
use topology::GroupId;

use super::{MESSAGE_BYTES_MAX, append::Target, codec, registry::Registry, spool::Spool};
use crate::types::{Snapshot, SnapshotData, SnapshotMeta, TypeConfig, Vote};

/// The longest time that sender or receiver waits for the next chunk. It is long because the first chunk may
/// need a checkpoint.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest time that the receiver may take to install a snapshot. It is generous, because the time grows
/// with the size and a timeout restarts the transfer. The connection itself detects a dead peer.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

#[derive(Debug, thiserror::Error)]
pub(super) enum SendError {
    #[error("the peer cannot be reached: {0}")]
    Unreachable(String),
    #[error("the transfer was interrupted: {0}")]
    Broken(String),
}

impl SendError {
    pub fn into_streaming(self) -> StreamingError<TypeConfig> {
        match self {
            SendError::Unreachable(_) => StreamingError::Unreachable(Unreachable::new(&self)),
            SendError::Broken(_) => StreamingError::Network(NetworkError::new(&self)),
        }
    }
}

/// The progress of an outgoing snapshot, used to detect a stalled transfer.
struct Progress {
    moved: Notify,
    state: Mutex<TransferState>,
}

struct TransferState {
    last: Instant,
    phase: Phase,
}

/// The stage of an outgoing snapshot transfer.
enum Phase {
    /// Chunks are being read and sent.
    Sending,
    /// All chunks are sent, and the receiver installs them. The exhausted stream is kept, because dropping it
    /// signals to its creator that the installation has finished or was abandoned.
    Installing { _data: Option<Peekable<SnapshotData>> },
    /// The sender could not read its own snapshot, for the given reason.
    Failed(String),
}

impl Progress {
    fn step(&self, change: impl FnOnce(&mut TransferState)) {
        let mut state = self.state.lock();
        state.last = Instant::now();
        change(&mut state);
        self.moved.notify_one();
    }

    /// Waits until the transfer has made no progress for longer than its timeout.
    async fn stalled(&self) {
        loop {
            let deadline = {
                let state = self.state.lock();
                match state.phase {
                    Phase::Installing { .. } => state.last + INSTALL_TIMEOUT,
                    Phase::Sending | Phase::Failed(_) => state.last + IDLE_TIMEOUT,
                }
            };
            tokio::select! {
                () = tokio::time::sleep_until(deadline) => return,
                () = self.moved.notified() => {}
            }
        }
    }
}

/// The stream of gRPC chunks of an outgoing snapshot, produced as the transport asks for them.
struct Chunks {
    group: GroupId,
    to_replica: u64,
    /// The leader's vote and the announced snapshot metadata. `None` once the header has been sent.
    announced: Option<(Vote, SnapshotMeta)>,
    pieces: Option<Peekable<SnapshotData>>,
    progress: Arc<Progress>,
}

impl Chunks {
    fn chunk(&self) -> SnapshotChunk {
        SnapshotChunk { group: self.group.0, to_replica: self.to_replica, ..SnapshotChunk::default() }
    }

    /// Polls for the snapshot's header. Waits for the first chunk, because only then is the snapshot's actual
    /// log position known.
    fn poll_header(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let (Some((vote, announced)), Some(pieces)) = (&self.announced, &mut self.pieces) else {
            return Poll::Ready(None);
        };
        if Pin::new(&mut *pieces).poll_peek(cx).is_pending() {
            return Poll::Pending;
        }
        let meta = pieces.get_ref().taken().unwrap_or(announced);
        let header = codec::put_snapshot_header(vote, meta);
        self.announced = None;
        Poll::Ready(Some(header))
    }
}

impl Stream for Chunks {
    type Item = SnapshotChunk;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<SnapshotChunk>> {
        match self.poll_header(cx) {
            Poll::Ready(None) => {}
            header => return header.map(|header| Some(SnapshotChunk { header: header?, ..self.chunk() })),
        }
        let Some(pieces) = &mut self.pieces else { return Poll::Ready(None) };
        let Poll::Ready(piece) = pieces.poll_next_unpin(cx) else { return Poll::Pending };
        Poll::Ready(match piece {
            Some(Ok(data)) => {
                self.progress.step(|_| {});
                Some(SnapshotChunk { data, ..self.chunk() })
            }
            None => {
                let sent = self.pieces.take();
                self.progress.step(|state| state.phase = Phase::Installing { _data: sent });
                Some(SnapshotChunk { last: true, ..self.chunk() })
            }
            // End the stream without a `last` chunk, which makes the receiver discard the snapshot.
            Some(Err(error)) => {
                self.pieces = None;
                self.progress.step(|state| state.phase = Phase::Failed(error.to_string()));
                None
            }
        })
    }
}

/// Sends a snapshot to a follower and waits until the follower has installed it.
pub(super) async fn send(
    target: &Target,
    vote: &Vote,
    snapshot: Snapshot,
) -> Result<SnapshotResponse<TypeConfig>, SendError> {
    let channel =
        (target.mux.dial)(&target.mux.addr()).map_err(|error| SendError::Unreachable(error.to_string()))?;
    let mut client = RaftPeerClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let transfer = TransferState { last: Instant::now(), phase: Phase::Sending };
    let progress = Arc::new(Progress { moved: Notify::new(), state: Mutex::new(transfer) });
    let chunks = Chunks {
        group: target.group,
        to_replica: target.replica,
        announced: Some((*vote, snapshot.meta)),
        pieces: Some(snapshot.snapshot.peekable()),
        progress: progress.clone(),
    };
    let request = target.mux.cluster.signed(Request::new(chunks));
    let result = tokio::select! {
        result = client.snapshot(request) => result,
        () = progress.stalled() => return Err(SendError::Unreachable("the transfer stalled".to_owned())),
    };
    if let Phase::Failed(reason) = &progress.state.lock().phase {
        return Err(SendError::Broken(reason.clone()));
    }
    let result = result.map_err(|status| SendError::Unreachable(status.to_string()))?.into_inner();
    if !result.error.is_empty() {
        return Err(SendError::Unreachable(result.error));
    }
    let vote = codec::get_snapshot_vote(result.vote).map_err(|error| SendError::Broken(error.to_string()))?;
    Ok(SnapshotResponse::new(vote))
}

/// Receives a complete snapshot from a leader, and then passes it to the local replica for installation.
pub(super) async fn receive(
    registry: &Registry,
    caller: &Caller,
    mut chunks: Streaming<SnapshotChunk>,
) -> Result<SnapshotResult, Status> {
    let first = next_chunk(&mut chunks).await?;
    let (vote, meta) = codec::get_snapshot_header(first.header)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    let group = first.group;
    let replica = first.to_replica;
    let hosted = registry.get(GroupId(group), replica).filter(|_| !caller.is_foreign());
    let hosted = hosted.ok_or_else(|| Status::not_found("the replica is not hosted here"))?;
    let mut spool = Spool::new();
    loop {
        let chunk = next_chunk(&mut chunks).await?;
        if chunk.group != group || chunk.to_replica != replica || !chunk.header.is_empty() {
            return Err(Status::invalid_argument("chunk of another snapshot"));
        }
        if chunk.last {
            break;
        }
        // Installing writes the snapshot a second time, and openraft treats a failed installation as a fatal
        // disk error.
        if registry.room() <= spool.bytes() {
            return Err(no_room());
        }
        spool.push(chunk.data, registry.spool_directory()).await.map_err(spool_failed)?;
    }
    if !hosted.promise.renew(vote, 0) {
        return Err(Status::unavailable("the replica takes part in an election"));
    }
    let snapshot = Snapshot { meta, snapshot: spool.into_data() };
    Ok(match hosted.raft.install_snapshot(vote, snapshot).await {
        Ok(response) => {
            SnapshotResult { vote: codec::put_snapshot_vote(&response.vote), ..SnapshotResult::default() }
        }
        Err(error) => SnapshotResult { error: error.to_string(), ..SnapshotResult::default() },
    })
}

fn spool_failed(error: io::Error) -> Status {
    tracing::warn!(%error, "cannot buffer an incoming snapshot");
    no_room()
}

fn no_room() -> Status {
    Status::resource_exhausted("no room for the snapshot")
}

async fn next_chunk(chunks: &mut Streaming<SnapshotChunk>) -> Result<SnapshotChunk, Status> {
    match tokio::time::timeout(IDLE_TIMEOUT, chunks.message()).await {
        Ok(chunk) => chunk?.ok_or_else(|| Status::aborted("the snapshot broke off")),
        Err(_) => Err(Status::deadline_exceeded("no chunk for too long")),
    }
}
