//! The published messages that wait for the evaluator, which passes them on to Redis replicas through the journal.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use parking_lot::Mutex;
use proto::v1::Publication;

/// The most bytes of messages that wait. A publisher does not wait for replicas, so further messages do not reach them.
const BYTES_MAX: usize = 32 << 20;

/// The queue of one group's messages for Redis replicas.
#[derive(Default)]
pub struct Messages {
    /// True while the evaluator takes messages.
    is_open: AtomicBool,
    /// The queue, which the streams of all proxies fill. The lock is never held across an await.
    waiting: Mutex<QueuedMessages>,
}

#[derive(Default)]
struct QueuedMessages {
    messages: VecDeque<Publication>,
    bytes: usize,
    /// True if a message was dropped since the queue was last emptied.
    has_dropped: bool,
}

fn bytes_of(message: &Publication) -> usize {
    size_of::<Publication>() + message.channel.len() + message.payload.len()
}

impl Messages {
    #[inline]
    pub fn is_open(&self) -> bool {
        self.is_open.load(Relaxed)
    }

    /// Opens or closes the queue. A change drops the messages that wait.
    #[inline]
    pub fn set_open(&self, is_open: bool) {
        if is_open != self.is_open() {
            *self.waiting.lock() = QueuedMessages::default();
            self.is_open.store(is_open, Relaxed);
        }
    }

    pub fn push(&self, message: Publication) {
        let mut waiting = self.waiting.lock();
        if waiting.bytes + bytes_of(&message) <= BYTES_MAX {
            waiting.bytes += bytes_of(&message);
            waiting.messages.push_back(message);
        } else if !std::mem::replace(&mut waiting.has_dropped, true) {
            tracing::warn!(
                "Redis replicas miss published messages, because more than {BYTES_MAX} bytes wait for the log"
            );
        }
    }

    pub fn pop(&self) -> Option<Publication> {
        let mut waiting = self.waiting.lock();
        let message = waiting.messages.pop_front()?;
        waiting.bytes -= bytes_of(&message);
        waiting.has_dropped &= waiting.bytes > 0;
        Some(message)
    }
}
