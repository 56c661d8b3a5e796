//! The queue of batches that wait for a group's evaluator.

use std::{sync::Arc, time::Duration};

use commands::{Id, wire};
use daemon::memory::{Debit, Holder, Purpose, Quota};
use hashbrown::HashSet;
use parking_lot::Mutex;
use proto::v1::{Batch, BatchReply, Refusal};
use tokio::sync::Notify;

use super::{Mode, ReplyQueue, Stopwatch, replies::Reserves};
use crate::group::EntrySeq;

/// The most bytes of one group's batches in its inbox and on their way to execution. Further ones are refused as overload.
const BYTES_MAX: usize = 512 << 20;
/// The most bytes of a short batch, and of all short ones that a full inbox takes.
const SHORT_BYTES_MAX: usize = 1 << 10;
const ALL_SHORT_BYTES_MAX: usize = 16 << 20;

/// A batch from a proxy, with the queue that its reply goes to.
pub struct Incoming {
    pub batch: Batch,
    pub sink: Arc<ReplyQueue>,
    pub mode: Mode,
    /// The number of commands already executed. Only read batches are executed in parts.
    pub done: u64,
    /// The entry that the replies to the executed commands wait for; 0 if there is none.
    pub due: EntrySeq,
    /// The replies of the commands that were executed while the others waited for the disk, by their index.
    pub ahead: Vec<Option<bytes::Bytes>>,
    /// The hashes of the reads that other threads have made for the batch.
    pub fetched: HashSet<u64>,
    /// True if an earlier attempt of the batch's job has used a key that its command does not name.
    pub needs_all_keys: bool,
    pub stopwatch: Stopwatch,
    /// The batch's memory in the quota; `None` before the batch is queued.
    pub debit: Option<Debit>,
}

impl Incoming {
    pub fn new(batch: Batch, sink: Arc<ReplyQueue>) -> Self {
        Self {
            batch,
            sink,
            mode: Mode::Ordinary,
            done: 0,
            due: 0,
            ahead: Vec::new(),
            fetched: HashSet::default(),
            needs_all_keys: false,
            stopwatch: Stopwatch::start(),
            debit: None,
        }
    }

    /// Counts the batch's memory for `holder`, and no longer for an earlier one.
    pub fn charge(&mut self, holder: &Holder) {
        self.debit = Some(holder.charge(size_of::<Self>() + self.batch.commands.len()));
    }

    /// Counts the batch for its `group`, or if that is full for a `reserve` of its stream. Returns false if both are full.
    pub fn try_charge(&mut self, group: &Holder, reserve: fn(&Reserves) -> &Holder) -> bool {
        if !group.is_full() {
            self.charge(group);
            return true;
        }
        let sink = self.sink.clone();
        let reserve = reserve(&sink.reserves);
        let has_room = !reserve.is_full();
        if has_room {
            self.charge(reserve);
        }
        has_room
    }

    /// Returns the time since the batch has arrived, or has last gone on.
    pub fn waited(&self) -> Duration {
        self.stopwatch.running_lap()
    }

    /// Returns true if the batch is refused instead of waiting any longer for a script that `ran` for this time.
    pub fn gets_busy(&self, ran: Duration) -> bool {
        let limit_ms = self.batch.busy_after_ms;
        limit_ms > 0 && ran >= Duration::from_millis(limit_ms) && self.done == 0
    }

    /// Refuses the batch, because a script or a function keeps its group busy.
    pub fn refuse_as_busy(self, is_function: bool) {
        self.refuse(if is_function { Refusal::BusyFunction } else { Refusal::BusyScript }, 0, 0);
    }

    /// Returns the reply of the command at this index, if it was executed ahead of the batch.
    pub fn reply_ahead(&self, at: usize) -> Option<&[u8]> {
        self.ahead.get(at)?.as_deref()
    }

    /// Returns true if the batch kills or inspects a running script, and so must not wait behind that script.
    pub fn is_urgent(&self) -> bool {
        let id = wire::first_id(&self.batch.commands);
        id.is_some_and(|id| [Id::StopScript as u16, Id::LibraryStats as u16].contains(&id))
    }

    /// Returns true if the batch is a read that must wait until its stream has taken earlier replies.
    pub fn awaits_stream(&self) -> bool {
        self.batch.seq == 0 && self.sink.is_catching_up() && !self.is_urgent()
    }

    /// Refuses a batch whose execution is discarded. The next leader executes a booked leg even if it is not resent.
    pub fn abandon(self, leader_hint: u64) {
        let refusal = if self.batch.leg.is_some() { Refusal::UnknownOutcome } else { Refusal::NotLeader };
        self.refuse(refusal, leader_hint, 0);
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
pub struct Inbox {
    queue: Mutex<Queue>,
    /// The memory of the queued batches, and of those that have left the queue and are not executed yet.
    memory: Holder,
    /// The room for short batches while `memory` is full. A blocking command would fail if it were refused.
    short_memory: Holder,
    ready: Notify,
}

/// The contents of an inbox.
#[derive(Default)]
struct Queue {
    batches: Vec<Incoming>,
    /// The number of batches at the front of the queue that are known not to be urgent.
    checked: usize,
    /// True once the evaluator has ended.
    is_closed: bool,
}

impl Inbox {
    pub fn new(quota: &Quota) -> Self {
        Self {
            queue: Mutex::default(),
            memory: quota.holder(Purpose::Batches, BYTES_MAX),
            short_memory: quota.holder(Purpose::Batches, ALL_SHORT_BYTES_MAX),
            ready: Notify::new(),
        }
    }

    /// Queues a batch, or refuses it if the queue is full or closed.
    pub fn push(&self, mut incoming: Incoming) {
        let mut queue = self.queue.lock();
        if queue.is_closed {
            drop(queue);
            return incoming.refuse(Refusal::NotLeader, 0, 0);
        }
        if !incoming.try_charge(&self.memory, |reserves| &reserves.inbox) {
            // The batches behind an endless script must not keep out the one that kills it.
            let is_short = incoming.batch.commands.len() <= SHORT_BYTES_MAX;
            if !is_short || self.short_memory.is_full() && !incoming.is_urgent() {
                drop(queue);
                return incoming.refuse(Refusal::Overloaded, 0, 0);
            }
            incoming.charge(&self.short_memory);
        }
        queue.batches.push(incoming);
        let first = queue.batches.len() == 1;
        drop(queue);
        if first {
            self.ready.notify_one();
        }
    }

    /// Waits until the queue contains a batch.
    pub async fn ready(&self) {
        while self.is_empty() {
            self.ready.notified().await;
        }
    }

    pub fn is_empty(&self) -> bool {
        self.queue.lock().batches.is_empty()
    }

    /// Returns the number of queued batches, and the time for which the oldest has waited.
    pub fn waits(&self) -> (usize, Duration) {
        let batches = &self.queue.lock().batches;
        (batches.len(), batches.first().map(Incoming::waited).unwrap_or_default())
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
        let Queue { batches, checked, .. } = &mut *self.queue.lock();
        let urgent: Vec<_> = batches.extract_if(*checked.., |incoming| incoming.is_urgent()).collect();
        *checked = batches.len();
        urgent
    }

    /// Removes and returns the batches that have waited long enough for a script that `ran` for this time.
    pub fn take_busy(&self, ran: Duration) -> Vec<Incoming> {
        let Queue { batches, checked, .. } = &mut *self.queue.lock();
        *checked = 0;
        batches.extract_if(.., |incoming| incoming.gets_busy(ran)).collect()
    }

    /// Calls `visit` with each queued batch.
    pub fn each(&self, visit: impl FnMut(&Incoming)) {
        self.queue.lock().batches.iter().for_each(visit);
    }
}

/// Adds a stream to `sinks` unless it is already there.
pub fn add_sink(sinks: &mut Vec<Arc<ReplyQueue>>, sink: &Arc<ReplyQueue>) {
    if !sinks.iter().any(|known| Arc::ptr_eq(known, sink)) {
        sinks.push(sink.clone());
    }
}

#[cfg(test)]
mod tests {
    use daemon::memory::Budget;

    use super::*;

    const MIB: usize = 1 << 20;

    /// Pushes a batch with these commands, and returns true if the inbox has taken it.
    fn takes(inbox: &Inbox, sink: &Arc<ReplyQueue>, commands: &bytes::Bytes) -> bool {
        inbox.push(Incoming::new(Batch { commands: commands.clone(), ..Batch::default() }, sink.clone()));
        sink.take().iter().inspect(|reply| assert_eq!(reply.refusal(), Refusal::Overloaded)).count() == 0
    }

    fn fill(inbox: &Inbox, sink: &Arc<ReplyQueue>, bytes: usize) -> usize {
        let commands = vec![0; bytes].into();
        (0..).take_while(|_| takes(inbox, sink, &commands)).count()
    }

    #[test]
    fn the_inboxes_of_all_groups_have_one_share_in_which_no_group_or_stream_starves() {
        let budget = Budget::of(512 * MIB);
        let quota = Quota::of(&budget);
        let inboxes = Vec::from_iter((0..24).map(|_| Inbox::new(&quota)));
        let streams = Vec::from_iter((0..6).map(|_| Arc::new(ReplyQueue::new(&quota))));
        assert!(inboxes.iter().all(|inbox| fill(inbox, &streams[0], MIB) > 0));
        assert!(quota.bytes(Purpose::Batches) < 2 * budget.share(Purpose::Batches));
        assert!(streams[1..].iter().all(|stream| fill(&inboxes[0], stream, budget.request) == 1));

        assert!(fill(&inboxes[0], &streams[0], SHORT_BYTES_MAX) > 100);
        let mut kill = Vec::new();
        wire::put_command(&mut kill, Id::StopScript as u16, 0, 0, &[&b"script"[..]]);
        assert!(takes(&inboxes[0], &streams[0], &kill.into()));

        let taken = Vec::from_iter(inboxes.iter().map(Inbox::take));
        assert_eq!(fill(&inboxes[0], &streams[0], MIB), 0, "batches count until they are executed");
        drop(taken);
        assert_eq!(quota.bytes(Purpose::Batches), 0);
    }
}
