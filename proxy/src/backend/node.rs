//! The data stream from one worker to one storage node: opens it on demand, and again after each failure.

use std::{
    cell::{Cell, RefCell},
    convert::Infallible,
    future::poll_fn,
    rc::Rc,
    sync::Arc,
    task::Poll,
};

use daemon::grpc;
use proto::{pieces::Cutter, v1::data_client::DataClient};
use send_wrapper::SendWrapper;
use tokio::sync::Notify;
use tonic::Request;
use topology::StoreId;

use super::Driver;
use crate::transport::{Linger, Requests, SendSignal, StreamError, receive_all};

/// One worker's connection to one storage node.
pub(super) struct Node {
    store: StoreId,
    /// Notified when there is data to send and no stream is open.
    wanted: Notify,
    /// Notified when the stream that is open must be closed.
    given_up: Notify,
    /// The handle to the sender of the stream that is open or being opened.
    signal: RefCell<Option<Arc<SendSignal>>>,
    /// True once the current stream has delivered a message.
    has_received: Cell<bool>,
}

impl Node {
    pub fn new(store: StoreId) -> Rc<Self> {
        Rc::new(Self {
            store,
            wanted: Notify::new(),
            given_up: Notify::new(),
            signal: RefCell::new(None),
            has_received: Cell::new(false),
        })
    }

    /// Signals that there are batches to send, which opens a stream if none is open.
    pub fn wake(&self) {
        match &*self.signal.borrow() {
            Some(signal) => signal.wake(),
            None => self.wanted.notify_one(),
        }
    }

    /// Closes the stream, if one is open, because the storage node is unreachable.
    pub fn give_up(&self) {
        self.given_up.notify_waiters();
    }

    /// Opens a stream whenever batches are waiting for this storage node. Runs as long as the worker does.
    pub async fn run(self: Rc<Self>, driver: Rc<Driver>) {
        loop {
            if !driver.has_batches_for(self.store) {
                self.wanted.notified().await;
                continue;
            }
            let signal = Arc::new(SendSignal::default());
            signal.wake();
            self.signal.replace(Some(signal.clone()));
            let address = driver.address(self.store);
            let error = tokio::select! {
                Err(error) = self.run_stream(&driver, signal.clone(), address.as_deref()) => error,
                () = driver.address_changed(self.store, &address) => StreamError::Moved,
                () = self.given_up.notified() => StreamError::Unreachable,
            };
            self.signal.replace(None);
            signal.close();
            tracing::debug!(store = %self.store, %error, "the stream to a storage node ended");
            driver.disconnected(self.store, self.has_received.take());
        }
    }

    /// Opens one stream, and exchanges messages until it fails.
    async fn run_stream(
        &self,
        driver: &Rc<Driver>,
        signal: Arc<SendSignal>,
        address: Option<&str>,
    ) -> Result<Infallible, StreamError> {
        let address = address.ok_or(StreamError::NoAddress)?;
        let store = self.store;
        let cluster = driver.router.borrow().routes().cluster();
        let on_reply = |reply| {
            self.has_received.set(true);
            driver.received(reply);
        };
        if let Some(node) = driver.env.local.get(address) {
            // The storage node runs in this process: this task sends and receives, without gRPC.
            let mut call = node.open(&cluster.signed(Request::new(())))?;
            let mut requests = Requests::new(signal, Linger::SocketPoll(is_single), || driver.collect(store));
            loop {
                let reply = poll_fn(|cx| {
                    while let Poll::Ready(request) = requests.poll_message(cx) {
                        call.send(request);
                    }
                    call.poll_reply(cx)
                });
                on_reply(reply.await.ok_or(StreamError::Closed)?);
            }
        }
        // The keepalive timeout equals the command deadline: a node that is busy with a long command is not
        // dead.
        let timeout = driver.router.borrow().deadline();
        let channel =
            grpc::channel_with_ping_timeout(&driver.env, address, timeout).map_err(StreamError::Address)?;
        let mut client = DataClient::new(channel)
            .max_decoding_message_size(grpc::MESSAGE_BYTES_MAX)
            .max_encoding_message_size(grpc::MESSAGE_BYTES_MAX);
        // tonic requires a `Send` stream. A worker's runtime has a single thread, so tonic's tasks poll and
        // drop the stream on this one; on any other, the wrapper would panic.
        let source = SendWrapper::new(driver.clone());
        let mut cutter = Cutter::default();
        let requests = Requests::new(signal, Linger::SocketPoll(is_single), move || {
            cutter.next(|| source.collect(store))
        });
        receive_all(client.stream(cluster.signed(Request::new(requests))), on_reply).await
    }
}

/// Returns true if the message has only one command.
fn is_single(message: &proto::v1::DataRequest) -> bool {
    matches!(&message.batches[..], [batch] if commands::wire::commands(&batch.commands).nth(1).is_none())
}
