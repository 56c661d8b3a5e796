//! Looks up and writes Redis keys. A lookup hides expired keys; a write keeps the key counts, the expiry
//! index and the parts of a collection consistent with the key's head record.
//!
//! Invariants of a store that is written only through [`Keyspace`], [`crate::active_expire`],
//! [`crate::eviction`] and [`crate::slots`]:
//! - The key count of a slot and database equals the number of head records there, and the count of expiring
//!   keys equals the number of those records that have an expiry.
//! - Each head record that expires, or has a field that expires, has exactly one entry in the expiry index,
//!   at the time [`Record::next_expiry`].
//! - Each index entry points to such a record, or is a leftover from a large [flush](crate::slots::flush).
//! - Each part belongs to the one head record that names its slot, database and collection id, and that record
//!   contains the number of elements. A record that names another place than its own is [listed](crate::displaced).

use bytes::Bytes;
use topology::Feature;

use crate::derived::{self, Derived};
use crate::event::{self, Event};
use crate::key::{self, Parts};
use crate::kv::StoreError;
use crate::layout::{Large, all_fields_expired, drop_parts};
use crate::random::Random;
use crate::record::{Record, Type};
use crate::view::{ReadView, Usage, WriteView};

/// Read-only access to the keys of one database, with expiry evaluated at a fixed time.
pub struct Reader<'a> {
    pub(crate) kv: &'a mut dyn ReadView,
    pub(crate) db: u8,
    now_ms: u64,
}

impl<'a> Reader<'a> {
    pub fn new(kv: &'a mut dyn ReadView, db: u8, now_ms: u64) -> Self {
        Self { kv, db, now_ms }
    }

    /// Returns the record of `key`, or `None` if the key is missing or expired. Updates the key's access
    /// time, counts a hit or miss, and emits a `keymiss` event on a miss.
    pub fn lookup(&mut self, key: &[u8]) -> Result<Option<Record>, StoreError> {
        let head = key::head_buf(self.db, key);
        let found = self.find(&head)?;
        if found.is_some() {
            self.kv.record_access(&head, self.now_ms);
        }
        Ok(self.report_lookup(key, found))
    }

    /// Returns the type and the expiry time of `key`. It counts like [`Self::lookup`], but leaves the access time unchanged.
    pub fn type_and_expiry(&mut self, key: &[u8]) -> Result<Option<(Type, Option<u64>)>, StoreError> {
        let head = key::head_buf(self.db, key);
        let stored = self.kv.get_outline(&head)?;
        let found = self.visible(&head, stored)?;
        Ok(self.report_lookup(key, found).map(|record| (record.kind, record.expiry_ms)))
    }

    /// Returns true if `key` exists. It counts like [`Self::lookup`].
    pub fn touch(&mut self, key: &[u8]) -> Result<bool, StoreError> {
        let exists = self.type_and_expiry(key)?.is_some();
        if exists {
            self.kv.record_access(&key::head_buf(self.db, key), self.now_ms);
        }
        Ok(exists)
    }

    /// Returns the record of `key` unless it is missing or expired, without access time, statistics or
    /// events.
    pub fn peek(&mut self, key: &[u8]) -> Result<Option<Record>, StoreError> {
        self.find(&key::head_buf(self.db, key))
    }

    fn report_lookup(&mut self, key: &[u8], found: Option<Record>) -> Option<Record> {
        self.kv.record_lookup(found.is_some());
        if found.is_none() {
            self.kv.notify(self.db, key, event::KEYMISS);
        }
        found
    }

    fn find(&mut self, head: &[u8]) -> Result<Option<Record>, StoreError> {
        let stored = self.kv.get(head)?;
        self.visible(head, stored)
    }

    #[inline]
    fn visible(&mut self, head: &[u8], stored: Option<Bytes>) -> Result<Option<Record>, StoreError> {
        let Some(stored) = stored else { return Ok(None) };
        let record = Record::decode(stored)?;
        Ok(is_visible(self.kv, &record, head, self.now_ms)?.then_some(record))
    }
}

/// Returns true if a stored key has not expired and, for a hash, at least one field has not expired.
fn is_visible(kv: &mut dyn ReadView, record: &Record, head: &[u8], now_ms: u64) -> Result<bool, StoreError> {
    if record.next_expiry().is_none_or(|when| when > now_ms) {
        return Ok(true);
    }
    kv.record_expired_read();
    Ok(record.is_live(now_ms) && !all_fields_expired(kv, record, head, now_ms)?)
}

/// Read and write access to the keys of one database, with expiry evaluated at a fixed time.
pub struct Keyspace<'a> {
    pub(crate) kv: &'a mut dyn WriteView,
    db: u8,
    pub(crate) now_ms: u64,
    random: Random,
}

/// The result of looking up a key in order to write it. Valid until the key is next written.
#[derive(Debug)]
pub struct Entry {
    head: Bytes,
    /// The stored record, even if it has expired: an expired key is still counted and still in the expiry
    /// index.
    stored: Option<Record>,
    live: bool,
}

impl Entry {
    /// Returns the entry of a record that has not expired, without counting that as an access.
    pub(crate) fn of_live(head: Bytes, record: Record) -> Self {
        Self { head, stored: Some(record), live: true }
    }

    /// Returns the key's record, or `None` if the key is missing or has expired.
    pub fn live(&self) -> Option<&Record> {
        self.stored.as_ref().filter(|_| self.live)
    }

    /// Returns the type of the key's value, or `None` if the key is missing or has expired.
    pub fn kind(&self) -> Option<Type> {
        self.live().map(|record| record.kind)
    }

    /// Returns the store key of the head record.
    pub(crate) fn head(&self) -> &[u8] {
        &self.head
    }

    /// Returns the stored record, even if it has expired.
    pub(crate) fn stored(&self) -> Option<&Record> {
        self.stored.as_ref()
    }

    /// Returns true if the stored record is that of the large collection `id`.
    pub(crate) fn is_of(&self, id: u64) -> bool {
        self.stored_id() == Some(id)
    }

    fn stored_id(&self) -> Option<u64> {
        self.stored.as_ref().and_then(Record::collection_id)
    }

    fn derived(&self) -> Option<Derived> {
        self.stored.as_ref().map(Derived::of)
    }
}

impl<'a> Keyspace<'a> {
    /// Opens database `db` at time `now_ms`. `seed` seeds the random ids of new large collections.
    pub fn new(kv: &'a mut dyn WriteView, db: u8, now_ms: u64, seed: u64) -> Self {
        Self { kv, db, now_ms, random: Random::new(seed) }
    }

    /// Looks up `key` in order to write it. Costs one read of the store.
    pub fn entry(&mut self, key: &[u8]) -> Result<Entry, StoreError> {
        self.entry_in(self.db, key)
    }

    /// Looks up `key` for a command that both returns and changes its value. Counts a hit or miss, and emits
    /// a `keymiss` event if the key is missing.
    pub fn read_entry(&mut self, key: &[u8]) -> Result<Entry, StoreError> {
        let entry = self.entry(key)?;
        self.kv.record_lookup(entry.live().is_some());
        if entry.live().is_none() {
            self.notify(key, event::KEYMISS);
        }
        Ok(entry)
    }

    /// Looks up `key` in database `db`, instead of the selected database, in order to write it.
    pub fn entry_in(&mut self, db: u8, key: &[u8]) -> Result<Entry, StoreError> {
        let head = key::head(db, key);
        let stored = self.kv.get(&head)?;
        self.entry_of(head, stored)
    }

    /// Looks up `key` only to delete it or to replace its value. The record may be an [outline](Record::outline), so the
    /// caller must neither read its payload nor store it again.
    pub fn blind_entry(&mut self, key: &[u8]) -> Result<Entry, StoreError> {
        let head = key::head(self.db, key);
        let stored = self.kv.get_outline(&head)?;
        self.entry_of(head, stored)
    }

    #[inline]
    fn entry_of(&mut self, head: Bytes, stored: Option<Bytes>) -> Result<Entry, StoreError> {
        let stored = stored.map(Record::decode).transpose()?;
        let live = match &stored {
            Some(record) => is_visible(self.kv, record, &head, self.now_ms)?,
            None => false,
        };
        if live {
            self.kv.record_write(&head, self.now_ms);
        }
        Ok(Entry { head, stored, live })
    }

    /// Emits a keyspace event for `key` in the selected database.
    pub fn notify(&mut self, key: &[u8], event: Event) {
        self.notify_in(self.db, key, event);
    }

    /// Emits a keyspace event for `key` in database `db`.
    pub fn notify_in(&mut self, db: u8, key: &[u8], event: Event) {
        self.kv.notify(db, key, event);
    }

    /// Emits `event` for these fields of the hash at `key`, unless there are none.
    pub fn notify_fields<'f>(
        &mut self,
        key: &[u8],
        event: Event,
        fields: impl IntoIterator<Item = &'f [u8]>,
    ) {
        let mut fields = fields.into_iter().peekable();
        if fields.peek().is_some() {
            self.kv.notify_fields(self.db, key, event, &mut fields);
        }
    }

    /// Emits the events for a key of database `db` whose value of type `old`, if it had one, gives way to one of
    /// type `new`.
    pub fn notify_overwritten(&mut self, db: u8, key: &[u8], old: Option<Type>, new: Type) {
        if let Some(old) = old.filter(|_| self.kv.wants_events()) {
            self.kv.notify(db, key, event::OVERWRITTEN);
            if old != new {
                self.kv.notify(db, key, event::TYPE_CHANGED);
            }
        }
    }

    /// Looks up `key` like [`Self::blind_entry`], for a command that then replaces its value by one of type `new`.
    pub fn entry_to_overwrite(&mut self, key: &[u8], new: Type) -> Result<Entry, StoreError> {
        let entry = self.blind_entry(key)?;
        self.notify_overwritten(self.db, key, entry.kind(), new);
        Ok(entry)
    }

    /// Returns the newest format in which values may be written.
    pub fn format(&self) -> topology::Format {
        self.kv.format()
    }

    /// Emits `event` after elements were removed from the collection at `key`, followed by a `del` event if
    /// removing the last element deleted the key.
    pub fn notify_removed(&mut self, key: &[u8], event: Event) -> Result<(), StoreError> {
        self.notify(key, event);
        self.notify_if_emptied(key)
    }

    /// Emits a `del` event if `key`, from which elements were removed, no longer exists.
    pub fn notify_if_emptied(&mut self, key: &[u8]) -> Result<(), StoreError> {
        if self.kv.wants_events() && self.kv.get(&key::head_buf(self.db, key))?.is_none() {
            self.notify(key, event::DEL);
        }
        Ok(())
    }

    /// Stores `record` under the entry's key, replacing any old value. If the record has already expired,
    /// deletes the key instead. A record with the collection id of the stored one keeps the place of its parts.
    pub fn put(&mut self, entry: Entry, record: &Record) {
        let same = entry.stored.as_ref().filter(|stored| stored.collection_id() == record.collection_id());
        match same.and_then(|stored| stored.place) {
            None => self.put_in_place(entry, record),
            place => self.put_in_place(entry, &Record { place, ..record.clone() }),
        }
    }

    /// Stores the record of a large value whose parts have changed, or only reports the change if the live record
    /// is the same.
    pub(crate) fn put_unless_same(&mut self, entry: Entry, record: &Record) {
        if entry.live().is_some_and(|live| live.large && live.payload == record.payload) {
            self.kv.signal_modified(&entry.head);
        } else {
            self.put(entry, record);
        }
    }

    fn put_in_place(&mut self, entry: Entry, record: &Record) {
        let parts = record.parts(&entry.head);
        if let Some(head) = self.prepare_put(entry, Derived::of(record), parts) {
            self.kv.amend(head, record.encode());
        }
    }

    /// Sets or removes the expiry time of a live key. A time in the past deletes the key.
    pub fn set_expiry(&mut self, entry: Entry, expiry_ms: Option<u64>) {
        if let Some(record) = entry.live() {
            let record = Record { expiry_ms, ..record.clone() };
            self.put_in_place(entry, &record);
        }
    }

    /// Moves the value and expiry of the live key `source` to the key `target`, overwriting any value there. The
    /// parts of a large value stay where they are, unless the store's format or a borrowed key requires a copy.
    pub fn rename(&mut self, source: Entry, target: Entry) -> Result<(), StoreError> {
        let Some(mut record) = source.live().cloned() else { return Ok(()) };
        let place = record.place_of_parts(&source.head);
        let was_displaced = record.place.is_some();
        record.place = (record.large && place != key::place(&target.head)).then_some(place);
        let is_borrowed = || self.kv.is_borrowed(&source.head) || self.kv.is_borrowed(&target.head);
        if record.place.is_some() && !self.kv.format().allows(Feature::DisplacedParts)
            || (was_displaced || record.place.is_some()) && is_borrowed()
        {
            self.copy(&source, target)?;
            self.remove(source);
            return Ok(());
        }
        self.remove_head(source);
        self.notify_replaced(&target);
        self.put_in_place(target, &record);
        Ok(())
    }

    /// Copies the value and expiry of the live key `source` to the key `target`, overwriting any value there.
    pub fn copy(&mut self, source: &Entry, target: Entry) -> Result<(), StoreError> {
        let Some(record) = source.live() else { return Ok(()) };
        let copy = match Large::of(record, &source.head)? {
            None => record.clone(),
            Some(large) => {
                let id = self.fresh_id(&target)?;
                let is_packed = matches!(record.kind, Type::Hash | Type::Set)
                    && large.expiring.is_none()
                    && self.format().allows(Feature::Packs);
                let copy = if is_packed { Large::copy_packed } else { Large::copy_parts };
                let copy = copy(&large, self.kv, &target.head, id)?;
                Record { payload: copy.payload(), place: None, ..record.clone() }
            }
        };
        self.notify_replaced(&target);
        self.put(target, &copy);
        Ok(())
    }

    /// Deletes the key and all its parts, if the key is stored.
    pub fn remove(&mut self, entry: Entry) {
        if let Some(record) = &entry.stored {
            drop_parts(self.kv, &entry.head, record);
        }
        self.remove_head(entry);
    }

    /// Deletes only the head record of a key whose parts are already deleted or now belong to another key.
    pub(crate) fn remove_head(&mut self, entry: Entry) {
        let Some(old) = entry.derived() else { return };
        self.notify_expired(&entry);
        derived::delete_head(self.kv, entry.head, old);
    }

    /// Returns an unpredictable random number.
    pub(crate) fn random(&mut self) -> u64 {
        self.random.next_u64()
    }

    /// Returns a random collection id under which nothing is stored in the slot and database of the entry's key.
    pub(crate) fn fresh_id(&mut self, entry: &Entry) -> Result<u64, StoreError> {
        loop {
            let id = self.random.next_u64();
            if !entry.is_of(id) && Large::is_vacant(self.kv, &entry.head, id)? {
                self.kv.begin_collection(key::parts(&entry.head, id));
                return Ok(id);
            }
        }
    }

    /// Updates all that depends on a head record, whose new value has the range `parts` if it is large. Returns the key under
    /// which the caller must store the record, unless that has already expired.
    pub(crate) fn prepare_put(&mut self, entry: Entry, new: Derived, parts: Option<Parts>) -> Option<Bytes> {
        let stored_parts = entry.stored.as_ref().and_then(|stored| stored.parts(&entry.head));
        if new.expiry_ms.is_some_and(|when| when <= self.now_ms) {
            if let Some(parts) = parts.filter(|_| stored_parts != parts) {
                self.kv.delete_range(Bytes::copy_from_slice(&parts.from), Bytes::copy_from_slice(&parts.to));
            }
            self.remove(entry);
            return None;
        }
        if let Some(replaced) = entry.stored.as_ref().filter(|_| stored_parts != parts) {
            drop_parts(self.kv, &entry.head, replaced);
        }
        derived::update(self.kv, &entry.head, entry.derived(), Some(new));
        if !entry.live {
            self.notify_expired(&entry);
            self.notify_for(&entry, event::NEW);
            self.kv.set_usage(&entry.head, self.now_ms, Usage::New);
        }
        Some(entry.head)
    }

    /// Emits a `new` event if the entry's key exists, for commands that Redis implements by deleting the key
    /// and creating it again.
    pub fn notify_replaced(&mut self, entry: &Entry) {
        if entry.live {
            self.notify_for(entry, event::NEW);
        }
    }

    /// Emits an `expired` event if the entry's key had expired but was still stored until this write.
    fn notify_expired(&mut self, entry: &Entry) {
        if entry.stored.is_some() && !entry.live {
            self.notify_for(entry, event::EXPIRED);
        }
    }

    fn notify_for(&mut self, entry: &Entry, event: Event) {
        if let Some(at) = key::parse_head(&entry.head) {
            self.kv.notify(at.db, at.key, event);
        }
    }
}
