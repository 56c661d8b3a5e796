//! The table of all batches that a leader has taken from its inbox and not executed, each with what it waits for.
//!
//! The parked batches, the wait queue, the bookings and the blocked commands decide when a batch goes on. They know it only by its
//! number here, so only the table has its stream. The replies of executed batches wait with their log entries instead.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use proto::v1::Refusal;

use crate::group::queues::{Inbox, Incoming, ReplyQueue, add_sink};

/// The event for which a batch waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wait {
    /// The batch is suspended until its next time slice. There is at most one, and its number is 0.
    Slice,
    /// The batch is parked until other threads have read its records, or those of an earlier batch.
    Disk,
    /// The batch waits for those before it in the backlog, and has no number.
    Order,
    /// The batch is a read whose stream has too many queued replies, and has no number.
    Stream,
    /// The batch is a write behind a barrier, and has no number. Or it asks for a barrier, and is numbered by its session.
    Barrier,
    /// The batch is a run in the wait queue. This and the following kinds are numbered by their sessions.
    Keys,
    /// The batch is a job that is running, or waits to begin.
    Job,
    /// The batch is a booked leg.
    Verdict,
    /// The batch is a blocked command.
    Write,
}

impl Wait {
    pub const ALL: [Self; 9] = [
        Self::Slice,
        Self::Disk,
        Self::Order,
        Self::Stream,
        Self::Barrier,
        Self::Keys,
        Self::Job,
        Self::Verdict,
        Self::Write,
    ];
    /// The batches that have not been admitted yet.
    pub const UNADMITTED: [Self; 4] = [Self::Disk, Self::Order, Self::Stream, Self::Barrier];
    /// The batches that a long script holds up. A blocked command has no deadline.
    pub const BEHIND_SCRIPT: [Self; 8] = [
        Self::Slice,
        Self::Disk,
        Self::Order,
        Self::Stream,
        Self::Barrier,
        Self::Keys,
        Self::Job,
        Self::Verdict,
    ];
    /// The batches that the leader answers by itself as long as it advances. A leg also needs the verdict of its home.
    pub const AT_LEADER: [Self; 7] =
        [Self::Slice, Self::Disk, Self::Order, Self::Stream, Self::Barrier, Self::Keys, Self::Job];

    /// Returns the name that operators see.
    pub fn name(self) -> &'static str {
        match self {
            Self::Slice => "slice",
            Self::Disk => "disk",
            Self::Order => "order",
            Self::Stream => "stream",
            Self::Barrier => "barrier",
            Self::Keys => "keys",
            Self::Job => "job",
            Self::Verdict => "verdict",
            Self::Write => "write",
        }
    }
}

/// The batches that wait at a leader at one moment.
#[derive(Debug, Clone, Copy, Default)]
pub struct Waits {
    counts: [usize; Wait::ALL.len()],
    /// The longest wait of a batch that is neither a job nor a blocked command.
    pub longest: Duration,
}

impl Waits {
    /// Adds the batches of an inbox, which wait for those before them.
    pub fn with_inbox(mut self, inbox: &Inbox) -> Self {
        let (count, longest) = inbox.waits();
        self.counts[Wait::Order as usize] += count;
        self.longest = self.longest.max(longest);
        self
    }

    /// Returns the name of each kind of wait, with its number of batches.
    pub fn by_name(self) -> impl Iterator<Item = (&'static str, u64)> {
        Wait::ALL.into_iter().map(move |wait| (wait.name(), self.counts[wait as usize] as u64))
    }
}

#[derive(Default)]
pub struct Table {
    /// The batches that wait for those before them, oldest first.
    pub backlog: VecDeque<Incoming>,
    /// The reads that wait for their streams, oldest first. Any batch may pass them, because none is of their connections (ADR 65).
    pub throttled: VecDeque<Incoming>,
    /// The writes that wait behind a barrier, oldest first.
    pub barred: VecDeque<Incoming>,
    numbered: BTreeMap<(Wait, u64), Box<Incoming>>,
}

impl Table {
    /// Lets a batch wait. It takes the place of an earlier attempt with this number, which gets no reply.
    pub fn put(&mut self, wait: Wait, number: u64, incoming: Incoming) {
        assert!(!matches!(wait, Wait::Order | Wait::Stream), "these batches have no numbers");
        self.numbered.insert((wait, number), Box::new(incoming));
    }

    pub fn get(&self, wait: Wait, number: u64) -> Option<&Incoming> {
        self.numbered.get(&(wait, number)).map(Box::as_ref)
    }

    pub fn take(&mut self, wait: Wait, number: u64) -> Option<Incoming> {
        self.numbered.remove(&(wait, number)).map(|incoming| *incoming)
    }

    /// Returns the batches that ask for a barrier.
    pub fn barrier_requests(&self) -> impl Iterator<Item = &Incoming> {
        let requests =
            (!self.numbered.is_empty()).then(|| self.numbered.range((Wait::Barrier, 0)..(Wait::Keys, 0)));
        requests.into_iter().flatten().map(|(_, incoming)| &**incoming)
    }

    /// Moves the writes behind a barrier to the front of the backlog. Only a partly answered read stays ahead of them.
    pub fn unbar(&mut self) {
        let partial = self.backlog.pop_front_if(|incoming| incoming.done > 0);
        self.barred.append(&mut self.backlog);
        std::mem::swap(&mut self.barred, &mut self.backlog);
        partial.into_iter().for_each(|incoming| self.backlog.push_front(incoming));
    }

    /// Moves the reads that need not wait for their streams any longer to the backlog.
    pub fn end_throttling(&mut self) {
        for _ in 0..self.throttled.len() {
            let Some(incoming) = self.throttled.pop_front() else { break };
            let queue = if incoming.awaits_stream() { &mut self.throttled } else { &mut self.backlog };
            queue.push_back(incoming);
        }
    }

    /// Returns the batches without numbers that wait for this event.
    fn queue(&self, wait: Wait) -> Option<&VecDeque<Incoming>> {
        match wait {
            Wait::Order => Some(&self.backlog),
            Wait::Stream => Some(&self.throttled),
            Wait::Barrier => Some(&self.barred),
            _ => None,
        }
    }

    /// Returns the batches that wait for one of these events.
    pub fn all<'a>(&'a self, waits: &'a [Wait]) -> impl Iterator<Item = &'a Incoming> {
        waits.iter().flat_map(|&wait| {
            let numbered = self.numbered.range((wait, 0)..=(wait, u64::MAX)).map(|(_, incoming)| &**incoming);
            numbered.chain(self.queue(wait).into_iter().flatten())
        })
    }

    /// Counts the batches. It does not visit the blocked commands, of which an idle group may have many.
    pub fn waits(&self) -> Waits {
        let mut waits = Waits::default();
        let mut blocked = self.numbered.len() + self.backlog.len() + self.throttled.len() + self.barred.len();
        for wait in Wait::BEHIND_SCRIPT {
            for incoming in self.all(&[wait]) {
                waits.counts[wait as usize] += 1;
                if wait != Wait::Job {
                    waits.longest = waits.longest.max(incoming.waited());
                }
                blocked -= 1;
            }
        }
        waits.counts[Wait::Write as usize] = blocked;
        waits
    }

    /// Adds the streams of the batches that wait for one of these events to `sinks`, without duplicates.
    pub fn add_sinks(&self, waits: &[Wait], sinks: &mut Vec<Arc<ReplyQueue>>) {
        self.all(waits).for_each(|incoming| add_sink(sinks, &incoming.sink));
    }

    /// Removes the batches that wait for one of these events, and makes their proxies look for another leader.
    pub fn refuse(&mut self, waits: &[Wait], leader_hint: u64, topology_version: u64) {
        for &wait in waits {
            let numbered = self.numbered.extract_if((wait, 0)..=(wait, u64::MAX), |_, _| true);
            let queue = match wait {
                Wait::Order => std::mem::take(&mut self.backlog),
                Wait::Stream => std::mem::take(&mut self.throttled),
                Wait::Barrier => std::mem::take(&mut self.barred),
                _ => VecDeque::new(),
            };
            for incoming in numbered.map(|(_, incoming)| *incoming).chain(queue) {
                match wait {
                    Wait::Slice => incoming.abandon(leader_hint),
                    // The next leader executes a booked leg even if it is not resent.
                    Wait::Verdict => incoming.refuse(Refusal::UnknownOutcome, leader_hint, 0),
                    _ => incoming.refuse(Refusal::NotLeader, leader_hint, topology_version),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::v1::Batch;

    use super::*;

    /// Returns a table with one batch for each kind of wait, and their streams.
    fn full() -> (Table, [Arc<ReplyQueue>; 9]) {
        let mut table = Table::default();
        let sinks = Wait::ALL.map(|wait| {
            let incoming = Incoming::new(Batch::default(), Arc::default());
            let sink = incoming.sink.clone();
            match wait {
                Wait::Order => table.backlog.push_back(incoming),
                Wait::Stream => table.throttled.push_back(incoming),
                _ => table.put(wait, 0, incoming),
            }
            sink
        });
        (table, sinks)
    }

    #[test]
    fn each_kind_is_refused_once_and_alone_and_only_a_leg_is_in_doubt() {
        let (mut table, sinks) = full();
        for (at, wait) in Wait::ALL.into_iter().enumerate() {
            table.refuse(&[wait], 7, 0);
            let replies = sinks.each_ref().map(|sink| sink.take());
            assert_eq!(replies.iter().map(Vec::len).sum::<usize>(), 1, "{wait:?}");
            let expected = if wait == Wait::Verdict { Refusal::UnknownOutcome } else { Refusal::NotLeader };
            assert_eq!((replies[at][0].refusal(), replies[at][0].leader_hint), (expected, 7));
        }
        assert_eq!(table.all(&Wait::ALL).count(), 0);
    }

    #[test]
    fn a_resent_batch_takes_the_place_of_its_first_attempt() {
        let (mut table, sinks) = full();
        let again = Arc::<ReplyQueue>::default();
        for wait in [Wait::Keys, Wait::Job, Wait::Verdict, Wait::Write] {
            table.put(wait, 0, Incoming::new(Batch::default(), again.clone()));
        }
        let mut notified = Vec::new();
        table.add_sinks(&Wait::BEHIND_SCRIPT, &mut notified);
        assert_eq!(notified.len(), 6);
        table.refuse(&Wait::ALL, 0, 0);
        assert_eq!(
            (sinks.map(|sink| sink.take().len()), again.take().len()),
            ([1, 1, 1, 1, 1, 0, 0, 0, 0], 4)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn batches_are_counted_by_their_waits_and_a_blocked_command_is_never_late() {
        let (mut table, _) = full();
        tokio::time::advance(Duration::from_secs(3)).await;
        let inbox = Inbox::new(&Default::default());
        inbox.push(Incoming::new(Batch::default(), Arc::default()));
        let waits = table.waits().with_inbox(&inbox);
        assert!(waits.by_name().all(|(name, count)| count == if name == "order" { 2 } else { 1 }));
        assert_eq!(waits.longest, Duration::from_secs(3));
        table.refuse(&Wait::BEHIND_SCRIPT, 0, 0);
        assert_eq!(table.waits().longest, Duration::ZERO);
    }
}
