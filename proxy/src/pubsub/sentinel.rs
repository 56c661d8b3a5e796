//! The messages that a proxy itself publishes as a Sentinel. Clients of the Sentinel listener get only these, and
//! subscribe without a leader.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use tokio::sync::oneshot;

use super::{Acknowledgement, Hub, Kind, Topic, registry::Message};
use crate::{
    clients::{ClientInfo, OutputLimits, Subscriber},
    routing::RouteError,
};

/// The most topics of one client, and the longest name. A Sentinel has about thirty channels.
const TOPICS_MAX: usize = 256;
const NAME_BYTES_MAX: usize = 256;

impl Hub {
    pub(super) fn subscribe_to_sentinel(
        &self,
        subscriber: &Arc<Subscriber>,
        topics: &[Topic],
    ) -> Result<(Vec<usize>, Acknowledgement), RouteError> {
        let mut registry = self.sentinel.lock();
        let client = subscriber.info.id;
        let count = registry.counts(client).shown(Kind::Channel) + topics.len();
        if count > TOPICS_MAX || topics.iter().any(|topic| topic.name.len() > NAME_BYTES_MAX) {
            return Err(RouteError::Overloaded);
        }
        let add = |topic: &Topic| {
            registry.add(subscriber, topic);
            registry.activate(client, topic);
            registry.counts(client).shown(topic.kind)
        };
        Ok((topics.iter().map(add).collect(), acknowledged()))
    }

    pub(super) fn unsubscribe_from_sentinel(
        &self,
        subscriber: &Subscriber,
        topics: &[Topic],
    ) -> (Vec<usize>, Acknowledgement) {
        let mut registry = self.sentinel.lock();
        let client = subscriber.info.id;
        let remove = |topic: &Topic| {
            registry.remove(client, topic);
            registry.counts(client).shown(topic.kind)
        };
        (topics.iter().map(remove).collect(), acknowledged())
    }

    /// Delivers a message of this proxy to those of its subscribers that `is_for` accepts, on any listener.
    pub fn announce(
        &self,
        channel: &'static str,
        payload: Bytes,
        is_for: &dyn Fn(&ClientInfo, bool) -> bool,
        limits: OutputLimits,
        now_ms: u64,
    ) {
        let message = Message { kind: Kind::Channel, channel: channel.into(), payload, is_elsewhere: false };
        let mut cut_off = self.sentinel.lock().deliver_if(&message, is_for, limits, now_ms);
        cut_off += self.state.lock().registry.deliver_if(&message, is_for, limits, now_ms);
        self.counters.cut_off.fetch_add(cut_off, Relaxed);
    }
}

fn acknowledged() -> Acknowledgement {
    let (done, acknowledgement) = oneshot::channel();
    // The receiver is alive.
    let _ = done.send(Ok(()));
    acknowledgement
}
