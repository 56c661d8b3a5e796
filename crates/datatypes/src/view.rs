//! The interfaces that a command runs against: storage ([`crate::kv`]) combined with the server's hooks.
//!
//! ```text
//! ReadView         = Kv + Events + Accesses + ScanContext   for commands that only read
//! WriteView        = ReadView + KvMut + Journal             for commands that write
//! TransactionView  = WriteView + Savepoints                 for scripts
//! ```
//!
//! The three views are implemented automatically. A store that keeps no events, accesses or bookmarks leaves those traits
//! empty, but every store that is written must state its [`WriteRules`].
//! Code that only reads or writes key-value pairs takes `dyn Kv` or `dyn KvMut`, to which a view coerces.

use std::time::Duration;

use bytes::Bytes;
use topology::SlotSet;

use crate::event::Event;
use crate::kv::{Kv, KvMut, Savepoints, StoreError};

/// The past accesses that a key is given when it is created or restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Usage {
    New,
    /// The key was last accessed this many milliseconds ago.
    IdleMs(u64),
    /// The key has this access counter.
    Frequency(u8),
}

/// The conditions under which commands write.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WriteRules {
    pub is_read_only: bool,
    /// True if the store is read-only because the standby of its cluster has been promoted.
    pub is_fenced: bool,
    /// True if the commands that change something are recorded in a journal.
    pub has_journal: bool,
    /// True if the journal is applied to a server by a client, so that this server expires keys by its own clock.
    pub is_for_client: bool,
    /// True if that server is a Redis Cluster.
    pub is_for_cluster: bool,
    /// The number of databases at the end of the way back; 0 if no limit is known.
    pub databases: u8,
    /// True if some keys are kept for blocked commands, so that others may only add to them.
    pub has_reserved_keys: bool,
}

/// The hooks through which a command reports what has happened to keys. By default every report is ignored.
pub trait Events {
    /// Records a keyspace event. Subscribed clients are notified once the command's writes are committed.
    fn notify(&mut self, _db: u8, _key: &[u8], _event: Event) {}

    /// Records a keyspace event that concerns these fields of a hash.
    fn notify_fields(&mut self, db: u8, key: &[u8], event: Event, _fields: &mut dyn Iterator<Item = &[u8]>) {
        self.notify(db, key, event);
    }

    /// Returns true if keyspace events are being collected, so that callers can skip work needed only for
    /// events.
    fn wants_events(&self) -> bool {
        false
    }

    /// Returns true if events are published with the hash fields that they concern.
    fn wants_fields(&self) -> bool {
        false
    }

    /// Reports, for WATCH and client tracking, that a key changed although its head record, stored under
    /// `head`, was not rewritten. A write of the head record itself needs no such report.
    fn signal_modified(&mut self, _head: &[u8]) {}

    /// Reports that a read found an expired key or field that is still stored. The reply then depends on the
    /// current time, so a replicated store must commit that time before it replies.
    fn record_expired_read(&mut self) {}
}

/// The statistics of key lookups, and the past accesses by which keys are evicted. By default none are kept.
pub trait Accesses {
    /// Counts a read lookup of a key as a keyspace hit (`found`) or miss.
    fn record_lookup(&mut self, _found: bool) {}

    /// Records `now_ms` as the last access time of the key whose head record is stored under `head`.
    fn record_access(&mut self, _head: &[u8], _now_ms: u64) {}

    /// Records an access like [`Self::record_access`], by a command that writes.
    fn record_write(&mut self, _head: &[u8], _now_ms: u64) {}

    /// Replaces the recorded accesses to the key whose head record is stored under `head`.
    fn set_usage(&mut self, _head: &[u8], _now_ms: u64, _usage: Usage) {}

    /// Returns the logarithmic access counter of the key whose head record is stored under `head`, or `None`
    /// unless the eviction policy is LFU.
    fn frequency(&self, _head: &[u8], _now_ms: u64) -> Option<u8> {
        None
    }

    /// Returns the milliseconds since the last recorded access to the key whose head record is stored under
    /// `head`.
    fn idle_ms(&self, _head: &[u8], _now_ms: u64) -> u64 {
        0
    }
}

/// The rules for writes, and the journal of the commands that have written. By default nothing is recorded.
pub trait Journal {
    fn write_rules(&self) -> WriteRules;

    /// Reports the start or the end of a handler that may use a reserved key, because it only adds.
    fn set_adding(&mut self, _is_adding: bool) {}

    /// Returns a number that changes with each write of the current command.
    fn write_count(&self) -> usize {
        0
    }

    /// Appends a command, given as its id and its words, to the journal. The store itself appends those for the events
    /// of expiry and eviction.
    fn append_to_journal(&mut self, _db: u8, _id: u16, _words: &[&[u8]]) {}

    /// Returns true if a server that must be able to apply the journal lacks the command with this id.
    fn journal_refuses(&self, _id: u16) -> bool {
        false
    }

    /// Returns true if only such a server has this data, so that no command of the journal may reach it.
    fn journal_spares(&self, _data: Spared<'_>) -> bool {
        false
    }
}

/// A part of another server's data, about which [`Journal::journal_spares`] is asked.
#[derive(Debug, Clone, Copy)]
pub enum Spared<'a> {
    Anything,
    /// A key, with the number under which clients select its database.
    Key {
        db: u8,
        name: &'a [u8],
    },
    Indexes,
}

/// The part of the cluster that a database-wide command covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coverage {
    SomeSlots,
    /// The command covers all slots, and the store has them all.
    OwnStore,
    /// The command covers all slots, and borrows those of other groups.
    AllGroups,
}

/// The slots of which a search may read the store's own keys, and the latest time as of which it may do so.
pub struct Admitted {
    pub slots: SlotSet,
    pub time_ms: u64,
}

/// The part of a search that concerns borrowed keys.
#[derive(Default)]
pub struct Borrowed {
    /// The lenders' replies, which leave out the changed keys.
    pub replies: Vec<Bytes>,
    pub changed: Vec<Bytes>,
}

/// The context of commands that cover an entire database, such as SCAN, KEYS and FLUSHDB: the slots that they
/// apply to, and the keys at which unfinished SCANs resume. By default they cover all slots and save no keys.
pub trait ScanContext {
    /// Returns the slots that a database-wide command applies to.
    fn scope(&self) -> SlotSet {
        SlotSet::all()
    }

    fn coverage(&self) -> Coverage {
        Coverage::OwnStore
    }

    /// Checks that the store has every acknowledged change of the indexes' definitions, and of the keys of database 0 for which
    /// `is_needed` holds. Also brings the indexes up to date with the command's own writes.
    fn admit_keys(&mut self, _is_needed: &dyn Fn(&[u8]) -> bool) -> Result<Admitted, StoreError> {
        Ok(Admitted { slots: self.scope(), time_ms: u64::MAX })
    }

    /// Has all other groups answer an encoded inquiry, which concerns the keys for which `is_needed` holds. Returns `None` if the
    /// command has swapped their database 0 or changed their indexes, of which they know nothing yet.
    fn ask_lenders(
        &mut self,
        _inquiry: &[u8],
        _is_needed: &dyn Fn(&[u8]) -> bool,
    ) -> Result<Option<Borrowed>, StoreError> {
        Ok(Some(Borrowed::default()))
    }

    /// Runs `work`, and rolls its writes back. Only a store that borrows or marks keys has to offer this.
    fn try_out(&mut self, _work: &mut dyn FnMut(&mut dyn WriteView)) {}

    /// Sets whether the command reads the store's copies of lent keys.
    fn ignore_loans(&mut self, _ignores: bool) {}

    /// Checks that no unfinished command can still extend the life of the key with this head record, of which something has expired.
    fn admit_expired(&mut self, _head: &[u8]) -> Result<(), StoreError> {
        Ok(())
    }

    /// Returns a function that gives the time since this call.
    fn stopwatch(&self) -> Box<dyn Fn() -> Duration> {
        Box::new(Duration::default)
    }

    /// Returns the time that a search without a timeout of its own may take.
    fn search_timeout(&self) -> Duration {
        Duration::from_secs(10)
    }

    /// Remembers that a SCAN resumes at `key`. The next SCAN call looks the key up by `number`, which is
    /// derived from the key.
    fn save_bookmark(&mut self, _number: u64, _key: &[u8]) {}

    /// Returns the key at which a SCAN resumes, saved under `number`, unless the bookmark was evicted.
    fn load_bookmark(&self, _number: u64) -> Option<Bytes> {
        None
    }
}

/// The interface of a read-only command: readable storage and the server's hooks.
pub trait ReadView: Kv + Events + Accesses + ScanContext {}

impl<T: Kv + Events + Accesses + ScanContext> ReadView for T {}

/// The interface of a write command: writable storage and the server's hooks.
pub trait WriteView: ReadView + KvMut + Journal {}

impl<T: ReadView + KvMut + Journal> WriteView for T {}

/// The interface of a script: writable storage with savepoints, and the server's hooks.
pub trait TransactionView: WriteView + Savepoints {}

impl<T: WriteView + Savepoints> TransactionView for T {}
