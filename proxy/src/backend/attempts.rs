//! Tracks one-shot batches, which bypass the router: each is sent once and has no deadline. Blocking and
//! urgent commands use them, and decide for themselves how to handle a refusal or a broken stream.

use std::collections::{BTreeMap, HashMap};

use proto::v1::{Batch, BatchReply};
use tokio::sync::oneshot;
use topology::StoreId;

/// The bit that is set in the ids of one-shot batches. The router's batch ids never grow large enough to set
/// it.
const MARK: u64 = 1 << 63;

/// The error for a batch whose stream broke, or could not be opened, before the reply arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lost;

type Answer = Result<BatchReply, Lost>;

struct Sent {
    store: StoreId,
    answer: oneshot::Sender<Answer>,
}

/// The one-shot batches of one worker that are queued or awaiting their reply.
#[derive(Default)]
pub struct Attempts {
    last_id: u64,
    /// The batches to send with the next message to each store, in order.
    waiting: BTreeMap<StoreId, Vec<Batch>>,
    sent: HashMap<u64, Sent>,
}

impl Attempts {
    /// Assigns an id to `batch` and queues it for `store`. Returns the id and the receiver of the reply.
    pub fn send(&mut self, store: StoreId, mut batch: Batch) -> (u64, oneshot::Receiver<Answer>) {
        let (answer, receiver) = oneshot::channel();
        self.last_id += 1;
        let id = MARK | self.last_id;
        batch.id = id;
        self.sent.insert(id, Sent { store, answer });
        self.waiting.entry(store).or_default().push(batch);
        (id, receiver)
    }

    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.sent.is_empty() && self.waiting.is_empty()
    }

    pub fn wants(&self, store: StoreId) -> bool {
        self.waiting.contains_key(&store)
    }

    /// Removes and returns the batches that are queued for `store`.
    pub fn collect(&mut self, store: StoreId) -> Vec<Batch> {
        self.waiting.remove(&store).unwrap_or_default()
    }

    /// Passes a reply to the caller that awaits it. Returns the reply if it is not for a one-shot batch.
    pub fn reply(&mut self, reply: BatchReply) -> Option<BatchReply> {
        if reply.id & MARK == 0 {
            return Some(reply);
        }
        if let Some(sent) = self.sent.remove(&reply.id) {
            let _ = sent.answer.send(Ok(reply));
        }
        None
    }

    /// Fails all batches for `store`, because the stream to it broke.
    pub fn disconnected(&mut self, store: StoreId) {
        self.waiting.remove(&store);
        let lost: Vec<u64> = self.sent.iter().filter(|(_, s)| s.store == store).map(|(&id, _)| id).collect();
        for id in lost {
            if let Some(sent) = self.sent.remove(&id) {
                let _ = sent.answer.send(Err(Lost));
            }
        }
    }

    /// Unregisters a batch whose caller no longer waits for the reply.
    pub fn forget(&mut self, id: u64) {
        self.sent.remove(&id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_find_who_awaits_them() {
        let mut attempts = Attempts::default();
        let (_, mut first) = attempts.send(StoreId(1), Batch::default());
        let (_, mut second) = attempts.send(StoreId(2), Batch::default());
        assert!(attempts.wants(StoreId(1)) && !attempts.wants(StoreId(3)));
        let sent = attempts.collect(StoreId(1));
        assert!(!attempts.wants(StoreId(1)));
        let reply = |id| BatchReply { id, ..BatchReply::default() };
        assert_eq!(attempts.reply(reply(7)).unwrap().id, 7, "of a queue");
        assert!(attempts.reply(reply(sent[0].id)).is_none());
        assert_eq!(first.try_recv().unwrap().unwrap().id, sent[0].id);
        attempts.disconnected(StoreId(2));
        assert_eq!(second.try_recv().unwrap(), Err(Lost));
        assert!(attempts.is_empty());
    }
}
