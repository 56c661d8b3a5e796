//! Finds the candidates for a query in the postings: a set of documents that has every match.
//!
//! Each seek is dear, so the rarest clause of an intersection gives its candidates, and the others are checked in the documents.

use std::{collections::BTreeSet, ops::ControlFlow};

use bytes::Bytes;
use datatypes::{
    geo::{Shape, cells_around},
    memory,
};

use super::{Context, Distances};
use crate::{
    codec::CORRUPT,
    definition::TextFields,
    error::Error,
    index::{
        Index, decode_fields,
        document::WORD,
        keys::{self, DocumentId, EXPIRIES, MISSING, TERMS, is_unambiguous, posted, sortable},
    },
    query::{Node, Pattern, Terms, Verdict},
};

/// The number of candidates with which the search for the rarest clause begins, and the factor by which it grows.
const FIRST_TRY: usize = 64;
const GROWTH: usize = 8;
/// The work of a seek, in postings. A scan that has passed that many in vain seeks instead.
const SEEK_WORK: usize = 16;

/// The documents among which the matches are.
#[derive(Default)]
pub struct Candidates {
    /// The ids, which may repeat and be in any order until they are finished.
    pub ids: Vec<DocumentId>,
    /// True if some of them may not match.
    pub need_check: bool,
}

impl Candidates {
    fn finish(mut self) -> Self {
        self.ids.sort_unstable();
        self.ids.dedup();
        self
    }
}

/// Returns false for a condition that says nothing about the postings of its matches.
fn narrows(node: &Node) -> bool {
    match node {
        Node::All | Node::Not(_) | Node::Optional(_) => false,
        Node::And(nodes, _) => nodes.iter().any(narrows),
        Node::Or(nodes) => nodes.iter().all(narrows),
        Node::Weighted(_, node) => narrows(node),
        _ => true,
    }
}

/// The postings of one index, as one query sees them.
pub struct Postings<'a, 'c> {
    pub cx: &'a mut Context<'c>,
    pub index: &'a Index,
    /// The documents within each ball of the query.
    pub balls: &'a [Distances],
}

impl Postings<'_, '_> {
    /// Returns the candidates, unless there may be more than `most`.
    pub fn candidates(&mut self, node: &Node, most: usize) -> Result<Option<Candidates>, Error> {
        let mut found = Candidates::default();
        if !narrows(node) && most == usize::MAX {
            found = Candidates { ids: self.all()?, need_check: !matches!(node, Node::All) };
        } else if !narrows(node) || !self.add(node, most, &mut found)? {
            return Ok(None);
        }
        Ok(Some(found.finish()))
    }

    /// Returns the documents of which the key or a field has expired and is still stored.
    pub fn due(&mut self) -> Result<Vec<DocumentId>, Error> {
        let mut found = Candidates::default();
        self.add_between(EXPIRIES, &[], &self.cx.now_ms.to_be_bytes(), usize::MAX, &mut found)?;
        Ok(found.finish().ids)
    }

    /// Returns the number of documents that have a term, by its stored name, and for which `counts` holds.
    pub fn frequency(&mut self, name: &[u8], counts: &dyn Fn(DocumentId) -> bool) -> Result<u64, Error> {
        let start = self.index.keys().postings(TERMS, &[&posted(name)[..], &[0]].concat());
        let mut count = 0;
        self.cx.allowance.spend(SEEK_WORK)?;
        self.cx.scan(&start, &keys::after(&start), &mut |stored, _| {
            count += u64::from(counts(DocumentId::split_off(stored).ok_or(CORRUPT)?.1));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(count)
    }

    /// Returns the posted forms of the terms that may match a pattern, unless they have more than `most` postings.
    pub fn expand(&mut self, pattern: &Pattern, most: usize) -> Result<Option<BTreeSet<Bytes>>, Error> {
        let mut names = BTreeSet::new();
        let mut found = Candidates::default();
        self.add_matching(TERMS, pattern, None, (most, &mut found), &mut |name| {
            if !names.contains(name) {
                names.insert(Bytes::copy_from_slice(name));
            }
        })?;
        Ok((found.ids.len() <= most).then_some(names))
    }

    /// Returns all indexed documents.
    fn all(&mut self) -> Result<Vec<DocumentId>, Error> {
        let mut ids = Vec::new();
        self.cx
            .each_id(self.index, self.cx.slots, &mut |id, is_indexed| ids.extend(is_indexed.then_some(id)))?;
        Ok(ids)
    }

    /// Adds the candidates of a node that narrows. Returns false as soon as there are more than `most`.
    fn add(&mut self, node: &Node, most: usize, found: &mut Candidates) -> Result<bool, Error> {
        match node {
            Node::Nothing => {}
            Node::Terms(Terms::Forms(forms)) => {
                for (name, fields) in forms.iter().filter(|(_, fields)| *fields != 0) {
                    self.add_value(TERMS, name, Some(*fields), most, found)?;
                }
            }
            Node::Terms(Terms::Matching(pattern, fields)) => {
                self.add_matching(TERMS, pattern, Some(*fields), (most, found), &mut |_| {})?
            }
            Node::Tags { field, exact, patterns } => {
                exact.iter().try_for_each(|tag| self.add_value(*field, tag, None, most, found))?;
                patterns.iter().try_for_each(|pattern| {
                    self.add_matching(*field, pattern, None, (most, found), &mut |_| {})
                })?;
            }
            Node::Range { field, min, max } => {
                self.add_between(*field, &sortable(*min), &sortable(*max), most, found)?
            }
            Node::Circle { field, middle, radius_m } => {
                found.need_check = true;
                for cell in cells_around(&Shape::Circle { radius: *radius_m, unit_m: 1.0 }, *middle) {
                    let (min, max) = cell.scores();
                    self.add_between(*field, &sortable(min), &sortable(max), most, found)?;
                }
            }
            Node::Ball(at) => found.ids.extend(self.balls[*at].keys().take(most.saturating_add(1))),
            Node::Missing(field) => {
                self.add_between(MISSING, &field.to_be_bytes(), &field.to_be_bytes(), most, found)?
            }
            Node::And(nodes, _) => return self.add_rarest(nodes, most, found),
            Node::Or(nodes) => {
                for node in nodes {
                    if !self.add(node, most, found)? {
                        return Ok(false);
                    }
                }
            }
            Node::Weighted(_, node) => return self.add(node, most, found),
            Node::All | Node::Not(_) | Node::Optional(_) => unreachable!("the node narrows"),
        }
        Ok(found.ids.len() <= most)
    }

    /// Tries all clauses with a growing limit, so that the work follows the rarest one.
    fn add_rarest(&mut self, nodes: &[Node], most: usize, found: &mut Candidates) -> Result<bool, Error> {
        let nodes = Vec::from_iter(nodes.iter().filter(|node| narrows(node)));
        let room = most.saturating_sub(found.ids.len());
        let mut limit = if nodes.len() == 1 { room } else { FIRST_TRY.min(room) };
        loop {
            for node in &nodes {
                let mut tried = Candidates::default();
                if self.add(node, limit, &mut tried)? {
                    found.ids.append(&mut tried.ids);
                    found.need_check = true;
                    return Ok(true);
                }
            }
            if limit == room {
                return Ok(false);
            }
            limit = limit.saturating_mul(GROWTH).min(room);
        }
    }

    /// Adds the postings in `from <= key < to` whose values `judge` takes, and that are in one of `fields` if those are given.
    /// Returns the key at which to go on, if `judge` has named one behind many postings in a row.
    fn add_range(
        &mut self,
        [from, to]: [&[u8]; 2],
        fields: Option<TextFields>,
        (most, found): (usize, &mut Candidates),
        judge: &mut dyn FnMut(&[u8]) -> Verdict,
    ) -> Result<Option<Vec<u8>>, Error> {
        let slots = self.cx.slots;
        let mut passed = 0;
        let mut next = None;
        if found.ids.len() > most {
            return Ok(None);
        }
        self.cx.allowance.spend(SEEK_WORK)?;
        self.cx.scan(from, to, &mut |stored, bits| {
            let (value, id) = keys::parse_posting(stored).ok_or(CORRUPT)?;
            let differing = match judge(value) {
                Verdict::Matches => {
                    passed = 0;
                    if slots.contains(id.slot)
                        && fields.is_none_or(|fields| fields & decode_fields(bits) != 0)
                    {
                        found.ids.push(id);
                    }
                    return Ok(if found.ids.len() > most {
                        ControlFlow::Break(())
                    } else {
                        ControlFlow::Continue(())
                    });
                }
                Verdict::Differs => value.len() + 1,
                Verdict::StartDiffers(bytes) => bytes,
            };
            passed += 1;
            if passed < SEEK_WORK {
                return Ok(ControlFlow::Continue(()));
            }
            next =
                Some(keys::after(&stored[..stored.len() - DocumentId::BYTES - 1 - value.len() + differing]));
            Ok(ControlFlow::Break(()))
        })?;
        memory::check_for::<DocumentId>(found.ids.len())?;
        Ok(next)
    }

    /// Adds the postings with values from `min` to `max`, which all have the same length.
    fn add_between(
        &mut self,
        list: u16,
        min: &[u8],
        max: &[u8],
        most: usize,
        found: &mut Candidates,
    ) -> Result<(), Error> {
        let keys = self.index.keys();
        let bounds = [keys.postings(list, min), keys::after(&keys.postings(list, max))];
        self.add_range([&bounds[0], &bounds[1]], None, (most, found), &mut |_| Verdict::Matches).map(drop)
    }

    fn add_value(
        &mut self,
        list: u16,
        value: &[u8],
        fields: Option<TextFields>,
        most: usize,
        found: &mut Candidates,
    ) -> Result<(), Error> {
        found.need_check |= !is_unambiguous(value);
        let start = self.index.keys().postings(list, &[&posted(value)[..], &[0]].concat());
        self.add_range([&start, &keys::after(&start)], fields, (most, found), &mut |_| Verdict::Matches)
            .map(drop)
    }

    /// Adds the postings whose values may match a pattern, and shows each of those values to `note`.
    fn add_matching(
        &mut self,
        list: u16,
        pattern: &Pattern,
        fields: Option<TextFields>,
        (most, found): (usize, &mut Candidates),
        note: &mut impl FnMut(&[u8]),
    ) -> Result<(), Error> {
        self.cx.allowance.spend(pattern.compiling_work())?;
        let kind: &[u8] = if list == TERMS { &[WORD] } else { &[] };
        let start = [kind, &pattern.start()].concat();
        let start = self.index.keys().postings(list, &posted(&start));
        let end = keys::after(&start);
        let mut need_check = false;
        let mut judge = |value: &[u8]| match pattern.judge(&value[kind.len()..]) {
            _ if !is_unambiguous(value) => {
                need_check = true;
                note(value);
                Verdict::Matches
            }
            Verdict::Matches => {
                note(value);
                Verdict::Matches
            }
            Verdict::StartDiffers(bytes) => Verdict::StartDiffers(kind.len() + bytes),
            Verdict::Differs => Verdict::Differs,
        };
        let mut next = Some(start);
        while let Some(from) = next.filter(|from| *from < end) {
            next = self.add_range([&from, &end], fields, (most, found), &mut judge)?;
        }
        found.need_check |= need_check;
        Ok(())
    }
}
