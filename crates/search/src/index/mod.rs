//! The records of one index in one group, and the one function that writes them.
//!
//! Invariant: after a key was refreshed, its records depend only on its stored value and the definition, apart from the id of its
//! document. They do not depend on the time, so they include what has expired and is still stored.

mod derive;
pub mod document;
pub mod keys;
mod source;
mod totals;
pub mod vectors;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
    sync::Arc,
};

use bytes::Bytes;
use datatypes::{Kv, KvMut, StoreError, WriteView, slot_of};

use self::{
    derive::Derived,
    document::{Content, Document, State},
    keys::{DocumentId, EXPIRIES, Keys, MISSING, TERMS, posted, sortable},
};
pub use self::{derive::derive, source::Source, totals::Totals};
use crate::{
    codec::CORRUPT,
    definition::{Definition, Field, TextFields},
    error::Error,
};

/// The bits of a document's number that tell apart the documents of one millisecond.
const NUMBER_SHIFT: u32 = 16;

/// Returns the first number for the documents of a millisecond.
pub fn first_number(now_ms: u64) -> u64 {
    now_ms << NUMBER_SHIFT
}
/// The most bytes of the last failed key that the totals keep.
const FAILED_KEY_BYTES_MAX: usize = 256;

#[derive(Debug, Clone)]
pub struct Index {
    pub id: u32,
    /// The version of the rules by which the index has split its texts.
    pub text_version: u64,
    /// The number of commands that have asked for the existing keys to be indexed.
    pub(crate) scans: u64,
    pub definition: Arc<Definition>,
}

/// The postings of one document, by list and value. That of a term has the fields in which it occurs, and any other 0.
type Postings = BTreeMap<(u16, Vec<u8>), TextFields>;

/// Returns the values under which the content of a field is posted, unless it is a text.
fn posted_values(field: &Field, content: Option<&Content>) -> BTreeSet<(u16, Vec<u8>)> {
    match content {
        Some(Content::Missing) if field.indexes_missing => {
            [(MISSING, field.number.to_be_bytes().into())].into()
        }
        Some(Content::Tags(tags)) => {
            tags.iter().map(|tag| (field.number, posted(tag).into_owned())).collect()
        }
        Some(Content::Numbers(numbers)) if field.is_indexed => {
            numbers.iter().map(|number| (field.number, sortable(*number).into())).collect()
        }
        _ => BTreeSet::new(),
    }
}

/// Returns the postings of a document, without some of those that the `other` one has too.
fn postings(definition: &Definition, document: Option<&Document>, other: Option<&Document>) -> Postings {
    let mut postings = Postings::new();
    let Some(document) = document else { return postings };
    for field in &definition.fields {
        let content = document.content(field.number);
        if content != other.and_then(|other| other.content(field.number)) {
            postings.extend(posted_values(field, content).into_iter().map(|value| (value, 0)));
        }
    }
    if !other.is_some_and(|other| document.texts().eq(other.texts())) {
        for (at, text) in document.texts() {
            for term in &text.terms {
                *postings.entry((TERMS, posted(&term.name).into_owned())).or_default() |=
                    definition.fields[at].text_bit;
            }
        }
    }
    postings.extend(document.expiry_ms.map(|ms| ((EXPIRIES, ms.to_be_bytes().into()), 0)));
    postings
}

fn encode_fields(fields: TextFields) -> Bytes {
    Bytes::copy_from_slice(
        &fields.to_le_bytes()[..(TextFields::BITS - fields.leading_zeros()).div_ceil(8) as usize],
    )
}

/// Decodes the value of a term's posting.
pub fn decode_fields(value: &[u8]) -> TextFields {
    value.iter().rev().fold(0, |fields, byte| fields << 8 | TextFields::from(*byte))
}

/// Replaces the part `old` of a sum by `new`.
fn replace(sum: &mut u64, old: usize, new: usize) {
    *sum = sum.saturating_add(new as u64).saturating_sub(old as u64);
}

impl Index {
    pub(crate) fn keys(&self) -> Keys {
        Keys(self.id)
    }

    /// Returns the store key of the totals.
    pub fn totals_key(&self) -> Vec<u8> {
        self.keys().totals()
    }

    pub fn totals(&self, kv: &mut dyn Kv) -> Result<Totals, StoreError> {
        kv.get(&self.keys().totals())?.as_ref().map_or(Ok(Totals::default()), Totals::decode)
    }

    /// Takes the last failure out of the totals unless its key still fails in that way, because it may name deleted data.
    pub fn forget_past_failure(&self, kv: &mut dyn KvMut) -> Result<(), StoreError> {
        let mut totals = self.totals(kv)?;
        let (key, message) = std::mem::take(&mut totals.last_failure);
        if !message.is_empty()
            && self.stored(kv, &key)?.is_none_or(|it| it.document.state != State::Failed(message))
        {
            kv.put(self.keys().totals().into(), totals.encode());
        }
        Ok(())
    }

    /// Returns the indexed keys of a slot range from the key `from` on, up to `most`, and the key with which the rest begins.
    pub fn keys_from(
        &self,
        kv: &mut dyn Kv,
        (first, end): (u16, u16),
        from: &[u8],
        most: usize,
    ) -> Result<(Vec<Bytes>, Option<Bytes>), StoreError> {
        let to = self.keys().id_of(end, b"");
        let mut keys = Vec::new();
        let mut passed = 0;
        let mut next = None;
        kv.scan(&self.keys().id_of(first, from), &to, &mut |stored, value| {
            let key = Bytes::copy_from_slice(&stored[to.len()..]);
            if passed == most {
                next = Some(key);
                return ControlFlow::Break(());
            }
            keys.extend(parse_id(value).filter(|(_, is_indexed)| *is_indexed).map(|_| key));
            passed += 1;
            ControlFlow::Continue(())
        })?;
        Ok((keys, next))
    }

    pub(crate) fn id_of(&self, kv: &mut dyn Kv, key: &[u8]) -> Result<Option<DocumentId>, StoreError> {
        let record = kv.get(&self.keys().id_of(slot_of(key).number(), key))?;
        record.map(|record| parse_id(&record).map(|(id, _)| id).ok_or(CORRUPT)).transpose()
    }

    /// Returns the encoded document of an id that a record has named.
    pub(crate) fn record(&self, kv: &mut dyn Kv, id: DocumentId) -> Result<Bytes, StoreError> {
        kv.get(&self.keys().document(id))?.ok_or(CORRUPT)
    }

    /// Makes the records of a key follow its value in the stored database `db`, and writes only what differs. A new document gets
    /// this `number`, unless the index has already reached it.
    pub fn refresh(&self, kv: &mut dyn WriteView, db: u8, key: &[u8], number: u64) -> Result<(), Error> {
        if !self.definition.covers(key) {
            return Ok(());
        }
        let stored = self.stored(kv, key)?;
        let source = Source::open(kv, &self.definition, (db, Bytes::copy_from_slice(key)), 0)?;
        let old = stored.as_ref().map(|stored| &stored.document);
        let new = source.map(|mut source| derive(kv, &mut source, old)).transpose()?;
        Ok(self.write(kv, key, stored, new, number)?)
    }

    /// Returns the store keys and values of the postings that a document must have.
    pub(crate) fn postings_of(&self, stored: &Stored) -> impl Iterator<Item = (Vec<u8>, Bytes)> {
        let postings = postings(&self.definition, Some(&stored.document), None).into_iter();
        postings.map(|((list, value), fields)| {
            (self.keys().posting(list, &value, stored.id), encode_fields(fields))
        })
    }

    pub(crate) fn stored(&self, kv: &mut dyn Kv, key: &[u8]) -> Result<Option<Stored>, StoreError> {
        let Some(id) = self.id_of(kv, key)? else { return Ok(None) };
        let record = self.record(kv, id)?;
        let document = Document::decode(&record)?;
        if document.contents.len() > self.definition.fields.len() {
            return Err(CORRUPT);
        }
        Ok(Some(Stored { id, document, bytes: record.len() }))
    }

    fn write(
        &self,
        kv: &mut dyn KvMut,
        key: &[u8],
        stored: Option<Stored>,
        derived: Option<Derived>,
        number: u64,
    ) -> Result<(), StoreError> {
        let old = stored.as_ref().map(|stored| &stored.document);
        let new = derived.as_ref().map(|derived| &derived.document);
        if old == new {
            return Ok(());
        }
        let mut totals = self.totals(kv)?;
        let id = stored.as_ref().map(|stored| stored.id).unwrap_or_else(|| {
            totals.last_number = (totals.last_number + 1).max(number);
            DocumentId { number: totals.last_number, slot: slot_of(key) }
        });
        self.write_postings(kv, id, [old, new], &mut totals);
        self.write_vectors(kv, id, old, derived.as_ref(), &mut totals)?;

        let id_key = self.keys().id_of(id.slot.number(), key);
        let document_key = self.keys().document(id);
        let overhead = id_key.len() + DocumentId::BYTES + 1 + document_key.len();
        let encoded = new.map(Document::encode);
        let old_bytes = stored.as_ref().map_or(0, |stored| overhead + stored.bytes);
        replace(&mut totals.document_bytes, old_bytes, encoded.as_ref().map_or(0, |it| overhead + it.len()));
        match encoded {
            Some(encoded) => kv.amend(document_key.into(), encoded),
            None => kv.delete(document_key.into()),
        }
        match new.map(Document::is_indexed) {
            is_indexed if is_indexed == old.map(Document::is_indexed) => {}
            Some(is_indexed) => {
                kv.put(id_key.into(), [&id.encode()[..], &[is_indexed.into()]].concat().into())
            }
            None => kv.delete(id_key.into()),
        }

        let mut count = |sum: fn(&mut Totals) -> &mut u64, of: fn(&Document) -> usize| {
            replace(sum(&mut totals), old.map_or(0, of), new.map_or(0, of));
        };
        count(|it| &mut it.documents, |it| it.is_indexed().into());
        count(|it| &mut it.failures, |it| matches!(it.state, State::Failed(_)).into());
        count(|it| &mut it.words, |it| it.length() as usize);
        if let Some(Document { state: State::Failed(message), .. }) = new {
            totals.last_failure =
                (Bytes::copy_from_slice(&key[..key.len().min(FAILED_KEY_BYTES_MAX)]), message.clone());
        }
        kv.put(self.keys().totals().into(), totals.encode());
        Ok(())
    }

    fn write_postings(
        &self,
        kv: &mut dyn KvMut,
        id: DocumentId,
        [old, new]: [Option<&Document>; 2],
        totals: &mut Totals,
    ) {
        let mut gone = postings(&self.definition, old, new);
        let changed = postings(&self.definition, new, old).into_iter().map(|(value, fields)| {
            let before = gone.remove(&value);
            (value, before, Some(fields))
        });
        let changed = Vec::from_iter(changed.filter(|(_, before, after)| before != after));
        for ((list, value), before, after) in
            changed.into_iter().chain(gone.into_iter().map(|(value, it)| (value, Some(it), None)))
        {
            let key = Bytes::from(self.keys().posting(list, &value, id));
            let [before, after] = [before, after].map(|fields| fields.map(encode_fields));
            let bytes = |value: &Option<Bytes>| value.as_ref().map_or(0, |value| key.len() + value.len());
            replace(&mut totals.posting_bytes, bytes(&before), bytes(&after));
            replace(&mut totals.postings, before.is_some().into(), after.is_some().into());
            kv.note_length(&key, before.map(|value| value.len()));
            match after {
                Some(value) => kv.put(key, value),
                None => kv.delete(key),
            }
        }
    }
}

/// The stored document of a key, and the length of its record.
pub(crate) struct Stored {
    pub id: DocumentId,
    pub document: Document,
    pub bytes: usize,
}

/// Decodes the record of a key: the id of its document, and true if that is indexed.
pub fn parse_id(record: &[u8]) -> Option<(DocumentId, bool)> {
    let (is_indexed, id) = record.split_last()?;
    Some((DocumentId::split_off(id)?.1, *is_indexed == 1))
}
