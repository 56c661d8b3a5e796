//! Records the keys that commands read for clients that use CLIENT TRACKING, in the same evaluation as the
//! read.

use commands::{
    Spec,
    flags::flag,
    namespace::Task,
    wire::{self, FLAG_SHARD, WireCommand},
};
use topology::namespace::name_of;

use super::Execution;
use crate::group::observers::Changes;

/// The state of client tracking within one batch.
pub struct TrackingState {
    /// True if any client tracks keys by prefix (CLIENT TRACKING BCAST).
    pub broadcasts: bool,
    /// The encoded keys that were read for tracking clients.
    pub reads: Vec<u8>,
    /// The index in the batch of the current command, if its client uses tracking.
    reader: Option<usize>,
    /// The id of the client that sent the current command, if it is not to be notified of its own changes;
    /// else 0.
    pub writer: u64,
}

impl TrackingState {
    pub fn new(broadcasts: bool) -> Self {
        Self { broadcasts, reads: Vec::new(), reader: None, writer: 0 }
    }

    /// Notes the client of the next command, which has index `number` in its batch.
    pub fn begin_command(&mut self, command: &WireCommand<'_>, number: usize) {
        self.writer = command.writer;
        if command.flags & wire::FLAG_TRACKED != 0 {
            self.reader = Some(number);
        }
    }

    pub fn end_command(&mut self) {
        self.reader = None;
    }

    /// Returns true if the keys that the current command reads must be tracked.
    pub fn tracks_reads(&self) -> bool {
        self.reader.is_some()
    }
}

impl Execution<'_> {
    /// Tracks the keys of a read-only command, whether or not they exist.
    pub(super) fn track_keys(&mut self, spec: &Spec, command: &WireCommand<'_>) {
        if !spec.flags.has(flag::READONLY) {
            return;
        }
        for at in spec.key_positions(&command.args) {
            let key = command.args[at];
            match command.flags & FLAG_SHARD {
                0 => self.track_key(key),
                _ => name_of(key).into_iter().for_each(|name| self.track_key(name)),
            }
        }
    }

    /// Tracks the name of a namespace that a read-only command reads through its shards.
    pub(super) fn track_namespace(&mut self, task: &Task<'_>) {
        if let Some(name) = task.name().filter(|_| task.spec.flags.has(flag::READONLY)) {
            self.track_key(name);
        }
    }

    pub(super) fn track_key(&mut self, key: &[u8]) {
        let Some(number) = self.tracking.reader else { return };
        wire::put_read(&mut self.tracking.reads, number, key);
        self.observe_read(key);
    }

    /// Makes the next change of a key invalidate it for the batch's stream.
    pub(super) fn observe_read(&mut self, key: &[u8]) {
        // Observe changes from now on, because a later command of the same batch may change the key.
        self.pending.set_observed(true);
        let invalidations = &mut self.pending.notifications().invalidations;
        self.observers.tracking.track(key, &self.incoming.sink, invalidations);
        // Only the lender learns of the changes to a borrowed key.
        if !self.incoming.batch.follows.is_empty()
            && !self.routing.slots().contains(topology::slot_of(key))
            && !self.routing.is_namespace(key)
        {
            self.observers.tracking.changed(&bytes::Bytes::copy_from_slice(key), 0, invalidations);
        }
    }

    /// Creates the invalidations for keys that the current command has changed.
    pub(super) fn invalidate_caches(&mut self, changes: &Changes) {
        let TrackingState { writer, broadcasts, .. } = self.tracking;
        self.observers.tracking.invalidate(changes, writer, broadcasts, self.pending.notifications());
    }
}
