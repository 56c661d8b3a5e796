//! Answers PUBSUB queries for the whole cluster by asking the group leaders. Each leader knows the
//! subscribers of its group's channels and of all patterns, across all proxies.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use proto::v1::{EventQuestion, EventTold, event_question::About};
use tokio::sync::oneshot;
use topology::{Slot, slot_of};

use super::{Host, Hub, Kind, Topic, state::Waiter};
use crate::routing::RouteError;

/// The receiver of a leader's answer to a query.
pub(super) type Answer = oneshot::Receiver<Result<EventTold, RouteError>>;

/// Answers PUBSUB subcommands for the whole cluster by querying the group leaders.
pub struct Introspection<'a, H>(pub &'a Arc<H>);

impl<H: Host> Introspection<'_, H> {
    /// Returns the number of clients in the whole cluster that subscribe to each of the named topics.
    pub async fn subscribers(&self, kind: Kind, names: &[&[u8]]) -> Result<Vec<u64>, RouteError> {
        let topics = names.iter().map(|name| (slot_of(name), Topic::new(kind, name)));
        let answers = self.query(topics, About::Subscribers, &Bytes::new());
        let mut counts = Vec::with_capacity(names.len());
        for answer in answers {
            counts.push(received(answer).await?.count);
        }
        Ok(counts)
    }

    /// Returns the number of patterns with subscribers. One leader is asked, since every leader knows all
    /// patterns.
    pub async fn patterns(&self) -> Result<u64, RouteError> {
        let slot = self.slots()?.first().copied().ok_or(RouteError::SLOT_NOT_SERVED)?;
        let asked = [(slot, Topic::new(Kind::Pattern, b""))];
        let answer = self.query(asked, About::Count, &Bytes::new()).remove(0);
        Ok(received(answer).await?.count)
    }

    /// Returns the sorted names of the topics that have subscribers and match `pattern`.
    pub async fn names(&self, kind: Kind, pattern: &[u8]) -> Result<BTreeSet<Bytes>, RouteError> {
        let mut names = BTreeSet::new();
        for slot in self.slots()? {
            let mut from = Bytes::new();
            loop {
                let asked = [(slot, Topic::new(kind, pattern))];
                let answer = self.query(asked, About::Names, &from).remove(0);
                let found = received(answer).await?;
                // Copy each name: as a slice it would keep the whole message in memory.
                names.extend(found.names.iter().map(|name| Bytes::copy_from_slice(name)));
                if found.next <= from {
                    break;
                }
                from = found.next;
            }
        }
        Ok(names)
    }

    fn slots(&self) -> Result<Vec<Slot>, RouteError> {
        self.0.hub().state.lock().lanes.one_slot_per_group()
    }

    fn query(
        &self,
        topics: impl IntoIterator<Item = (Slot, Topic)>,
        about: About,
        from: &Bytes,
    ) -> Vec<Answer> {
        self.0.hub().query(self.0.now_ms(), topics, about, from)
    }
}

impl Hub {
    /// Sends the same kind of query for several topics, each to the leader of the group that serves the given
    /// slot.
    pub(super) fn query(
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
            state.lanes.query(now_ms, slot, topic, question, Waiter::Query(done));
            answers.push(answer);
        }
        self.apply_effects(state, now_ms);
        answers
    }
}

async fn received(answer: Answer) -> Result<EventTold, RouteError> {
    // The sender is never dropped unused, because the hub lives as long as the process.
    answer.await.unwrap_or_else(|_| Ok(EventTold::default()))
}
