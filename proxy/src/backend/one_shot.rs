//! Tracks one-shot batches, which bypass the router: each is sent once and has no deadline. Blocking and
//! urgent commands and probes use them, and decide for themselves how to handle a refusal or a broken stream.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use commands::wire;
use proto::v1::{Batch, BatchReply, Refusal};
use tokio::sync::oneshot;
use topology::{GroupId, StoreId};

use super::router::{BatchId, SessionId};
use crate::{
    backend_api::ClientId,
    routing::{RouteError, Routes},
    transport::{hinted_leader, replica_after},
};

/// The bit that is set in the ids of one-shot batches. The router's batch ids never grow large enough to set
/// it.
const ONE_SHOT_BIT: BatchId = 1 << 63;
/// The maximum number of finished session ids that are kept for reporting to one group.
const FINISHED_MAX: usize = 10_000;

/// The error for a batch whose stream broke, or could not be opened, before the reply arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lost;

/// The result of sending a one-shot batch.
type Attempt = Result<BatchReply, Lost>;

struct Waiter {
    store: StoreId,
    /// The client whose cache must learn of the keys that the batch reads.
    tracking_client: Option<ClientId>,
    sender: oneshot::Sender<Attempt>,
}

/// The one-shot batches of one worker that are queued or awaiting their reply.
#[derive(Default)]
pub struct OneShots {
    last_id: u64,
    /// The batches to send with the next message to each store, in order.
    queued: BTreeMap<StoreId, Vec<Batch>>,
    waiters: HashMap<BatchId, Waiter>,
    /// The session ids of completed blocking commands, by group. The next write batch tells the group that it
    /// may forget them.
    finished_sessions: HashMap<GroupId, Vec<SessionId>>,
}

impl OneShots {
    /// Assigns an id to `batch` and queues it for `store`. Returns the id and the receiver of the reply.
    pub fn send(
        &mut self,
        store: StoreId,
        mut batch: Batch,
        tracking_client: Option<ClientId>,
    ) -> (BatchId, oneshot::Receiver<Attempt>) {
        let (sender, receiver) = oneshot::channel();
        self.last_id += 1;
        let id = ONE_SHOT_BIT | self.last_id;
        batch.id = id;
        self.waiters.insert(id, Waiter { store, tracking_client, sender });
        self.queued.entry(store).or_default().push(batch);
        (id, receiver)
    }

    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.waiters.is_empty() && self.queued.is_empty()
    }

    pub fn has_batches_for(&self, store: StoreId) -> bool {
        self.queued.contains_key(&store)
    }

    /// Removes and returns the batches that are queued for `store`.
    pub fn collect(&mut self, store: StoreId) -> Vec<Batch> {
        self.queued.remove(&store).unwrap_or_default()
    }

    #[inline]
    pub fn tracking_client(&self, id: BatchId) -> Option<ClientId> {
        (id & ONE_SHOT_BIT != 0).then(|| self.waiters.get(&id)?.tracking_client)?
    }

    /// Passes a reply to the caller that awaits it. Returns the reply if it is not for a one-shot batch.
    pub fn reply(&mut self, reply: BatchReply) -> Option<BatchReply> {
        if reply.id & ONE_SHOT_BIT == 0 {
            return Some(reply);
        }
        if let Some(waiter) = self.waiters.remove(&reply.id) {
            let _ = waiter.sender.send(Ok(reply));
        }
        None
    }

    /// Fails all batches for `store`, because the stream to it broke.
    pub fn disconnected(&mut self, store: StoreId) {
        self.queued.remove(&store);
        let lost: Vec<BatchId> =
            self.waiters.iter().filter(|(_, s)| s.store == store).map(|(&id, _)| id).collect();
        for id in lost {
            if let Some(waiter) = self.waiters.remove(&id) {
                let _ = waiter.sender.send(Err(Lost));
            }
        }
    }

    /// Unregisters a batch whose caller no longer waits for the reply.
    pub fn forget(&mut self, id: BatchId) {
        self.waiters.remove(&id);
    }

    /// Queues a session id for reporting to `group` as finished, unless too many are queued already.
    pub fn finish_session(&mut self, group: GroupId, session: SessionId) {
        let finished = self.finished_sessions.entry(group).or_default();
        if finished.len() < FINISHED_MAX {
            finished.push(session);
        }
    }

    /// Removes and returns the ids of the sessions that `group` may forget.
    pub fn take_finished_sessions(&mut self, group: GroupId) -> Vec<SessionId> {
        self.finished_sessions.remove(&group).unwrap_or_default()
    }
}

/// The outcome of one attempt to send a one-shot batch.
pub enum Outcome {
    /// The batch is finished; contains its encoded replies or its final error.
    Done(Result<Bytes, RouteError>),
    /// The store is not the leader, and named this one instead.
    Redirected(StoreId),
    /// The stream broke, or the store refused the batch without naming another leader.
    LeaderUnknown,
    /// The group no longer serves a slot of the batch.
    WrongGroup,
    /// The leader's queues are full.
    Overloaded,
}

impl Outcome {
    /// Classifies the result of sending a batch to the store `asked`.
    pub fn of(attempt: Attempt, asked: StoreId) -> Self {
        let Ok(reply) = attempt else { return Self::LeaderUnknown };
        match Refusal::try_from(reply.refusal) {
            Ok(Refusal::None) => Self::Done(Ok(reply.replies)),
            Ok(Refusal::SessionExpired) => Self::Done(Err(RouteError::Unknown)),
            Ok(Refusal::Overloaded) => Self::Overloaded,
            Ok(Refusal::NotLeader) => {
                // A replica that names itself is about to take over, so its hint is not followed immediately.
                let leader = hinted_leader(reply.leader_hint).filter(|&leader| leader != asked);
                leader.map_or(Self::LeaderUnknown, Self::Redirected)
            }
            Ok(Refusal::WrongGroup) => Self::WrongGroup,
            _ => Self::LeaderUnknown,
        }
    }
}

/// Returns the replica of `group` to try after `asked`, in round-robin order.
pub fn next_replica(routes: &Routes, group: GroupId, asked: StoreId) -> Option<StoreId> {
    replica_after(&routes.group(group)?.replicas, Some(asked))
}

/// Returns the first of a batch's encoded replies.
pub fn first_reply(replies: &Bytes) -> Result<Bytes, RouteError> {
    let mut rest: &[u8] = replies;
    wire::take_bytes(&mut rest).map(|bytes| replies.slice_ref(bytes)).map_err(|_| RouteError::Unknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_reach_their_waiters() {
        let mut one_shots = OneShots::default();
        let (_, mut first) = one_shots.send(StoreId(1), Batch::default(), None);
        let (_, mut second) = one_shots.send(StoreId(2), Batch::default(), None);
        assert!(one_shots.has_batches_for(StoreId(1)) && !one_shots.has_batches_for(StoreId(3)));
        let sent = one_shots.collect(StoreId(1));
        assert!(!one_shots.has_batches_for(StoreId(1)));
        let reply = |id| BatchReply { id, ..BatchReply::default() };
        assert_eq!(one_shots.reply(reply(7)).unwrap().id, 7, "the reply is for the router");
        assert!(one_shots.reply(reply(sent[0].id)).is_none());
        assert_eq!(first.try_recv().unwrap().unwrap().id, sent[0].id);
        one_shots.disconnected(StoreId(2));
        assert_eq!(second.try_recv().unwrap(), Err(Lost));
        assert!(one_shots.is_empty());
    }
}
