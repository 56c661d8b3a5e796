//! The two directions of a bidirectional stream to a storage node.
//!
//! A request message is built only when gRPC polls for one. So everything that was queued until then is sent
//! together, and no task or channel stands between the queues and the socket.

use std::{
    convert::Infallible,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Poll, ready},
};

use daemon::streak::Streak;
use futures::task::AtomicWaker;
use tokio_stream::Stream;
use tonic::{Response, Status, Streaming};

/// The reason why a stream to a storage node ended.
#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    #[error("the store is not part of the topology")]
    NoAddress,
    #[error("bad address: {0}")]
    Address(#[source] tonic::transport::Error),
    #[error("{0}")]
    Status(#[source] Box<Status>),
    #[error("closed by the storage node")]
    Closed,
    #[error("the store's address has changed")]
    Moved,
    #[error("the store accepts no connections")]
    Unreachable,
}

impl From<Status> for StreamError {
    fn from(status: Status) -> Self {
        Self::Status(Box::new(status))
    }
}

/// Opens a stream by awaiting `call`, and passes each message that arrives to `on_reply` until the stream
/// fails or ends.
pub async fn receive_all<R>(
    call: impl Future<Output = Result<Response<Streaming<R>>, Status>>,
    mut on_reply: impl FnMut(R),
) -> Result<Infallible, StreamError> {
    let mut replies = call.await?.into_inner();
    loop {
        on_reply(replies.message().await?.ok_or(StreamError::Closed)?);
    }
}

/// A handle that wakes or closes the sending direction of one stream, from any thread.
#[derive(Default)]
pub struct SendSignal {
    /// True if something to send may have been queued since the sender last checked.
    woken: AtomicBool,
    closed: AtomicBool,
    waker: AtomicWaker,
}

impl SendSignal {
    /// Makes the sender check its queues for something to send.
    pub fn wake(&self) {
        self.woken.store(true, SeqCst);
        self.waker.wake();
    }

    /// Ends the stream of requests.
    pub fn close(&self) {
        self.closed.store(true, SeqCst);
        self.waker.wake();
    }

    /// Returns `Ready` if `wake` was called since this last returned `Ready`.
    pub fn poll_woken(&self, cx: &Context<'_>) -> Poll<()> {
        self.waker.register(cx.waker());
        if self.woken.swap(false, SeqCst) { Poll::Ready(()) } else { Poll::Pending }
    }
}

/// The point until which a woken sender waits, so that other clients can add to the same message.
pub enum Linger<M> {
    /// The sender waits until the tasks that are already runnable have run.
    ReadyTasks,
    /// The sender also waits until the runtime has polled its sockets for new input. It does not wait at all while the
    /// function finds a single command in each message.
    SocketPoll(fn(&M) -> bool),
}

/// The stream of request messages to a storage node. After each wake-up it lingers, and then yields the
/// messages that `collect` builds until that returns `None`.
pub struct Requests<M, F> {
    signal: Arc<SendSignal>,
    linger: Linger<M>,
    singles: Streak,
    collect: F,
    phase: Phase,
}

enum Phase {
    /// The sender waits to be woken.
    Idle,
    /// The sender has yielded to the runtime until this future resolves.
    Lingering(Pin<Box<dyn Future<Output = ()> + Send>>),
    Sending,
}

impl<M, F: FnMut() -> Option<M>> Requests<M, F> {
    pub fn new(signal: Arc<SendSignal>, linger: Linger<M>, collect: F) -> Self {
        Self { signal, linger, singles: Streak::default(), collect, phase: Phase::Idle }
    }

    /// Returns the next message to send, or `Pending` while there is none.
    pub fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<M> {
        loop {
            match &mut self.phase {
                Phase::Idle => {
                    ready!(self.signal.poll_woken(cx));
                    match self.linger {
                        _ if self.singles.is_lone() => self.phase = Phase::Sending,
                        Linger::SocketPoll(_) => {
                            self.phase = Phase::Lingering(Box::pin(tokio::task::yield_now()))
                        }
                        Linger::ReadyTasks => {
                            self.phase = Phase::Sending;
                            cx.waker().wake_by_ref();
                            return Poll::Pending;
                        }
                    }
                }
                Phase::Lingering(pause) => {
                    ready!(pause.as_mut().poll(cx));
                    self.phase = Phase::Sending;
                }
                Phase::Sending => match (self.collect)() {
                    Some(message) => {
                        if let Linger::SocketPoll(is_single) = self.linger {
                            self.singles.note(is_single(&message));
                        }
                        return Poll::Ready(message);
                    }
                    None => self.phase = Phase::Idle,
                },
            }
        }
    }
}

impl<M, F: FnMut() -> Option<M> + Unpin> Stream for Requests<M, F> {
    type Item = M;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<M>> {
        if self.signal.closed.load(SeqCst) {
            return Poll::Ready(None);
        }
        self.poll_message(cx).map(Some)
    }
}
