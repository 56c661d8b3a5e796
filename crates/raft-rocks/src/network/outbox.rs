//! The queue of Raft messages that wait for the next frame of a connection. Both the client and the server
//! have one.

use std::{
    collections::VecDeque,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use futures::Stream;
use parking_lot::Mutex;
use proto::v1::{RaftFrame, RaftItem};

use super::{node_health::NodeHealth, pieces::Outgoing};

/// The maximum size of a frame in bytes, unless a single item is larger.
pub(super) const FRAME_BYTES: usize = proto::pieces::PIECE_BYTES;

#[derive(Default)]
struct State {
    items: VecDeque<RaftItem>,
    closed: bool,
    waker: Option<Waker>,
}

/// The queue of outgoing items of one connection. It needs no limit of its own, because each append stream
/// has a bounded window and each call has one reply.
#[derive(Clone, Default)]
pub(super) struct Outbox(Arc<Mutex<State>>);

impl Outbox {
    /// Queues an item for sending. Returns false if the connection is closed.
    pub fn push(&self, item: impl Into<Outgoing>) -> bool {
        let outgoing = item.into();
        let waker = {
            let mut state = self.0.lock();
            if state.closed {
                return false;
            }
            if outgoing.rest.is_empty() {
                state.items.push_back(outgoing.item);
            } else {
                state.items.extend(outgoing.cut());
            }
            state.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
        true
    }

    /// Drops the queued items of one stream.
    pub fn forget(&self, stream: u64) {
        self.0.lock().items.retain(|item| item.stream != stream);
    }

    /// Closes the outbox, which ends its stream of frames and drops all queued items.
    pub fn close(&self) {
        let waker = {
            let mut state = self.0.lock();
            state.closed = true;
            state.items.clear();
            state.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Polls for the items of the next frame. Returns `None` once the outbox is closed.
    fn poll_items(&self, cx: &mut Context<'_>) -> Poll<Option<Vec<RaftItem>>> {
        let mut state = self.0.lock();
        if state.closed {
            return Poll::Ready(None);
        }
        if state.items.is_empty() {
            state.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let count = frame_items(&state.items);
        Poll::Ready(Some(state.items.drain(..count).collect()))
    }
}

/// Returns the number of queued items that fit into the next frame, which is at least one.
fn frame_items(items: &VecDeque<RaftItem>) -> usize {
    let mut bytes = 0;
    let fits = |item: &&RaftItem| {
        let is_first = bytes == 0;
        bytes += item.payload.len() + 16;
        is_first || bytes <= FRAME_BYTES
    };
    items.iter().take_while(fits).count()
}

/// The stream of frames from an outbox. Each frame is built when the transport asks for it, so it batches all
/// items queued until then. Dropping the stream closes the outbox.
pub(super) struct Frames {
    pub outbox: Outbox,
    /// The source of this node's clock and disk state, which every frame carries.
    pub health: NodeHealth,
}

impl Stream for Frames {
    type Item = RaftFrame;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<RaftFrame>> {
        self.outbox.poll_items(cx).map(|items| Some(self.health.frame(items?)))
    }
}

impl Drop for Frames {
    fn drop(&mut self) {
        self.outbox.close();
    }
}
