//! Finds the matches whose vectors are nearest: exactly by reading each, or approximately in the partitions of their field.

use std::{
    cmp::Reverse,
    collections::{BTreeSet, BinaryHeap},
    ops::ControlFlow,
};

use bytes::Bytes;
use datatypes::{
    memory,
    vectors::{Best, Search},
};

use super::{BYTES_PER_WORK, Finder, Hit, READ_WORK};
use crate::{
    codec::CORRUPT,
    definition::{Field, Kind, VectorKind},
    error::Error,
    index::{
        document::Content,
        keys::{self, DocumentId},
        vectors::parse_vector_id,
    },
    query::{Node, Sought},
    vector::{Element, Ruler},
};

/// A search is exact among so many candidates, so many for each neighbour, and so many times the square root of all documents.
const EXACT_MAX: usize = if cfg!(test) { 100 } else { 2000 };
const EXACT_FOR_EACH: usize = 20;
const EXACT_FOR_ROOT: usize = 10;
/// The bytes of codes that count as one unit of work.
const CODE_BYTES_PER_WORK: usize = 2048;

type Measured = Vec<(DocumentId, f64)>;

impl<'a> Finder<'a, '_> {
    fn field(&self, sought: &Sought) -> (&'a Field, &'a VectorKind, Ruler) {
        let field = &self.index.definition.fields[usize::from(sought.field)];
        let Kind::Vector(kind) = &field.kind else { unreachable!("the parser has checked the field") };
        (field, kind, Ruler::new(kind.element, kind.metric, &sought.vector))
    }

    /// Returns up to `count` matches from the nearest on. If `keys` are given, only those count.
    pub(super) fn nearest(
        &mut self,
        sought: &Sought,
        count: usize,
        keys: Option<&[Bytes]>,
    ) -> Result<Vec<Hit>, Error> {
        let (field, kind, ruler) = self.field(sought);
        let documents = self.index.totals(self.cx.kv)?.documents as usize;
        let few = EXACT_MAX.max(EXACT_FOR_EACH.saturating_mul(count)).max(EXACT_FOR_ROOT * documents.isqrt());
        let effort =
            kind.effort(sought.effort).filter(|_| documents > few && !ruler.has_out_of_range(&sought.vector));
        let approximate = self.index.partitions(field).zip(effort);
        self.need_check = keys.is_some() || !matches!(self.query.root, Node::All);
        let most = if approximate.is_some() { few } else { usize::MAX };
        let candidates = if self.need_check { self.candidates(keys, most)? } else { None };
        if let Some((partitions, effort)) = approximate.filter(|_| candidates.is_none()) {
            let mut search =
                partitions.search(&kind.element.rounded(kind.metric, &sought.vector), count, effort);
            search.is_rounded = kind.element == Element::Float64;
            if let Some(hits) = self.search(sought, count, search)? {
                return Ok(hits);
            }
            // The search has used up the documents that are due.
            self.derive_due()?;
        }
        let measured = self.measure(sought, candidates.as_deref())?.into_iter();
        // Distances may be negative, so they need the same encoding as numbers do in postings.
        let mut queue =
            BinaryHeap::from_iter(measured.map(|(id, it)| Reverse((keys::sortable(it), id, it.to_bits()))));
        let mut hits = Vec::new();
        while let Some(Reverse((_, id, distance))) = queue.pop().filter(|_| hits.len() < count) {
            hits.extend(self.examine(id, f64::from_bits(distance))?);
            memory::check_for::<Hit>(hits.len())?;
        }
        Ok(hits)
    }

    /// Measures and checks the candidates that a search in the partitions proposes. Returns `None` if a neighbour is out of
    /// their range, because they may then have missed nearer ones.
    fn search(
        &mut self,
        sought: &Sought,
        count: usize,
        mut search: Search<'_>,
    ) -> Result<Option<Vec<Hit>>, Error> {
        let (field, _, mut ruler) = self.field(sought);
        let mut best = Best::new(count);
        let mut seen = BTreeSet::from_iter(self.due.keys().copied());
        for (id, distance) in self.measure_due(field, &mut ruler, None)? {
            if let Some(hit) = self.examine(id, distance)? {
                best.offer(distance, id, (hit, false));
            }
        }
        loop {
            let spend = &mut |bytes| self.cx.allowance.spend(READ_WORK + bytes / CODE_BYTES_PER_WORK);
            let Some(id) = search.next(self.cx.kv, best.limit(), spend)? else { break };
            let (id, _) = parse_vector_id(&id)?;
            if !self.cx.slots.contains(id.slot) || !seen.insert(id) {
                continue;
            }
            let vectors = self.vectors(field, id)?.ok_or(CORRUPT)?;
            let distance = ruler.distance(&vectors);
            search.note(distance);
            if distance <= best.limit() {
                let hit = self.examine(id, distance)?;
                search.judge(hit.is_some());
                if let Some(hit) = hit {
                    best.offer(distance, id, (hit, ruler.has_out_of_range(&vectors)));
                }
            }
        }
        Ok(best
            .into_sorted()
            .map(|(_, _, (hit, is_out_of_range))| (!is_out_of_range).then_some(hit))
            .collect())
    }

    fn vectors(&mut self, field: &Field, id: DocumentId) -> Result<Option<Bytes>, Error> {
        let vectors = self.cx.kv.get(&self.index.keys().vectors(field.number, id))?;
        self.cx.allowance.spend(READ_WORK + vectors.as_ref().map_or(0, Bytes::len) / BYTES_PER_WORK)?;
        Ok(vectors)
    }

    /// Returns the distance of each document that has a vector, or of each of some ascending `candidates`.
    pub(super) fn measure(
        &mut self,
        sought: &Sought,
        candidates: Option<&[DocumentId]>,
    ) -> Result<Measured, Error> {
        let (field, _, mut ruler) = self.field(sought);
        let slots = self.cx.slots;
        let mut distances = Vec::new();
        let documents = self.index.totals(self.cx.kv)?.documents as usize;
        if let Some(few) = candidates.filter(|ids| ids.len() * READ_WORK < documents) {
            for &id in few {
                distances.extend(self.vectors(field, id)?.map(|vectors| (id, ruler.distance(&vectors))));
            }
        } else {
            let start = self.index.keys().all_vectors(field.number);
            self.cx.scan(&start, &keys::after(&start), &mut |stored, vectors| {
                let (_, id) = DocumentId::split_off(stored).ok_or(CORRUPT)?;
                if slots.contains(id.slot) && candidates.is_none_or(|ids| ids.binary_search(&id).is_ok()) {
                    distances.push((id, ruler.distance(vectors)));
                }
                Ok(ControlFlow::Continue(()))
            })?;
        }
        distances.retain(|(id, _)| !self.due.contains_key(id));
        distances.append(&mut self.measure_due(field, &mut ruler, candidates)?);
        memory::check(2 * size_of_val(&distances[..]))?;
        Ok(distances)
    }

    /// Returns the present distances of the documents of which something has expired.
    fn measure_due(
        &mut self,
        field: &Field,
        ruler: &mut Ruler,
        candidates: Option<&[DocumentId]>,
    ) -> Result<Measured, Error> {
        let mut distances = Vec::new();
        for (id, document) in
            self.due.iter().filter(|(id, _)| candidates.is_none_or(|ids| ids.binary_search(id).is_ok()))
        {
            // Only the fields of a hash expire, and those have their vectors as they are stored.
            if let Some(document) =
                document.as_ref().filter(|it| it.content(field.number) != Some(&Content::Missing))
            {
                let vectors = self
                    .cx
                    .source(self.index, document.key.clone())?
                    .hash_field(self.cx.kv, &field.identifier)?;
                distances.extend(vectors.map(|vectors| (*id, ruler.distance(&vectors))));
            }
        }
        Ok(distances)
    }
}
