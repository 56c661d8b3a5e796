//! Answers PUBSUB queries for the whole cluster by asking the group leaders. Each leader knows the
//! subscribers of its group's channels and of all patterns, across all proxies.
//!
//! If a leader runs an older version that does not support queries, this proxy reports only its own
//! subscribers.

use std::collections::BTreeSet;

use bytes::Bytes;
use proto::v1::{EventQuestion, EventTold, event_question::About};
use tokio::sync::oneshot;
use topology::{Slot, slot_of};

use super::{Hub, Kind, Topic, Waiter};
use crate::{backend_api::RouteError, worker::Shared};

/// The receiver of a leader's answer to a query. The answer is `None` if the leader does not support queries.
pub(super) type Answer = oneshot::Receiver<Result<Option<EventTold>, RouteError>>;

/// Answers PUBSUB subcommands for the whole cluster by querying the group leaders.
pub struct Census<'a>(pub &'a Shared);

impl Census<'_> {
    /// Returns the number of clients in the whole cluster that subscribe to each of the named topics.
    pub async fn subscribers(&self, kind: Kind, names: &[&[u8]]) -> Result<Vec<u64>, RouteError> {
        let topics = names.iter().map(|name| (slot_of(name), Topic::new(kind, name)));
        let answers = self.ask(topics, About::Subscribers, &Bytes::new());
        let mut counts = Vec::with_capacity(names.len());
        for (name, answer) in names.iter().zip(answers) {
            let told = received(answer).await?;
            counts.push(told.map_or_else(|| self.0.pubsub.subscribers(kind, name), |told| told.count));
        }
        Ok(counts)
    }

    /// Returns the number of patterns with subscribers. One leader is asked, since every leader knows all
    /// patterns.
    pub async fn patterns(&self) -> Result<u64, RouteError> {
        let slot = self.slots()?.first().copied().ok_or(RouteError::ClusterDown("Hash slot not served"))?;
        let asked = [(slot, Topic::new(Kind::Pattern, b""))];
        let answer = self.ask(asked, About::Count, &Bytes::new()).remove(0);
        let told = received(answer).await?;
        Ok(told.map_or_else(|| self.0.pubsub.topics(Kind::Pattern), |told| told.count))
    }

    /// Returns the sorted names of the topics that have subscribers and match `pattern`.
    pub async fn names(&self, kind: Kind, pattern: &[u8]) -> Result<BTreeSet<Bytes>, RouteError> {
        let mut names = BTreeSet::new();
        for slot in self.slots()? {
            let mut from = Bytes::new();
            loop {
                let asked = [(slot, Topic::new(kind, pattern))];
                let answer = self.ask(asked, About::Names, &from).remove(0);
                let Some(told) = received(answer).await? else {
                    names.extend(self.0.pubsub.names(kind, pattern));
                    break;
                };
                // Copy each name: as a slice it would keep the whole message in memory.
                names.extend(told.names.iter().map(|name| Bytes::copy_from_slice(name)));
                if told.next <= from {
                    break;
                }
                from = told.next;
            }
        }
        Ok(names)
    }

    fn slots(&self) -> Result<Vec<Slot>, RouteError> {
        self.0.pubsub.state.lock().lanes.slot_of_each()
    }

    fn ask(
        &self,
        topics: impl IntoIterator<Item = (Slot, Topic)>,
        about: About,
        from: &Bytes,
    ) -> Vec<Answer> {
        self.0.pubsub.ask(self.0.now_ms(), topics, about, from)
    }
}

impl Hub {
    /// Sends the same kind of query for several topics, each to the leader of the group that serves the given
    /// slot.
    pub(super) fn ask(
        &self,
        now_ms: u64,
        topics: impl IntoIterator<Item = (Slot, Topic)>,
        about: About,
        from: &Bytes,
    ) -> Vec<Answer> {
        let mut state = self.state.lock();
        let mut answers = Vec::new();
        for (slot, topic) in topics {
            let (done, answer) = oneshot::channel();
            let question = EventQuestion { about: about.into(), from: from.clone() };
            state.lanes.ask(now_ms, slot, topic, question, Waiter::Question(done));
            answers.push(answer);
        }
        self.settle(state, now_ms);
        answers
    }
}

async fn received(answer: Answer) -> Result<Option<EventTold>, RouteError> {
    // The sender is never dropped unused, because the hub lives as long as the process.
    answer.await.unwrap_or(Ok(None))
}
