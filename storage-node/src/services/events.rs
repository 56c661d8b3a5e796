//! The gRPC service through which proxies publish and subscribe, with one stream per proxy.

use std::{
    collections::BTreeMap,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use proto::{
    OwnCluster,
    v1::{
        EventAnswer, EventItem, EventReply, EventRequest, EventTold, Publication, Refusal, event,
        event_item::Action, event_question::About, events_server::Events,
    },
};
use tonic::{Request, Response, Status, Streaming};
use topology::{GroupId, notifications};

use crate::{
    events::{Hub, Kind, MessageId, Outbox, Sequencer},
    group::Replica,
    replicas::Replicas,
    services::duplex::{Duplex, StreamHandler},
};

/// The interval between checks that this node still leads the groups that have subscriptions here.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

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
    type StreamStream = Duplex<EventsHandler>;

    async fn stream(
        &self,
        request: Request<Streaming<EventRequest>>,
    ) -> Result<Response<Self::StreamStream>, Status> {
        let caller = self.cluster.admit(&request)?;
        let (number, outbox) = self.hub.join();
        let replicas = self.replicas.clone();
        let hub = self.hub.clone();
        let handler = EventsHandler { replicas, hub, number, outbox, refused: BTreeMap::new() };
        Ok(Response::new(Duplex::new(caller, request.into_inner(), handler)))
    }
}

/// The state of one proxy's event stream: handles its subscriptions and messages, and queues the events for
/// it.
pub struct EventsHandler {
    replicas: Replicas,
    hub: Arc<Hub>,
    number: u64,
    outbox: Arc<Outbox>,
    /// The number of the proxy's last refused attempt, by group. Further items of that attempt are refused
    /// too, which keeps items in order.
    refused: BTreeMap<u64, u64>,
}

/// The result of an accepted request item (subscribe, publish or query).
#[derive(Default)]
struct Accepted {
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

impl StreamHandler for EventsHandler {
    type Request = EventRequest;
    type Reply = EventReply;

    fn handle(&mut self, message: EventRequest) -> Result<(), Status> {
        for item in message.items {
            let mut answer =
                EventAnswer { id: item.id, group: item.group, attempt: item.attempt, ..Default::default() };
            match self.accept(message.publisher, item) {
                Ok(Accepted { receivers, told }) => (answer.receivers, answer.told) = (receivers, told),
                Err(refused) => {
                    answer.refusal = refused.reason.into();
                    answer.leader_hint = refused.leader_hint;
                }
            }
            self.outbox.push(event::Event::Answer(answer));
        }
        Ok(())
    }

    fn poll_reply(&mut self, cx: &mut Context<'_>) -> Poll<Result<EventReply, Status>> {
        self.outbox.poll_message(cx).map(|reply| {
            reply.ok_or_else(|| {
                tracing::warn!(
                    stream = self.number,
                    "closing the stream of a proxy that does not read its events"
                );
                Status::resource_exhausted("events are not taken")
            })
        })
    }
}

impl EventsHandler {
    fn accept(&mut self, publisher: u64, item: EventItem) -> Result<Accepted, Refused> {
        let group = item.group;
        let attempt = item.attempt;
        let follows_refused = self.refused.get(&group).is_some_and(|&last| attempt <= last);
        if follows_refused {
            return Err(Refusal::NotLeader.into());
        }
        let replica = self.check_accept(&item).inspect_err(|_| _ = self.refused.insert(group, attempt))?;
        let kind = item.kind();
        match item.action {
            // The clients of a renewed subscription could not be told of a refusal.
            Some(Action::Subscribers(1..))
                if !item.is_renewal && self.hub.lacks_memory_for(GroupId(group), kind, &item.name) =>
            {
                Err(Refusal::Overloaded.into())
            }
            Some(Action::Subscribers(count)) => {
                let subscribed = self.hub.subscribe(self.number, GroupId(group), kind, &item.name, count);
                subscribed.map(|()| Accepted::default()).map_err(|_full| Refusal::Overloaded.into())
            }
            Some(Action::Payload(payload)) => {
                replica.shared().replicate(|| Publication {
                    shard: kind == Kind::Shard,
                    channel: item.name.clone(),
                    payload: payload.clone(),
                    ordinal: None,
                });
                let receivers = match item.ordinal {
                    None => self.hub.publish(
                        GroupId(group),
                        kind,
                        item.name,
                        payload,
                        MessageId { publisher, id: item.id },
                    ),
                    Some(ordinal) => {
                        let receivers = self.hub.receivers(GroupId(group), kind, &item.name);
                        let shard = kind == Kind::Shard;
                        let channel = item.name;
                        self.hub.publish_in_order(
                            GroupId(group),
                            ordinal,
                            Publication { shard, channel, payload, ordinal: None },
                        );
                        receivers
                    }
                };
                Ok(Accepted { receivers, told: None })
            }
            Some(Action::Question(question)) => {
                let told = self.hub.query(GroupId(group), kind, &item.name, &question);
                Ok(Accepted { receivers: 0, told })
            }
            // An unknown action from a newer proxy is acknowledged and ignored.
            None => Ok(Accepted::default()),
        }
    }

    /// Returns the leader that may accept the item.
    fn check_accept(&self, item: &EventItem) -> Result<Arc<Replica>, Refused> {
        let replica = self.replicas.get(GroupId(item.group)).ok_or(Refusal::UnknownGroup)?;
        if !replica.leads_alone() {
            return Err(Refused { reason: Refusal::NotLeader, leader_hint: replica.leader_hint() });
        }
        if is_routed_by_slot(item) && !replica.owns(topology::slot_of(&item.name)) {
            return Err(Refusal::WrongGroup.into());
        }
        Ok(replica)
    }
}

/// Returns true if only the group that owns the slot of the topic's name may accept this item.
fn is_routed_by_slot(item: &EventItem) -> bool {
    match (item.kind(), &item.action) {
        (_, Some(Action::Question(question))) => question.about() == About::Subscribers,
        (Kind::Pattern | Kind::Prefix, _) => false,
        // Unsubscribing is allowed even after the group has given the slot away.
        (_, Some(Action::Subscribers(0))) => false,
        (Kind::Channel, Some(Action::Subscribers(_))) => !notifications::announces_events(&item.name),
        (Kind::Channel | Kind::Shard, _) => true,
    }
}

impl Drop for EventsHandler {
    fn drop(&mut self) {
        self.hub.leave(self.number);
    }
}

/// Drops the subscriptions of groups whose local leader has lost its lease. Runs forever. Without this, a
/// partitioned leader would keep subscribers whose messages are published at the new leader. Also delivers
/// the messages that have waited long enough for earlier ones.
pub async fn watch_leadership(hub: Arc<Hub>, replicas: Replicas) {
    loop {
        hub.in_use.notified().await;
        let mut without_lease_before: Vec<GroupId> = Vec::new();
        loop {
            tokio::time::sleep(LEASE_CHECK_INTERVAL).await;
            let has_waiting = hub.with_sequencer(Sequencer::tick);
            let groups = hub.groups();
            if groups.is_empty() && !has_waiting {
                break;
            }
            let leads = |group: &GroupId| replicas.get(*group).is_some_and(|replica| replica.hears_quorum());
            let without_lease: Vec<GroupId> = groups.into_iter().filter(|group| !leads(group)).collect();
            // Close a group only after two failed checks in a row, because a lease may lapse briefly on a
            // busy machine.
            without_lease
                .iter()
                .filter(|group| without_lease_before.contains(group))
                .for_each(|&group| hub.close(GroupId(group.0)));
            without_lease_before = without_lease;
        }
    }
}
