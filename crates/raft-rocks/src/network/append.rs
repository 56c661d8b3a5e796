//! The leader's side of an append stream: pipelines AppendEntries requests to one follower and returns the
//! replies in order.

use std::{
    collections::VecDeque,
    future::Future,
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::errors::{NetworkError, RPCError, Unreachable};
use proto::v1::{RaftItem, RaftKind};
use tokio::{
    sync::mpsc,
    time::{Instant, Sleep},
};
use topology::GroupId;

use super::{
    codec::{self, Append, AppendResult},
    lag_limit::LagLimit,
    late_follower::Pace,
    mux::{Disconnected, Mux, Reply},
    pieces::Outgoing,
};
use crate::NodeId;
use crate::types::{LogId, TypeConfig};

/// The maximum number of unanswered requests on one append stream. The server accepts more than this.
pub(super) const WINDOW: usize = 32;
const WINDOW_BYTES: usize = 8 << 20;
/// The time for which the announcement of a new commit index may be delayed. The worst case is twice this
/// time.
const COMMIT_DELAY: Duration = Duration::from_millis(10);
/// The longest wait for a pending reply before an append stream counts as broken. The time that a slow
/// network needs for the bytes in flight is added. The connection itself detects a dead peer.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;

type RpcError = RPCError<TypeConfig>;

pub(super) fn unreachable(reason: impl ToString) -> RpcError {
    RPCError::Unreachable(Unreachable::from_string(reason))
}

/// The destination of Raft messages: a replica of a group, and the connection to its node.
#[derive(Clone)]
pub(super) struct Target {
    pub mux: Arc<Mux>,
    pub group: GroupId,
    pub replica: NodeId,
}

impl Target {
    pub fn item(&self, stream: u64, kind: RaftKind, payload: Bytes) -> RaftItem {
        RaftItem {
            group: self.group.0,
            to_replica: self.replica,
            stream,
            kind: kind.into(),
            payload,
            remaining: 0,
        }
    }
}

/// An append stream that the peer knows by its id. It is reused by the next `stream_append` if no reply is
/// pending, so that heartbeats do not each open a stream.
pub(super) struct OpenStream {
    target: Target,
    id: u64,
    replies: mpsc::UnboundedReceiver<Reply>,
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        let closing = self.target.item(self.id, RaftKind::Closed, Bytes::new());
        self.target.mux.close(self.id, Some(closing));
    }
}

/// Sends a stream of AppendEntries requests to a follower and yields their results.
///
/// A request without entries in the middle of a stream only announces a new commit index. It is held briefly,
/// and dropped if a request with entries follows, because the reply to a later request also acknowledges the
/// earlier ones.
///
/// Requests with entries carry a new commit index at most once per `COMMIT_DELAY`, because a follower applies
/// many entries at once more cheaply than one at a time.
pub(super) struct AppendStream<'a, S> {
    target: Target,
    /// The open stream to the peer, which the network client keeps between calls.
    slot: &'a mut Option<OpenStream>,
    lag_limit: &'a LagLimit,
    pace: Pace,
    input: Option<S>,
    /// The size in bytes of each unanswered request, oldest first.
    unanswered: VecDeque<usize>,
    unanswered_bytes: usize,
    idle: Pin<Box<Sleep>>,
    phase: Phase,
    held: Option<Append>,
    hold: Pin<Box<Sleep>>,
    /// The last commit index that was sent to the follower.
    sent_commit: Option<LogId>,
    /// The earliest time at which a request with entries may carry a newer commit index.
    next_commit_at: Instant,
}

/// The stage of an append stream's life.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// No request has been sent yet, so the first one is never held back.
    New,
    /// The stream has sent at least one request.
    Sending,
    /// The stream has failed or has yielded all of its results.
    Finished,
}

impl<'a, S: Stream<Item = Append> + Unpin> AppendStream<'a, S> {
    pub fn new(
        target: Target,
        slot: &'a mut Option<OpenStream>,
        lag_limit: &'a LagLimit,
        pace: Pace,
        input: S,
    ) -> Self {
        // A stream that is dropped with pending replies is not reused (see `Drop`), because those replies
        // would be mistaken for replies to new requests.
        Self {
            target,
            slot,
            lag_limit,
            pace,
            input: Some(input),
            unanswered: VecDeque::new(),
            unanswered_bytes: 0,
            idle: Box::pin(tokio::time::sleep(IDLE_TIMEOUT)),
            phase: Phase::New,
            held: None,
            hold: Box::pin(tokio::time::sleep(COMMIT_DELAY)),
            sent_commit: None,
            next_commit_at: Instant::now(),
        }
    }

    fn send(&mut self, mut request: Append) -> Result<(), Disconnected> {
        let committed = request.leader_commit;
        self.delay_commit(&mut request);
        let (first, rest) = codec::put_append_parts(&request);
        let item = self.target.item(self.slot.as_ref().map_or(0, |open| open.id), RaftKind::Append, first);
        let outgoing = Outgoing { item, rest };
        let size = outgoing.payload_bytes();
        self.pace.sent(&Append { leader_commit: committed, ..request }, size);
        match self.slot {
            Some(_) => self.target.mux.send(outgoing)?,
            None => {
                let (id, replies) = self.target.mux.open_append(outgoing)?;
                *self.slot = Some(OpenStream { target: self.target.clone(), id, replies });
            }
        }
        self.unanswered.push_back(size);
        self.unanswered_bytes += size;
        self.target.mux.unanswered_bytes.fetch_add(size as u64, Ordering::Relaxed);
        if self.unanswered.len() == 1 {
            self.expect_reply();
        }
        Ok(())
    }

    /// Restarts the timeout for the peer's next reply, allowing extra time for the bytes in flight.
    fn expect_reply(&mut self) {
        let on_the_way = self.target.mux.unanswered_bytes.load(Ordering::Relaxed);
        let travel = Duration::from_millis(on_the_way * 1000 / BYTES_PER_SECOND_MIN);
        self.idle.as_mut().reset(Instant::now() + IDLE_TIMEOUT + travel);
    }

    /// Removes the oldest request from the window after its reply has arrived.
    fn pop_unanswered(&mut self) {
        let size = self.unanswered.pop_front().unwrap_or(0);
        self.unanswered_bytes -= size;
        self.target.mux.unanswered_bytes.fetch_sub(size as u64, Ordering::Relaxed);
        self.expect_reply();
    }

    /// Sends requests from the input while the window has room. Returns `Ready` with an error if one could
    /// not be sent.
    fn poll_input(&mut self, cx: &mut Context<'_>) -> Poll<Disconnected> {
        while self.unanswered.len() < WINDOW && self.unanswered_bytes < WINDOW_BYTES {
            let Some(input) = &mut self.input else { break };
            if self.pace.poll_ready(cx).is_pending() {
                break;
            }
            let request = match input.poll_next_unpin(cx) {
                Poll::Pending => {
                    self.pace.idle();
                    break;
                }
                Poll::Ready(None) => {
                    self.input = None;
                    break;
                }
                Poll::Ready(Some(request)) => request,
            };
            if self.may_wait(&request) {
                self.held = Some(request);
                self.hold.as_mut().reset(Instant::now() + COMMIT_DELAY);
                continue;
            }
            self.held = None;
            if let Err(error) = self.send_or_reopen(request) {
                return Poll::Ready(error);
            }
        }
        self.poll_held(cx)
    }

    fn may_wait(&self, request: &Append) -> bool {
        request.entries.is_empty() && self.phase == Phase::Sending && self.held.is_none()
    }

    /// Sends the held commit announcement once its delay has passed or the input has ended.
    fn poll_held(&mut self, cx: &mut Context<'_>) -> Poll<Disconnected> {
        if self.held.is_none() || (self.input.is_some() && self.hold.as_mut().poll(cx).is_pending()) {
            return Poll::Pending;
        }
        let Some(request) = self.held.take() else { return Poll::Pending };
        self.send_or_reopen(request).err().map_or(Poll::Pending, Poll::Ready)
    }

    /// Sends a request. If the stream is idle and its connection has broken, opens a new stream for it.
    fn send_or_reopen(&mut self, request: Append) -> Result<(), Disconnected> {
        if self.unanswered.is_empty() && self.slot.as_ref().is_some_and(|open| open.replies.is_closed()) {
            *self.slot = None;
        }
        self.phase = Phase::Sending;
        self.send(request)
    }

    fn delay_commit(&mut self, request: &mut Append) {
        let now = Instant::now();
        // An announcement follows only if the request has an entry that is not committed yet.
        let is_open = request.entries.last().is_some_and(|last| Some(last.log_id) > request.leader_commit);
        if now < self.next_commit_at && is_open {
            request.leader_commit = self.sent_commit;
        } else {
            self.sent_commit = request.leader_commit;
            self.next_commit_at = now + COMMIT_DELAY;
        }
    }

    fn poll_reply(&mut self, cx: &mut Context<'_>) -> Poll<Result<AppendResult, RpcError>> {
        let Some(open) = self.slot.as_mut().filter(|_| !self.unanswered.is_empty()) else {
            return Poll::Pending;
        };
        let Poll::Ready(reply) = open.replies.poll_recv(cx) else { return Poll::Pending };
        Poll::Ready(match reply {
            None => Err(unreachable(Disconnected)),
            Some((RaftKind::AppendReply, payload)) => {
                self.pop_unanswered();
                match codec::get_append_result(payload) {
                    Ok(Ok(Some(last))) if self.lag_limit.is_behind(last.index) => Err(RPCError::Network(
                        NetworkError::from_string("the follower lags behind the purged log"),
                    )),
                    Ok(Ok(last)) => {
                        self.pace.acknowledged(last);
                        Ok(Ok(last))
                    }
                    result => result.map_err(unreachable),
                }
            }
            Some((RaftKind::Closed, _)) => {
                Err(unreachable("the peer does not run the replica, or its disk is full or stuck"))
            }
            Some(_) => Err(unreachable("unexpected reply to an append")),
        })
    }

    fn poll_idle(&mut self, cx: &mut Context<'_>) -> Poll<RpcError> {
        if self.unanswered.is_empty() {
            return Poll::Pending;
        }
        let late = || RPCError::Network(NetworkError::from_string("timed out waiting for the peer's reply"));
        self.idle.as_mut().poll(cx).map(|()| late())
    }

    /// Ends the stream with `last` as its final item, after an error from the peer or the network.
    fn finish<T>(&mut self, last: T) -> Poll<Option<T>> {
        self.phase = Phase::Finished;
        *self.slot = None;
        Poll::Ready(Some(last))
    }
}

impl<S: Stream<Item = Append> + Unpin> Stream for AppendStream<'_, S> {
    type Item = Result<AppendResult, RpcError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        if this.phase == Phase::Finished {
            return Poll::Ready(None);
        }
        if let Poll::Ready(error) = this.poll_input(cx) {
            return this.finish(Err(unreachable(error)));
        }
        match this.poll_reply(cx) {
            Poll::Ready(accepted @ Ok(Ok(_))) => return Poll::Ready(Some(accepted)),
            Poll::Ready(failed) => return this.finish(failed),
            Poll::Pending => {}
        }
        if let Poll::Ready(error) = this.poll_idle(cx) {
            return this.finish(Err(error));
        }
        if this.input.is_none() && this.unanswered.is_empty() && this.held.is_none() {
            this.phase = Phase::Finished;
            return Poll::Ready(None);
        }
        Poll::Pending
    }
}

impl<S> Drop for AppendStream<'_, S> {
    fn drop(&mut self) {
        self.target.mux.unanswered_bytes.fetch_sub(self.unanswered_bytes as u64, Ordering::Relaxed);
        if !self.unanswered.is_empty() {
            *self.slot = None;
        }
    }
}
