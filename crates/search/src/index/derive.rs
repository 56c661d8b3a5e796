//! Derives the document of a key from its value. A value that is bad or too large makes a failed document, and never an error.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use datatypes::{ReadView, geo, json::Json};
use twox_hash::XxHash3_128;

use super::{
    Source,
    document::{Content, Document, STEM, State, Term, Text, WORD},
};
use crate::{
    allowance::Allowance,
    codec::Encoder,
    definition::{Definition, Field, Kind, VectorKind},
    error::{Error, Shown},
    expression::parse_point,
    text::{self, Language, lower},
    value::{Row, Value},
    words::parse_number,
};

/// The most bytes of all values that are indexed of one key, and the most distinct terms, tags and numbers in them.
pub const BYTES_MAX: usize = 4 << 20;
pub const VALUES_MAX: usize = 100_000;
/// The most vectors of one key in a field that is searched approximately.
const PARTITIONED_MAX: usize = 1024;
/// The distance between the texts of one array, so that no phrase spans two.
const POSITIONS_BETWEEN_TEXTS: u32 = 100;

/// A document, and the vectors of its fields.
pub struct Derived {
    pub document: Document,
    pub vectors: BTreeMap<u16, Bytes>,
}

/// The reason for which a value cannot be indexed, as the end of a sentence that begins with its field.
type Fault = &'static str;

const TOO_LARGE: Fault = "makes the document exceed 4 MiB or 100000 distinct values";

/// The values of one field, in the form that its kind takes.
enum Values {
    Missing,
    Strings(Vec<Bytes>),
    Numbers(Vec<f64>),
    Vectors(Bytes),
}

impl Values {
    fn bytes(&self) -> usize {
        match self {
            Self::Missing => 0,
            Self::Strings(strings) => strings.iter().map(|string| string.len() + 1).sum(),
            Self::Numbers(numbers) => size_of_val(&numbers[..]),
            Self::Vectors(vectors) => vectors.len(),
        }
    }

    fn of_hash_field(kind: &Kind, value: Option<Bytes>) -> Result<Self, Fault> {
        let Some(value) = value else { return Ok(Self::Missing) };
        match kind {
            Kind::Numeric => Ok(Self::Numbers(vec![parse_number(&value).ok_or("is not a number")?])),
            Kind::Vector(kind) if value.len() == kind.bytes() => Ok(Self::Vectors(value)),
            Kind::Vector(_) => Err("does not have the length of a vector"),
            Kind::Text { .. } | Kind::Tag { .. } | Kind::Geo => Ok(Self::Strings(vec![value])),
        }
    }

    /// Takes the values that a path has matched. Except for vectors, an array counts as its elements. Null counts as nothing.
    fn of_json(kind: &Kind, matches: &[&Json]) -> Result<Self, Fault> {
        let matches = Vec::from_iter(matches.iter().copied().filter(|value| **value != Json::Null));
        let elements = matches.iter().flat_map(|&value| match value {
            Json::Array(elements) => &elements[..],
            value => std::slice::from_ref(value),
        });
        let elements = elements.filter(|value| **value != Json::Null);
        let string = |value: &Json| match (value, kind) {
            (Json::String(text), _) => Ok(Bytes::from(text.clone())),
            (Json::Bool(is_true), Kind::Tag { .. }) => Ok(is_true.to_string().into()),
            _ => Err("is not a string"),
        };
        match kind {
            _ if matches.is_empty() => Ok(Self::Missing),
            Kind::Numeric => elements
                .map(|value| value.number().ok_or("is not a number"))
                .collect::<Result<_, _>>()
                .map(Self::Numbers),
            Kind::Vector(kind) => {
                encode_vectors(kind, &matches).ok_or("is not an array of as many numbers as a vector has")
            }
            Kind::Text { .. } | Kind::Tag { .. } | Kind::Geo => {
                elements.map(string).collect::<Result<_, _>>().map(Self::Strings)
            }
        }
    }
}

fn encode_vectors(kind: &VectorKind, matches: &[&Json]) -> Option<Values> {
    let mut encoded = Vec::new();
    for vector in matches {
        let Json::Array(numbers) = vector else { return None };
        let mut encode =
            |number: &Json| number.number().is_some_and(|number| kind.element.encode(number, &mut encoded));
        (numbers.len() == kind.dimensions && numbers.iter().all(&mut encode)).then_some(())?;
    }
    Some(Values::Vectors(encoded.into()))
}

/// The work on the fields of one key.
struct Deriver<'a> {
    definition: &'a Definition,
    language: Language,
    old: Option<&'a Document>,
    bytes: usize,
    values: usize,
    vectors: BTreeMap<u16, Bytes>,
}

impl Deriver<'_> {
    fn content(&mut self, field: &Field, values: Values) -> Result<Content, Fault> {
        self.bytes += values.bytes();
        if self.bytes > BYTES_MAX {
            return Err(TOO_LARGE);
        }
        let content = match (values, &field.kind) {
            (Values::Missing, _) => Content::Missing,
            (Values::Numbers(numbers), _) => Content::Numbers(numbers),
            (Values::Vectors(vectors), Kind::Vector(kind))
                if kind.is_partitioned() && vectors.len() > PARTITIONED_MAX * kind.bytes() =>
            {
                return Err("has more than 1024 vectors, which only FLAT allows");
            }
            (Values::Vectors(vectors), _) => {
                let content =
                    Content::Vectors { digest: XxHash3_128::oneshot(&vectors), bytes: vectors.len() };
                self.vectors.insert(field.number, vectors);
                content
            }
            (Values::Strings(points), Kind::Geo) => {
                let geohashes = points.iter().map(|point| parse_point(point).map(geo::score_of));
                Content::Numbers(geohashes.collect::<Option<_>>().ok_or("is not a longitude and a latitude")?)
            }
            // No query looks at the strings of such a field, and sorting reads them from the key.
            (Values::Strings(_), _) if !field.is_indexed => Content::Tags(Vec::new()),
            (Values::Strings(values), &Kind::Tag { separator, is_case_sensitive }) => {
                let tags = values.iter().flat_map(|value| text::tags(value, separator));
                let tags = tags.filter(|tag| field.indexes_empty || !tag.is_empty());
                let tags = tags.map(|tag| if is_case_sensitive { tag.into() } else { lower(tag) });
                Content::Tags(
                    BTreeSet::from_iter(tags).into_iter().map(|tag| tag.into_owned().into()).collect(),
                )
            }
            (Values::Strings(texts), _) => Content::Text(self.text(field, &texts)?),
        };
        self.values += match &content {
            Content::Missing | Content::Vectors { .. } => 0,
            Content::Text(text) => text.terms.len(),
            Content::Tags(tags) => tags.len(),
            Content::Numbers(numbers) => numbers.len(),
        };
        if self.values > VALUES_MAX { Err(TOO_LARGE) } else { Ok(content) }
    }

    fn text(&self, field: &Field, texts: &[Bytes]) -> Result<Text, Fault> {
        let mut hashed = Encoder::default();
        hashed.bytes(self.language.name().as_bytes());
        hashed.list(texts, |encoder, text| encoder.bytes(text));
        let digest = XxHash3_128::oneshot_with_seed(text::VERSION, &hashed.0);
        if let Some(Content::Text(old)) = self.old.and_then(|old| old.content(field.number))
            && old.digest == digest
        {
            return Ok(old.clone());
        }
        let mut words = BTreeMap::<Vec<u8>, Vec<u32>>::new();
        let mut position = 0;
        let mut length = 0;
        for text in texts {
            if text.is_empty() && field.indexes_empty {
                words.entry(Vec::new()).or_default().push(position);
            }
            for word in text::terms(text).filter(|word| !self.definition.is_stop_word(word)) {
                words.entry(word).or_default().push(position);
                (position, length) = (position + 1, length + 1);
                if words.len() > VALUES_MAX {
                    return Err(TOO_LARGE);
                }
            }
            position += POSITIONS_BETWEEN_TEXTS;
        }
        let mut stems = BTreeMap::<Vec<u8>, Vec<u32>>::new();
        for (word, positions) in words.iter().filter(|_| field.has_stems()) {
            if let Some(stem) = self.language.stem(word) {
                stems.entry(stem).or_default().extend(positions);
            }
        }
        stems.values_mut().for_each(|positions| positions.sort_unstable());
        const { assert!(STEM < WORD) };
        let named = [(STEM, stems), (WORD, words)].into_iter().flat_map(|(kind, terms)| {
            terms
                .into_iter()
                .map(move |(term, positions)| Term::new([&[kind], &term[..]].concat().into(), &positions))
        });
        Ok(Text {
            digest,
            length,
            span: position.saturating_sub(POSITIONS_BETWEEN_TEXTS),
            terms: named.collect(),
        })
    }
}

fn meets_filter(kv: &mut dyn ReadView, source: &mut Source<'_>) -> Result<bool, Error> {
    let Some((_, filter)) = &source.definition.filter else { return Ok(true) };
    let mut row = Row::default();
    for name in &filter.properties {
        row.set(name, source.value(kv, name, false)?);
    }
    Ok(filter.evaluate(&row, &mut Allowance::new(&|_| false))?.is_true())
}

/// Fills in the state, the score and the contents of a document.
fn fill(
    kv: &mut dyn ReadView,
    source: &mut Source<'_>,
    old: Option<&Document>,
    derived: &mut Derived,
) -> Result<(), Error> {
    let definition = source.definition;
    if !meets_filter(kv, source)? {
        derived.document.state = State::FilteredOut;
        return Ok(());
    }
    let mut own = |name: &Option<Bytes>| name.as_ref().map_or(Ok(None), |name| source.text(kv, name, false));
    let language = own(&definition.language_field)?.and_then(|name| Language::named(&name).ok());
    let score = own(&definition.score_field)?.and_then(|text| Value::Text(text).number());
    let language = language.unwrap_or(definition.language);
    let mut deriver = Deriver { definition, language, old, bytes: 0, values: 0, vectors: BTreeMap::new() };
    let mut contents = Vec::with_capacity(definition.fields.len());
    for field in &definition.fields {
        let values = match source.is_hash() {
            true => Values::of_hash_field(&field.kind, source.hash_field(kv, &field.identifier)?),
            false => source
                .with_matches(kv, &field.identifier, |matches| Ok(Values::of_json(&field.kind, matches)))?,
        };
        match values.and_then(|values| deriver.content(field, values)) {
            Ok(content) => contents.push(content),
            Err(fault) => {
                derived.document.state =
                    State::Failed(format!("The field {} {fault}", Shown::from(&field.name)).into());
                return Ok(());
            }
        }
    }
    derived.document.score = score.filter(|score| score.is_finite()).unwrap_or(definition.score);
    derived.document.contents = contents;
    derived.vectors = deriver.vectors;
    Ok(())
}

/// Derives the document of a key. It takes the terms of unchanged texts from the `old` one.
pub fn derive(
    kv: &mut dyn ReadView,
    source: &mut Source<'_>,
    old: Option<&Document>,
) -> Result<Derived, Error> {
    let document = Document {
        key: source.key.clone(),
        state: State::Indexed,
        score: 0.0,
        expiry_ms: source.record.next_expiry(),
        contents: Vec::new(),
    };
    let mut derived = Derived { document, vectors: BTreeMap::new() };
    match fill(kv, source, old, &mut derived) {
        Ok(()) => {}
        Err(error @ Error::Store(_)) => return Err(error),
        Err(error) => derived.document.state = State::Failed(error.to_string().into()),
    }
    Ok(derived)
}
