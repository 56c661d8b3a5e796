//! Collects what a command reports about its keys: the keyspace events, and the accesses.

use bytes::Bytes;
use datatypes::{Accesses, Event, Events, Kv as _, KvMut as _, Usage};

use super::{Lookups, View};
use crate::events::{Announcement, KeyspaceEvent};

impl View<'_> {
    #[inline]
    fn announce(&mut self, db: u8, key: &[u8], event: Event, fields: &mut dyn Iterator<Item = &[u8]>) {
        let classes = self.overlay.facts.cluster.event_classes;
        if classes.announces() && self.progress.rules.is_observed {
            let event = KeyspaceEvent::new(classes, self.databases().selected(db), key, event)
                .map(|event| event.with_fields(fields));
            self.changes.notifications.events.extend(event.map(Announcement::Event));
        }
    }
}

impl Events for View<'_> {
    fn notify(&mut self, db: u8, key: &[u8], event: Event) {
        self.notify_fields(db, key, event, &mut std::iter::empty());
    }

    fn notify_fields(&mut self, db: u8, key: &[u8], event: Event, fields: &mut dyn Iterator<Item = &[u8]>) {
        if !self.changes.journal.head.is_on() {
            return self.announce(db, key, event, fields);
        }
        let fields = Vec::from_iter(fields);
        self.append_event(db, key, event, &fields);
        self.announce(db, key, event, &mut fields.into_iter());
    }

    fn wants_events(&self) -> bool {
        self.overlay.facts.cluster.event_classes.announces()
    }

    fn wants_fields(&self) -> bool {
        self.overlay.facts.cluster.event_classes.announces_fields() || self.changes.journal.head.is_on()
    }

    fn signal_modified(&mut self, head: &[u8]) {
        if self.overlay.job.is_some() || self.is_borrowed(head) {
            // The lender, or the evaluator, tells its observers of the head records that come back.
            let unchanged = self.get(head).ok().flatten();
            return unchanged.into_iter().for_each(|value| self.put(Bytes::copy_from_slice(head), value));
        }
        self.overlay.read_stamps.note(head);
        self.note_for_indexes(head);
        if self.changes.is_observed {
            self.changes.modified.push(Bytes::copy_from_slice(head));
        }
    }

    /// Makes the reply wait for the pending entry after the command found an expired key. That entry
    /// replicates the current time; before that, a new leader with a slower clock could find the key alive.
    fn record_expired_read(&mut self) {
        // The job that holds the key may have found it alive, and may extend its life.
        self.miss_held_key();
        self.has_read_expired = true;
        self.depend_on(self.progress.entry_seq);
    }
}

impl Accesses for View<'_> {
    fn record_lookup(&mut self, found: bool) {
        let Lookups { hits, misses } = &mut self.overlay.lookups;
        *(if found { hits } else { misses }) += 1;
    }

    fn record_access(&mut self, head: &[u8], now_ms: u64) {
        if !self.overlay.usage.is_lrm() {
            self.record_write(head, now_ms);
        }
    }

    fn record_write(&mut self, head: &[u8], now_ms: u64) {
        // An imported command runs at time 0.
        if now_ms > 0 && (!self.progress.rules.no_touch || self.overlay.usage.is_lrm()) {
            match &mut self.overlay.job {
                Some(job) => job.note_access(head, None),
                None => self.overlay.usage.record(head, now_ms),
            }
        }
    }

    fn set_usage(&mut self, head: &[u8], now_ms: u64, usage: Usage) {
        if now_ms > 0 {
            match &mut self.overlay.job {
                Some(job) => job.note_access(head, Some(usage)),
                None => self.overlay.usage.set(head, now_ms, usage),
            }
        }
    }

    fn frequency(&self, head: &[u8], now_ms: u64) -> Option<u8> {
        self.needs_leader();
        self.overlay.usage.frequency(head, now_ms)
    }

    fn idle_ms(&self, head: &[u8], now_ms: u64) -> u64 {
        self.needs_leader();
        self.overlay.usage.idle_ms(head, now_ms)
    }
}
