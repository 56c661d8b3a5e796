//! The server side of a bidirectional gRPC stream, shared by the services for data, events and loans.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use futures::{Stream, StreamExt};
use proto::Caller;
use tonic::{Status, Streaming};

/// The service-specific part of a stream: handles its requests and produces its replies.
pub trait StreamHandler: Unpin {
    type Request;
    type Reply;

    /// Handles one request message without waiting. Its replies are returned by `poll_reply`. An error closes the stream.
    fn handle(&mut self, request: Self::Request) -> Result<(), Status>;

    /// Polls for the next message of queued replies. An error closes the stream.
    fn poll_reply(&mut self, cx: &mut Context<'_>) -> Poll<Result<Self::Reply, Status>>;
}

/// The gRPC response stream. Polling it also reads and handles the caller's requests, so one task
/// serves both directions, and all replies queued between two polls are sent in one message.
pub struct Duplex<H: StreamHandler> {
    caller: Caller,
    requests: Streaming<H::Request>,
    handler: H,
    /// True once no more requests are read: the caller has disconnected, has turned out to belong to another
    /// cluster, or the handler has failed.
    ended: bool,
}

impl<H: StreamHandler> Duplex<H> {
    pub fn new(caller: Caller, requests: Streaming<H::Request>, handler: H) -> Self {
        Self { caller, requests, handler, ended: false }
    }
}

impl<H: StreamHandler> Stream for Duplex<H> {
    type Item = Result<H::Reply, Status>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        while !this.ended {
            match this.requests.poll_next_unpin(cx) {
                Poll::Ready(Some(Ok(request))) if !this.caller.is_foreign() => {
                    if let Err(status) = this.handler.handle(request) {
                        this.ended = true;
                        return Poll::Ready(Some(Err(status)));
                    }
                }
                Poll::Ready(_) => this.ended = true,
                Poll::Pending => break,
            }
        }
        match this.handler.poll_reply(cx) {
            Poll::Ready(reply) => {
                this.ended |= reply.is_err();
                Poll::Ready(Some(reply))
            }
            // The caller has disconnected, so no client waits for the replies that are still in flight.
            Poll::Pending if this.ended => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    }
}
