//! Finds the documents that match a query, with their scores and distances.
//!
//! Invariant: a key counts as it is at the query's time. The documents of which something has expired by then are derived again
//! from their keys, so the result does not depend on how far active expiry has come.

mod check;
mod nearest;
mod postings;
mod score;
mod statistics;

use std::{collections::BTreeMap, ops::ControlFlow};

use bytes::Bytes;
use datatypes::ReadView;
use topology::SlotSet;

use self::{
    check::Examined,
    postings::{Candidates, Postings},
    score::Scorer,
};
pub use self::{
    score::{Formula, Scoring},
    statistics::{Basis, Statistics},
};
use crate::{
    allowance::{Allowance, BYTES_PER_WORK},
    codec::CORRUPT,
    error::Error,
    index::{Index, Source, Totals, derive, document::Document, keys::DocumentId, parse_id},
    query::Query,
    value::{Row, Value},
};

/// The work of reading one record by its key.
const READ_WORK: usize = 8;

/// The distance of each of some documents from a vector.
type Distances = BTreeMap<DocumentId, f64>;
type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, Error> + 'a;

/// The store, the keys and the time on which a query runs.
pub struct Context<'a> {
    pub kv: &'a mut dyn ReadView,
    /// The stored number of the database with the keys.
    pub db: u8,
    /// The slots whose keys count.
    pub slots: &'a SlotSet,
    /// The keys that do not count, because a transaction has changed them in another group.
    pub excluded: &'a [Bytes],
    pub now_ms: u64,
    pub allowance: Allowance<'a>,
}

impl Context<'_> {
    fn scan(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Error> {
        let mut result = Ok(());
        self.kv.scan(from, to, &mut |stored, value| {
            let flow =
                self.allowance.spend(1 + value.len() / BYTES_PER_WORK).and_then(|()| visit(stored, value));
            flow.unwrap_or_else(|error| {
                result = Err(error);
                ControlFlow::Break(())
            })
        })?;
        result
    }

    /// Shows the id of each document in some slots to `visit`, with true if it is indexed.
    pub(crate) fn each_id(
        &mut self,
        index: &Index,
        slots: &SlotSet,
        visit: &mut dyn FnMut(DocumentId, bool),
    ) -> Result<(), Error> {
        for &(first, last) in slots.ranges() {
            let [from, to] = [first, last + 1].map(|slot| index.keys().id_of(slot, b""));
            self.scan(&from, &to, &mut |_, value| {
                let (id, is_indexed) = parse_id(value).ok_or(CORRUPT)?;
                visit(id, is_indexed);
                Ok(ControlFlow::Continue(()))
            })?;
        }
        Ok(())
    }

    /// Returns the documents of the excluded keys.
    pub(crate) fn excluded_ids(&mut self, index: &Index) -> Result<Vec<DocumentId>, Error> {
        self.allowance.spend(READ_WORK * self.excluded.len())?;
        let ids = self.excluded.iter().filter_map(|key| index.id_of(self.kv, key).transpose());
        Ok(ids.collect::<Result<_, _>>()?)
    }

    /// Returns the totals of the keys that count. If the group stores documents of others, the sizes are estimates.
    pub(crate) fn totals(&mut self, index: &Index) -> Result<Totals, Error> {
        let mut others = [0; 2];
        self.each_id(index, &SlotSet::all().difference(self.slots), &mut |_, is_indexed| {
            others[usize::from(is_indexed)] += 1
        })?;
        for id in self.excluded_ids(index)? {
            others[usize::from(Document::decode(&self.record(index, id)?)?.is_indexed())] += 1;
        }
        let [unindexed, indexed] = others;
        Ok(index.totals(self.kv)?.without(indexed, unindexed))
    }

    pub(crate) fn record(&mut self, index: &Index, id: DocumentId) -> Result<Bytes, Error> {
        let record = index.record(self.kv, id)?;
        self.allowance.spend(READ_WORK + record.len() / BYTES_PER_WORK)?;
        Ok(record)
    }

    /// Opens the value of a key that has matched.
    pub(crate) fn source<'i>(&mut self, index: &'i Index, key: Bytes) -> Result<Source<'i>, Error> {
        let source = Source::open(self.kv, &index.definition, (self.db, key), self.now_ms)?.ok_or(CORRUPT)?;
        self.allowance.spend(READ_WORK + source.record.payload.len() / BYTES_PER_WORK)?;
        Ok(source)
    }

    /// Returns the name of the key of a document.
    pub(crate) fn key_of(&mut self, index: &Index, hit: &Hit) -> Result<Bytes, Error> {
        let key = match &hit.document {
            Some(document) => document.key.clone(),
            None => Document::key_of(&self.record(index, hit.id)?)?,
        };
        // The key would otherwise keep its whole document in memory.
        Ok(Bytes::copy_from_slice(&key))
    }
}

/// One document that matches.
pub struct Hit {
    pub id: DocumentId,
    /// The document, if it had to be read or was asked for.
    pub document: Option<Document>,
    pub score: f64,
    /// The distance from the sought vector of KNN, or 0.
    pub distance: f64,
    /// The distances that the query has given names.
    pub distances: Row,
}

/// The parts of a hit that a command needs.
#[derive(Clone, Copy)]
pub struct Wanted<'a> {
    pub scoring: Option<&'a Scoring>,
    pub document: bool,
    /// The only keys that count, if not all do.
    pub keys: Option<&'a [Bytes]>,
}

/// The execution of one query.
struct Finder<'a, 'c> {
    cx: &'a mut Context<'c>,
    index: &'a Index,
    query: &'a Query,
    /// The present form of each document of which something has expired, or `None` if it is no longer indexed.
    due: BTreeMap<DocumentId, Option<Document>>,
    balls: Vec<Distances>,
    /// The scorer, unless all matches have the constant score.
    scorer: Option<Scorer<'a>>,
    constant_score: f64,
    need_check: bool,
    needs_document: bool,
}

/// Shows each match to `visit`: those of KNN from the nearest on, and all others in the order of their ids.
pub fn find(
    cx: &mut Context<'_>,
    index: &Index,
    query: &Query,
    wanted: Wanted<'_>,
    visit: &mut dyn FnMut(&mut Context<'_>, Hit) -> Result<(), Error>,
) -> Result<(), Error> {
    let constant_score = wanted.scoring.map_or(Some(0.0), |it| it.constant(&index.definition, &query.root));
    let scoring = wanted.scoring.filter(|_| constant_score.is_none());
    let scorer =
        scoring.map(|scoring| index.totals(cx.kv).map(|totals| Scorer::new(scoring, &totals))).transpose()?;
    let needs_document = wanted.document || scorer.is_some();
    let mut finder = Finder {
        cx,
        index,
        query,
        due: BTreeMap::new(),
        balls: Vec::new(),
        scorer,
        constant_score: constant_score.unwrap_or_default(),
        need_check: false,
        needs_document,
    };
    finder.derive_due()?;
    for (sought, radius) in &query.balls {
        let inside =
            finder.measure(sought, None)?.into_iter().filter(|(_, distance)| distance <= radius).collect();
        finder.balls.push(inside);
    }
    let Some((sought, count)) = &query.nearest else {
        for id in finder.candidates(wanted.keys, usize::MAX)?.unwrap_or_default() {
            if let Some(hit) = finder.examine(id, 0.0)? {
                visit(finder.cx, hit)?;
            }
        }
        return Ok(());
    };
    for hit in finder.nearest(sought, *count, wanted.keys)? {
        visit(finder.cx, hit)?;
    }
    Ok(())
}

impl Finder<'_, '_> {
    fn derive_due(&mut self) -> Result<(), Error> {
        for id in (Postings { cx: self.cx, index: self.index, balls: &[] }).due()? {
            let old = Document::decode(&self.cx.record(self.index, id)?)?;
            let Context { kv, db, now_ms, .. } = self.cx;
            kv.admit_expired(&datatypes::key::head(*db, &old.key))?;
            let source = Source::open(*kv, &self.index.definition, (*db, old.key.clone()), *now_ms)?;
            let derived = source.map(|mut source| derive(*kv, &mut source, Some(&old))).transpose()?;
            self.due.insert(id, derived.map(|derived| derived.document).filter(Document::is_indexed));
        }
        self.due.extend(self.cx.excluded_ids(self.index)?.into_iter().map(|id| (id, None)));
        Ok(())
    }

    /// Returns, in order, the ids among which the matches are, unless the query may have more than `most`.
    fn candidates(&mut self, keys: Option<&[Bytes]>, most: usize) -> Result<Option<Vec<DocumentId>>, Error> {
        let mut found = Candidates { ids: Vec::new(), need_check: true };
        if let Some(keys) = keys {
            for key in keys {
                self.cx.allowance.spend(READ_WORK)?;
                found
                    .ids
                    .extend(self.index.id_of(self.cx.kv, key)?.filter(|id| self.cx.slots.contains(id.slot)));
            }
        } else {
            let mut postings = Postings { cx: self.cx, index: self.index, balls: &self.balls };
            let Some(few) = postings.candidates(&self.query.root, most)? else { return Ok(None) };
            found = few;
            found.ids.extend(self.due.keys());
        }
        found.ids.sort();
        found.ids.dedup();
        self.need_check = found.need_check;
        Ok(Some(found.ids))
    }

    /// Returns the hit of a candidate, unless it does not match.
    fn examine(&mut self, id: DocumentId, distance: f64) -> Result<Option<Hit>, Error> {
        self.cx.allowance.spend(1)?;
        let (document, needs_check) = match self.due.remove(&id) {
            Some(None) => return Ok(None),
            Some(present) => (present, true),
            None if self.need_check || self.needs_document => {
                (Some(Document::decode(&self.cx.record(self.index, id)?)?), self.need_check)
            }
            None => (None, false),
        };
        let mut score = self.constant_score;
        if let Some(document) = &document {
            self.cx.allowance.spend(self.query.clauses)?;
            let examined = Examined { definition: &self.index.definition, balls: &self.balls, id, document };
            if !document.is_indexed()
                || needs_check && !examined.meets(&self.query.root, &mut self.cx.allowance)?
            {
                return Ok(None);
            }
            if let Some(scorer) = &mut self.scorer {
                let mut postings = Postings { cx: self.cx, index: self.index, balls: &[] };
                score = scorer.score(&mut postings, &examined, &self.query.root)?;
            }
        }
        let all = self
            .query
            .nearest
            .iter()
            .map(|_| Some(distance))
            .chain(self.balls.iter().map(|it| it.get(&id).copied()));
        let named = self
            .query
            .aliases()
            .zip(all)
            .filter_map(|(alias, it)| Some((alias?.clone(), Value::Number(it?))));
        Ok(Some(Hit { id, document, score, distance, distances: Row(named.collect()) }))
    }
}
