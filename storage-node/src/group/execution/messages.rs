//! Publishes the messages of scripts and transactions in the order of their commits (ADR 42).
//!
//! A message gets its [`Ordinal`] once its script or transaction can no longer be rolled back, so the numbers have no
//! gaps. A message for a channel of this group then waits with the pending entry. Any other goes back to the proxy
//! with the reply, and the leader of its channel restores the order.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::v1::{Ordinal, Publication};
use resp::Reply;
use topology::{GroupId, slot_of};

use super::Execution;
use crate::events::{Announcement, channel_kind};

/// The ordinal of the last message for each group's channels, within one leadership.
#[derive(Default)]
pub struct Sequences(BTreeMap<GroupId, Ordinal>);

/// Creates a message that has no ordinal yet.
pub fn message(shard: bool, channel: &[u8], payload: &[u8]) -> Publication {
    let copy = Bytes::copy_from_slice;
    Publication { shard, channel: copy(channel), payload: copy(payload), ordinal: None }
}

impl Execution<'_> {
    /// Publishes the messages of the script that has just ended.
    pub(super) fn publish_script_messages(&mut self) {
        for message in std::mem::take(&mut self.messages) {
            self.publish_for_script(message);
        }
    }

    pub(super) fn publish_for_script(&mut self, message: Publication) {
        let for_proxy = self.publish(message);
        self.side_effects.published.extend(for_proxy);
    }

    /// Publishes the message of a PUBLISH in a transaction, and returns the reply that
    /// [`commands::wire::SHARD_CHANNEL`] describes.
    pub(super) fn publish_for_transaction(&mut self, message: Publication) -> Reply {
        let kind = channel_kind(message.shard);
        let receivers = self.shared.node.events.receivers(self.shared.group, kind, &message.channel);
        match self.publish(message).map(|message| message.ordinal) {
            None => Reply::Int(receivers.cast_signed()),
            Some(None) => Reply::Null,
            Some(Some(ordinal)) => {
                Reply::Array([ordinal.sequence, ordinal.number].map(|n| Reply::Int(n.cast_signed())).into())
            }
        }
    }

    /// Gives a message its ordinal. Returns the message if its channel belongs to another group.
    fn publish(&mut self, mut message: Publication) -> Option<Publication> {
        if self.pending.job().is_some() {
            // The evaluator publishes the message when it commits the job.
            self.pending
                .notifications()
                .events
                .push(Announcement::Message(Ordinal::default(), Box::new(message)));
            return None;
        }
        let slot = slot_of(&message.channel);
        if self.routing.slots().contains(slot) {
            let ordinal = self.next_ordinal(self.shared.group);
            self.pending.notifications().events.push(Announcement::Message(ordinal, Box::new(message)));
            return None;
        }
        let owner = self.facts.directory.owner(slot);
        message.ordinal = owner.map(|group| self.next_ordinal(group));
        Some(message)
    }

    fn next_ordinal(&mut self, group: GroupId) -> Ordinal {
        let first = || Ordinal { sequence: self.random.next_u64().max(1), number: 0 };
        let ordinal = self.sequences.0.entry(group).or_insert_with(first);
        ordinal.number += 1;
        *ordinal
    }
}
