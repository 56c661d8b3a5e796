//! The messages about loans on their way between the leaders of groups (ADR 76). Any message may be dropped.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use daemon::memory::{Holder, Purpose, Quota};
use parking_lot::Mutex;
use prost::Message as _;
use proto::v1::{LoanMessage, LoanRecords, loan_message::Body};
use tokio::{sync::Notify, time::Instant};
use topology::GroupId;

use super::latency::Latency;

/// The most bytes of records in a mailbox, and the most of other messages.
const BYTES_MAX: usize = 64 << 20;
/// The time for which no delivery has succeeded when a group counts as silent, and the further latencies that a new
/// connection may take.
const SILENT_AFTER: Duration = Duration::from_millis(200);
const CONNECTION_LATENCIES: u32 = 4;

/// A bounded queue of messages.
pub struct Mailbox {
    queued: Mutex<Vec<LoanMessage>>,
    /// The memory of the records and that of the other messages, which change only under the lock. A suspended script takes only
    /// records, so the others must not keep those out.
    records: Holder,
    others: Holder,
}

fn has_records(message: &LoanMessage) -> bool {
    matches!(message.body, Some(Body::Records(_)))
}

impl Mailbox {
    pub fn new(quota: &Quota) -> Self {
        let holder = || quota.holder(Purpose::Loans, BYTES_MAX);
        Self { queued: Mutex::default(), records: holder(), others: holder() }
    }

    pub fn push(&self, messages: impl IntoIterator<Item = LoanMessage>) {
        let mut queued = self.queued.lock();
        for message in messages {
            let memory = if has_records(&message) { &self.records } else { &self.others };
            if !memory.is_full() {
                memory.grow(message.encoded_len());
                queued.push(message);
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.queued.lock().is_empty()
    }

    pub fn bytes(&self) -> usize {
        self.records.bytes() + self.others.bytes()
    }

    /// Takes the records of loans, and leaves the other messages.
    pub fn take_records(&self) -> Vec<LoanRecords> {
        let mut queued = self.queued.lock();
        self.records.set(0);
        let records = |message: LoanMessage| match message.body {
            Some(Body::Records(records)) => Some(records),
            _ => None,
        };
        queued.extract_if(.., |message| has_records(message)).filter_map(records).collect()
    }

    /// Takes the requests for records, and leaves the other messages.
    pub fn take_reads(&self) -> Vec<LoanMessage> {
        let mut queued = self.queued.lock();
        let reads =
            Vec::from_iter(queued.extract_if(.., |message| matches!(message.body, Some(Body::Read(_)))));
        self.others.set(self.others.bytes().saturating_sub(reads.iter().map(LoanMessage::encoded_len).sum()));
        reads
    }

    /// Takes all messages, and returns them with their size in bytes.
    pub fn take(&self) -> (Vec<LoanMessage>, usize) {
        let mut queued = self.queued.lock();
        let bytes = self.bytes();
        self.records.set(0);
        self.others.set(0);
        (std::mem::take(&mut *queued), bytes)
    }
}

/// The messages of this node's leaders for one group, and what is known about the way there.
pub struct Destination {
    pub mailbox: Mailbox,
    /// Notified when messages are queued, or the group is removed.
    pub changed: Notify,
    /// The store ids and addresses of the group's replicas; `None` once the group is removed.
    pub nodes: Mutex<Option<Vec<(u64, String)>>>,
    /// The beginning of the first delivery since the last one that has succeeded.
    pub trying_since: Mutex<Option<Instant>>,
    /// The time from a mail to its receipt.
    pub round_trip: Latency,
}

/// The outgoing messages of all leaders of a node.
pub struct Post {
    quota: Quota,
    destinations: Mutex<BTreeMap<GroupId, Arc<Destination>>>,
    /// The time that the entries of this node's leaders take to commit.
    pub commit: Latency,
}

impl Post {
    pub fn new(quota: Quota) -> Self {
        Self { quota, destinations: Mutex::default(), commit: Latency::default() }
    }

    /// Replaces the groups and their replicas. Returns the new destinations, each of which needs a courier.
    pub fn set_groups(
        &self,
        mut groups: BTreeMap<GroupId, Vec<(u64, String)>>,
    ) -> Vec<(GroupId, Arc<Destination>)> {
        let mut destinations = self.destinations.lock();
        destinations.retain(|group, destination| {
            let mut nodes = destination.nodes.lock();
            *nodes = groups.remove(group);
            destination.changed.notify_one();
            nodes.is_some()
        });
        let destination = |nodes| {
            Arc::new(Destination {
                mailbox: Mailbox::new(&self.quota),
                changed: Notify::new(),
                nodes: Mutex::new(Some(nodes)),
                trying_since: Mutex::default(),
                round_trip: Latency::default(),
            })
        };
        let new = Vec::from_iter(groups.into_iter().map(|(group, nodes)| (group, destination(nodes))));
        destinations.extend(new.iter().cloned());
        new
    }

    /// Queues messages, or drops them if the group is not known.
    pub fn send(&self, to: GroupId, messages: impl IntoIterator<Item = LoanMessage>) {
        if let Some(destination) = self.destinations.lock().get(&to) {
            destination.mailbox.push(messages);
            destination.changed.notify_one();
        }
    }

    /// Returns the usual time until a message has its answer: a commit, and the round trip to the farthest group.
    pub fn latency(&self) -> Duration {
        let farthest = self.destinations.lock().values().map(|it| it.round_trip.usual()).max();
        self.commit.usual() + farthest.unwrap_or_default()
    }

    /// Returns the time that distance may add to a delivery. Commits show the distance before any message has.
    pub fn connection_time(&self, to: &Destination) -> Duration {
        CONNECTION_LATENCIES * self.commit.usual().max(to.round_trip.usual())
    }

    /// Returns the groups whose leaders have recently taken no messages.
    pub fn silent(&self, now: Instant) -> Vec<GroupId> {
        let is_silent = |it: &Destination| {
            it.trying_since.lock().is_some_and(|since| now >= since + SILENT_AFTER + self.connection_time(it))
        };
        self.destinations
            .lock()
            .iter()
            .filter(|(_, destination)| is_silent(destination))
            .map(|(group, _)| *group)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_distant_group_is_not_silent_while_its_receipt_is_on_the_way() {
        let post = Post::new(Quota::default());
        let destinations = post.set_groups([1, 2].map(|id| (GroupId(id), Vec::new())).into());
        let (sent_at, round_trip) = (Instant::now(), Duration::from_millis(250));
        destinations.iter().for_each(|(_, it)| *it.trying_since.lock() = Some(sent_at));
        destinations[1].1.round_trip.record(round_trip);
        assert_eq!(post.silent(sent_at + round_trip), [GroupId(1)]);
        assert_eq!(post.silent(sent_at + 10 * round_trip).len(), 2);
    }

    #[test]
    fn a_full_mailbox_drops_messages_but_takes_the_records_for_which_a_script_waits() {
        let quota = Quota::default();
        let mailbox = Mailbox::new(&quota);
        let message = |body| [LoanMessage { body: Some(body), ..LoanMessage::default() }];
        mailbox.others.grow(BYTES_MAX);
        mailbox.push(message(Body::Done(1)));
        mailbox.push(message(Body::Records(LoanRecords::default())));
        assert_eq!((mailbox.take_records().len(), mailbox.take().0.len()), (1, 0));
        assert_eq!(quota.bytes(Purpose::Loans), 0);
    }
}
