//! The entries that are on their way through Raft, and the replies that are held back until those entries are
//! settled.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use commands::wire;
use daemon::streak::Streak;
use futures::future::BoxFuture;
use proto::v1::{Aside, BatchReply, EarlyReplies, MemoryUse, Refusal};
use raft_rocks::{CommittedLeaderId, Payload, Raft};
use tokio::time::Instant;

use super::room;
use crate::group::{
    EntrySeq,
    execution::Served,
    machine::StateMachine,
    observers::Notifications,
    queues::{Incoming, ReplyQueue, Stopwatch, refused},
    shared::Shared,
    view::{SealedEntry, Written},
};

/// The pause before a proposal is retried that lacked the lease or room.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
const LARGE_BYTES: usize = 1 << 20;
/// The most bytes of replies that are sent ahead of their batch's whole reply.
const EARLY_BYTES_MAX: usize = 1 << 20;

/// The result of a proposal: the time at which the now applied entry was proposed, or `None` if this replica
/// cannot know whether the entry will be committed.
pub type Outcome = Option<Instant>;

/// A reply that is held back until the log entry that it depends on is settled.
#[derive(Clone, Default)]
pub struct HeldReply {
    /// The stream to send the reply to; `None` once the proxy has been asked to retry.
    pub sink: Option<Arc<ReplyQueue>>,
    /// The id of the batch on its stream.
    pub id: u64,
    pub session: u64,
    pub seq: u64,
    pub replies: Bytes,
    /// The keys read for clients that use CLIENT TRACKING; `None` in the reply to a retried batch.
    pub reads: Option<Bytes>,
    pub side_effects: Option<Box<Aside>>,
    /// True if the replies to further commands of the batch follow.
    pub more: bool,
    /// True if commands have recently waited for the disk.
    pub uses_disk: bool,
    /// True if the batch may write, and is answered like a read.
    pub is_unlogged: bool,
    /// True if the whole group is held up, or has just been.
    pub is_held_up: bool,
    pub memory_use: Option<MemoryUse>,
    pub lenders_use: Vec<MemoryUse>,
    /// The times of the batch; `None` if it was blocked.
    pub stopwatch: Option<Stopwatch>,
    /// The commands that `replies` is for, if the batch's whole reply follows.
    pub early: Option<EarlyReplies>,
}

impl HeldReply {
    pub fn send(self) {
        let Self { id, replies, reads, more, uses_disk, is_unlogged, memory_use, early, .. } = self;
        if let Some(sink) = self.sink {
            let aside = self.side_effects.map(|side_effects| *side_effects);
            let times = self.stopwatch.map(Stopwatch::stop);
            sink.push(BatchReply {
                id,
                replies,
                reads,
                aside,
                more,
                uses_disk,
                is_unlogged,
                times,
                is_held_up: self.is_held_up,
                memory_use,
                lenders_use: self.lenders_use,
                early,
                ..BatchReply::default()
            });
        }
    }

    fn refuse(&mut self, refusal: Refusal, leader_hint: u64) {
        if let Some(sink) = self.sink.take() {
            sink.push(refused(self.id, refusal, leader_hint, 0));
        }
    }
}

impl From<Served> for HeldReply {
    fn from(Served { sink, id, session, seq, replies }: Served) -> Self {
        Self { sink: Some(sink), id, session, seq, replies, ..Self::default() }
    }
}

/// A log entry that was proposed to Raft, or is queued behind the entry that was.
pub struct InFlight {
    /// The entry's sequence number. Its writes are tagged with this number, or with a lower one that is above
    /// the previous entry's.
    pub entry_seq: EntrySeq,
    /// The future that proposes the entry. It is polled only once all earlier entries are settled.
    proposal: BoxFuture<'static, Outcome>,
    pub bytes: u64,
    /// The number of commands in the entry's write batches.
    pub commands: u64,
    pub written: Written,
    pub held: Vec<HeldReply>,
}

/// The entries in flight, oldest first, and the replies that wait for them or for the pending entry.
#[derive(Default)]
pub struct Proposals {
    in_flight: VecDeque<InFlight>,
    /// The replies that wait for the pending entry.
    held: Vec<HeldReply>,
    /// The number of commands in the pending entry's write batches.
    commands: u64,
    singles: Streak,
    /// The sequence number of the last settled entry.
    settled: EntrySeq,
}

impl Proposals {
    /// Returns true if no entry is in flight.
    pub fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Returns the number of entries in flight.
    pub fn len(&self) -> usize {
        self.in_flight.len()
    }

    /// Returns the bytes of the entries in flight.
    pub fn bytes(&self) -> u64 {
        self.in_flight.iter().map(|entry| entry.bytes).sum()
    }

    /// Returns true if the entry `entry_seq` is settled.
    pub fn is_settled(&self, entry_seq: EntrySeq) -> bool {
        entry_seq <= self.settled
    }

    /// Counts the commands of a write batch towards the pending entry.
    pub fn count_commands(&mut self, commands: u64) {
        self.commands += commands;
    }

    /// Returns true if the pending entry and the latest ones have only one command each.
    pub fn is_lone(&self) -> bool {
        self.commands == 1 && self.singles.is_lone()
    }

    /// Sends a reply once the entry `due` is settled, which may be at once.
    pub fn send_after(&mut self, due: EntrySeq, reply: HeldReply) {
        if due <= self.settled {
            assert_eq!(reply.seq, 0, "a write is answered only after its entry");
            return reply.send();
        }
        match self.in_flight.iter_mut().find(|entry| entry.entry_seq >= due) {
            Some(entry) => entry.held.push(reply),
            None => self.held.push(reply),
        }
    }

    /// Sends the replies of a read batch whose entries are settled before `due`, so that no read waits for the writes to
    /// another's keys. `first` is the index of the first command of `whole`, and `waits` has those that wait for any entry.
    pub fn send_early(
        &mut self,
        whole: &mut HeldReply,
        due: EntrySeq,
        first: u64,
        waits: &[(u64, EntrySeq)],
    ) {
        if self.is_settled(due) {
            return;
        }
        let later = waits.iter().map(|&(_, entry)| entry).filter(|&entry| !self.is_settled(entry));
        for entry in BTreeSet::from_iter(later.chain([self.settled]).filter(|&entry| entry < due)) {
            let mut replies = Vec::new();
            let mut commands = Vec::new();
            let mut rest = &whole.replies[..];
            for (at, reply) in (first..).zip(std::iter::from_fn(|| wire::take_bytes(&mut rest).ok())) {
                let awaited =
                    waits.binary_search_by_key(&at, |&(at, _)| at).map_or(0, |found| waits[found].1);
                if awaited <= entry && replies.len() + reply.len() <= EARLY_BYTES_MAX {
                    wire::put_bytes(&mut replies, reply);
                    commands.push(at as u32);
                }
            }
            // The proxy attributes denied calls to clients that still wait, so those come first.
            let side_effects = whole.side_effects.take_if(|aside| aside.published.is_empty());
            let replies = replies.into();
            let early = Some(EarlyReplies { commands });
            self.send_after(entry, HeldReply { replies, early, side_effects, ..whole.clone() });
        }
    }

    /// Returns true if a reply waits for the pending entry.
    pub fn has_held(&self) -> bool {
        !self.held.is_empty()
    }

    /// Holds a reply back until the pending entry is settled.
    pub fn hold(&mut self, reply: HeldReply) {
        self.held.push(reply);
    }

    /// Queues an entry for proposal, together with the replies that waited for the pending entry.
    pub fn push(
        &mut self,
        entry: SealedEntry,
        shared: &Arc<Shared>,
        raft: &Raft<StateMachine>,
        leader: CommittedLeaderId,
    ) {
        self.singles.note(self.commands <= 1);
        self.in_flight.push_back(InFlight {
            entry_seq: entry.entry_seq,
            bytes: entry.encoded.len() as u64,
            proposal: Box::pin(propose(
                shared.clone(),
                raft.clone(),
                Payload(entry.encoded),
                leader,
                self.commands > 0,
            )),
            commands: std::mem::take(&mut self.commands),
            written: entry.written,
            held: std::mem::take(&mut self.held),
        });
    }

    /// Proposes the oldest entry in flight and returns the outcome. Never resolves if no entry is in flight.
    pub async fn first_outcome(&mut self) -> Outcome {
        match self.in_flight.front_mut() {
            Some(entry) => entry.proposal.as_mut().await,
            None => std::future::pending().await,
        }
    }

    /// Takes the future of [`Self::first_outcome`] out, so that it can be awaited while the evaluator is lent.
    pub fn take_first(&mut self) -> BoxFuture<'static, Outcome> {
        let never: BoxFuture<'static, Outcome> = Box::pin(std::future::pending());
        match self.in_flight.front_mut() {
            Some(entry) => std::mem::replace(&mut entry.proposal, never),
            None => never,
        }
    }

    /// Puts the result of [`Self::take_first`] back. No entry may have been added or settled meanwhile.
    pub fn put_first(&mut self, proposal: BoxFuture<'static, Outcome>) {
        if let Some(entry) = self.in_flight.front_mut() {
            entry.proposal = proposal;
        }
    }

    /// Removes and returns the oldest entry in flight, which Raft has applied.
    pub fn settle_first(&mut self) -> Option<InFlight> {
        let entry = self.in_flight.pop_front()?;
        assert!(entry.entry_seq > self.settled, "entries settle in order");
        self.settled = entry.entry_seq;
        Some(entry)
    }

    /// Returns the notifications of each entry in flight, oldest first.
    pub fn notifications(&mut self) -> impl DoubleEndedIterator<Item = &mut Notifications> {
        self.in_flight.iter_mut().map(|entry| &mut entry.written.notifications)
    }

    /// Attaches a retried batch to its first copy, which is not committed yet, so that it gets the same
    /// reply. Returns false if no reply to that batch is held.
    pub fn attach_retry(&mut self, retry: &Incoming) -> bool {
        let id = retry.batch.id;
        let session = retry.batch.session;
        let seq = retry.batch.seq;
        for held in self.all_held() {
            let Some(first) = held.iter_mut().find(|reply| reply.session == session && reply.seq == seq)
            else {
                continue;
            };
            let sink = Some(retry.sink.clone());
            if first.sink.is_none() {
                (first.sink, first.id, first.reads) = (sink, id, None);
            } else {
                let second = HeldReply { sink, id, reads: None, ..first.clone() };
                held.push(second);
            }
            return true;
        }
        false
    }

    /// Refuses all batches whose replies are held, with an unknown outcome. The replies of write batches are
    /// kept for retries.
    pub fn refuse_held(&mut self, leader_hint: u64) {
        for held in self.all_held() {
            held.iter_mut().for_each(|reply| reply.refuse(Refusal::UnknownOutcome, leader_hint));
            held.retain(|reply| reply.seq > 0);
        }
    }

    /// Returns the held replies of each entry in flight, and then those of the pending entry.
    pub fn all_held(&mut self) -> impl Iterator<Item = &mut Vec<HeldReply>> {
        let in_flight = self.in_flight.iter_mut().map(|entry| &mut entry.held);
        in_flight.chain(std::iter::once(&mut self.held))
    }
}

/// Proposes an entry and waits until it is applied. Raft refuses proposals while the lease is expired, which
/// a long command can cause. Such a refusal has no effect, so the proposal is retried until another replica
/// leads.
///
/// An entry without room is given up if it `has_commands`, which are refused when their proxies resend them. Other entries
/// would only be made again, and so wait.
async fn propose(
    shared: Arc<Shared>,
    raft: Raft<StateMachine>,
    payload: Payload,
    leader: CommittedLeaderId,
    has_commands: bool,
) -> Outcome {
    let proposed_at = Instant::now();
    loop {
        let Some(room) = room::reserve(&shared.node, &raft, payload.0.len()) else {
            if has_commands {
                return None;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        };
        let (responder, outcome) = raft_rocks::write_responder();
        let accepted = raft.write(payload.clone()).with_leader(leader).responder(responder).await;
        // The log counts an entry itself once Raft has taken it, and would allocate a large one twice.
        if payload.0.len() > LARGE_BYTES && raft.with_raft_state(|_| ()).await.is_ok() {
            drop(room);
        }
        match accepted.ok().and(outcome.await.ok()) {
            Some(Err(error)) if raft_rocks::lacks_lease(&error) => tokio::time::sleep(RETRY_PAUSE).await,
            outcome => return matches!(outcome, Some(Ok(_))).then_some(proposed_at),
        }
    }
}
