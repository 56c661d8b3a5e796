//! Three groups whose messages the test carries, loses or repeats. The keys `b`, `c` and `a` are in groups 1, 2 and 3.

use proto::v1::{LoanMessage, loan_message::Body};

use super::super::*;
use crate::group::{Destination, loans::Directory};

const IDS: [u64; 3] = [1, 2, 3];
/// A time in which every message is repeated.
const A_WHILE: Duration = Duration::from_millis(350);

/// A message with the group that it is for.
pub type Addressed = (u64, LoanMessage);

pub struct Groups {
    leaders: BTreeMap<u64, Leader>,
    pub outgoing: Vec<(GroupId, Arc<Destination>)>,
    /// All messages that the groups have sent.
    pub sent: Vec<Addressed>,
}

pub fn desired(group: u64) -> Desired {
    let share = |group: u64| SlotSet::share((group - 1).try_into().unwrap(), 3);
    let groups = IDS.map(|group| (GroupId(group), share(group))).into();
    let directory = Directory { groups, next_id: 4, ..Directory::default() };
    Desired::sample(1, share(group)).with(|facts| facts.directory = directory)
}

/// Returns one run of the encoded commands, as the first batch of a session.
pub fn run(session: u64, commands: Vec<u8>) -> Batch {
    let follows = (0..wire::commands(&commands).count()).map(|at| u8::from(at > 0)).collect();
    Batch { session, seq: u64::from(session > 0), commands: commands.into(), follows, ..Batch::default() }
}

pub fn in_wait_queue(batch: Batch) -> Batch {
    Batch { queue_wait_ms: 60_000, ..batch }
}

pub fn any_slots(id: Id, args: &[&str]) -> Vec<u8> {
    encoded(&[(id, wire::FLAG_ANY_SLOTS, args)])
}

/// Returns the reply to a batch if it has arrived.
pub fn arrived(replies: &ReplyQueue) -> Option<BatchReply> {
    match replies.poll_message(&mut std::task::Context::from_waker(std::task::Waker::noop())) {
        Poll::Ready(mut message) => message.replies.pop(),
        Poll::Pending => None,
    }
}

impl Groups {
    pub async fn start() -> Self {
        Lockstep::start();
        Self::start_without_lockstep().await
    }

    /// Starts the groups, and leaves the test's time as it is.
    pub async fn start_without_lockstep() -> Self {
        Self::start_with(Options::default).await
    }

    pub async fn start_with(options: fn() -> Options) -> Self {
        Self::start_planted(options, Planted::default()).await
    }

    pub async fn start_planted(options: fn() -> Options, planted: Planted) -> Self {
        let (mut leaders, mut outgoing) = (BTreeMap::new(), Vec::new());
        for id in IDS {
            let leader = Leader::start_group(GroupId(id), desired(id), options(), planted).await;
            outgoing.extend(
                leader.replica.shared().node.post.set_groups(IDS.map(|id| (GroupId(id), Vec::new())).into()),
            );
            leaders.insert(id, leader);
        }
        Self { leaders, outgoing, sent: Vec::new() }
    }

    pub fn leader(&self, group: u64) -> &Leader {
        &self.leaders[&group]
    }

    /// Replaces a group's leader by one that knows only the log.
    pub async fn restart(&mut self, group: u64) {
        let leader = self.leaders.remove(&group).unwrap().restart().await;
        until(|| leader.replica.is_serving()).await;
        self.leaders.insert(group, leader);
    }

    /// Replaces a group's leader, and gives the new one a batch before it has committed an entry of its evaluator.
    pub async fn restart_and_submit(&mut self, group: u64, batch: Batch) -> Arc<ReplyQueue> {
        let leader = self.leaders.remove(&group).unwrap().restart().await;
        while !leader.replica.is_serving() {
            tokio::task::yield_now().await;
        }
        self.leaders.insert(group, leader);
        self.submit(group, batch)
    }

    pub fn submit(&self, group: u64, batch: Batch) -> Arc<ReplyQueue> {
        self.leader(group).submit_batch(Batch { group, ..batch })
    }

    /// Returns the first outcome of an ordinary batch.
    pub async fn ask(&self, group: u64, batch: Batch) -> String {
        text(reply(&self.submit(group, batch)).await)
    }

    pub fn deliver(&self, (to, message): &Addressed) {
        self.leader(*to).replica.shared().receive(vec![message.clone()]);
    }

    /// Waits for a moment, and takes the messages.
    pub async fn collect(&mut self) -> Vec<Addressed> {
        sleep(POLL).await;
        self.take_messages()
    }

    /// Returns the messages that the groups have sent since the last call.
    pub fn take_messages(&mut self) -> Vec<Addressed> {
        let queued = self.outgoing.iter().map(|(to, destination)| (to.0, destination.mailbox.take().0));
        let messages = Vec::from_iter(
            queued.flat_map(|(to, messages)| messages.into_iter().map(move |message| (to, message))),
        );
        self.sent.extend(messages.iter().cloned());
        messages
    }

    /// Delivers the messages that are not `lost` until `done` has a result.
    pub async fn carry_until<T>(
        &mut self,
        lost: fn(&Body) -> bool,
        mut done: impl FnMut(&Self) -> Option<T>,
    ) -> T {
        let carry = async {
            loop {
                for message in self
                    .collect()
                    .await
                    .iter()
                    .filter(|(_, message)| !message.body.as_ref().is_some_and(lost))
                {
                    self.deliver(message);
                }
                if let Some(result) = done(self) {
                    return result;
                }
            }
        };
        timeout(TIMEOUT, carry).await.expect("the groups get on")
    }

    pub async fn carry_a_while(&mut self, lost: fn(&Body) -> bool) {
        let end = tokio::time::Instant::now() + A_WHILE;
        self.carry_until(lost, |_| (tokio::time::Instant::now() >= end).then_some(())).await;
    }

    /// Executes a run in a group's wait queue, and returns its first reply.
    pub async fn execute(&mut self, group: u64, batch: Batch, lost: fn(&Body) -> bool) -> String {
        let replies = self.submit(group, in_wait_queue(batch));
        text(self.carry_until(lost, |_| arrived(&replies)).await)
    }

    /// Returns the last sent message that matches.
    pub fn last(&self, matches: fn(&Body) -> bool) -> Option<Addressed> {
        self.sent.iter().rfind(|(_, message)| message.body.as_ref().is_some_and(matches)).cloned()
    }
}
