//! Handles each kind of refusal with which a storage node can reject a batch.

use proto::v1::{BatchReply, Refusal};
use topology::{StoreId, Version};

use super::{Moving, Origin, Session, backoff};

/// The number of consecutive failed attempts after which an OUT_OF_ORDER refusal of the oldest batch makes
/// the router start a new session.
const OUT_OF_ORDER_MAX: u32 = 8;

impl<S: Origin> Session<S> {
    pub(super) fn refused(
        &mut self,
        now_ms: u64,
        at: usize,
        position: usize,
        refusal: Refusal,
        reply: BatchReply,
    ) {
        self.effects.rearm = true;
        let queue = &mut self.queues[at];
        queue.refuse(position, refusal != Refusal::UnknownOutcome);
        let first = queue.recover(now_ms, &mut self.rng);
        match refusal {
            Refusal::None | Refusal::Overloaded => {}
            Refusal::NotLeader | Refusal::UnknownGroup | Refusal::UnknownOutcome => {
                let hint = (reply.leader_hint != 0).then_some(StoreId(reply.leader_hint));
                if first {
                    queue.redirect(hint.filter(|h| self.routes.address(*h).is_some()), now_ms);
                }
            }
            Refusal::OutOfOrder => {
                if queue.attempts() > OUT_OF_ORDER_MAX && position == 0 {
                    queue.lose_session();
                }
                queue.retry_at_once(now_ms);
            }
            Refusal::SessionExpired => {
                queue.lose_session();
                queue.retry_at_once(now_ms);
            }
            Refusal::WrongGroup => self.wrong_group(now_ms, at, Version(reply.topology_version)),
        }
    }

    /// Handles a WRONG_GROUP refusal. Neither the batch nor those after it were executed, so their commands
    /// are withdrawn. They are rerouted when a newer topology arrives, or after a delay, since a slot may be
    /// closed only briefly.
    fn wrong_group(&mut self, now_ms: u64, at: usize, known: Version) {
        let queue = &mut self.queues[at];
        queue.retry_at_once(now_ms);
        if queue.moving.is_none_or(|m| m.retry_at_ms == 0) {
            queue.reroutes += 1;
            let pause_ms = backoff::delay_ms(queue.reroutes, &mut self.rng);
            let newer = Version(self.routes.version.0 + 1);
            queue.moving = Some(Moving { version: known.max(newer), retry_at_ms: now_ms + pause_ms });
        }
    }
}
