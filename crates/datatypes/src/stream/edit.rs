//! Edits a stream and writes its head record to the keyspace.

use bytes::Bytes;

use super::Stream;
use super::parts::{Parts, owned};
use super::state::State;
use crate::keyspace::{Entry, Keyspace};
use crate::kv::StoreError;
use crate::record::{Record, Type};
use crate::view::WriteView;

/// An open edit of a stream. Parts are written immediately; the head record is written by [`Self::save`].
#[must_use = "call `save` to store the changes"]
pub struct StreamEdit<'a, 'kv> {
    keyspace: &'a mut Keyspace<'kv>,
    entry: Entry,
    expiry_ms: Option<u64>,
    stream: Stream,
    /// The metadata in the stored head record, or `None` for a new stream.
    stored: Option<State>,
}

impl<'a> Keyspace<'a> {
    /// Opens the stream at the entry's key for editing, or returns `None` if the key is missing. The caller
    /// must have checked that an existing value is a stream.
    pub fn stream(&mut self, entry: Entry) -> Result<Option<StreamEdit<'_, 'a>>, StoreError> {
        StreamEdit::open(self, entry)
    }

    /// Starts a new, empty stream that replaces the value at the entry's key when it is saved.
    pub fn create_stream(
        &mut self,
        entry: Entry,
        expiry_ms: Option<u64>,
    ) -> Result<StreamEdit<'_, 'a>, StoreError> {
        StreamEdit::create(self, entry, expiry_ms)
    }
}

impl<'a, 'kv> StreamEdit<'a, 'kv> {
    /// Opens the stream at the entry's key for editing. Returns `None` if the key is missing.
    fn open(keyspace: &'a mut Keyspace<'kv>, entry: Entry) -> Result<Option<Self>, StoreError> {
        let Some(record) = entry.live() else { return Ok(None) };
        let expiry_ms = record.expiry_ms;
        let Some(stream) = Stream::under(record, entry.head())? else { return Ok(None) };
        Ok(Some(Self { keyspace, entry, expiry_ms, stream, stored: Some(stream.state) }))
    }

    /// Creates an empty stream that replaces the value at the entry's key when it is saved.
    fn create(
        keyspace: &'a mut Keyspace<'kv>,
        entry: Entry,
        expiry_ms: Option<u64>,
    ) -> Result<Self, StoreError> {
        let id = keyspace.fresh_id(&entry)?;
        let parts = Parts::new(entry.head(), id);
        keyspace.kv.put(owned(&parts.anchor()), Bytes::new());
        let stream = Stream { state: State::default(), parts, id };
        Ok(Self { keyspace, entry, expiry_ms, stream, stored: None })
    }

    /// Returns the stream and its store as two separate mutable borrows.
    pub fn split(&mut self) -> (&mut Stream, &mut dyn WriteView) {
        (&mut self.stream, self.keyspace.kv)
    }

    /// Writes the stream's head record if its metadata changed.
    pub fn save(self) {
        if self.stored == Some(self.stream.state) {
            return;
        }
        let payload = self.stream.state.payload(self.stream.id);
        let string = Record::string(payload);
        let record = Record { kind: Type::Stream, expiry_ms: self.expiry_ms, large: true, ..string };
        self.keyspace.put(self.entry, &record);
    }
}
