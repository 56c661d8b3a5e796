//! Reads a hash or set in either the small or the large encoding.

use std::ops::ControlFlow;

use bytes::Bytes;

use crate::key;
use crate::kv::{Kv, StoreError};
use crate::layout::{self, Cursor, Large, Small};
use crate::record::Record;

/// The callback of a scan over a collection, called with the name and value of each element.
pub type VisitElement<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// The callback of a scan over a hash, called with the name, value and expiry time of each field.
type VisitField<'a> = dyn FnMut(&[u8], &[u8], Option<u64>) -> ControlFlow<()> + 'a;

/// A hash field with its value, or a set member with an empty value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Element {
    pub name: Bytes,
    pub value: Bytes,
}

/// A hash field with its value and optional expiry time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Field {
    pub name: Bytes,
    pub value: Bytes,
    pub expiry_ms: Option<u64>,
}

/// A read-only handle to the elements of the collection at one key.
#[derive(Debug, Clone, Default)]
pub enum Elements {
    /// The key does not exist, so there are no elements.
    #[default]
    None,
    /// A small collection, with the payload of its head record.
    Small(Bytes),
    Large(Large),
}

/// One page of an HSCAN-style iteration: some elements, and the cursor for the next page.
#[derive(Debug, Default)]
pub struct Page {
    pub elements: Vec<Element>,
    /// The position at which the next page starts, or `None` if this page is the last.
    pub next: Option<u32>,
}

impl Page {
    /// Returns the bytes beyond which a page of a scan ends, although it has fewer than `count` elements or keys.
    pub fn bytes_max(count: usize) -> usize {
        count.saturating_mul(1 << 10).saturating_add(4 << 20)
    }
}

impl Elements {
    /// Opens the elements of `record`, which is stored at `key` in database `db`. Expired fields are included
    /// until [`Self::at`] is called.
    pub fn of(record: &Record, db: u8, key: &[u8]) -> Result<Self, StoreError> {
        if !record.large {
            return Ok(Self::Small(record.payload.clone()));
        }
        Ok(Large::of(record, &key::head_buf(db, key))?.map_or(Self::None, Self::Large))
    }

    /// Hides the fields that have expired at `now_ms`. At least one field must still be live.
    pub fn at(self, now_ms: u64) -> Result<Self, StoreError> {
        match self {
            Self::Small(payload)
                if layout::next_small_expiry(&payload).is_some_and(|when| when <= now_ms) =>
            {
                let mut small = Small::decode(&payload)?;
                small.remove_expired(now_ms)?;
                Ok(if small.len() == 0 { Self::None } else { Self::Small(small.into_payload()) })
            }
            Self::Large(large) => Ok(Self::Large(large.at(now_ms))),
            other => Ok(other),
        }
    }

    /// Counts expired fields so that [`Self::len`] excludes them. Can be slow just after many fields have
    /// expired.
    pub fn counted(self, kv: &mut dyn Kv) -> Result<Self, StoreError> {
        match self {
            Self::Large(large) => Ok(Self::Large(large.counted(kv)?)),
            other => Ok(other),
        }
    }

    /// Returns true if Redis would keep the collection as a listpack or an intset.
    pub fn is_compact(&self) -> bool {
        matches!(self, Self::Small(payload) if !layout::has_long(payload))
    }

    pub fn len(&self) -> Result<u64, StoreError> {
        match self {
            Self::None => Ok(0),
            Self::Small(payload) => Cursor::new(payload)?.count(),
            Self::Large(large) => Ok(large.live_len()),
        }
    }

    pub fn is_empty(&self) -> Result<bool, StoreError> {
        Ok(self.len()? == 0)
    }

    /// Returns the value of the element `name`.
    pub fn get(&self, kv: &mut dyn Kv, name: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match self {
            Self::None => Ok(None),
            Self::Small(payload) => {
                let found = Cursor::new(payload)?.find(name)?;
                Ok(found.map(|found| payload.slice_ref(found.value)))
            }
            Self::Large(large) => large.get(kv, name),
        }
    }

    /// Returns the value and expiry time of the field `name`.
    pub fn field(&self, kv: &mut dyn Kv, name: &[u8]) -> Result<Option<(Bytes, Option<u64>)>, StoreError> {
        match self {
            Self::None => Ok(None),
            Self::Small(payload) => {
                let found = Cursor::new(payload)?.find(name)?;
                Ok(found.map(|found| (payload.slice_ref(found.value), found.expiry_ms)))
            }
            Self::Large(large) => large.field(kv, name),
        }
    }

    /// Returns all fields with their expiry times, in the order of [`Self::each`].
    pub fn fields(&self, kv: &mut dyn Kv) -> Result<Vec<Field>, StoreError> {
        let mut fields = Vec::new();
        self.each_field(kv, &mut |name, value, expiry_ms| {
            let Element { name, value } = element(name, value);
            fields.push(Field { name, value, expiry_ms });
            ControlFlow::Continue(())
        })?;
        Ok(fields)
    }

    /// Visits all fields with their expiry times, in the order of [`Self::each`].
    pub(crate) fn each_field(&self, kv: &mut dyn Kv, visit: &mut VisitField<'_>) -> Result<(), StoreError> {
        match self {
            Self::None => Ok(()),
            Self::Small(payload) => {
                let mut cursor = Cursor::new(payload)?;
                while let Some(found) = cursor.next()? {
                    if visit(found.name, found.value, found.expiry_ms).is_break() {
                        break;
                    }
                }
                Ok(())
            }
            Self::Large(large) => {
                large.scan_parts(kv, 0, &mut |part| visit(part.name, part.value, part.expiry_ms))
            }
        }
    }

    /// Visits all elements: in insertion order if the collection is small, in pseudo-random order if it is
    /// large.
    pub fn each(&self, kv: &mut dyn Kv, visit: &mut VisitElement<'_>) -> Result<(), StoreError> {
        match self {
            Self::None => Ok(()),
            Self::Small(payload) => {
                let mut cursor = Cursor::new(payload)?;
                while let Some(found) = cursor.next()? {
                    if visit(found.name, found.value).is_break() {
                        break;
                    }
                }
                Ok(())
            }
            Self::Large(large) => large.scan(kv, 0, &mut |_, name, value| visit(name, value)),
        }
    }

    pub fn all(&self, kv: &mut dyn Kv) -> Result<Vec<Element>, StoreError> {
        let mut all = Vec::new();
        self.each(kv, &mut |name, value| {
            all.push(element(name, value));
            ControlFlow::Continue(())
        })?;
        Ok(all)
    }

    /// Returns a page of at least `count` elements starting at the position `from`; only the last page and one with long
    /// elements may have fewer. A small collection is returned in one page. A caller that follows `next` to the end sees
    /// every element that existed during the entire iteration.
    pub fn page(&self, kv: &mut dyn Kv, from: u64, count: usize) -> Result<Page, StoreError> {
        let Self::Large(large) = self else {
            return Ok(Page { elements: self.all(kv)?, next: None });
        };
        let mut page = Page::default();
        // A cursor beyond the largest position has no elements left.
        let Ok(from) = u32::try_from(from) else { return Ok(page) };
        let mut last = from;
        let mut bytes = 0;
        let bytes_max = Page::bytes_max(count);
        large.scan(kv, from, &mut |position, name, value| {
            bytes += name.len() + value.len();
            let is_full = page.elements.len() >= count || bytes > bytes_max && !page.elements.is_empty();
            if is_full && position != last {
                page.next = Some(position);
                return ControlFlow::Break(());
            }
            last = position;
            page.elements.push(element(name, value));
            ControlFlow::Continue(())
        })?;
        Ok(page)
    }
}

pub(super) fn element(name: &[u8], value: &[u8]) -> Element {
    Element { name: Bytes::copy_from_slice(name), value: Bytes::copy_from_slice(value) }
}
