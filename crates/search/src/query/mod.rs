//! A parsed query, whose fields and parameters are resolved.

mod clauses;
mod parse;
mod pattern;
mod scanner;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use datatypes::geo::Point;

pub use self::{
    clauses::{TUNING, circle, range},
    pattern::{Pattern, Verdict},
};
use crate::{
    definition::{EFFORT_OPTIONS, TextFields, VectorKind},
    error::Error,
    expression::check_properties,
    text::Language,
    words::{Words, parse_count},
};

/// A condition on documents.
pub enum Node {
    All,
    Nothing,
    Terms(Terms),
    Tags {
        field: u16,
        exact: BTreeSet<Vec<u8>>,
        patterns: Vec<Pattern>,
    },
    /// A number lies between two inclusive bounds.
    Range {
        field: u16,
        min: f64,
        max: f64,
    },
    Circle {
        field: u16,
        middle: Point,
        radius_m: f64,
    },
    /// A vector lies within the radius of the [ball](Query::balls) with this position.
    Ball(usize),
    Missing(u16),
    And(Vec<Node>, Proximity),
    Or(Vec<Node>),
    Not(Box<Node>),
    /// The condition always holds, and only adds to the score.
    Optional(Box<Node>),
    Weighted(f64, Box<Node>),
}

/// The terms of which a document must have one.
pub enum Terms {
    /// The forms of one word, by their stored names, each with the fields in which it counts.
    Forms(Vec<(Vec<u8>, TextFields)>),
    Matching(Pattern, TextFields),
}

/// The conditions on the positions of the terms of an intersection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Proximity {
    /// The most other words that may stand between the first and the last of them.
    pub slop: Option<u64>,
    pub is_in_order: bool,
}

/// A vector from which distances are measured.
pub struct Sought {
    pub field: u16,
    pub vector: Bytes,
    /// The name under which a result has its distance.
    pub alias: Option<Bytes>,
    /// The query's EF_RUNTIME. An infinite one asks for an exact search.
    pub effort: Option<f64>,
}

/// Returns the EF_RUNTIME that a setting of a vector search stands for, if it stands for one.
pub fn effort_of(option: &str, value: &[u8]) -> Result<Option<f64>, Error> {
    if EFFORT_OPTIONS.contains(&option) {
        let bad = Error::BadArgument { option: option.into(), expected: "a whole number" };
        // Libraries send 0 for the default.
        return Ok(Some(parse_count(value).ok_or(bad)? as f64).filter(|effort| *effort > 0.0));
    }
    let is_exact = option.ends_with("POLICY") && value.to_ascii_uppercase().starts_with(b"ADHOC");
    Ok(is_exact.then_some(f64::INFINITY))
}

impl Sought {
    pub fn new(field: u16, kind: &VectorKind, vector: Bytes) -> Result<Self, Error> {
        if vector.len() != kind.bytes() {
            return Err(Error::VectorSize { given: vector.len(), expected: kind.bytes() });
        }
        Ok(Self { field, vector, alias: None, effort: None })
    }
}

pub struct Query {
    pub root: Node,
    /// The sought vector and the radius of each VECTOR_RANGE.
    pub balls: Vec<(Sought, f64)>,
    /// The sought vector of KNN, and the number of the nearest matches that are the result.
    pub nearest: Option<(Sought, usize)>,
    /// The number of clauses, as a measure of the work on one document.
    pub clauses: usize,
}

/// The options of a command that change how its query is read.
#[derive(Debug, Clone)]
pub struct Syntax {
    pub dialect: usize,
    pub parameters: BTreeMap<Bytes, Bytes>,
    pub is_verbatim: bool,
    pub keeps_stop_words: bool,
    pub language: Option<Language>,
    /// The names of the only fields in which terms are searched.
    pub fields: Option<Vec<Bytes>>,
    pub proximity: Proximity,
}

impl Default for Syntax {
    fn default() -> Self {
        Self {
            dialect: 1,
            parameters: BTreeMap::new(),
            is_verbatim: false,
            keeps_stop_words: false,
            language: None,
            fields: None,
            proximity: Proximity::default(),
        }
    }
}

impl Syntax {
    /// Parses the arguments of `option` if it is one of these. Returns false otherwise.
    pub fn parse_option(&mut self, option: &str, words: &mut Words<'_>) -> Result<bool, Error> {
        match option {
            "DIALECT" => {
                self.dialect =
                    words.choice(&[("1", 1), ("2", 2), ("3", 3), ("4", 4)], "a number from 1 to 4")?
            }
            "PARAMS" => {
                let mut pairs = words.counted()?;
                while !pairs.is_empty() {
                    if self.parameters.insert(pairs.bytes()?, pairs.bytes()?).is_some() {
                        return Err(words.bad("each name only once"));
                    }
                }
            }
            "VERBATIM" => self.is_verbatim = true,
            "NOSTOPWORDS" => self.keeps_stop_words = true,
            "LANGUAGE" => self.language = Some(Language::named(words.word()?)?),
            "INFIELDS" => {
                let names = words.counted()?.rest();
                check_properties(names.len())?;
                self.fields = Some(names.iter().map(|name| Bytes::copy_from_slice(name)).collect())
            }
            // A negative slop is none.
            "SLOP" => {
                self.proximity.slop =
                    Some(words.number()?).filter(|slop| *slop >= 0.0).map(|slop| slop as u64)
            }
            "INORDER" => self.proximity.is_in_order = true,
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Returns true if a JSON path gives all its matches as an array, and not only the first.
    pub fn returns_arrays(&self) -> bool {
        self.dialect >= 3
    }
}

impl Node {
    /// Returns true if the node has terms that add to the score.
    pub fn has_terms(&self) -> bool {
        match self {
            Self::Terms(_) => true,
            Self::And(nodes, _) | Self::Or(nodes) => nodes.iter().any(Self::has_terms),
            Self::Optional(node) | Self::Weighted(_, node) => node.has_terms(),
            _ => false,
        }
    }
}

impl Query {
    /// Adds a condition that the matches must meet too.
    pub fn narrow(&mut self, node: Node) {
        let root = std::mem::replace(&mut self.root, Node::All);
        self.clauses += 1;
        self.root = match root {
            Node::And(mut nodes, proximity) if proximity == Proximity::default() => {
                nodes.push(node);
                Node::And(nodes, proximity)
            }
            root => Node::And(vec![root, node], Proximity::default()),
        };
    }

    /// Returns the names under which results have their distances: first that of KNN, and then those of the balls.
    pub fn aliases(&self) -> impl Iterator<Item = Option<&Bytes>> {
        let nearest = self.nearest.iter().map(|(sought, _)| sought);
        nearest.chain(self.balls.iter().map(|(sought, _)| sought)).map(|sought| sought.alias.as_ref())
    }
}
