//! Reads the values of a hash or a JSON document, for its index and for the replies to queries.

use bytes::Bytes;
use datatypes::{
    Elements, ReadView, Reader, Record, Type,
    json::{self, Json, Layout, Need, Path, Writer},
};

use crate::{
    definition::{Definition, KeyType, Kind, is_path},
    error::Error,
    value::{Row, Value},
};

/// The name under which a whole JSON document is returned.
const ROOT: Bytes = Bytes::from_static(b"$");

/// The value of a key that an index covers.
pub struct Source<'a> {
    pub definition: &'a Definition,
    pub key: Bytes,
    pub record: Record,
    db: u8,
    now_ms: u64,
    /// The parsed document, if it lies in its head record and was needed.
    whole: Option<json::Document>,
}

impl<'a> Source<'a> {
    /// Opens a key of the stored database `db` as it is at `now_ms`, unless it is missing or of another type.
    pub fn open(
        kv: &mut dyn ReadView,
        definition: &'a Definition,
        (db, key): (u8, Bytes),
        now_ms: u64,
    ) -> Result<Option<Self>, Error> {
        let kind = if definition.key_type == KeyType::Hash { Type::Hash } else { Type::Json };
        let record = Reader::new(kv, db, now_ms).peek(&key)?.filter(|record| record.kind == kind);
        Ok(record.map(|record| Self { definition, key, record, db, now_ms, whole: None }))
    }

    pub fn is_hash(&self) -> bool {
        self.record.kind == Type::Hash
    }

    fn elements(&self) -> Result<Elements, Error> {
        Ok(Elements::of(&self.record, self.db, &self.key)?.at(self.now_ms)?)
    }

    pub fn hash_field(&self, kv: &mut dyn ReadView, name: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(self.elements()?.get(kv, name)?)
    }

    /// Shows the values that a valid path matches to `look`. Of a large document, only those are loaded.
    pub fn with_matches<T>(
        &mut self,
        kv: &mut dyn ReadView,
        path: &[u8],
        look: impl FnOnce(&[&Json]) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let path = Path::new(path)?;
        let excerpt;
        let document = match &mut self.whole {
            Some(whole) => whole,
            None if self.record.large => {
                excerpt =
                    json::Document::open(kv, &self.record, self.db, &self.key, Some((&path, Need::Matches)))?;
                &excerpt
            }
            whole => whole.insert(json::Document::read(&self.record.payload)?),
        };
        look(&document.values(&path)?)
    }

    /// Returns the value of a field of the schema, a hash field or a JSON path. Of several matches it returns the first, or
    /// `as_array` the text of an array with all.
    pub fn text(
        &mut self,
        kv: &mut dyn ReadView,
        name: &[u8],
        as_array: bool,
    ) -> Result<Option<Bytes>, Error> {
        let identifier = self.definition.identifier(name);
        if name == b"__key" {
            return Ok(Some(self.key.clone()));
        } else if self.is_hash() {
            return self.hash_field(kv, identifier);
        } else if identifier == ROOT {
            let text = json::text_of(kv, &self.record, self.db, &self.key)?;
            return Ok(Some(if as_array { [b"[", &text[..], b"]"].concat().into() } else { text }));
        } else if self.definition.field(name).is_none() && !is_path(identifier) {
            return Ok(None);
        }
        self.with_matches(kv, identifier, |matches| {
            Ok(match matches.first() {
                Some(_) if as_array => {
                    let mut writer = Writer::new(Layout::default());
                    writer.array(matches.iter().copied())?;
                    Some(writer.finish().into())
                }
                None | Some(Json::Null) => None,
                Some(Json::String(text)) => Some(text.clone().into()),
                Some(Json::Bool(is_true)) => Some(if *is_true { "1" } else { "0" }.into()),
                Some(other) => Some(other.to_text()?.into()),
            })
        })
    }

    /// Returns a value like [`Self::text`], but that of a NUMERIC field as a number.
    pub fn value(&mut self, kv: &mut dyn ReadView, name: &[u8], as_array: bool) -> Result<Value, Error> {
        let value = self.text(kv, name, as_array)?.map_or(Value::Null, Value::Text);
        let is_numeric = self.definition.field(name).is_some_and(|field| matches!(field.kind, Kind::Numeric));
        Ok(value.number().filter(|_| is_numeric).map_or(value, Value::Number))
    }

    /// Returns all fields of a hash but its payload, or the whole JSON document.
    pub fn all(&mut self, kv: &mut dyn ReadView, as_array: bool) -> Result<Row, Error> {
        if !self.is_hash() {
            return Ok(Row(Vec::from_iter(
                self.text(kv, &ROOT, as_array)?.map(|text| (ROOT, Value::Text(text))),
            )));
        }
        let fields = self.elements()?.all(kv)?.into_iter();
        let shown = fields.filter(|field| Some(&field.name) != self.definition.payload_field.as_ref());
        Ok(Row(shown.map(|field| (field.name, Value::Text(field.value))).collect()))
    }
}
