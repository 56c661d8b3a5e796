//! The gRPC service through which proxies publish and subscribe, with one stream per proxy.

use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures::{Stream, StreamExt};
use proto::{
    Caller, OwnCluster,
    v1::{
        EventAnswer, EventItem, EventReply, EventRequest, EventTold, Refusal, TopicKind, event,
        event_item::Action, event_question::About, events_server::Events,
    },
};
use tonic::{Request, Response, Status, Streaming};
use topology::notifications;

use super::{Hub, Kind, Origin, outbox::Outbox};
use crate::node::Replicas;

/// The interval between checks that this node still leads the groups that have subscriptions here.
const LOOK: Duration = Duration::from_millis(250);

/// The gRPC service that passes the subscriptions and messages of proxies to the node's [`Hub`].
pub struct EventsService {
    replicas: Replicas,
    hub: Arc<Hub>,
    cluster: OwnCluster,
}

impl EventsService {
    pub fn new(replicas: Replicas, hub: Arc<Hub>, cluster: OwnCluster) -> Self {
        Self { replicas, hub, cluster }
    }
}

#[tonic::async_trait]
impl Events for EventsService {
    type StreamStream = Conversation;

    async fn stream(
        &self,
        request: Request<Streaming<EventRequest>>,
    ) -> Result<Response<Self::StreamStream>, Status> {
        let caller = self.cluster.admit(&request)?;
        let (number, outbox) = self.hub.join();
        Ok(Response::new(Conversation {
            caller,
            requests: request.into_inner(),
            replicas: self.replicas.clone(),
            hub: self.hub.clone(),
            number,
            outbox,
            refused: BTreeMap::new(),
            ended: false,
        }))
    }
}

/// The gRPC response stream of events to one proxy. Polling it also reads and handles the proxy's requests.
pub struct Conversation {
    caller: Caller,
    requests: Streaming<EventRequest>,
    replicas: Replicas,
    hub: Arc<Hub>,
    number: u64,
    outbox: Arc<Outbox>,
    /// The number of the proxy's last refused attempt, by group. Further items of that attempt are refused
    /// too, which keeps items in order.
    refused: BTreeMap<u64, u64>,
    ended: bool,
}

/// The result of an accepted request item (subscribe, publish or query).
#[derive(Default)]
struct Taken {
    /// The number of clients that received the message, if the item was a publish.
    receivers: u64,
    /// The answer, if the item was a `PUBSUB` query.
    told: Option<EventTold>,
}

/// The reason for refusing a request item, and a hint at the group's leader.
struct Refused {
    reason: Refusal,
    leader_hint: u64,
}

impl From<Refusal> for Refused {
    fn from(reason: Refusal) -> Self {
        Self { reason, leader_hint: 0 }
    }
}

impl Conversation {
    fn accept(&mut self, message: EventRequest) {
        for item in message.items {
            let mut answer =
                EventAnswer { id: item.id, group: item.group, attempt: item.attempt, ..Default::default() };
            match self.take(message.publisher, item) {
                Ok(Taken { receivers, told }) => (answer.receivers, answer.told) = (receivers, told),
                Err(refused) => {
                    answer.refusal = refused.reason.into();
                    answer.leader_hint = refused.leader_hint;
                }
            }
            self.outbox.push(event::Event::Answer(answer));
        }
    }

    fn take(&mut self, publisher: u64, item: EventItem) -> Result<Taken, Refused> {
        let (group, attempt) = (item.group, item.attempt);
        let is_behind_a_refused_one = self.refused.get(&group).is_some_and(|&last| attempt <= last);
        if is_behind_a_refused_one {
            return Err(Refusal::NotLeader.into());
        }
        if let Err(refused) = self.may_take(&item) {
            self.refused.insert(group, attempt);
            return Err(refused);
        }
        let kind = Kind::from_proto(item.kind());
        match item.action {
            Some(Action::Subscribers(count)) => {
                let subscribed = self.hub.subscribe(self.number, group, kind, &item.name, count);
                subscribed.map(|()| Taken::default()).map_err(|_full| Refusal::Overloaded.into())
            }
            Some(Action::Payload(payload)) => {
                let origin = Origin { publisher, id: item.id };
                let receivers = self.hub.publish(group, kind, item.name, payload, origin);
                Ok(Taken { receivers, told: None })
            }
            Some(Action::Question(question)) => {
                let told = self.hub.told(group, kind, &item.name, &question);
                Ok(Taken { receivers: 0, told })
            }
            // An unknown action from a newer proxy is acknowledged and ignored.
            None => Ok(Taken::default()),
        }
    }

    fn may_take(&self, item: &EventItem) -> Result<(), Refused> {
        let replica = self.replicas.get(item.group).ok_or(Refusal::UnknownGroup)?;
        if !replica.leads_alone() {
            return Err(Refused { reason: Refusal::NotLeader, leader_hint: replica.leader_hint() });
        }
        if meets_at_its_slot(item) && !replica.owns(topology::slot_of(&item.name)) {
            return Err(Refusal::WrongGroup.into());
        }
        Ok(())
    }
}

/// Returns true if only the group that owns the slot of the topic's name may accept this item.
fn meets_at_its_slot(item: &EventItem) -> bool {
    match (item.kind(), &item.action) {
        (_, Some(Action::Question(question))) => question.about() == About::Subscribers,
        (TopicKind::Pattern | TopicKind::Prefix, _) => false,
        (TopicKind::Channel, Some(Action::Subscribers(_))) => !notifications::announces_events(&item.name),
        // Unsubscribing is allowed even after the group has given the slot away.
        (TopicKind::Channel | TopicKind::Shard, _) => item.action != Some(Action::Subscribers(0)),
    }
}

impl Stream for Conversation {
    type Item = Result<EventReply, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while !self.ended {
            match self.requests.poll_next_unpin(cx) {
                Poll::Ready(Some(Ok(message))) if !self.caller.is_foreign() => self.accept(message),
                Poll::Ready(_) => self.ended = true,
                Poll::Pending => break,
            }
        }
        match self.outbox.poll_message(cx) {
            Poll::Ready(Some(reply)) => Poll::Ready(Some(Ok(reply))),
            Poll::Ready(None) => {
                tracing::warn!(
                    stream = self.number,
                    "closing the stream of a proxy that does not read its events"
                );
                self.ended = true;
                Poll::Ready(Some(Err(Status::resource_exhausted("events are not taken"))))
            }
            Poll::Pending if self.ended => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    }
}

impl Drop for Conversation {
    fn drop(&mut self) {
        self.hub.leave(self.number);
    }
}

/// Drops the subscriptions of groups whose local leader has lost its lease. Runs forever. Without this, a
/// partitioned leader would keep subscribers whose messages are published at the new leader.
pub async fn watch_leadership(hub: Arc<Hub>, replicas: Replicas) {
    loop {
        hub.in_use.notified().await;
        let mut doubtful: Vec<u64> = Vec::new();
        loop {
            tokio::time::sleep(LOOK).await;
            let groups = hub.groups();
            if groups.is_empty() {
                break;
            }
            let leads = |group: &u64| replicas.get(*group).is_some_and(|replica| replica.leads_alone());
            let in_doubt: Vec<u64> = groups.into_iter().filter(|group| !leads(group)).collect();
            // Close a group only after two failed checks in a row, because a lease may lapse briefly on a
            // busy machine.
            in_doubt.iter().filter(|group| doubtful.contains(group)).for_each(|&group| hub.close(group));
            doubtful = in_doubt;
        }
    }
}
