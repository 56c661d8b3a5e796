//! A TCP connection whose events go to the runtime of the thread that reads from it.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
    thread::{self, ThreadId},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

thread_local! {
    static THIS_THREAD: ThreadId = thread::current().id();
}

/// A connection that may be handed to another thread while no task waits for it.
pub(crate) struct MovableStream {
    /// The connection; `None` once it could not be registered with a runtime.
    stream: Option<TcpStream>,
    thread: ThreadId,
}

impl MovableStream {
    pub fn new(stream: TcpStream) -> Self {
        Self { stream: Some(stream), thread: THIS_THREAD.with(|id| *id) }
    }

    fn on_this_thread(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        if THIS_THREAD.with(|id| *id != self.thread)
            && let Some(stream) = self.stream.take()
        {
            *self = Self::new(TcpStream::from_std(stream.into_std()?)?);
        }
        self.stream.as_mut().map(Pin::new).ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

impl AsyncRead for MovableStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.get_mut().on_this_thread()?.poll_read(cx, buf)
    }
}

impl AsyncWrite for MovableStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().on_this_thread()?.poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().on_this_thread()?.poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().on_this_thread()?.poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().on_this_thread()?.poll_shutdown(cx)
    }
}
