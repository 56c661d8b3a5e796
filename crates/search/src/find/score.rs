//! Scores the documents that match, by the formulas of Redis's manual. Only the terms of TEXT fields count.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{
    check::{Examined, least_distance},
    postings::Postings,
    statistics::Basis,
};
use crate::{
    allowance::Allowance,
    definition::Definition,
    error::Error,
    index::{Totals, document::WORD},
    query::{Node, Terms},
    words::Words,
};

/// The parameters of Okapi BM25: the saturation of frequencies, and the influence of a document's length.
const K1: f64 = 1.2;
const B: f64 = 0.75;
/// The greatest distance between two terms that counts.
const DISTANCE_MAX: u64 = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Formula {
    Bm25,
    /// BM25, divided by the highest score of the result.
    Bm25Normalized,
    Bm25Tanh,
    /// The formula that Redis has called BM25 before version 8.
    EarlierBm25,
    TfIdf,
    TfIdfByLength,
    DisMax,
    DocumentScore,
    /// The likeness of payloads, which is 0 because no query has one.
    Hamming,
}

const FORMULAS: [(&str, Formula); 9] = [
    ("BM25STD", Formula::Bm25),
    ("BM25STD.NORM", Formula::Bm25Normalized),
    ("BM25STD.TANH", Formula::Bm25Tanh),
    ("BM25", Formula::EarlierBm25),
    ("TFIDF", Formula::TfIdf),
    ("TFIDF.DOCNORM", Formula::TfIdfByLength),
    ("DISMAX", Formula::DisMax),
    ("DOCSCORE", Formula::DocumentScore),
    ("HAMMING", Formula::Hamming),
];

/// The options of a command that choose how documents are scored.
#[derive(Debug, Clone)]
pub struct Scoring {
    pub formula: Formula,
    pub basis: Basis,
    tanh_factor: f64,
}

impl Default for Scoring {
    fn default() -> Self {
        Self { formula: Formula::Bm25, basis: Basis::Own, tanh_factor: 4.0 }
    }
}

impl Scoring {
    /// Parses the arguments of `option` if it is one of these. Returns false otherwise.
    pub fn parse_option(&mut self, option: &str, words: &mut Words<'_>) -> Result<bool, Error> {
        match option {
            "SCORER" => self.formula = words.choice(&FORMULAS, "a scorer such as BM25STD")?,
            "BM25STD_TANH_FACTOR" => match words.number()? {
                factor @ 1.0.. => self.tanh_factor = factor,
                _ => return Err(words.bad("a number of at least 1")),
            },
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Returns the score of all matches of a query, if that is the same for all.
    pub fn constant(&self, definition: &Definition, root: &Node) -> Option<f64> {
        if self.formula == Formula::Hamming {
            Some(0.0)
        } else if self.formula == Formula::DocumentScore || matches!(root, Node::All) {
            definition.score_field.is_none().then_some(definition.score)
        } else {
            (!root.has_terms()).then_some(0.0)
        }
    }

    /// Returns true if the score of a match depends on other documents.
    pub fn needs_statistics(&self, root: &Node) -> bool {
        root.has_terms()
            && !matches!(self.formula, Formula::Hamming | Formula::DocumentScore | Formula::DisMax)
    }
}

/// The scorer of one query.
pub struct Scorer<'a> {
    scoring: &'a Scoring,
    documents: f64,
    mean_length: f64,
    /// The factor by which the documents of all groups exceed those of this one.
    scale: f64,
    /// The number of documents with each term that was needed so far.
    frequencies: BTreeMap<Bytes, f64>,
}

impl<'a> Scorer<'a> {
    pub fn new(scoring: &'a Scoring, own: &Totals) -> Self {
        let (documents, words) = match &scoring.basis {
            Basis::All(all) => (all.documents, all.words),
            Basis::Own | Basis::Unknown => (own.documents, own.words as f64),
        };
        let documents = documents.max(1) as f64;
        Self {
            scoring,
            documents,
            mean_length: words.round().max(1.0) / documents,
            scale: documents / own.documents.max(1) as f64,
            frequencies: BTreeMap::new(),
        }
    }

    /// Returns the number of documents that have a term.
    fn frequency(&mut self, postings: &mut Postings<'_, '_>, name: &Bytes) -> Result<f64, Error> {
        if !self.frequencies.contains_key(name) {
            let count = match &self.scoring.basis {
                Basis::All(all) if let Some(count) = all.frequency(name) => count as f64,
                _ => postings.frequency(name, &|_| true)? as f64 * self.scale,
            };
            self.frequencies.insert(Bytes::copy_from_slice(name), count.clamp(1.0, self.documents));
        }
        Ok(self.frequencies[name])
    }

    /// Returns the score of a document that meets `root`.
    pub fn score(
        &mut self,
        postings: &mut Postings<'_, '_>,
        examined: &Examined<'_>,
        root: &Node,
    ) -> Result<f64, Error> {
        let own = examined.document.score;
        if self.scoring.formula == Formula::DocumentScore || matches!(root, Node::All) {
            return Ok(own);
        }
        let sum = self.sum(postings, examined, root)?;
        let weighted = examined.document.texts().zip(std::iter::repeat(&examined.definition.fields));
        let weighted = weighted.filter_map(|((at, text), fields)| Some((fields.get(at)?.weight(), text)));
        let divisor = match self.scoring.formula {
            Formula::DisMax => return Ok(sum),
            Formula::Bm25Tanh => return Ok((own * sum / self.scoring.tanh_factor).tanh()),
            Formula::Bm25 | Formula::Bm25Normalized | Formula::DocumentScore | Formula::Hamming => {
                return Ok(own * sum);
            }
            Formula::EarlierBm25 => 1.0,
            Formula::TfIdfByLength => weighted.map(|(weight, text)| weight * f64::from(text.length)).sum(),
            Formula::TfIdf => {
                let mut frequencies = BTreeMap::<&Bytes, f64>::new();
                for (weight, text) in weighted {
                    for word in text.terms.iter().filter(|term| term.name.starts_with(&[WORD])) {
                        *frequencies.entry(&word.name).or_default() += weight * word.frequency();
                    }
                }
                frequencies.into_values().fold(0.0, f64::max)
            }
        };
        let penalty = distance_penalty(examined, root, &mut postings.cx.allowance)?;
        Ok(if divisor > 0.0 { own * sum / divisor / penalty } else { 0.0 })
    }

    fn sum(
        &mut self,
        postings: &mut Postings<'_, '_>,
        examined: &Examined<'_>,
        node: &Node,
    ) -> Result<f64, Error> {
        match node {
            Node::Terms(terms) => self.of_terms(postings, examined, terms),
            Node::And(nodes, _) => nodes.iter().map(|node| self.sum(postings, examined, node)).sum(),
            Node::Or(nodes) => nodes.iter().try_fold(0.0, |sum: f64, node| {
                if !examined.meets(node, &mut postings.cx.allowance)? {
                    return Ok(sum);
                }
                let score = self.sum(postings, examined, node)?;
                Ok(if self.scoring.formula == Formula::DisMax { sum.max(score) } else { sum + score })
            }),
            Node::Optional(node) if examined.meets(node, &mut postings.cx.allowance)? => {
                self.sum(postings, examined, node)
            }
            Node::Weighted(weight, node) => Ok(weight * self.sum(postings, examined, node)?),
            _ => Ok(0.0),
        }
    }

    /// Returns the score of these terms. A word and its stem both count, so a document with the very word ranks higher.
    fn of_terms(
        &mut self,
        postings: &mut Postings<'_, '_>,
        examined: &Examined<'_>,
        terms: &Terms,
    ) -> Result<f64, Error> {
        let mut frequencies = BTreeMap::<&Bytes, f64>::new();
        for (field, term) in examined.occurrences(terms, &mut postings.cx.allowance)? {
            *frequencies.entry(&term.name).or_default() += field.weight() * term.frequency();
        }
        let length = examined.document.length() as f64;
        frequencies.into_iter().try_fold(0.0, |sum: f64, (name, frequency)| {
            if self.scoring.formula == Formula::DisMax {
                return Ok(sum.max(frequency));
            }
            let having = self.frequency(postings, name)?;
            let rarity = (1.0 + self.documents / having).log2().floor();
            Ok(sum
                + (match self.scoring.formula {
                    Formula::TfIdf | Formula::TfIdfByLength => frequency * rarity,
                    // Clients compare this score with Redis's to the last digit, and there K1 has single precision.
                    Formula::EarlierBm25 => {
                        rarity * frequency
                            / (frequency + f64::from(K1 as f32) * (0.5 + 0.5 * self.mean_length))
                    }
                    _ => {
                        let rarity = (1.0 + (self.documents - having + 0.5) / (having + 0.5)).ln();
                        rarity * frequency * (K1 + 1.0)
                            / (frequency + K1 * (1.0 - B + B * length / self.mean_length))
                    }
                }))
        })
    }
}

/// Returns the factor by which a score falls because the consecutive terms of an intersection are far apart.
fn distance_penalty(
    examined: &Examined<'_>,
    root: &Node,
    allowance: &mut Allowance<'_>,
) -> Result<f64, Error> {
    let Node::And(nodes, _) = root else { return Ok(1.0) };
    let lists = examined.positions_of_each(nodes, allowance)?;
    let distances =
        lists.array_windows().map(|[first, second]| least_distance(first, second).min(DISTANCE_MAX));
    Ok((distances.map(|distance| distance * distance).sum::<u64>() as f64).sqrt().max(1.0))
}
