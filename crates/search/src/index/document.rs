//! A document: all that an index has derived from one key, from which its postings follow and against which queries are checked.
//!
//! Numbers are varints, and a string has its length before it.
//!
//! ```text
//! document := format=1  key  state  score:f64le  expiry_ms+1  n × content
//! state    := 0 indexed | 1 filtered out | 2 failed, message
//! content  := 0 missing | 1 digest:u128le length span n × (term  n × position-delta as a string) | 2 n × tag
//!           | 3 n × f64le | 4 digest:u128le bytes
//! ```

use bytes::Bytes;
use datatypes::{StoreError, varint};

use crate::codec::{CORRUPT, Decoder, Encoder};

const FORMAT: u64 = 1;
/// The first byte of a term that stands in the text, and of one that is the stem of such a term.
pub const WORD: u8 = b'=';
pub const STEM: u8 = b'+';

#[derive(Debug, Clone, PartialEq)]
pub struct Document {
    pub key: Bytes,
    pub state: State,
    pub score: f64,
    /// The earliest time at which the key or one of its fields expires.
    pub expiry_ms: Option<u64>,
    /// The content of each field. A document that is not indexed has none, and an older one lacks the fields added since.
    pub contents: Vec<Content>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    Indexed,
    /// The key does not meet the index's FILTER.
    FilteredOut,
    /// The key has a value that cannot be indexed, for this reason.
    Failed(Bytes),
}

#[derive(Debug, Clone, PartialEq)]
pub enum Content {
    Missing,
    Text(Text),
    /// The distinct tags, in order.
    Tags(Vec<Bytes>),
    /// The numbers of a NUMERIC field, or the geohashes of a GEO field.
    Numbers(Vec<f64>),
    /// The vectors lie in a record of their own, which has this digest and length.
    Vectors {
        digest: u128,
        bytes: usize,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Text {
    /// A hash of the texts and their language, by which an unchanged field is not split again.
    pub digest: u128,
    /// The number of words, without stop words.
    pub length: u32,
    /// The number of positions, which includes the gaps between the texts of an array.
    pub span: u32,
    /// The distinct words and stems, in order.
    pub terms: Vec<Term>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Term {
    /// The term after [`WORD`] or [`STEM`].
    pub name: Bytes,
    deltas: Bytes,
}

impl Term {
    /// Creates a term that occurs at these ascending positions.
    pub fn new(name: Bytes, positions: &[u32]) -> Self {
        let mut deltas = Vec::with_capacity(positions.len());
        for (position, before) in positions.iter().zip([0].iter().chain(positions)) {
            varint::put(&mut deltas, (position - before).into());
        }
        Self { name, deltas: deltas.into() }
    }

    pub fn positions(&self) -> impl Iterator<Item = u64> {
        let mut rest = &self.deltas[..];
        std::iter::from_fn(move || varint::take(&mut rest)).scan(0u32, |position, delta| {
            *position = position.checked_add(delta.try_into().ok()?)?;
            Some((*position).into())
        })
    }

    /// Returns the bytes of the encoded positions, which are at least as many as those.
    pub fn bytes(&self) -> usize {
        self.deltas.len()
    }

    pub fn frequency(&self) -> f64 {
        self.positions().count() as f64
    }
}

impl Text {
    pub fn term(&self, name: &[u8]) -> Option<&Term> {
        self.terms.binary_search_by_key(&name, |term| &term.name).ok().map(|at| &self.terms[at])
    }
}

impl Document {
    pub fn is_indexed(&self) -> bool {
        self.state == State::Indexed
    }

    pub fn content(&self, field: u16) -> Option<&Content> {
        self.contents.get(usize::from(field))
    }

    /// Returns the numbers or geohashes of a field.
    pub fn numbers(&self, field: u16) -> &[f64] {
        if let Some(Content::Numbers(numbers)) = self.content(field) { numbers } else { &[] }
    }

    /// Returns the content of each TEXT field that has any, with the field's position in the schema.
    pub fn texts(&self) -> impl Iterator<Item = (usize, &Text)> {
        let contents = self.contents.iter().enumerate();
        contents.filter_map(
            |(at, content)| if let Content::Text(text) = content { Some((at, text)) } else { None },
        )
    }

    /// Returns the number of words in all TEXT fields.
    pub fn length(&self) -> u64 {
        self.texts().map(|(_, text)| u64::from(text.length)).sum()
    }

    pub fn encode(&self) -> Bytes {
        let mut encoder = Encoder::default();
        encoder.number(FORMAT);
        encoder.bytes(&self.key);
        match &self.state {
            State::Indexed => encoder.number(0),
            State::FilteredOut => encoder.number(1),
            State::Failed(message) => {
                encoder.number(2);
                encoder.bytes(message);
            }
        }
        encoder.0.extend(self.score.to_le_bytes());
        encoder.number(self.expiry_ms.map_or(0, |ms| ms.saturating_add(1)));
        encoder.list(&self.contents, encode_content);
        encoder.0.into()
    }

    pub fn decode(record: &Bytes) -> Result<Self, StoreError> {
        let mut decoder = Decoder::new(record, FORMAT)?;
        Ok(Self {
            key: decoder.bytes()?,
            state: match decoder.number()? {
                0u8 => State::Indexed,
                1 => State::FilteredOut,
                2 => State::Failed(decoder.bytes()?),
                _ => return Err(CORRUPT),
            },
            score: f64::from_le_bytes(decoder.array()?),
            expiry_ms: decoder.number::<u64>()?.checked_sub(1),
            contents: decoder.list(decode_content)?,
        })
    }

    /// Decodes only the key of a document.
    pub fn key_of(record: &Bytes) -> Result<Bytes, StoreError> {
        Decoder::new(record, FORMAT)?.bytes()
    }
}

fn encode_content(encoder: &mut Encoder, content: &Content) {
    match content {
        Content::Missing => encoder.number(0),
        Content::Text(Text { digest, length, span, terms }) => {
            encoder.number(1);
            encoder.0.extend(digest.to_le_bytes());
            encoder.number((*length).into());
            encoder.number((*span).into());
            encoder.list(terms, |encoder, term| {
                encoder.bytes(&term.name);
                encoder.bytes(&term.deltas);
            });
        }
        Content::Tags(tags) => {
            encoder.number(2);
            encoder.list(tags, |encoder, tag| encoder.bytes(tag));
        }
        Content::Numbers(numbers) => {
            encoder.number(3);
            encoder.list(numbers, |encoder, number| encoder.0.extend(number.to_le_bytes()));
        }
        Content::Vectors { digest, bytes } => {
            encoder.number(4);
            encoder.0.extend(digest.to_le_bytes());
            encoder.number(*bytes as u64);
        }
    }
}

fn decode_content(decoder: &mut Decoder<'_>) -> Result<Content, StoreError> {
    Ok(match decoder.number()? {
        0u8 => Content::Missing,
        1 => Content::Text(Text {
            digest: u128::from_le_bytes(decoder.array()?),
            length: decoder.number()?,
            span: decoder.number()?,
            terms: decoder.list(|decoder| Ok(Term { name: decoder.bytes()?, deltas: decoder.bytes()? }))?,
        }),
        2 => Content::Tags(decoder.list(Decoder::bytes)?),
        3 => Content::Numbers(decoder.list(|decoder| decoder.array().map(f64::from_le_bytes))?),
        4 => Content::Vectors { digest: u128::from_le_bytes(decoder.array()?), bytes: decoder.number()? },
        _ => return Err(CORRUPT),
    })
}
