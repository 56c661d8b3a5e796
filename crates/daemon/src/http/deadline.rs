//! Closes an HTTP connection whose client does not complete a request in time.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep, sleep},
};

use crate::host::BoxIo;

/// The longest time for which a connection may be idle, and that from the first byte of a request to its reply.
const REPLY_WITHIN: Duration = Duration::from_secs(20);

/// A connection that fails once it has been idle or unanswered for too long.
pub(super) struct WithDeadline {
    io: BoxIo,
    deadline: Pin<Box<Sleep>>,
    is_idle: bool,
}

impl WithDeadline {
    pub fn new(io: BoxIo) -> Self {
        Self { io, deadline: Box::pin(sleep(REPLY_WITHIN)), is_idle: true }
    }

    fn restart(&mut self, is_idle: bool) {
        self.is_idle = is_idle;
        self.deadline.as_mut().reset(Instant::now() + REPLY_WITHIN);
    }

    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.deadline.as_mut().poll(cx).is_ready() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) }
    }
}

impl AsyncRead for WithDeadline {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(cx)?;
        let read = ready!(Pin::new(&mut self.io).poll_read(cx, buffer));
        if self.is_idle {
            self.restart(false);
        }
        Poll::Ready(read)
    }
}

impl AsyncWrite for WithDeadline {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check(cx)?;
        let written = ready!(Pin::new(&mut self.io).poll_write(cx, bytes));
        self.restart(true);
        Poll::Ready(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
