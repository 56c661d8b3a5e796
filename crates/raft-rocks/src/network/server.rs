//! The server side of the Raft transport: unpacks frames, passes the requests to local replicas, and batches
//! their replies.

use std::{
    collections::{BTreeSet, HashMap},
    future::Future,
    pin::Pin,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use openraft::raft::{VoteRequest, VoteResponse};
use proto::{
    Caller,
    v1::{
        RaftFrame, RaftItem, RaftKind, SnapshotChunk, SnapshotResult,
        raft_peer_server::{RaftPeer, RaftPeerServer},
    },
};
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, Streaming};
use topology::GroupId;

use super::{
    MESSAGE_BYTES_MAX,
    append::WINDOW,
    codec::{self, Append, Malformed},
    outbox::{Frames, Outbox},
    pieces::Joiner,
    registry::{LocalReplica, Registry},
    snapshot, vote_gate,
};
use crate::NodeId;
use crate::log::{LogProgress, Reservation};
use crate::types::{EntryPayload, TypeConfig, Vote};

/// The capacity of the queue of requests on one append stream. It is larger than the sender's window.
const STREAM_QUEUE: usize = 2 * WINDOW;
/// The maximum number of append streams on one connection. A peer needs two per group.
const STREAMS_MAX: usize = 100_000;
/// The longest time that a replica may take to answer a vote or a leadership transfer.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The `RaftPeer` gRPC service, which receives Raft messages and snapshots from other nodes.
pub struct PeerService {
    registry: Registry,
}

impl PeerService {
    /// Creates the tonic service for the replicas in `registry`, with message size limits that fit the
    /// largest entry.
    pub fn server(registry: Registry) -> RaftPeerServer<Self> {
        RaftPeerServer::new(Self { registry })
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }
}

#[tonic::async_trait]
impl RaftPeer for PeerService {
    type ExchangeStream = Pin<Box<dyn Stream<Item = Result<RaftFrame, Status>> + Send>>;

    async fn exchange(
        &self,
        request: Request<Streaming<RaftFrame>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        let caller = self.registry.cluster().admit(&request)?;
        let registry = self.registry.clone();
        let outbox = Outbox::default();
        let frames = Frames { outbox: outbox.clone(), health: registry.health().clone() };
        let connection = Connection {
            registry,
            caller,
            peer: None,
            outbox,
            streams: HashMap::new(),
            joiner: Joiner::default(),
        };
        tokio::spawn(connection.run(request.into_inner()));
        Ok(Response::new(Box::pin(frames.map(Ok))))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<SnapshotChunk>>,
    ) -> Result<Response<SnapshotResult>, Status> {
        let caller = self.registry.cluster().admit(&request)?;
        snapshot::receive(&self.registry, &caller, request.into_inner()).await.map(Response::new)
    }
}

/// The queue of requests from one open append stream to its local replica.
struct AppendQueue {
    group: GroupId,
    replica: NodeId,
    requests: mpsc::Sender<(Append, Option<Reservation>)>,
    /// True if a request has named an entry of the log, which the heartbeats of a watchdog never do.
    names_entries: bool,
}

struct Connection {
    registry: Registry,
    caller: Caller,
    /// The store id of the calling node, once a local group has identified it as a member.
    peer: Option<u64>,
    outbox: Outbox,
    streams: HashMap<u64, AppendQueue>,
    joiner: Joiner,
}

impl Connection {
    async fn run(mut self, mut frames: Streaming<RaftFrame>) {
        loop {
            match frames.message().await {
                Ok(Some(_)) if self.caller.is_foreign() => break,
                Ok(Some(frame)) => {
                    if let Err(error) = self.frame(frame) {
                        tracing::warn!(%error, "Raft connection closed");
                        break;
                    }
                }
                Ok(None) => break,
                Err(status) => {
                    tracing::debug!(%status, "Raft connection broke");
                    break;
                }
            }
        }
        self.outbox.close();
        // A watchdog closes its connection while its leader lives.
        let replicating = self.streams.values().filter(|queue| queue.names_entries);
        let groups: BTreeSet<GroupId> = replicating.map(|queue| queue.group).collect();
        for promise in groups.into_iter().filter_map(|group| self.registry.promise(group)) {
            promise.note_disconnection();
        }
    }

    fn frame(&mut self, mut frame: RaftFrame) -> Result<(), Malformed> {
        let items = std::mem::take(&mut frame.items);
        // The sender's health decides whether its entries may use the log's last room.
        if let Some(store) = self.peer {
            self.registry.health().record(store, &frame);
        }
        let was_known = self.peer.is_some();
        items.into_iter().try_for_each(|item| self.item(item, frame.promise_ms))?;
        if let Some(store) = self.peer.filter(|_| !was_known) {
            self.registry.health().record(store, &frame);
        }
        Ok(())
    }

    /// Identifies the calling store, if still unknown, by looking up the replica named in `vote` in the
    /// item's group.
    fn identify_peer(&mut self, item: &RaftItem, vote: &Vote) {
        if self.peer.is_none() {
            let hosted = self.registry.get(GroupId(item.group), item.to_replica);
            self.peer = hosted.and_then(|hosted| hosted.raft.store_of(vote.leader_id.node_id));
        }
    }

    fn item(&mut self, item: RaftItem, promise_ms: u32) -> Result<(), Malformed> {
        let Some(item) = self.joiner.join(item)? else { return Ok(()) };
        match RaftKind::try_from(item.kind).map_err(|_| Malformed)? {
            RaftKind::Append => self.append(item, promise_ms),
            RaftKind::Closed => {
                self.streams.remove(&item.stream);
                Ok(())
            }
            kind @ (RaftKind::Vote | RaftKind::PreVote) => self.vote(item, kind),
            RaftKind::TransferLeader => self.transfer_leader(item),
            RaftKind::AppendReply
            | RaftKind::VoteReply
            | RaftKind::PreVoteReply
            | RaftKind::TransferLeaderReply => Err(Malformed),
        }
    }

    fn append(&mut self, item: RaftItem, promise_ms: u32) -> Result<(), Malformed> {
        let request = codec::get_append(item.payload.clone())?;
        self.identify_peer(&item, &request.vote);
        let is_admitted =
            self.registry.admit_append(GroupId(item.group), item.to_replica, &request, promise_ms);
        let room = self.bytes_to_log(&item, &request).map(|bytes| self.reserve(bytes));
        let is_full = matches!(room, Some(None));
        if !is_admitted || is_full || (!self.streams.contains_key(&item.stream) && !self.open(&item)) {
            self.streams.remove(&item.stream);
            self.refuse(&item);
            return Ok(());
        }
        let Some(queue) = self.streams.get_mut(&item.stream) else { return Err(Malformed) };
        if queue.group != GroupId(item.group) || queue.replica != item.to_replica {
            return Err(Malformed);
        }
        queue.names_entries |= request.prev_log_id.is_some() || !request.entries.is_empty();
        match queue.requests.try_send((request, room.flatten())) {
            Ok(()) => Ok(()),
            // A full queue means that the peer has exceeded its window.
            Err(mpsc::error::TrySendError::Full(_)) => Err(Malformed),
            // The stream has ended with an error, which has already been sent to the peer.
            Err(mpsc::error::TrySendError::Closed(_)) => {
                self.streams.remove(&item.stream);
                self.outbox.push(closed(&item));
                Ok(())
            }
        }
    }

    /// Returns the bytes by which a request extends the log, or `None` if it adds no data. A full disk accepts such a request,
    /// because a new leader first sends entries that the follower has, and must then commit an empty one.
    fn bytes_to_log(&self, item: &RaftItem, request: &Append) -> Option<u64> {
        let log = self.registry.log_room();
        let group = GroupId(item.group);
        let mut known_bytes = 0;
        let mut adds_data = false;
        for entry in &request.entries {
            match &entry.payload {
                EntryPayload::Normal(data) if log.has(group, entry.log_id) => known_bytes += data.0.len(),
                EntryPayload::Normal(_) => adds_data = true,
                _ => {}
            }
        }
        adds_data.then(|| item.payload.len().saturating_sub(known_bytes) as u64)
    }

    /// Reserves room for entries. The log's last room is for a leader whose disk is full too, which could not serve reads
    /// without it.
    fn reserve(&self, bytes: u64) -> Option<Reservation> {
        let log = self.registry.log_room();
        let room = (bytes < self.registry.entry_room()).then(|| log.reserve(bytes)).flatten();
        let is_leader_full = || self.peer.is_some_and(|leader| !self.registry.health().has_room(leader));
        let room = room.or_else(|| is_leader_full().then(|| log.reserve_last(bytes)).flatten());
        self.registry.health().set_refusing(room.is_none());
        room
    }

    /// Opens an append stream to its local replica. Returns false if the replica is not here or there are too
    /// many streams.
    fn open(&mut self, item: &RaftItem) -> bool {
        let Some(hosted) = self.registry.get(GroupId(item.group), item.to_replica) else { return false };
        if self.streams.len() >= STREAMS_MAX {
            return false;
        }
        let (requests, queued) = mpsc::channel(STREAM_QUEUE);
        tokio::spawn(serve_append(
            hosted,
            self.registry.log_progress(),
            queued,
            self.outbox.clone(),
            closed(item),
        ));
        let queue = AppendQueue {
            group: GroupId(item.group),
            replica: item.to_replica,
            requests,
            names_entries: false,
        };
        self.streams.insert(item.stream, queue);
        true
    }

    fn vote(&mut self, item: RaftItem, kind: RaftKind) -> Result<(), Malformed> {
        let request = codec::get_vote_request(item.payload.clone())?;
        self.identify_peer(&item, &request.vote);
        let hosted = self.registry.get(GroupId(item.group), item.to_replica).filter(LocalReplica::may_vote);
        let reply_kind = match kind {
            RaftKind::PreVote => RaftKind::PreVoteReply,
            _ => RaftKind::VoteReply,
        };
        self.answer(item, reply_kind, hosted, |hosted| async move {
            let response = match kind {
                RaftKind::PreVote => pre_vote(&hosted, request).await,
                _ => vote(hosted, request).await,
            };
            response.map(|response| codec::put_vote_response(&response))
        });
        Ok(())
    }

    fn transfer_leader(&self, item: RaftItem) -> Result<(), Malformed> {
        let request = codec::get_transfer(item.payload.clone())?;
        let hosted = self.registry.get(GroupId(item.group), item.to_replica).filter(LocalReplica::may_vote);
        self.answer(item, RaftKind::TransferLeaderReply, hosted, |hosted| async move {
            let response = hosted.raft.transfer_leader(request).await;
            response.ok().map(|response| codec::put_transfer_response(&response))
        });
        Ok(())
    }

    /// Runs a call on a local replica in the background and sends its reply. Sends `Closed` if there is no
    /// replica, or if the call fails or times out.
    fn answer<F>(
        &self,
        item: RaftItem,
        kind: RaftKind,
        hosted: Option<LocalReplica>,
        call: impl FnOnce(LocalReplica) -> F,
    ) where
        F: Future<Output = Option<Bytes>> + Send + 'static,
    {
        let Some(answer) = hosted.map(call) else { return self.refuse(&item) };
        let outbox = self.outbox.clone();
        tokio::spawn(async move {
            let payload = tokio::time::timeout(CALL_TIMEOUT, answer).await.ok().flatten();
            outbox.push(match payload {
                Some(payload) => reply(&item, kind, payload),
                None => closed(&item),
            });
        });
    }

    /// Replies `Closed` to a request, and says so if its replica is not here.
    fn refuse(&self, item: &RaftItem) {
        self.outbox.push(match self.registry.get(GroupId(item.group), item.to_replica) {
            Some(_) => closed(item),
            None => reply(item, RaftKind::Closed, Bytes::from_static(NOT_HOSTED)),
        });
    }
}

/// Answers a candidate. openraft passes over the promise to a leader that has handed over, which serves for one that has ended.
async fn vote(
    hosted: LocalReplica,
    mut request: VoteRequest<TypeConfig>,
) -> Option<VoteResponse<TypeConfig>> {
    let voting = async move {
        let _ballot = hosted.promise.ballot.lock().await;
        let waiver = hosted.promise.waive();
        request.leadership_transfer_from =
            request.leadership_transfer_from.or(waiver.as_ref().map(|it| it.leader));
        hosted.raft.vote(request).await
    };
    // The waiver must outlast the request, even if the caller stops waiting.
    tokio::spawn(voting).await.ok()?.ok()
}

/// Tells whether [`vote`] would grant a request.
async fn pre_vote(
    hosted: &LocalReplica,
    request: VoteRequest<TypeConfig>,
) -> Option<VoteResponse<TypeConfig>> {
    let lost = hosted.promise.waive().map(|waiver| waiver.leader);
    let mut response = hosted.raft.pre_vote(request.clone()).await.ok()?;
    response.vote_granted |= lost == Some(response.vote)
        && request.vote.leader_id.term > response.vote.leader_id.term
        && request.last_log_id >= response.last_log_id;
    Some(response)
}

/// The payload of `Closed` from a node that does not host the replica.
const NOT_HOSTED: &[u8] = &[1];

/// Returns true if the sender of a reply does not host the replica that was asked.
pub(super) fn is_not_hosted(reply: &RaftItem) -> bool {
    reply.kind() == RaftKind::Closed && reply.payload == NOT_HOSTED
}

fn reply(item: &RaftItem, kind: RaftKind, payload: Bytes) -> RaftItem {
    RaftItem { kind: kind.into(), payload, ..*item }
}

fn closed(item: &RaftItem) -> RaftItem {
    reply(item, RaftKind::Closed, Bytes::new())
}

/// Passes the requests of one append stream to a replica and sends back the results, until one fails or the
/// stream closes.
async fn serve_append(
    hosted: LocalReplica,
    log: LogProgress,
    queued: mpsc::Receiver<(Append, Option<Reservation>)>,
    outbox: Outbox,
    closed: RaftItem,
) {
    let committed = Arc::new(OnceLock::new());
    // Each request keeps its room until it is answered. The leader's window bounds their number.
    let (rooms, mut unanswered) = mpsc::unbounded_channel();
    let input = stream::unfold((queued, committed.clone(), rooms), |(mut queued, seen, rooms)| async move {
        let (request, room) = queued.recv().await?;
        rooms.send(room).ok()?;
        if seen.get().is_none()
            && let Some(committed) = vote_gate::committed(&request)
        {
            seen.get_or_init(|| committed);
        }
        Some((request, (queued, seen, rooms)))
    });
    let mut results = hosted.raft.stream_append(input.boxed());
    let mut vote_gate = hosted.vote_gate;
    drop(hosted.raft);
    while let Some(Ok(result)) = results.next().await
        && !log.is_stuck()
    {
        drop(unanswered.try_recv());
        if result.is_ok()
            && let Some(committed) = committed.get()
            && let Some(vote_gate) = vote_gate.take()
        {
            vote_gate.record(*committed);
        }
        if !outbox.push(reply(&closed, RaftKind::AppendReply, codec::put_append_result(&result))) {
            return;
        }
    }
    // The replica has stopped, its log is stuck, or the peer has closed the stream and will ignore this item.
    outbox.push(closed);
}
