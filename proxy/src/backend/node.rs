//! The data stream from one worker to one storage node. A request message is built only when gRPC polls for
//! one, so all batches queued until then are sent together, without an intermediate task.

use std::{
    cell::{Cell, RefCell},
    future::poll_fn,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, Waker, ready},
};

use daemon::{grpc, local::DataStream};
use proto::v1::{Batch, DataRequest, data_client::DataClient};
use tokio::sync::Notify;
use tokio_stream::Stream;
use tonic::Request;
use topology::StoreId;

use super::{Core, bound::Bound, stream_error::StreamError};

/// One worker's connection to one storage node.
pub(super) struct Node {
    store: StoreId,
    /// Notified when there is data to send and no stream is open.
    wanted: Notify,
    stream: RefCell<Option<Rc<Conversation>>>,
}

/// The state that the sending and the receiving direction of one stream share.
struct Conversation {
    open: Cell<bool>,
    /// True once the stream has delivered a message.
    used: Cell<bool>,
    /// True if data to send may have been queued since the sender last checked.
    woken: Cell<bool>,
    /// The waker of the sending task, registered while it has nothing to send.
    writer: RefCell<Option<Waker>>,
}

impl Node {
    pub fn new(store: StoreId) -> Rc<Self> {
        Rc::new(Self { store, wanted: Notify::new(), stream: RefCell::new(None) })
    }

    /// Signals that there are batches to send, which opens a stream if none is open.
    pub fn wake(&self) {
        match &*self.stream.borrow() {
            Some(stream) => stream.wake(),
            None => self.wanted.notify_one(),
        }
    }

    /// Opens a stream whenever batches are waiting for this storage node. Runs as long as the worker does.
    pub async fn run(self: Rc<Self>, core: Rc<Core>) {
        loop {
            if !core.wants(self.store) {
                self.wanted.notified().await;
                continue;
            }
            let stream = Rc::new(Conversation::new());
            self.stream.replace(Some(stream.clone()));
            let address = core.address(self.store);
            let error = tokio::select! {
                Err(error) = self.converse(&core, &stream, address.as_deref()) => error,
                () = core.has_moved(self.store, &address) => StreamError::Moved,
            };
            self.stream.replace(None);
            stream.close();
            tracing::debug!(store = %self.store, %error, "the stream to a storage node ended");
            core.disconnected(self.store, stream.used.get());
        }
    }

    async fn converse(
        &self,
        core: &Rc<Core>,
        stream: &Rc<Conversation>,
        address: Option<&str>,
    ) -> Result<std::convert::Infallible, StreamError> {
        let address = address.ok_or(StreamError::NoAddress)?;
        let source =
            Source { core: core.clone(), store: self.store, stream: stream.clone(), phase: Phase::Idle };
        if let Some(node) = core.env().local.get(address) {
            let call = node.open(&core.cluster().signed(Request::new(())))?;
            return converse_in_memory(source, call).await;
        }
        // The keepalive timeout equals the command deadline: a node that is busy with a long command is not
        // dead.
        let patience = core.session.borrow().deadline();
        let channel = grpc::patient_channel(core.env(), address, patience).map_err(StreamError::Address)?;
        let mut client = DataClient::new(channel)
            .max_decoding_message_size(grpc::MESSAGE_BYTES_MAX)
            .max_encoding_message_size(grpc::MESSAGE_BYTES_MAX);
        let requests = core.cluster().signed(Request::new(Requests(Bound::new(source))));
        let mut replies = client.stream(requests).await?.into_inner();
        loop {
            let message = replies.message().await?.ok_or(StreamError::Closed)?;
            stream.used.set(true);
            core.replied(message);
        }
    }
}

/// Exchanges messages with a storage node in the same process, without gRPC. One task both sends and
/// receives.
async fn converse_in_memory(
    mut source: Source,
    mut call: Box<dyn DataStream>,
) -> Result<std::convert::Infallible, StreamError> {
    loop {
        let reply = poll_fn(|cx| {
            while let Poll::Ready(batches) = source.poll_batches(cx) {
                call.send(DataRequest { batches });
            }
            call.poll_reply(cx)
        });
        let reply = reply.await.ok_or(StreamError::Closed)?;
        source.stream.used.set(true);
        source.core.replied(reply);
    }
}

impl Conversation {
    fn new() -> Self {
        Self {
            open: Cell::new(true),
            used: Cell::new(false),
            woken: Cell::new(true),
            writer: RefCell::new(None),
        }
    }

    fn wake(&self) {
        self.woken.set(true);
        if let Some(writer) = &*self.writer.borrow() {
            writer.wake_by_ref();
        }
    }

    fn close(&self) {
        self.open.set(false);
        self.wake();
    }

    fn park(&self, waker: &Waker) {
        let mut writer = self.writer.borrow_mut();
        if !writer.as_ref().is_some_and(|w| w.will_wake(waker)) {
            *writer = Some(waker.clone());
        }
    }
}

/// Produces the request messages of one stream.
struct Source {
    core: Rc<Core>,
    store: StoreId,
    stream: Rc<Conversation>,
    phase: Phase,
}

enum Phase {
    /// The sender waits to be woken.
    Idle,
    /// The sender has yielded, so that other connections can add their commands to the same message.
    Gathering(Pin<Box<dyn Future<Output = ()>>>),
    Sending,
}

impl Source {
    fn poll_batches(&mut self, cx: &mut Context<'_>) -> Poll<Vec<Batch>> {
        loop {
            match &mut self.phase {
                Phase::Idle => {
                    if !self.stream.woken.take() {
                        self.stream.park(cx.waker());
                        return Poll::Pending;
                    }
                    self.phase = Phase::Gathering(Box::pin(tokio::task::yield_now()));
                }
                Phase::Gathering(pause) => {
                    ready!(pause.as_mut().poll(cx));
                    self.phase = Phase::Sending;
                }
                Phase::Sending => {
                    let batches = self.core.collect(self.store);
                    if !batches.is_empty() {
                        return Poll::Ready(batches);
                    }
                    self.phase = Phase::Idle;
                }
            }
        }
    }
}

struct Requests(Bound<Source>);

impl Stream for Requests {
    type Item = DataRequest;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<DataRequest>> {
        let source = self.0.get_mut();
        if !source.stream.open.get() {
            return Poll::Ready(None);
        }
        source.poll_batches(cx).map(|batches| Some(DataRequest { batches }))
    }
}
