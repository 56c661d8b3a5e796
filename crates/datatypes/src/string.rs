//! Reads and writes strings, which lie in their head record while they are short and in [chunks](Chunked) otherwise.
//!
//! A long string of an earlier format stays in its head record until its bytes are next written.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use topology::Feature;

use crate::derived::Derived;
use crate::key;
use crate::keyspace::{Entry, Keyspace, Reader};
use crate::kv::{Kv, StoreError};
use crate::layout::{CHUNK_BYTES, Chunked, VisitChunk};
use crate::record::{Record, StringForm, corrupt, encode_string};

/// The longest string or JSON document, in bytes, that is written into its head record.
pub const INLINE_BYTES_MAX: usize = 32 << 10;

/// A read-only handle to a string.
#[derive(Debug, Clone)]
pub enum Text {
    Whole(Bytes),
    Chunked(Chunked),
}

impl Default for Text {
    fn default() -> Self {
        Self::Whole(Bytes::new())
    }
}

impl Text {
    /// Opens the string in `record`, which is stored at `key` in database `db`.
    #[inline]
    pub fn of(record: Record, db: u8, key: &[u8]) -> Result<Self, StoreError> {
        if record.large {
            Self::under(&record, &key::head_buf(db, key))
        } else {
            Ok(Self::Whole(record.payload))
        }
    }

    pub(crate) fn under(record: &Record, head: &[u8]) -> Result<Self, StoreError> {
        if !record.large {
            return Ok(Self::Whole(record.payload.clone()));
        }
        Chunked::of(record, head).map(Self::Chunked).ok_or_else(corrupt)
    }

    pub fn len(&self) -> usize {
        match self {
            Self::Whole(bytes) => bytes.len(),
            Self::Chunked(chunks) => chunks.len,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the whole string.
    #[inline]
    pub fn all(self, kv: &mut dyn Kv) -> Result<Bytes, StoreError> {
        match self {
            Self::Whole(bytes) => Ok(bytes),
            Self::Chunked(chunks) => self.read(kv, 0..chunks.len),
        }
    }

    /// Returns the bytes in `range`, as far as the string has them, in the buffers of the store.
    pub fn pieces(&self, kv: &mut dyn Kv, range: Range<usize>) -> Result<Vec<Bytes>, StoreError> {
        let range = self.clamp(range);
        let mut pieces = Vec::new();
        match self {
            Self::Whole(bytes) => pieces.push(bytes.slice(range)),
            Self::Chunked(chunks) => {
                // The caller will copy them.
                crate::memory::check(range.len())?;
                chunks.each(kv, range, |_, piece| {
                    pieces.push(piece);
                    ControlFlow::Continue(())
                })?;
            }
        }
        Ok(pieces)
    }

    /// Returns the bytes in `range`, as far as the string has them.
    pub fn read(&self, kv: &mut dyn Kv, range: Range<usize>) -> Result<Bytes, StoreError> {
        let range = self.clamp(range);
        if let Self::Whole(bytes) = self {
            return Ok(bytes.slice(range));
        }
        crate::memory::check(range.len())?;
        let mut bytes = Vec::with_capacity(range.len());
        self.each(kv, range, &mut |_, piece| {
            bytes.extend_from_slice(piece);
            ControlFlow::Continue(())
        })?;
        Ok(bytes.into())
    }

    /// Visits the bytes in `range`, as far as the string has them, in pieces that are not empty.
    pub fn each(
        &self,
        kv: &mut dyn Kv,
        range: Range<usize>,
        visit: &mut VisitChunk<'_>,
    ) -> Result<(), StoreError> {
        let range = self.clamp(range);
        match self {
            Self::Chunked(chunks) => return chunks.each(kv, range, |at, piece| visit(at, &piece)),
            Self::Whole(_) if range.is_empty() => {}
            Self::Whole(bytes) => _ = visit(range.start, &bytes[range]),
        }
        Ok(())
    }

    fn clamp(&self, range: Range<usize>) -> Range<usize> {
        range.start.min(self.len())..range.end.min(self.len())
    }
}

impl Reader<'_> {
    /// Returns the whole string in `record`, which was looked up at `key`.
    #[inline]
    pub fn string(&mut self, record: Record, key: &[u8]) -> Result<Bytes, StoreError> {
        Text::of(record, self.db, key)?.all(self.kv)
    }
}

impl<'kv> Keyspace<'kv> {
    /// Returns the whole string at the entry's key, or `None` if the key is missing. The caller must have checked
    /// the type.
    pub fn string(&mut self, entry: &Entry) -> Result<Option<Bytes>, StoreError> {
        entry.live().map(|record| Text::under(record, entry.head())?.all(self.kv)).transpose()
    }

    /// Stores a string under the entry's key, replacing any old value.
    #[inline]
    pub fn put_string(&mut self, entry: Entry, value: &[u8], expiry_ms: Option<u64>) {
        self.put_string_as(entry, value, StringForm::Natural, expiry_ms);
    }

    /// Stores a string like [`Self::put_string`], with a hint for its OBJECT ENCODING.
    pub fn put_string_as(&mut self, entry: Entry, value: &[u8], form: StringForm, expiry_ms: Option<u64>) {
        if self.wants_parts(value.len()) && expiry_ms.is_none_or(|when| when > self.now_ms) {
            let old = entry.stored().and_then(|old| Chunked::of(old, entry.head())).filter(Chunked::is_short);
            // Without an id, the string is still valid in its head record.
            if let Some(mut chunks) =
                old.or_else(|| Some(Chunked::new(entry.head(), self.fresh_id(&entry).ok()?)))
            {
                chunks.replace(self.kv, value);
                return self.put(entry, &chunks.record(expiry_ms));
            }
        }
        if let Some(head) = self.prepare_put(entry, Derived::of_short_string(expiry_ms), None) {
            self.kv.put(head, encode_string(value, form, expiry_ms));
        }
    }

    /// Stores a string of `len` bytes like [`Self::put_string_as`]. `make` returns each range of about `piece_bytes`, and may read
    /// the old value.
    pub fn put_string_in_pieces(
        &mut self,
        entry: Entry,
        (len, piece_bytes): (usize, usize),
        mut make: impl FnMut(&mut dyn Kv, Range<usize>) -> Result<Vec<u8>, StoreError>,
    ) -> Result<(), StoreError> {
        let step = piece_bytes.next_multiple_of(CHUNK_BYTES);
        if len <= step || !self.wants_parts(len) {
            let whole = make(self.kv, 0..len)?;
            self.put_string_as(entry, &whole, StringForm::Raw, None);
            return Ok(());
        }
        let mut chunks = Chunked::new(entry.head(), self.fresh_id(&entry)?);
        for from in (0..len).step_by(step) {
            let piece = make(self.kv, from..len.min(from + step))?;
            chunks.extend(self.kv, &piece);
        }
        self.put(entry, &chunks.record(None));
        Ok(())
    }

    /// Opens the string at the entry's key for editing, or an empty one if the key is missing. The caller must
    /// have checked the type.
    pub fn edit_string(&mut self, entry: Entry) -> Result<TextEdit<'_, 'kv>, StoreError> {
        let text = entry.live().map(|record| Text::under(record, entry.head())).transpose()?;
        Ok(TextEdit { keyspace: self, entry, text: text.unwrap_or_default(), is_changed: false })
    }

    /// Returns true if a string or document of `len` bytes is written in parts.
    pub(crate) fn wants_parts(&self, len: usize) -> bool {
        len > INLINE_BYTES_MAX && self.kv.format().allows(Feature::ValueParts)
    }
}

/// An open edit of a string. The changes are complete only after [`Self::save`].
#[must_use = "call `save` to store the changes"]
pub struct TextEdit<'a, 'kv> {
    keyspace: &'a mut Keyspace<'kv>,
    entry: Entry,
    text: Text,
    is_changed: bool,
}

impl TextEdit<'_, '_> {
    pub fn len(&self) -> usize {
        self.text.len()
    }

    pub fn is_empty(&self) -> bool {
        self.text.is_empty()
    }

    /// Returns the bytes in `range`, as far as the string has them.
    pub fn read(&mut self, range: Range<usize>) -> Result<Bytes, StoreError> {
        self.text.read(self.keyspace.kv, range)
    }

    /// Overwrites the string from `offset` on. A string that ends before `offset` is first padded with zeros.
    pub fn write(&mut self, offset: usize, bytes: &[u8]) -> Result<(), StoreError> {
        let len = self.len().max(offset + bytes.len());
        if let Text::Whole(old) = &self.text
            && self.keyspace.wants_parts(len)
        {
            let mut chunks = Chunked::new(self.entry.head(), self.keyspace.fresh_id(&self.entry)?);
            chunks.replace(self.keyspace.kv, old);
            self.text = Text::Chunked(chunks);
        }
        self.is_changed = true;
        match &mut self.text {
            Text::Whole(whole) => {
                // Only the first write copies the stored bytes.
                let mut edited = Vec::from(std::mem::take(whole));
                crate::memory::check(len)?;
                edited.resize(len, 0);
                edited[offset..offset + bytes.len()].copy_from_slice(bytes);
                *whole = edited.into();
                Ok(())
            }
            Text::Chunked(chunks) => chunks.write(self.keyspace.kv, offset, bytes),
        }
    }

    /// Writes the head record if it has changed.
    pub fn save(self) {
        let Self { keyspace, entry, text, is_changed } = self;
        let expiry_ms = entry.live().and_then(|record| record.expiry_ms);
        match text {
            _ if !is_changed => {}
            Text::Whole(bytes) => keyspace.put_string_as(entry, &bytes, StringForm::Raw, expiry_ms),
            Text::Chunked(chunks) => keyspace.put_unless_same(entry, &chunks.record(expiry_ms)),
        }
    }
}
