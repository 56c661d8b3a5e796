//! Sends keyspace events, messages and invalidations of client caches, in the right order with the replies.

use std::mem::take;

use proto::v1::{ImportPhase, Publication};

use super::{
    Evaluator,
    proposals::{HeldReply, InFlight},
};
use crate::{
    events::Announcement,
    group::{
        execution::disk_bytes,
        observers::{Notifications, send_invalidations, send_lost_invalidations},
    },
};

impl Evaluator {
    /// Sends the notifications and the held replies of an entry that is settled.
    pub(super) fn send_settled(&self, entry: InFlight) {
        let group = self.shared.group;
        let hub = &self.shared.node.events;
        let Notifications { events, invalidations, changed } = entry.written.notifications;
        if !events.is_empty() {
            self.announce(events);
        }
        if !changed.is_empty() {
            hub.announce_changes(group, &changed);
        }
        entry.held.into_iter().for_each(HeldReply::send);
        // Send invalidations after the replies, because some replies contain the values from before the
        // change.
        send_invalidations(group, invalidations);
    }

    fn announce(&self, announcements: Vec<Announcement>) {
        for announcement in &announcements {
            // A replica makes its own keyspace events.
            if let Announcement::Message(_, message) = announcement {
                self.shared.replicate(|| Publication::clone(message));
            }
        }
        self.shared.node.events.announce(self.shared.group, announcements);
    }

    /// Adds the published messages to the journal while a Redis replica follows (ADR 81).
    pub(super) fn journal_messages(&mut self) {
        // A revert waits until the origin has reached the end of the journal, so that end must stand still.
        let is_wanted = self.is_serving()
            && self.pending.journal().head.is_followed(self.time.now_ms())
            && self.pending.import_phase() != ImportPhase::ImportReturning;
        self.shared.messages.set_open(is_wanted);
        let mut room = None;
        while is_wanted
            && self.state().has_room()
            && let Some(message) = self.shared.messages.pop()
        {
            let room = *room.get_or_insert_with(|| self.measure_room());
            let needed = disk_bytes(self.pending.len() + message.channel.len() + message.payload.len());
            if !room.is_last && needed < room.bytes.min(self.shared.node.disk_space.bytes()) {
                self.need_entry();
                let (journal, effects) = self.pending.journal_and_effects();
                journal.push_message(&message);
                effects.journal_bytes = journal.bytes();
            }
        }
    }

    /// Sends the keyspace events and invalidations caused by commands that wrote nothing. If an entry is in
    /// flight they are sent after it, because replies that must precede them may be waiting for that entry.
    pub(super) fn send_read_notifications(&mut self) {
        if !self.pending.is_empty() || self.suspended.is_some() {
            return;
        }
        let Notifications { events, invalidations, .. } = self.pending.notifications();
        if let Some(last) = self.proposals.notifications().next_back() {
            last.events.append(events);
            last.invalidations.append(invalidations);
            return;
        }
        if !events.is_empty() {
            let events = take(events);
            self.announce(events);
        }
        send_invalidations(self.shared.group, take(&mut self.pending.notifications().invalidations));
    }

    /// Tells the clients that cache keys or wait for them that any key may have changed. Blocked commands are resent.
    pub(super) fn invalidate_everything(&mut self) {
        let notifications = self.pending.notifications();
        self.observers.tracking.invalidate_all(&mut notifications.invalidations);
        notifications.changed.flushed |= self.shared.node.events.broadcasts();
        self.observers.blocked.refuse_all(&mut self.table);
    }

    /// Clears the client tracking table and notifies every stream in it that all its keys may have changed.
    pub(super) fn stop_tracking(&mut self) {
        let mut invalidations = take(&mut self.pending.notifications().invalidations);
        invalidations.extend(self.proposals.notifications().flat_map(|held| held.invalidations.drain(..)));
        self.observers.tracking.invalidate_all(&mut invalidations);
        self.suspended.iter_mut().for_each(|suspended| suspended.lose_tracking());
        send_lost_invalidations(self.shared.group, invalidations.into_iter());
        if self.shared.node.events.broadcasts() {
            self.shared.node.events.close(self.shared.group);
        }
    }

    /// Invalidates all tracked keys once the lease has been missing for several ticks. A leader that is cut
    /// off would otherwise never report the changes that a new leader makes.
    pub(super) fn stop_stale_tracking(&mut self) {
        let is_stale =
            self.observers.is_tracking_stale(|| self.leadership.hears_quorum(&self.shared, &self.raft));
        if is_stale {
            self.stop_tracking();
        }
    }
}
