//! The read buffer and the backpressure that all connections of one worker share.

use std::{
    cell::{Cell, RefCell},
    task::{Context, Waker},
};

use tokio::sync::Notify;

use crate::{backend::Backend, backend_api::Submit};

/// The maximum number of bytes read from a socket at once.
const READ_BYTES_MAX: usize = 64 * 1024;

/// The buffer that a worker's connections read into, one at a time. A connection copies out only the bytes
/// that it cannot process yet.
#[derive(Default)]
pub struct ReadBuffer(Cell<Vec<u8>>);

impl ReadBuffer {
    /// Takes the buffer, which must be returned with [`Self::put_back`].
    pub fn take(&self) -> Vec<u8> {
        let mut buffer = self.0.take();
        buffer.resize(READ_BYTES_MAX, 0);
        buffer
    }

    pub fn put_back(&self, buffer: Vec<u8>) {
        self.0.set(buffer);
    }
}

/// The connections that have stopped reading because the backend is congested.
#[derive(Default)]
pub struct Backpressure {
    /// The clients without and with pending replies. The former may go on sooner, and others must not pass them for ever.
    paused: [Paused; 2],
}

#[derive(Default)]
struct Paused {
    wakers: RefCell<Vec<Waker>>,
    /// Notified when a waker is added.
    added: Notify,
}

impl Backpressure {
    /// Returns true if the backend is too congested to read from a client, and then arranges to wake the task
    /// when the congestion ends.
    pub fn must_wait(&self, backend: &dyn Submit, has_pending_replies: bool, cx: &Context<'_>) -> bool {
        if !backend.is_congested(has_pending_replies) {
            return false;
        }
        let paused = &self.paused[usize::from(has_pending_replies)];
        paused.wakers.borrow_mut().push(cx.waker().clone());
        paused.added.notify_one();
        true
    }

    /// Wakes the waiting connections each time the backend's congestion ends for them. Never returns.
    pub async fn wake_on_relief(&self, backend: &Backend) {
        let wake = async |has_pending_replies: bool| {
            let paused = &self.paused[usize::from(has_pending_replies)];
            loop {
                paused.added.notified().await;
                backend.until_uncongested(has_pending_replies).await;
                paused.wakers.take().into_iter().for_each(Waker::wake);
            }
        };
        tokio::join!(wake(false), wake(true));
    }
}
