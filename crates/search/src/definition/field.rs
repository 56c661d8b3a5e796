//! One field of a schema.

use bytes::Bytes;

use super::{KeyType, TextFields, is_path};
use crate::{
    error::{Error, check_limit},
    vector::{Element, METRICS, Metric},
    words::{Words, parse_number},
};

const DIMENSIONS_MAX: usize = 32_768;
/// The options that set the effort of an approximate search, and their value for the usual one.
pub const EFFORT_OPTIONS: [&str; 2] = ["EF_RUNTIME", "SEARCH_WINDOW_SIZE"];
const USUAL_EFFORT: f64 = 10.0;

#[derive(Debug, Clone)]
pub struct Field {
    /// The position in the schema, under which the field's records are stored.
    pub number: u16,
    /// The bit of a TEXT field, or 0.
    pub text_bit: TextFields,
    /// The hash field or JSON path that has the values.
    pub identifier: Bytes,
    /// The name by which queries know the field.
    pub name: Bytes,
    pub kind: Kind,
    pub is_indexed: bool,
    /// True if the field was declared SORTABLE, and true if it was declared UNF. Any field can be sorted by.
    pub is_sortable: bool,
    pub is_unnormalized: bool,
    pub has_suffix_trie: bool,
    pub indexes_empty: bool,
    pub indexes_missing: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Kind {
    Text { weight: f64, has_stems: bool },
    Tag { separator: Option<u8>, is_case_sensitive: bool },
    Numeric,
    Geo,
    Vector(VectorKind),
}

#[derive(Debug, Clone, PartialEq)]
pub struct VectorKind {
    pub algorithm: &'static str,
    pub element: Element,
    pub dimensions: usize,
    pub metric: Metric,
    /// The settings of Redis's algorithms, by their names in upper case.
    pub tuning: Vec<(String, Bytes)>,
}

impl VectorKind {
    /// Returns the length of one vector.
    pub fn bytes(&self) -> usize {
        self.dimensions * self.element.bytes()
    }

    /// Returns true if KNN may be approximate.
    pub fn is_partitioned(&self) -> bool {
        self.algorithm != "FLAT"
    }

    /// Returns the effort of a search that has `asked` for this EF_RUNTIME, or `None` if it must be exact.
    pub fn effort(&self, asked: Option<f64>) -> Option<f64> {
        let own = self.tuning.iter().find(|(name, _)| EFFORT_OPTIONS.contains(&&**name));
        let setting = asked.or_else(|| parse_number(&own?.1)).unwrap_or(USUAL_EFFORT);
        (self.is_partitioned() && setting.is_finite()).then_some(setting / USUAL_EFFORT)
    }

    fn parse(words: &mut Words<'_>) -> Result<Self, Error> {
        let algorithms = ["FLAT", "HNSW", "SVS-VAMANA"].map(|name| (name, name));
        let algorithm = words.choice(&algorithms, "FLAT, HNSW or SVS-VAMANA")?;
        let mut options = words.counted()?;
        let mut element = None;
        let mut dimensions = None;
        let mut metric = None;
        let mut tuning = Vec::new();
        while let Some(option) = options.option() {
            match &*option {
                "TYPE" => element = Some(options.choice(&Element::NAMES, "a type such as FLOAT32")?),
                "DIM" => dimensions = Some(options.count()?).filter(|count| *count > 0),
                "DISTANCE_METRIC" => metric = Some(options.choice(&METRICS, "L2, IP or COSINE")?),
                "INITIAL_CAP"
                | "BLOCK_SIZE"
                | "M"
                | "EF_CONSTRUCTION"
                | "EF_RUNTIME"
                | "EPSILON"
                | "REDUCE"
                | "CONSTRUCTION_WINDOW_SIZE"
                | "GRAPH_MAX_DEGREE"
                | "SEARCH_WINDOW_SIZE"
                | "TRAINING_THRESHOLD" => {
                    tuning.push((option, options.number()?.to_string().into()));
                }
                "COMPRESSION" | "RERANK" => tuning.push((option, options.bytes()?)),
                _ => return Err(options.unknown()),
            }
        }
        let (Some(element), Some(dimensions), Some(metric)) = (element, dimensions, metric) else {
            return Err(words.bad("TYPE, DISTANCE_METRIC and a DIM above 0"));
        };
        check_limit(dimensions, DIMENSIONS_MAX, "dimensions")?;
        Ok(Self { algorithm, element, dimensions, metric, tuning })
    }
}

impl Kind {
    pub fn name(&self) -> &'static str {
        match self {
            Self::Text { .. } => "TEXT",
            Self::Tag { .. } => "TAG",
            Self::Numeric => "NUMERIC",
            Self::Geo => "GEO",
            Self::Vector(_) => "VECTOR",
        }
    }
}

impl Field {
    /// Parses the next field. The caller gives it its number and its bit.
    pub(super) fn parse(words: &mut Words<'_>, key_type: KeyType) -> Result<Self, Error> {
        let identifier = words.bytes()?;
        let bad = |expected| Error::BadArgument { option: (&identifier).into(), expected };
        if key_type == KeyType::Json && !is_path(&identifier) {
            return Err(bad("a JSON path"));
        }
        let name = if words.has("AS") { words.bytes()? } else { identifier.clone() };
        let kind = match words.option().as_deref() {
            Some("TEXT") => Kind::Text { weight: 1.0, has_stems: true },
            Some("TAG") => {
                Kind::Tag { separator: (key_type == KeyType::Hash).then_some(b','), is_case_sensitive: false }
            }
            Some("NUMERIC") => Kind::Numeric,
            Some("GEO") => Kind::Geo,
            Some("VECTOR") => Kind::Vector(VectorKind::parse(words)?),
            Some("GEOSHAPE") => return Err(words.unsupported()),
            _ => return Err(bad("TEXT, TAG, NUMERIC, GEO or VECTOR")),
        };
        let mut field = Self {
            number: 0,
            text_bit: 0,
            identifier,
            name,
            kind,
            is_indexed: true,
            is_sortable: false,
            is_unnormalized: false,
            has_suffix_trie: false,
            indexes_empty: false,
            indexes_missing: false,
        };
        while field.parse_option(words)? {}
        let keeps_case =
            key_type == KeyType::Json || matches!(field.kind, Kind::Tag { is_case_sensitive: true, .. });
        field.is_unnormalized |= field.is_sortable && keeps_case;
        Ok(field)
    }

    /// Parses the next word if it is an option of this kind of field. Any other word begins the next field.
    fn parse_option(&mut self, words: &mut Words<'_>) -> Result<bool, Error> {
        let has_strings = matches!(self.kind, Kind::Text { .. } | Kind::Tag { .. });
        let has_order = !matches!(self.kind, Kind::Vector(_));
        match &mut self.kind {
            Kind::Text { has_stems, .. } if words.has("NOSTEM") => *has_stems = false,
            Kind::Text { weight, .. } if words.has("WEIGHT") => match words.number()? {
                given @ 0.0..f64::INFINITY => *weight = given,
                _ => return Err(words.bad("a number that is not negative")),
            },
            Kind::Text { .. } if words.has("PHONETIC") => return Err(words.unsupported()),
            Kind::Tag { is_case_sensitive, .. } if words.has("CASESENSITIVE") => *is_case_sensitive = true,
            Kind::Tag { separator, .. } if words.has("SEPARATOR") => match words.word()? {
                [byte] => *separator = Some(*byte),
                _ => return Err(words.bad("one character")),
            },
            _ if has_strings && words.has("WITHSUFFIXTRIE") => self.has_suffix_trie = true,
            _ if has_strings && words.has("INDEXEMPTY") => self.indexes_empty = true,
            _ if words.has("INDEXMISSING") => self.indexes_missing = true,
            _ if has_order && words.has("SORTABLE") => self.is_sortable = true,
            _ if self.is_sortable && words.has("UNF") => self.is_unnormalized = true,
            _ if has_order && words.has("NOINDEX") => self.is_indexed = false,
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Returns true if the field's text is sorted, grouped and compared in lower case.
    pub fn is_normalized(&self) -> bool {
        self.is_sortable && !self.is_unnormalized
    }

    pub fn has_stems(&self) -> bool {
        matches!(self.kind, Kind::Text { has_stems: true, .. })
    }

    /// Returns the factor by which the terms of a TEXT field count.
    pub fn weight(&self) -> f64 {
        if let Kind::Text { weight, .. } = self.kind { weight } else { 0.0 }
    }
}
