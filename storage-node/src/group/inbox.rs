//! The queue of batches for a group's evaluator, and the queue of replies for a proxy's stream.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
};

use bytes::Bytes;
use commands::{Id, wire};
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use proto::v1::{Batch, BatchReply, Changed, DataReply, Refusal, RunningScript};
use tokio::sync::Notify;

use super::view::EntryId;

/// The bytes of commands that may wait for one evaluator. Further batches are refused as overload.
const INBOX_BYTES_MAX: usize = 256 << 20;
/// The bytes of invalidated keys that may be queued for one stream. Beyond that, all keys of their groups are
/// invalidated at once.
const CHANGES_BYTES_MAX: usize = 16 << 20;
/// The estimated memory, in bytes, that a queued invalidation takes in addition to its key.
const CHANGE_OVERHEAD_BYTES: usize = 48;

/// The size at which a message takes no more replies, and at which a long reply is cut into chunks, so that
/// short replies on the same stream do not wait for long ones.
const PIECE_BYTES: usize = 1 << 20;
/// The most batches per stream that are tracked as partly answered. A stream normally has far fewer.
const UNFINISHED_MAX: usize = 4096;
/// The bytes of replies that may be queued for one stream before its read batches are refused.
const REPLIES_BYTES_MAX: usize = 1 << 30;

/// A batch from a proxy, with the queue that its reply goes to.
pub struct Incoming {
    pub batch: Batch,
    pub sink: Arc<ReplyQueue>,
    /// The number of commands already executed. Only read batches are executed in parts.
    pub done: u64,
    /// The entry that the replies to the executed commands wait for; 0 if there is none.
    pub due: EntryId,
}

impl Incoming {
    pub fn new(batch: Batch, sink: Arc<ReplyQueue>) -> Self {
        Self { batch, sink, done: 0, due: 0 }
    }

    /// Returns true if the batch kills or inspects a running script, and so must not wait behind that script.
    pub fn is_urgent(&self) -> bool {
        let id = wire::first_id(&self.batch.commands);
        id.is_some_and(|id| [Id::StopScript as u16, Id::LibraryStats as u16].contains(&id))
    }

    pub fn refuse(self, refusal: Refusal, leader_hint: u64, topology_version: u64) {
        self.sink.push(refused(self.batch.id, refusal, leader_hint, topology_version));
    }
}

/// Returns a reply that refuses a batch and gives the reason.
pub fn refused(id: u64, refusal: Refusal, leader_hint: u64, topology_version: u64) -> BatchReply {
    BatchReply { id, refusal: refusal.into(), leader_hint, topology_version, ..BatchReply::default() }
}

/// The queue of batches that wait for an evaluator. The mutex is held for a push or a swap, never across an
/// await.
#[derive(Default)]
pub struct Inbox {
    queue: Mutex<Queue>,
    ready: Notify,
}

#[derive(Default)]
struct Queue {
    batches: Vec<Incoming>,
    /// The total bytes of the queued batches' commands.
    bytes: usize,
    /// The number of batches at the front of the queue that are known not to be urgent.
    patient: usize,
    /// True once the evaluator has ended.
    is_closed: bool,
}

impl Inbox {
    /// Queues a batch, or refuses it if the queue is full or closed.
    pub fn push(&self, incoming: Incoming) {
        let mut queue = self.queue.lock();
        if queue.is_closed {
            drop(queue);
            return incoming.refuse(Refusal::NotLeader, 0, 0);
        }
        if queue.bytes > INBOX_BYTES_MAX {
            drop(queue);
            return incoming.refuse(Refusal::Overloaded, 0, 0);
        }
        queue.bytes += incoming.batch.commands.len();
        queue.batches.push(incoming);
        let first = queue.batches.len() == 1;
        drop(queue);
        if first {
            self.ready.notify_one();
        }
    }

    /// Waits until the queue contains a batch.
    pub async fn ready(&self) {
        while self.queue.lock().batches.is_empty() {
            self.ready.notified().await;
        }
    }

    pub fn take(&self) -> Vec<Incoming> {
        std::mem::take(&mut *self.queue.lock()).batches
    }

    /// Closes the queue and returns the batches left in it.
    pub fn close(&self) -> Vec<Incoming> {
        let mut queue = self.queue.lock();
        queue.is_closed = true;
        std::mem::take(&mut queue.batches)
    }

    /// Removes and returns the batches that must not wait behind a running script.
    pub fn take_urgent(&self) -> Vec<Incoming> {
        let Queue { batches, bytes, patient, .. } = &mut *self.queue.lock();
        let urgent: Vec<_> = batches.extract_if(*patient.., |incoming| incoming.is_urgent()).collect();
        *bytes -= urgent.iter().map(|incoming| incoming.batch.commands.len()).sum::<usize>();
        *patient = batches.len();
        urgent
    }

    /// Adds the stream of each queued batch to `sinks`, without duplicates.
    pub fn add_sinks(&self, sinks: &mut Vec<Arc<ReplyQueue>>) {
        self.queue.lock().batches.iter().for_each(|incoming| add_sink(sinks, &incoming.sink));
    }
}

/// Adds a stream to `sinks` unless it is already there.
pub fn add_sink(sinks: &mut Vec<Arc<ReplyQueue>>, sink: &Arc<ReplyQueue>) {
    if !sinks.iter().any(|known| Arc::ptr_eq(known, sink)) {
        sinks.push(sink.clone());
    }
}

/// An invalidation that is sent only after the replies that were queued before it.
struct Told {
    /// The numbers of short and long replies that must have been sent before this invalidation.
    behind: [u64; 2],
    changed: Changed,
}

/// The replies and notifications queued for one stream.
#[derive(Default)]
struct Waiting {
    short: VecDeque<BatchReply>,
    /// Chunks of long replies, and parts of batches that are answered incrementally, in order.
    long: VecDeque<BatchReply>,
    /// The total bytes of the short and long replies.
    bytes: usize,
    /// The numbers of short and long replies sent so far.
    left: [u64; 2],
    /// The ids of batches whose last part has not been queued yet.
    unfinished: Vec<u64>,
    /// Invalidations of keys that were read through this stream.
    changes: VecDeque<Told>,
    changes_bytes: usize,
    running: Vec<RunningScript>,
}

/// The outgoing queue of one stream, shared by all groups. The replies queued since the last message form the
/// next one.
#[derive(Default)]
pub struct ReplyQueue {
    waiting: Mutex<Waiting>,
    waker: AtomicWaker,
    closed: AtomicBool,
}

impl ReplyQueue {
    pub fn push(&self, reply: BatchReply) {
        if self.is_closed() {
            return;
        }
        let mut waiting = self.waiting.lock();
        waiting.bytes += reply.replies.len();
        let is_part = waiting.is_part(&reply);
        match reply.replies.len() > PIECE_BYTES {
            true => waiting.long.extend(pieces(reply)),
            false if is_part => waiting.long.push_back(reply),
            false => waiting.short.push_back(reply),
        }
        drop(waiting);
        self.waker.wake();
    }

    /// Returns true if so many reply bytes are queued that reads for this stream should be refused.
    pub fn is_crowded(&self) -> bool {
        self.waiting.lock().bytes > REPLIES_BYTES_MAX
    }

    /// Queues a notification that a long script is running, or has ended.
    pub fn tell(&self, running: RunningScript) {
        self.waiting.lock().running.push(running);
        self.waker.wake();
    }

    /// Queues the invalidation of a key that was read through this stream. The client `writer` changed the
    /// key and is not notified; 0 excludes no client.
    pub fn tell_changed(&self, group: u64, key: Bytes, writer: u64) {
        if self.is_closed() {
            return;
        }
        let mut waiting = self.waiting.lock();
        waiting.changes_bytes += change_weight(&key);
        let behind = waiting.end();
        match waiting.changes.back_mut() {
            Some(Told { behind: last, changed })
                if *last == behind && changed.group == group && !changed.everything =>
            {
                changed.keys.push(key);
                changed.writers.push(writer);
            }
            _ => {
                let changed = Changed { group, keys: vec![key], writers: vec![writer], everything: false };
                waiting.changes.push_back(Told { behind, changed });
            }
        }
        if waiting.changes_bytes > CHANGES_BYTES_MAX {
            waiting.give_up_keys();
        }
        drop(waiting);
        self.waker.wake();
    }

    /// Queues the invalidation of all keys of `group` that were read through this stream.
    pub fn tell_everything(&self, group: u64) {
        if !self.is_closed() {
            self.waiting.lock().tell_everything(group);
            self.waker.wake();
        }
    }

    /// Marks the stream as ended. Later replies are dropped.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
    }

    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }

    #[cfg(test)]
    pub fn take(&self) -> Vec<BatchReply> {
        let mut waiting = self.waiting.lock();
        (waiting.bytes, waiting.left) = (0, waiting.end());
        let Waiting { short, long, .. } = &mut *waiting;
        short.drain(..).chain(long.drain(..)).collect()
    }

    #[cfg(test)]
    pub fn take_changes(&self) -> Vec<Changed> {
        let mut waiting = self.waiting.lock();
        waiting.changes_bytes = 0;
        waiting.changes.drain(..).map(|told| told.changed).collect()
    }

    /// Polls for the next message to send on the stream.
    pub fn poll_message(&self, cx: &mut Context<'_>) -> Poll<DataReply> {
        self.waker.register(cx.waker());
        let mut waiting = self.waiting.lock();
        let replies = waiting.take_replies();
        let changes = waiting.take_changes();
        let running = std::mem::take(&mut waiting.running);
        match replies.is_empty() && changes.is_empty() && running.is_empty() {
            true => Poll::Pending,
            false => Poll::Ready(DataReply { replies, changes, running }),
        }
    }
}

impl Waiting {
    /// Returns true if this reply is one of several parts of a batch's reply, and keeps track of the
    /// unfinished batches.
    fn is_part(&mut self, reply: &BatchReply) -> bool {
        match self.unfinished.iter().position(|&id| id == reply.id) {
            Some(_) if reply.more => true,
            Some(at) => {
                self.unfinished.remove(at);
                true
            }
            None => {
                if reply.more {
                    // Bound the list, because the last part never arrives for a batch that was refused
                    // midway.
                    self.unfinished.truncate(UNFINISHED_MAX - 1);
                    self.unfinished.insert(0, reply.id);
                }
                reply.more
            }
        }
    }

    /// Takes the replies for the next message: short replies first, and then one chunk of a long reply.
    fn take_replies(&mut self) -> Vec<BatchReply> {
        let (mut taken, mut bytes) = (Vec::new(), 0);
        while bytes < PIECE_BYTES
            && let Some(reply) = self.short.pop_front()
        {
            bytes += reply.replies.len();
            taken.push(reply);
        }
        self.left[0] += taken.len() as u64;
        if let Some(piece) = self.long.pop_front() {
            bytes += piece.replies.len();
            taken.push(piece);
            self.left[1] += 1;
        }
        self.bytes -= bytes;
        taken
    }

    /// Returns the numbers of short and long replies that will have been sent once the queues are empty.
    fn end(&self) -> [u64; 2] {
        [self.left[0] + self.short.len() as u64, self.left[1] + self.long.len() as u64]
    }

    /// Takes the invalidations whose preceding replies have all been sent. An invalidation never waits for a
    /// reply queued after it.
    fn take_changes(&mut self) -> Vec<Changed> {
        let left = self.left;
        let is_due = |told: &mut Told| told.behind[0] <= left[0] && told.behind[1] <= left[1];
        let mut taken = Vec::new();
        while let Some(Told { changed, .. }) = self.changes.pop_front_if(is_due) {
            self.changes_bytes -= changed.keys.iter().map(|key| change_weight(key)).sum::<usize>();
            taken.push(changed);
        }
        taken
    }

    fn tell_everything(&mut self, group: u64) {
        let behind = self.end();
        let changed = Changed { group, everything: true, ..Changed::default() };
        self.changes.push_back(Told { behind, changed });
    }

    /// Replaces the queued invalidations of single keys by one invalidation of all keys for each group.
    fn give_up_keys(&mut self) {
        let mut groups = BTreeSet::new();
        self.changes.retain(|Told { changed, .. }| {
            if !changed.everything {
                groups.insert(changed.group);
            }
            changed.everything
        });
        groups.into_iter().for_each(|group| self.tell_everything(group));
        self.changes_bytes = 0;
    }
}

/// Returns the estimated memory, in bytes, of a queued invalidation of `key`.
fn change_weight(key: &[u8]) -> usize {
    key.len() + CHANGE_OVERHEAD_BYTES
}

/// Cuts a long batch reply into chunks at command boundaries. The first chunk carries the tracked reads and
/// side effects.
fn pieces(reply: BatchReply) -> Vec<BatchReply> {
    let BatchReply { id, replies: whole, reads, mut aside, more: more_behind, .. } = reply;
    let mut pieces = Vec::new();
    let (mut rest, mut begin): (&[u8], usize) = (&whole, 0);
    while wire::take_bytes(&mut rest).is_ok() {
        let end = whole.len() - rest.len();
        if end - begin >= PIECE_BYTES || rest.is_empty() {
            let reads = reads.as_ref().map(|reads| if begin == 0 { reads.clone() } else { Bytes::new() });
            let (replies, aside) = (whole.slice(begin..end), aside.take());
            let more = more_behind || !rest.is_empty();
            pieces.push(BatchReply { id, replies, reads, aside, more, ..BatchReply::default() });
            begin = end;
        }
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(id: u64, sizes: &[usize]) -> BatchReply {
        let mut replies = Vec::new();
        sizes.iter().for_each(|&size| wire::put_bytes(&mut replies, &vec![id as u8; size]));
        BatchReply {
            id,
            replies: replies.into(),
            reads: Some(Bytes::from_static(b"r")),
            ..BatchReply::default()
        }
    }

    fn next(queue: &ReplyQueue) -> Option<DataReply> {
        let mut cx = Context::from_waker(std::task::Waker::noop());
        match queue.poll_message(&mut cx) {
            Poll::Ready(message) => Some(message),
            Poll::Pending => None,
        }
    }

    #[test]
    fn short_replies_do_not_wait_for_long_ones_and_changes_wait_for_all() {
        let queue = ReplyQueue::default();
        let sizes = [PIECE_BYTES / 2; 9];
        queue.push(reply(1, &sizes));
        queue.push(reply(2, &[10]));
        queue.tell_changed(1, Bytes::from_static(b"a"), 0);
        let whole = reply(1, &sizes).replies;
        let (mut messages, mut long) = (0, Vec::new());
        while let Some(message) = next(&queue) {
            messages += 1;
            let ids: Vec<u64> = message.replies.iter().map(|reply| reply.id).collect();
            assert_eq!(ids, if messages == 1 { vec![2, 1] } else { vec![1] });
            let piece = message.replies.last().unwrap();
            assert_eq!(piece.reads.as_ref().unwrap().is_empty(), messages > 1, "told once");
            long.extend_from_slice(&piece.replies);
            assert_eq!(piece.more, long.len() < whole.len());
            assert_eq!(message.changes.len(), usize::from(!piece.more));
        }
        assert_eq!((messages, &long[..]), (5, &whole[..]));
        assert_eq!(queue.waiting.lock().bytes, 0);
    }

    #[test]
    fn changes_wait_for_no_reply_that_came_later() {
        let queue = ReplyQueue::default();
        let two_pieces = || queue.push(reply(1, &[PIECE_BYTES; 2]));
        for key in ["a", "b"] {
            two_pieces();
            queue.tell_changed(1, Bytes::from(key), 0);
        }
        // Keep pushing replies, so that the queue is never empty.
        let told = (0..6).map(|_| {
            two_pieces();
            let changes = next(&queue).expect("a message").changes;
            changes.into_iter().flat_map(|changed| changed.keys).collect::<Vec<_>>()
        });
        let told: Vec<_> = told.enumerate().filter(|(_, keys)| !keys.is_empty()).collect();
        assert_eq!(told, [(1, vec![Bytes::from("a")]), (3, vec![Bytes::from("b")])]);
        assert_eq!(queue.waiting.lock().changes_bytes, 0);
    }

    #[test]
    fn parts_of_a_batch_keep_their_order() {
        let long = 3 * PIECE_BYTES;
        for sizes in [[long, 10, 10], [10, long, 10], [10, 10, long]] {
            let queue = ReplyQueue::default();
            // Queue more short replies than fit into one message.
            (10..25).for_each(|id| queue.push(reply(id, &[PIECE_BYTES / 10])));
            for (at, size) in sizes.into_iter().enumerate() {
                queue.push(BatchReply { more: at < 2, ..reply(1, &[size]) });
            }
            let messages = std::iter::from_fn(|| next(&queue));
            let of_batch = messages.flat_map(|message| message.replies).filter(|reply| reply.id == 1);
            let parts: Vec<(usize, bool)> = of_batch.map(|part| (part.replies.len(), part.more)).collect();
            let expected = sizes.map(|size| reply(1, &[size]).replies.len());
            assert_eq!(parts, [(expected[0], true), (expected[1], true), (expected[2], false)]);
            assert!(queue.waiting.lock().unfinished.is_empty());
        }
    }

    #[test]
    fn a_message_is_not_much_longer_than_a_piece() {
        let queue = ReplyQueue::default();
        (0..100).for_each(|id| queue.push(reply(id, &[PIECE_BYTES / 10])));
        let mut seen = 0;
        while let Some(message) = next(&queue) {
            let bytes: usize = message.replies.iter().map(|reply| reply.replies.len()).sum();
            assert!(bytes < 2 * PIECE_BYTES);
            seen += message.replies.len();
        }
        assert_eq!(seen, 100);
    }

    #[test]
    fn changes_of_a_group_travel_together_and_are_bounded() {
        let queue = ReplyQueue::default();
        queue.tell_changed(1, Bytes::from_static(b"a"), 0);
        queue.tell_changed(1, Bytes::from_static(b"b"), 7);
        queue.tell_everything(2);
        let changes = queue.take_changes();
        assert_eq!((changes.len(), changes[0].keys.len(), &changes[0].writers[..]), (2, 2, &[0, 7][..]));
        let large = Bytes::from(vec![b'x'; 1 << 20]);
        (0..20).for_each(|_| queue.tell_changed(1, large.clone(), 0));
        let changes = queue.take_changes();
        assert!(changes[0].everything && changes.iter().map(|c| c.keys.len()).sum::<usize>() < 20);
        queue.close();
        queue.tell_changed(1, large, 0);
        assert!(queue.take_changes().is_empty());
    }
}
