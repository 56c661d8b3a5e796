//! The implementation of openraft's network traits: one factory per group, and one client per target replica
//! and purpose.

use std::{future::Future, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::Stream;
use openraft::{
    base::{BoxFuture, BoxStream},
    errors::{RPCError, ReplicationClosed, StreamingError, Timeout},
    network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2},
    raft::{SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse},
};
use proto::v1::RaftKind;
use topology::GroupId;

use super::{
    append::{AppendStream, OpenStream, Target, unreachable},
    codec::{self, Append, AppendResult, Malformed},
    lag_limit::LagLimit,
    late_follower::{Followers, Pace},
    mux::{ConnectionKind, Disconnected, Peers, Reply},
    snapshot,
};
use crate::types::{Member, NodeId, Snapshot, SnapshotData, TypeConfig, Vote};

type RpcError = RPCError<TypeConfig>;

/// The initial delay between attempts to send a snapshot. It doubles up to the maximum below.
const SNAPSHOT_BACKOFF_MIN: Duration = Duration::from_millis(500);
const SNAPSHOT_BACKOFF_MAX: Duration = Duration::from_secs(5);
/// The time for which a connection stays open after a call. openraft makes a client for each vote, and to a distant peer,
/// connecting takes longer than it waits for the answer.
const LINGER: Duration = Duration::from_secs(5);

/// The factory that creates openraft's network clients for one group.
pub struct GroupNetwork {
    peers: Peers,
    group: GroupId,
    lag_limit: Arc<LagLimit>,
    followers: Arc<Followers>,
}

impl GroupNetwork {
    pub(super) fn new(peers: Peers, group: GroupId) -> Self {
        let lag_limit = peers.lag_limit(group);
        Self { peers, group, lag_limit, followers: Arc::default() }
    }

    fn client(&self, replica: NodeId, node: &Member, appends: ConnectionKind) -> PeerNetwork {
        let target = |kind| Target { mux: self.peers.mux(node, kind), group: self.group, replica };
        PeerNetwork {
            appends: target(appends),
            calls: target(ConnectionKind::Control),
            stream: None,
            lag_limit: Arc::default(),
            followers: Arc::default(),
            sends_snapshots: false,
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for GroupNetwork {
    type Network = PeerNetwork;

    async fn new_client(&mut self, target: NodeId, node: &Member) -> PeerNetwork {
        let lag_limit = self.lag_limit.clone();
        let followers = self.followers.clone();
        PeerNetwork { lag_limit, followers, ..self.client(target, node, ConnectionKind::Bulk) }
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &Member) -> PeerNetwork {
        self.client(target, node, ConnectionKind::Control)
    }

    async fn new_snapshot_client(&mut self, target: NodeId, node: &Member) -> PeerNetwork {
        PeerNetwork { sends_snapshots: true, ..self.client(target, node, ConnectionKind::Bulk) }
    }
}

/// The openraft network client for one remote replica. Replication, heartbeats, votes and snapshots each use
/// their own.
pub struct PeerNetwork {
    appends: Target,
    calls: Target,
    stream: Option<OpenStream>,
    /// The group's limit on follower lag if this client replicates entries. Other clients have no limit.
    lag_limit: Arc<LagLimit>,
    /// The group's choice of a late follower if this client replicates entries. Other clients never are one.
    followers: Arc<Followers>,
    /// True for a snapshot client, which backs off longer because each attempt copies and sends the entire
    /// state.
    sends_snapshots: bool,
}

/// A guard that closes a call's stream when the caller stops waiting for the reply.
struct PendingCall<'a>(&'a Target, u64);

impl Drop for PendingCall<'_> {
    fn drop(&mut self) {
        self.0.mux.close(self.1, None);
    }
}

impl PeerNetwork {
    fn append_stream<S: Stream<Item = Append> + Unpin>(&mut self, input: S) -> AppendStream<'_, S> {
        let pace = Pace::new(self.followers.clone());
        AppendStream::new(self.appends.clone(), &mut self.stream, &self.lag_limit, pace, input)
    }

    async fn call(&self, kind: RaftKind, payload: Bytes, option: &RPCOption) -> Result<Reply, RpcError> {
        let item = self.calls.item(0, kind, payload);
        let (stream, reply) = self.calls.mux.call(item).map_err(unreachable)?;
        let _pending = PendingCall(&self.calls, stream);
        let kept = self.calls.mux.clone();
        tokio::spawn(async move {
            tokio::time::sleep(LINGER).await;
            drop(kept);
        });
        match tokio::time::timeout(option.hard_ttl(), reply).await {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(_)) => Err(unreachable(Disconnected)),
            Err(_) => Err(RPCError::Timeout(self.timeout(kind, option.hard_ttl()))),
        }
    }

    fn timeout(&self, kind: RaftKind, timeout: Duration) -> Timeout<TypeConfig> {
        let action = match kind {
            RaftKind::TransferLeader => openraft::RPCTypes::TransferLeader,
            _ => openraft::RPCTypes::Vote,
        };
        // This replica's own id is not known here; it only appears in error messages.
        Timeout { action, id: 0, target: self.calls.replica, timeout }
    }
}

/// Decodes the payload of a reply, or returns an error if the reply is not of the `wanted` kind.
fn decoded<T>(
    (kind, payload): Reply,
    wanted: RaftKind,
    decode: impl FnOnce(Bytes) -> Result<T, Malformed>,
) -> Result<T, RpcError> {
    match kind {
        kind if kind == wanted => decode(payload).map_err(unreachable),
        RaftKind::Closed => Err(unreachable("the peer does not host the replica, or refuses for now")),
        _ => Err(unreachable("unexpected reply")),
    }
}

impl RaftNetworkV2<TypeConfig> for PeerNetwork {
    type SnapshotData = SnapshotData;

    fn backoff(&self) -> Option<Backoff> {
        let waits = std::iter::successors(Some(SNAPSHOT_BACKOFF_MIN), |wait| {
            Some((*wait * 2).min(SNAPSHOT_BACKOFF_MAX))
        });
        self.sends_snapshots.then(|| Backoff::new(waits))
    }

    async fn append_entries(
        &mut self,
        request: Append,
        _option: RPCOption,
    ) -> Result<AppendResult, RpcError> {
        use futures::StreamExt;
        let input = futures::stream::iter([request]);
        self.append_stream(input).next().await.unwrap_or_else(|| Err(unreachable(Disconnected)))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult, RpcError>>, RpcError>>
    where
        S: Stream<Item = Append> + Send + Unpin + 'static,
    {
        let results = self.append_stream(input);
        Box::pin(std::future::ready(Ok(Box::pin(results) as BoxStream<'s, _>)))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let reply = self.call(RaftKind::Vote, codec::put_vote_request(&request), &option).await?;
        decoded(reply, RaftKind::VoteReply, codec::get_vote_response)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let reply = self.call(RaftKind::PreVote, codec::put_vote_request(&request), &option).await?;
        decoded(reply, RaftKind::PreVoteReply, codec::get_vote_response)
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let reply = self.call(RaftKind::TransferLeader, codec::put_transfer(&request), &option).await?;
        decoded(reply, RaftKind::TransferLeaderReply, codec::get_transfer_response)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = snapshot::send(&self.appends, &vote, snapshot) => sent.map_err(snapshot::SendError::into_streaming),
        }
    }
}
