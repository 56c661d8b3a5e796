//! The queue of pub/sub events that wait to be sent on one proxy stream.

use std::{
    collections::VecDeque,
    task::{Context, Poll},
};

use daemon::memory::{Holder, Purpose, Quota};
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use proto::v1::{Event, EventReply, event};

use super::memory_bytes;

/// The maximum number of queued bytes, not counting the largest event. The proxy of a full queue is assumed
/// not to read, and its stream is closed.
const OUTBOX_BYTES_MAX: usize = 64 << 20;
/// The approximate size of one gRPC message on the event stream, in bytes.
const MESSAGE_BYTES: usize = 1 << 20;

#[derive(Debug, Default)]
struct Queue {
    events: VecDeque<Event>,
    bytes: usize,
    /// The size in bytes of the largest event since the queue was last empty.
    longest: usize,
    overrun: bool,
}

/// A bounded queue of pub/sub events for one proxy stream.
#[derive(Debug)]
pub struct Outbox {
    /// The queued events. The lock is held only to push or pop.
    queue: Mutex<Queue>,
    /// The memory of the queue without its largest event, which changes only under the lock.
    memory: Holder,
    waker: AtomicWaker,
}

impl Outbox {
    pub fn new(quota: &Quota) -> Self {
        let memory = quota.holder(Purpose::Events, OUTBOX_BYTES_MAX);
        Self { queue: Mutex::default(), memory, waker: AtomicWaker::new() }
    }

    pub fn push(&self, event: event::Event) {
        let mut queue = self.queue.lock();
        if queue.overrun {
            return;
        }
        if self.memory.is_full() {
            *queue = Queue { overrun: true, ..Queue::default() };
        } else {
            let bytes = memory_bytes(&event);
            queue.bytes += bytes;
            queue.longest = queue.longest.max(bytes);
            queue.events.push_back(Event { event: Some(event) });
        }
        self.memory.set(queue.bytes.saturating_sub(queue.longest));
        drop(queue);
        self.waker.wake();
    }

    #[cfg(test)]
    pub fn is_overrun(&self) -> bool {
        self.queue.lock().overrun
    }

    /// Polls for the next message of queued events. Returns `None` if the queue overflowed and the stream
    /// must be closed.
    pub fn poll_message(&self, cx: &mut Context<'_>) -> Poll<Option<EventReply>> {
        self.waker.register(cx.waker());
        let mut queue = self.queue.lock();
        if queue.overrun {
            return Poll::Ready(None);
        }
        let mut events = Vec::new();
        let mut bytes = 0;
        while bytes < MESSAGE_BYTES
            && let Some(event) = queue.events.pop_front()
        {
            bytes += event.event.as_ref().map_or(0, memory_bytes);
            events.push(event);
        }
        queue.bytes -= bytes;
        if queue.events.is_empty() {
            queue.longest = 0;
        }
        self.memory.set(queue.bytes.saturating_sub(queue.longest));
        if events.is_empty() { Poll::Pending } else { Poll::Ready(Some(EventReply { events })) }
    }
}
