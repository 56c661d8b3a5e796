//! The definition of an index: which keys it covers, and the fields of its schema.

mod field;

use std::collections::BTreeSet;

use bytes::Bytes;
use datatypes::json::{Document, Json, Path};

pub use self::field::{EFFORT_OPTIONS, Field, Kind, VectorKind};
use crate::{
    error::{Error, check_limit},
    expression::Expression,
    text::{DEFAULT_STOP_WORDS, Language, lower},
    words::Words,
};

const FIELDS_MAX: usize = 1024;
/// The most bytes of the commands that make one definition.
const BYTES_MAX: usize = 256 << 10;

/// A set of TEXT fields, with one bit for each.
pub type TextFields = u128;

/// The type of the keys that an index covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyType {
    Hash,
    Json,
}

impl KeyType {
    pub const NAMES: [(&str, Self); 2] = [("HASH", Self::Hash), ("JSON", Self::Json)];
}

/// The options that only save memory in Redis. They are shown by FT.INFO, and have no effect.
const IDLE_OPTIONS: [&str; 5] = ["MAXTEXTFIELDS", "NOOFFSETS", "NOHL", "NOFIELDS", "NOFREQS"];

#[derive(Debug, Clone)]
pub struct Definition {
    pub name: Bytes,
    /// The prefixes of the covered keys, of which there is at least one.
    pub prefixes: Vec<Bytes>,
    /// True if the keys that existed before the index are left out until they change.
    pub skips_initial_scan: bool,
    pub(crate) key_type: KeyType,
    /// The condition that a covered key must meet, with its text.
    pub(crate) filter: Option<(Bytes, Expression)>,
    pub(crate) language: Language,
    pub(crate) score: f64,
    /// The identifiers of the values that give a document's own language, score and payload.
    pub(crate) language_field: Option<Bytes>,
    pub(crate) score_field: Option<Bytes>,
    pub(crate) payload_field: Option<Bytes>,
    /// The stop words, unless they are the default ones.
    pub(crate) stop_words: Option<BTreeSet<Bytes>>,
    pub(crate) idle_options: Vec<String>,
    pub(crate) fields: Vec<Field>,
    /// The arguments of FT.CREATE, and then the fields of each FT.ALTER.
    pub(crate) commands: Vec<Vec<Bytes>>,
}

/// Returns true if a text is a JSON path.
pub fn is_path(text: &[u8]) -> bool {
    Path::new(text).is_ok_and(|path| Document::new(Json::Null).values(&path).is_ok())
}

impl Definition {
    /// Parses the arguments of FT.CREATE.
    pub fn parse(arguments: &[&[u8]]) -> Result<Self, Error> {
        Self::parse_from(arguments, false)
    }

    /// Parses the arguments of FT.CREATE. A definition that `is_stored` must open, so its FILTER may have any length.
    fn parse_from(arguments: &[&[u8]], is_stored: bool) -> Result<Self, Error> {
        let mut words = Words::new("FT.CREATE", arguments);
        let mut definition = Self {
            name: words.bytes()?,
            prefixes: Vec::new(),
            skips_initial_scan: false,
            key_type: KeyType::Hash,
            filter: None,
            language: Language::ENGLISH,
            score: 1.0,
            language_field: None,
            score_field: None,
            payload_field: None,
            stop_words: None,
            idle_options: Vec::new(),
            fields: Vec::new(),
            commands: Vec::new(),
        };
        definition.remember(arguments)?;
        while !words.has("SCHEMA") {
            definition.parse_option(&mut words, is_stored)?;
        }
        if definition.prefixes.is_empty() {
            definition.prefixes.push(Bytes::new());
        }
        definition.parse_fields(words)?;
        Ok(definition)
    }

    fn parse_option(&mut self, words: &mut Words<'_>, is_stored: bool) -> Result<(), Error> {
        let missing = Error::BadArgument { option: "FT.CREATE".into(), expected: "SCHEMA" };
        match &*words.option().ok_or(missing)? {
            "ON" => self.key_type = words.choice(&KeyType::NAMES, "HASH or JSON")?,
            "PREFIX" => {
                self.prefixes.extend(words.counted()?.rest().iter().map(|it| Bytes::copy_from_slice(it)))
            }
            "FILTER" => {
                let text = words.bytes()?;
                self.filter = Some((text.clone(), Expression::parse(&text, (!is_stored).then_some(0))?));
            }
            "LANGUAGE" => self.language = Language::named(words.word()?)?,
            "SCORE" => match words.number()? {
                score @ 0.0..=1.0 => self.score = score,
                _ => return Err(words.bad("a number from 0 to 1")),
            },
            "LANGUAGE_FIELD" => self.language_field = Some(words.bytes()?),
            "SCORE_FIELD" => self.score_field = Some(words.bytes()?),
            "PAYLOAD_FIELD" => self.payload_field = Some(words.bytes()?),
            "STOPWORDS" => {
                self.stop_words =
                    Some(words.counted()?.rest().iter().map(|it| lower(it).into_owned().into()).collect());
            }
            "SKIPINITIALSCAN" => self.skips_initial_scan = true,
            "INDEXALL" => words.choice(&[("ENABLE", ()), ("DISABLE", ())], "ENABLE or DISABLE")?,
            "TEMPORARY" => return Err(words.unsupported()),
            option if IDLE_OPTIONS.contains(&option) => self.idle_options.push(option.to_owned()),
            _ => return Err(words.unknown()),
        }
        Ok(())
    }

    fn parse_fields(&mut self, mut words: Words<'_>) -> Result<(), Error> {
        loop {
            let mut field = Field::parse(&mut words, self.key_type)?;
            if self.field(&field.name).is_some() {
                return Err(Error::DuplicateField((&field.name).into()));
            }
            check_limit(self.fields.len() + 1, FIELDS_MAX, "fields in an index")?;
            field.number = self.fields.len() as u16;
            if matches!(field.kind, Kind::Text { .. }) {
                let earlier = self.fields.iter().filter(|field| field.text_bit != 0).count();
                check_limit(earlier + 1, TextFields::BITS as usize, "TEXT fields in an index")?;
                field.text_bit = 1 << earlier;
            }
            self.fields.push(field);
            if words.is_empty() {
                return Ok(());
            }
        }
    }

    fn remember(&mut self, command: &[&[u8]]) -> Result<(), Error> {
        let earlier: usize = self.commands.iter().flatten().map(|word| word.len() + 1).sum();
        let added: usize = command.iter().map(|word| word.len() + 1).sum();
        check_limit(earlier + added, BYTES_MAX, "bytes in the definition of an index")?;
        self.commands.push(command.iter().map(|word| Bytes::copy_from_slice(word)).collect());
        Ok(())
    }

    /// Returns this definition with the fields that follow SCHEMA ADD in FT.ALTER.
    pub(crate) fn with_fields(&self, fields: &[&[u8]]) -> Result<Self, Error> {
        let mut altered = self.clone();
        altered.remember(fields)?;
        altered.parse_fields(Words::new("FT.ALTER", fields))?;
        Ok(altered)
    }

    /// Parses the stored words of a definition.
    pub(crate) fn of_commands(commands: &[Vec<Bytes>]) -> Option<Self> {
        let mut commands = commands.iter().map(|words| Vec::from_iter(words.iter().map(|word| &word[..])));
        let created = Self::parse_from(&commands.next()?, true).ok()?;
        commands.try_fold(created, |definition, fields| definition.with_fields(&fields)).ok()
    }

    /// Returns the bytes with which all covered keys begin.
    pub fn common_prefix(&self) -> &[u8] {
        self.prefixes.iter().fold(&self.prefixes[0], |common, prefix| {
            &common[..common.iter().zip(prefix).take_while(|(a, b)| a == b).count()]
        })
    }

    /// Returns true if the name of a key begins with one of the prefixes.
    #[inline]
    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    pub(crate) fn filter_terms(&self) -> usize {
        self.filter.as_ref().map_or(0, |(_, filter)| filter.terms)
    }

    pub(crate) fn field(&self, name: &[u8]) -> Option<&Field> {
        self.fields.iter().find(|field| field.name == name)
    }

    /// Returns the hash field or JSON path that a name stands for. A name outside the schema stands for itself.
    pub(crate) fn identifier<'a>(&'a self, name: &'a [u8]) -> &'a [u8] {
        self.field(name).map_or(name, |field| &field.identifier)
    }

    /// Returns the indexed TEXT fields for which `is_wanted` holds.
    pub(crate) fn text_fields(&self, is_wanted: impl Fn(&Field) -> bool) -> TextFields {
        self.fields
            .iter()
            .filter(|field| field.is_indexed && is_wanted(field))
            .map(|field| field.text_bit)
            .sum()
    }

    pub(crate) fn is_stop_word(&self, term: &[u8]) -> bool {
        match &self.stop_words {
            Some(words) => words.contains(term),
            None => DEFAULT_STOP_WORDS.binary_search_by_key(&term, |word| word.as_bytes()).is_ok(),
        }
    }
}
