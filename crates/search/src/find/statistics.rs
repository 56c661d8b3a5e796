//! The counts by which text is scored. Several groups first report theirs, and then all score by the sums, as one group would.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use datatypes::StoreError;

use super::{Context, postings::Postings};
use crate::{
    codec::{Decoder, Encoder, Wire, wire},
    error::Error,
    index::{Index, keys::posted},
    query::{Node, Terms},
};

const FORMAT: u64 = 1;
/// The most postings of one pattern that a group counts in advance. Beyond that, its own documents are a good enough sample.
const EXPANDED_MAX: usize = if cfg!(test) { 100 } else { 2000 };

/// The number of documents that have each term, by its posted form.
type Frequencies = BTreeMap<Bytes, u64>;

/// The counts of some slots for one query.
#[derive(Debug, Clone, Default)]
pub struct Statistics {
    pub(super) documents: u64,
    /// The number of words in all texts.
    pub(super) words: f64,
    /// The terms that the query names, and those that its patterns match.
    named: Frequencies,
    expanded: Frequencies,
    /// True if a pattern has too many matches, so that `expanded` is of no use.
    is_too_broad: bool,
}

wire!(Statistics { documents, words, named, expanded, is_too_broad });

/// The statistics by which a group scores.
#[derive(Debug, Clone, Default)]
pub enum Basis {
    /// The group has all documents.
    #[default]
    Own,
    /// There are other groups, so a query that needs statistics is answered with those instead of its result.
    Unknown,
    All(Arc<Statistics>),
}

impl Basis {
    pub fn encode(&self) -> Vec<u8> {
        let mut encoder = Encoder::default();
        match self {
            Self::Own => {}
            Self::Unknown => encoder.number(0),
            Self::All(statistics) => {
                encoder.number(FORMAT);
                statistics.put(&mut encoder);
            }
        }
        encoder.0
    }

    pub fn decode(encoded: &[u8]) -> Result<Self, StoreError> {
        Ok(match encoded {
            [] => Self::Own,
            [0] => Self::Unknown,
            _ => Self::All(
                Statistics::take(&mut Decoder::new(&Bytes::copy_from_slice(encoded), FORMAT)?)?.into(),
            ),
        })
    }
}

impl Statistics {
    /// Counts in the slots of `cx`, without its excluded keys.
    pub(crate) fn of(cx: &mut Context<'_>, index: &Index, root: &Node) -> Result<Self, Error> {
        let stored = index.totals(cx.kv)?;
        let documents = cx.totals(index)?.documents;
        let words = stored.words as f64 * documents as f64 / stored.documents.max(1) as f64;
        let mut statistics = Self { documents, words, ..Self::default() };
        let mut excluded = cx.excluded_ids(index)?;
        excluded.sort_unstable();
        let slots = cx.slots;
        let mut postings = Postings { cx, index, balls: &[] };
        statistics.list_terms(&mut postings, root)?;
        for (name, count) in statistics.named.iter_mut().chain(&mut statistics.expanded) {
            *count = postings
                .frequency(name, &|id| slots.contains(id.slot) && excluded.binary_search(&id).is_err())?;
        }
        Ok(statistics)
    }

    /// Adds the terms that may add to the score of a match, without counting them.
    fn list_terms(&mut self, postings: &mut Postings<'_, '_>, node: &Node) -> Result<(), Error> {
        match node {
            Node::Terms(Terms::Forms(forms)) => {
                self.named.extend(forms.iter().map(|(name, _)| (posted(name).into_owned().into(), 0)));
            }
            Node::Terms(Terms::Matching(pattern, _)) if !self.is_too_broad => {
                match postings.expand(pattern, EXPANDED_MAX)? {
                    Some(names) => self.expanded.extend(names.into_iter().map(|name| (name, 0))),
                    None => (self.is_too_broad, self.expanded) = (true, Frequencies::new()),
                }
            }
            Node::And(nodes, _) | Node::Or(nodes) => {
                nodes.iter().try_for_each(|node| self.list_terms(postings, node))?;
            }
            Node::Optional(node) | Node::Weighted(_, node) => self.list_terms(postings, node)?,
            _ => {}
        }
        Ok(())
    }

    /// Adds the counts of other slots.
    pub fn add(&mut self, other: Self) {
        self.documents = self.documents.saturating_add(other.documents);
        self.words += other.words;
        self.is_too_broad |= other.is_too_broad;
        for (sums, counts) in [(&mut self.named, other.named), (&mut self.expanded, other.expanded)] {
            for (name, count) in counts {
                let sum = sums.entry(name).or_default();
                *sum = sum.saturating_add(count);
            }
        }
    }

    /// Returns the number of documents that have a term, if that was counted.
    pub(super) fn frequency(&self, name: &[u8]) -> Option<u64> {
        let name = &posted(name)[..];
        self.named.get(name).or_else(|| self.expanded.get(name).filter(|_| !self.is_too_broad)).copied()
    }
}
