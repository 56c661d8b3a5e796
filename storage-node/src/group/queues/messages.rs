//! The published messages that wait for the evaluator, which passes them on to Redis replicas through the journal.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use daemon::memory::{Holder, Purpose, Quota};
use parking_lot::Mutex;
use proto::v1::Publication;

/// The most bytes of messages that wait. A publisher does not wait for replicas, so further messages do not reach them.
const BYTES_MAX: usize = 32 << 20;

/// The queue of one group's messages for Redis replicas.
pub struct Messages {
    /// True while the evaluator takes messages.
    is_open: AtomicBool,
    /// The queue, which the streams of all proxies fill. The lock is never held across an await.
    waiting: Mutex<QueuedMessages>,
    /// The memory of the queue, which changes only under its lock.
    memory: Holder,
}

#[derive(Default)]
struct QueuedMessages {
    messages: VecDeque<Publication>,
    /// True if a message was dropped since the queue was last emptied.
    has_dropped: bool,
}

fn bytes_of(message: &Publication) -> usize {
    size_of::<Publication>() + message.channel.len() + message.payload.len()
}

impl Messages {
    pub fn new(quota: &Quota) -> Self {
        let memory = quota.holder(Purpose::ReplicaMessages, BYTES_MAX);
        Self { is_open: false.into(), waiting: Mutex::default(), memory }
    }

    #[inline]
    pub fn is_open(&self) -> bool {
        self.is_open.load(Relaxed)
    }

    /// Opens or closes the queue. A change drops the messages that wait.
    #[inline]
    pub fn set_open(&self, is_open: bool) {
        if is_open != self.is_open() {
            let mut waiting = self.waiting.lock();
            *waiting = QueuedMessages::default();
            self.memory.set(0);
            self.is_open.store(is_open, Relaxed);
        }
    }

    pub fn push(&self, message: Publication) {
        let mut waiting = self.waiting.lock();
        if !self.memory.is_full() {
            self.memory.grow(bytes_of(&message));
            waiting.messages.push_back(message);
        } else if !std::mem::replace(&mut waiting.has_dropped, true) {
            let bytes = self.memory.bytes();
            tracing::warn!("Redis replicas miss published messages, because {bytes} bytes wait for the log");
        }
    }

    pub fn pop(&self) -> Option<Publication> {
        let mut waiting = self.waiting.lock();
        let message = waiting.messages.pop_front()?;
        self.memory.shrink(bytes_of(&message));
        waiting.has_dropped &= !waiting.messages.is_empty();
        Some(message)
    }
}
