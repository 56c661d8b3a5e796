//! The queue of replies and invalidations that wait to be sent on one stream to a proxy.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use commands::wire;
use daemon::memory::{Holder, Purpose, Quota};
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use proto::v1::{BatchReply, Changed, DataReply, RunningScript, WaitingBatch, WorkLimit};
use tokio::time::Instant;
use topology::GroupId;

/// The most bytes of invalidated keys that are queued for one stream. Once it is full, all keys of their groups are
/// invalidated at once.
const CHANGES_BYTES_MAX: usize = 16 << 20;
/// The estimated memory, in bytes, that a queued invalidation takes in addition to its key.
const CHANGE_OVERHEAD_BYTES: usize = 48;

/// The size at which a message takes no more replies, and at which a long reply is cut into chunks, so that
/// short replies on the same stream do not wait for long ones.
const CHUNK_BYTES: usize = 1 << 20;
/// The most batches per stream that are tracked as partly answered. A stream normally has far fewer.
const UNFINISHED_MAX: usize = 4096;
/// The most cancelled jobs that a stream remembers. Its proxy repeats a cancellation until the job has ended.
const CANCELLED_MAX: usize = 256;
/// The most bytes of replies that may be queued for one stream.
const REPLIES_BYTES_MAX: usize = 1 << 30;
/// The time for which reads wait for a full stream that takes no message, before they are refused.
const BACKLOG_WAIT: Duration = Duration::from_secs(1);

/// An invalidation that is sent only after the replies that were queued before it.
struct QueuedInvalidation {
    /// The numbers of short and long replies that must have been sent before this invalidation.
    after: [u64; 2],
    changed: Changed,
}

/// The replies and notifications queued for one stream.
struct Queues {
    short: VecDeque<BatchReply>,
    /// Chunks of long replies, and parts of batches that are answered incrementally, in order.
    long: VecDeque<BatchReply>,
    /// The memory of the short and long replies.
    memory: Holder,
    /// The time since which `memory` is full and no reply has been sent.
    backlogged_at: Option<Instant>,
    /// The numbers of short and long replies sent so far.
    sent: [u64; 2],
    /// The ids of batches whose last part has not been queued yet.
    unfinished: Vec<u64>,
    /// Invalidations of keys that were read through this stream.
    changes: VecDeque<QueuedInvalidation>,
    changes_memory: Holder,
    running: Vec<RunningScript>,
    /// The ids of the latest batches whose jobs the proxy has cancelled.
    cancelled: VecDeque<u64>,
    /// The group of each batch that is reported as waiting, by the batch's id.
    waiting: BTreeMap<u64, GroupId>,
    /// The newest limits of each group.
    work_limits: BTreeMap<GroupId, Vec<WorkLimit>>,
}

/// The room of a stream for one batch in a full inbox and one in a full wait queue, so that other streams cannot keep it out.
pub struct Reserves {
    pub inbox: Holder,
    pub wait_queue: Holder,
}

/// The outgoing queue of one stream, shared by all groups. The replies queued since the last message form the
/// next one.
pub struct ReplyQueue {
    queues: Mutex<Queues>,
    pub reserves: Reserves,
    waker: AtomicWaker,
    closed: AtomicBool,
}

/// The default stream belongs to no node, and so has a quota of its own.
impl Default for ReplyQueue {
    fn default() -> Self {
        Self::new(&Quota::default())
    }
}

impl ReplyQueue {
    pub fn new(quota: &Quota) -> Self {
        let queues = Queues {
            short: VecDeque::new(),
            long: VecDeque::new(),
            memory: quota.holder(Purpose::Replies, REPLIES_BYTES_MAX),
            backlogged_at: None,
            sent: [0; 2],
            unfinished: Vec::new(),
            changes: VecDeque::new(),
            changes_memory: quota.holder(Purpose::Invalidations, CHANGES_BYTES_MAX),
            running: Vec::new(),
            cancelled: VecDeque::new(),
            waiting: BTreeMap::new(),
            work_limits: BTreeMap::new(),
        };
        let reserves = Reserves {
            inbox: quota.holder(Purpose::Batches, 0),
            wait_queue: quota.holder(Purpose::WaitQueues, 0),
        };
        Self { queues: Mutex::new(queues), reserves, waker: AtomicWaker::new(), closed: false.into() }
    }

    /// Returns the stream of a batch for which no proxy waits.
    pub fn closed() -> Arc<Self> {
        Arc::new(Self { closed: true.into(), ..Self::default() })
    }

    pub fn push(&self, reply: BatchReply) {
        let mut queues = self.queues.lock();
        if self.is_closed() {
            return;
        }
        queues.memory.grow(reply.replies.len());
        if queues.memory.is_full() {
            queues.backlogged_at.get_or_insert_with(Instant::now);
        }
        let is_whole = reply.early.is_none();
        let is_part = is_whole && queues.is_part(&reply);
        match is_whole && reply.replies.len() > CHUNK_BYTES {
            true => queues.long.extend(chunks(reply)),
            false if is_part => queues.long.push_back(reply),
            false => queues.short.push_back(reply),
        }
        drop(queues);
        self.waker.wake();
    }

    /// Returns true if so many reply bytes are queued that no read for this stream should begin.
    pub fn is_backlogged(&self) -> bool {
        self.queues.lock().backlogged_at.is_some()
    }

    /// Returns true if the stream is backlogged and has taken no reply for so long that its reads should fail.
    pub fn is_stalled(&self) -> bool {
        self.queues.lock().backlogged_at.is_some_and(|at| at.elapsed() >= BACKLOG_WAIT)
    }

    /// Returns true if the stream is backlogged but not stalled, so that its reads should wait.
    pub fn is_catching_up(&self) -> bool {
        self.queues.lock().backlogged_at.is_some_and(|at| at.elapsed() < BACKLOG_WAIT) && !self.is_closed()
    }

    /// Queues a notification that a long script is running, or has ended.
    pub fn push_running(&self, running: RunningScript) {
        self.queues.lock().running.push(running);
        self.waker.wake();
    }

    /// Queues a notification that the batch `id` waits at a leader that advances.
    pub fn push_waiting(&self, group: GroupId, id: u64) {
        self.queues.lock().waiting.insert(id, group);
        self.waker.wake();
    }

    /// Notes that the client of the read batch `id` has gone.
    pub fn cancel(&self, id: u64) {
        let cancelled = &mut self.queues.lock().cancelled;
        cancelled.truncate(CANCELLED_MAX - 1);
        cancelled.push_front(id);
    }

    /// Returns true if somebody still waits for the reply to the read batch `id`.
    pub fn awaits(&self, id: u64) -> bool {
        !self.is_closed() && !self.queues.lock().cancelled.contains(&id)
    }

    pub fn push_work_limits(&self, group: GroupId, limits: Vec<WorkLimit>) {
        self.queues.lock().work_limits.insert(group, limits);
        self.waker.wake();
    }

    /// Queues the invalidation of a key that was read through this stream. The client `writer` changed the
    /// key and is not notified; 0 excludes no client.
    pub fn invalidate_key(&self, group: GroupId, key: Bytes, writer: u64) {
        let mut queues = self.queues.lock();
        if self.is_closed() {
            return;
        }
        queues.changes_memory.grow(change_weight(&key));
        let after = queues.end();
        match queues.changes.back_mut() {
            Some(QueuedInvalidation { after: last, changed })
                if *last == after && changed.group == group.0 && !changed.everything =>
            {
                changed.keys.push(key);
                changed.writers.push(writer);
            }
            _ => {
                let changed =
                    Changed { group: group.0, keys: vec![key], writers: vec![writer], everything: false };
                queues.changes.push_back(QueuedInvalidation { after, changed });
            }
        }
        if !queues.changes_memory.fits(0) {
            queues.collapse_invalidations();
        }
        drop(queues);
        self.waker.wake();
    }

    /// Queues the invalidation of all keys of `group` that were read through this stream.
    pub fn invalidate_group(&self, group: GroupId) {
        if !self.is_closed() {
            self.queues.lock().invalidate_group(group);
            self.waker.wake();
        }
    }

    /// Marks the stream as ended, and drops its replies, because tracked keys may keep it for long. Later ones are dropped too.
    pub fn close(&self) {
        let mut queues = self.queues.lock();
        self.closed.store(true, Ordering::Relaxed);
        queues.short.clear();
        queues.long.clear();
        queues.changes.clear();
        queues.memory.set(0);
        queues.changes_memory.set(0);
    }

    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }

    #[cfg(test)]
    pub fn take(&self) -> Vec<BatchReply> {
        let mut queues = self.queues.lock();
        queues.memory.set(0);
        (queues.backlogged_at, queues.sent) = (None, queues.end());
        let Queues { short, long, .. } = &mut *queues;
        short.drain(..).chain(long.drain(..)).collect()
    }

    #[cfg(test)]
    pub fn take_changes(&self) -> Vec<Changed> {
        let mut queues = self.queues.lock();
        queues.changes_memory.set(0);
        queues.changes.drain(..).map(|queued| queued.changed).collect()
    }

    /// Polls for the next message to send on the stream.
    pub fn poll_message(&self, cx: &mut Context<'_>) -> Poll<DataReply> {
        self.waker.register(cx.waker());
        let mut queues = self.queues.lock();
        let replies = queues.take_replies();
        let changes = queues.take_changes();
        let running = std::mem::take(&mut queues.running);
        let mut message = DataReply { replies, changes, running, ..DataReply::default() };
        while let Some((id, group)) = queues.waiting.pop_first() {
            message.waiting.push(WaitingBatch { group: group.0, id });
        }
        while let Some((_, limits)) = queues.work_limits.pop_first() {
            message.work_limits.extend(limits);
        }
        if message == DataReply::default() { Poll::Pending } else { Poll::Ready(message) }
    }
}

impl Queues {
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
        let mut taken = Vec::new();
        let mut bytes = 0;
        while bytes < CHUNK_BYTES
            && let Some(reply) = self.short.pop_front()
        {
            bytes += reply.replies.len();
            taken.push(reply);
        }
        self.sent[0] += taken.len() as u64;
        if let Some(chunk) = self.long.pop_front() {
            bytes += chunk.replies.len();
            taken.push(chunk);
            self.sent[1] += 1;
        }
        if !taken.is_empty() {
            self.memory.shrink(bytes);
            self.backlogged_at = self.memory.is_full().then(Instant::now);
        }
        taken
    }

    /// Returns the numbers of short and long replies that will have been sent once the queues are empty.
    fn end(&self) -> [u64; 2] {
        [self.sent[0] + self.short.len() as u64, self.sent[1] + self.long.len() as u64]
    }

    /// Takes the invalidations whose preceding replies have all been sent. An invalidation never waits for a
    /// reply queued after it.
    fn take_changes(&mut self) -> Vec<Changed> {
        let sent = self.sent;
        let is_due =
            |queued: &mut QueuedInvalidation| queued.after[0] <= sent[0] && queued.after[1] <= sent[1];
        let mut taken = Vec::new();
        while let Some(QueuedInvalidation { changed, .. }) = self.changes.pop_front_if(is_due) {
            self.changes_memory.shrink(changed.keys.iter().map(|key| change_weight(key)).sum());
            taken.push(changed);
        }
        taken
    }

    fn invalidate_group(&mut self, group: GroupId) {
        let after = self.end();
        let changed = Changed { group: group.0, everything: true, ..Changed::default() };
        self.changes.push_back(QueuedInvalidation { after, changed });
    }

    /// Replaces the queued invalidations of single keys by one invalidation of all keys for each group.
    fn collapse_invalidations(&mut self) {
        let mut groups = BTreeSet::new();
        self.changes.retain(|QueuedInvalidation { changed, .. }| {
            if !changed.everything {
                groups.insert(changed.group);
            }
            changed.everything
        });
        groups.into_iter().for_each(|group| self.invalidate_group(GroupId(group)));
        self.changes_memory.set(0);
    }
}

/// Returns the estimated memory, in bytes, of a queued invalidation of `key`.
fn change_weight(key: &[u8]) -> usize {
    key.len() + CHANGE_OVERHEAD_BYTES
}

/// Cuts a long batch reply into chunks at command boundaries. The first chunk carries the tracked reads and
/// side effects.
fn chunks(reply: BatchReply) -> Vec<BatchReply> {
    let BatchReply { id, replies: whole, reads, mut aside, more: more_follows, .. } = reply;
    let BatchReply { is_held_up, memory_use, lenders_use, .. } = reply;
    let common = BatchReply { id, is_held_up, memory_use, lenders_use, ..BatchReply::default() };
    let mut chunks = Vec::new();
    let (mut rest, mut begin): (&[u8], usize) = (&whole, 0);
    while wire::take_bytes(&mut rest).is_ok() {
        let end = whole.len() - rest.len();
        if end - begin >= CHUNK_BYTES || rest.is_empty() {
            let reads = reads.as_ref().map(|reads| if begin == 0 { reads.clone() } else { Bytes::new() });
            let replies = whole.slice(begin..end);
            let aside = aside.take();
            let more = more_follows || !rest.is_empty();
            chunks.push(BatchReply { replies, reads, aside, more, ..common.clone() });
            begin = end;
        }
    }
    chunks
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
        let sizes = [CHUNK_BYTES / 2; 9];
        queue.push(reply(1, &sizes));
        queue.push(reply(2, &[10]));
        queue.invalidate_key(GroupId(1), Bytes::from_static(b"a"), 0);
        let whole = reply(1, &sizes).replies;
        let (mut messages, mut long) = (0, Vec::new());
        while let Some(message) = next(&queue) {
            messages += 1;
            let ids: Vec<u64> = message.replies.iter().map(|reply| reply.id).collect();
            assert_eq!(ids, if messages == 1 { vec![2, 1] } else { vec![1] });
            let chunk = message.replies.last().unwrap();
            assert_eq!(chunk.reads.as_ref().unwrap().is_empty(), messages > 1, "the reads are sent once");
            long.extend_from_slice(&chunk.replies);
            assert_eq!(chunk.more, long.len() < whole.len());
            assert_eq!(message.changes.len(), usize::from(!chunk.more));
        }
        assert_eq!((messages, &long[..]), (5, &whole[..]));
        assert_eq!(queue.queues.lock().memory.bytes(), 0);
    }

    #[test]
    fn changes_wait_for_no_reply_that_came_later() {
        let queue = ReplyQueue::default();
        let two_chunks = || queue.push(reply(1, &[CHUNK_BYTES; 2]));
        for key in ["a", "b"] {
            two_chunks();
            queue.invalidate_key(GroupId(1), Bytes::from(key), 0);
        }
        // Keep pushing replies, so that the queue is never empty.
        let queued = (0..6).map(|_| {
            two_chunks();
            let changes = next(&queue).expect("a message").changes;
            changes.into_iter().flat_map(|changed| changed.keys).collect::<Vec<_>>()
        });
        let queued: Vec<_> = queued.enumerate().filter(|(_, keys)| !keys.is_empty()).collect();
        assert_eq!(queued, [(1, vec![Bytes::from("a")]), (3, vec![Bytes::from("b")])]);
        assert_eq!(queue.queues.lock().changes_memory.bytes(), 0);
    }

    #[test]
    fn parts_of_a_batch_keep_their_order() {
        let long = 3 * CHUNK_BYTES;
        for sizes in [[long, 10, 10], [10, long, 10], [10, 10, long]] {
            let queue = ReplyQueue::default();
            // Queue more short replies than fit into one message.
            (10..25).for_each(|id| queue.push(reply(id, &[CHUNK_BYTES / 10])));
            for (at, size) in sizes.into_iter().enumerate() {
                queue.push(BatchReply { more: at < 2, ..reply(1, &[size]) });
            }
            let messages = std::iter::from_fn(|| next(&queue));
            let of_batch = messages.flat_map(|message| message.replies).filter(|reply| reply.id == 1);
            let parts: Vec<(usize, bool)> = of_batch.map(|part| (part.replies.len(), part.more)).collect();
            let expected = sizes.map(|size| reply(1, &[size]).replies.len());
            assert_eq!(parts, [(expected[0], true), (expected[1], true), (expected[2], false)]);
            assert!(queue.queues.lock().unfinished.is_empty());
        }
    }

    #[test]
    fn a_message_is_not_much_longer_than_a_chunk() {
        let queue = ReplyQueue::default();
        (0..100).for_each(|id| queue.push(reply(id, &[CHUNK_BYTES / 10])));
        let mut seen = 0;
        while let Some(message) = next(&queue) {
            let bytes: usize = message.replies.iter().map(|reply| reply.replies.len()).sum();
            assert!(bytes < 2 * CHUNK_BYTES);
            seen += message.replies.len();
        }
        assert_eq!(seen, 100);
    }

    #[test]
    fn changes_of_a_group_travel_together_and_are_bounded() {
        let queue = ReplyQueue::default();
        queue.invalidate_key(GroupId(1), Bytes::from_static(b"a"), 0);
        queue.invalidate_key(GroupId(1), Bytes::from_static(b"b"), 7);
        queue.invalidate_group(GroupId(2));
        let changes = queue.take_changes();
        assert_eq!((changes.len(), changes[0].keys.len(), &changes[0].writers[..]), (2, 2, &[0, 7][..]));
        let large = Bytes::from(vec![b'x'; 1 << 20]);
        (0..20).for_each(|_| queue.invalidate_key(GroupId(1), large.clone(), 0));
        let changes = queue.take_changes();
        assert!(changes[0].everything && changes.iter().map(|c| c.keys.len()).sum::<usize>() < 20);
        queue.close();
        queue.invalidate_key(GroupId(1), large, 0);
        assert!(queue.take_changes().is_empty());
    }

    #[test]
    fn a_stream_that_has_filled_the_share_leaves_the_others_their_parts_and_frees_it_when_it_ends() {
        let quota = Quota::of(&daemon::memory::Budget::of(512 << 20));
        let [slow, other] = [(); 2].map(|()| ReplyQueue::new(&quota));
        slow.push(reply(1, &[quota.bytes_max(Purpose::Replies)]));
        other.push(reply(2, &[CHUNK_BYTES]));
        assert!(slow.is_backlogged() && !other.is_backlogged());
        other.push(reply(3, &[quota.bytes_max(Purpose::Replies) / 4]));
        assert!(other.is_backlogged());
        slow.close();
        next(&other);
        assert!(!other.is_backlogged());
    }
}
