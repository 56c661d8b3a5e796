//! Writes the vectors of documents, and keeps them in partitions if their field is searched approximately.

use bytes::Bytes;
use datatypes::{Kv, KvMut, StoreError, vectors::Partitions};

use super::{
    Index, Totals,
    derive::Derived,
    document::{Content, Document},
    keys::DocumentId,
    replace,
};
use crate::{
    codec::CORRUPT,
    definition::{Field, Kind, VectorKind},
};

/// Returns the ids that the vectors in so many bytes have in the partitions.
pub fn vector_ids(kind: &VectorKind, id: DocumentId, bytes: usize) -> impl Iterator<Item = Vec<u8>> {
    (0..(bytes / kind.bytes()) as u16).map(move |ordinal| [&id.encode()[..], &ordinal.to_be_bytes()].concat())
}

/// Returns the document and the ordinal of a vector's id.
pub fn parse_vector_id(id: &[u8]) -> Result<(DocumentId, usize), StoreError> {
    let (document, ordinal) = id.split_last_chunk().ok_or(CORRUPT)?;
    Ok((DocumentId::split_off(document).ok_or(CORRUPT)?.1, u16::from_be_bytes(*ordinal).into()))
}

impl Index {
    /// Returns the partitions of a field, if it has any.
    pub(crate) fn partitions(&self, field: &Field) -> Option<Partitions> {
        let Kind::Vector(kind @ VectorKind { dimensions, metric, .. }) = &field.kind else { return None };
        let prefix = self.keys().partitions(field.number);
        let id_bytes = DocumentId::BYTES + size_of::<u16>();
        kind.is_partitioned().then_some(Partitions {
            prefix,
            dimensions: *dimensions,
            metric: *metric,
            id_bytes,
        })
    }

    /// Returns the vector with this id in the partitions.
    fn vector(
        &self,
        kv: &mut dyn Kv,
        field: &Field,
        kind: &VectorKind,
        id: &[u8],
    ) -> Result<Vec<f32>, StoreError> {
        let (id, ordinal) = parse_vector_id(id)?;
        let all = kv.get(&self.keys().vectors(field.number, id))?.ok_or(CORRUPT)?;
        Ok(kind.element.rounded(kind.metric, all.chunks_exact(kind.bytes()).nth(ordinal).ok_or(CORRUPT)?))
    }

    /// [Renews the centre](datatypes::vectors::Editor::renew_centre) of the next page of vectors. `last` and the result are the
    /// position of a field and the name of a page.
    pub fn renew_centre(
        &self,
        kv: &mut dyn KvMut,
        (first, mut last): (usize, Vec<u8>),
    ) -> Result<Option<(usize, Vec<u8>)>, StoreError> {
        for (at, field) in self.definition.fields.iter().enumerate().skip(first) {
            let last = std::mem::take(&mut last);
            let (Kind::Vector(kind), Some(partitions)) = (&field.kind, self.partitions(field)) else {
                continue;
            };
            let fetch = |kv: &mut dyn Kv, id: &[u8]| self.vector(kv, field, kind, id);
            let mut editor = partitions.edit(kv, &fetch)?;
            if let Some(page) = editor.renew_centre(&last)? {
                editor.finish().save(kv);
                return Ok(Some((at, page)));
            }
        }
        Ok(None)
    }

    pub(super) fn write_vectors(
        &self,
        kv: &mut dyn KvMut,
        id: DocumentId,
        old: Option<&Document>,
        new: Option<&Derived>,
        totals: &mut Totals,
    ) -> Result<(), StoreError> {
        for field in &self.definition.fields {
            let Kind::Vector(kind) = &field.kind else { continue };
            let content = old.and_then(|old| old.content(field.number));
            let old_bytes =
                if let Some(Content::Vectors { bytes, .. }) = content { Some(*bytes) } else { None };
            let vectors = new.and_then(|new| new.vectors.get(&field.number));
            if old_bytes.is_none() && vectors.is_none()
                || content == new.and_then(|new| new.document.content(field.number))
            {
                continue;
            }
            let fetch = |kv: &mut dyn Kv, id: &[u8]| self.vector(kv, field, kind, id);
            // Each edit reads the record with the vectors that it adds or removes.
            let edit = |kv: &mut dyn KvMut, bytes: Option<usize>, adds: bool| {
                let Some((partitions, bytes)) = self.partitions(field).zip(bytes) else { return Ok(0) };
                let mut editor = partitions.edit(kv, &fetch)?;
                vector_ids(kind, id, bytes)
                    .try_for_each(|id| if adds { editor.insert(&id) } else { editor.remove(&id) })?;
                Ok::<_, StoreError>(editor.finish().save(kv))
            };
            let mut grown = edit(kv, old_bytes, false)?;
            let key = Bytes::from(self.keys().vectors(field.number, id));
            let bytes = |length: Option<usize>| length.map_or(0, |length| key.len() + length);
            replace(&mut totals.vector_bytes, bytes(old_bytes), bytes(vectors.map(Bytes::len)));
            kv.note_length(&key, old_bytes);
            match vectors {
                Some(vectors) => kv.put(key, vectors.clone()),
                None => kv.delete(key),
            }
            grown += edit(kv, vectors.map(Bytes::len), true)?;
            totals.vector_bytes = totals.vector_bytes.saturating_add_signed(grown);
        }
        Ok(())
    }
}
