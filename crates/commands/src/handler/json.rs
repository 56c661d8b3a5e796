//! The handlers of the JSON commands.
//!
//! With a JSONPath, a command returns an array with one element for each match. With a legacy path
//! ([`Path::is_legacy`]) it returns a single value: a write still changes every match and returns the result
//! for the last one.

mod array;
mod as_resp;
mod debug;
mod delete;
mod get;
mod number;
mod object;
mod set;
mod string;
mod types;

pub use array::*;
pub use as_resp::*;
pub use debug::*;
pub use delete::*;
pub use get::*;
pub use number::*;
pub use object::*;
pub use set::*;
pub use string::*;
pub use types::*;

use datatypes::json::{
    DOCUMENT_BYTES_MAX, Document, DocumentError, Json, JsonError, Location, MemoryBudget, Need, Path,
    deepest_first,
};
use datatypes::number::parse_i64;
use datatypes::{Entry, Event, Keyspace, ReadView, Record, Type, WriteView};
use resp::Reply;

use super::{Outcome, keyspace, reader};
use crate::{Args, CommandError, Cx};

/// Returns the record of the document at `key`, or `None` if the key is missing.
fn record(kv: &mut dyn ReadView, key: &[u8], cx: &Cx) -> Result<Option<Record>, CommandError> {
    match reader(kv, cx).lookup(key)? {
        Some(record) if record.kind != Type::Json => Err(JsonError::NotJson.into()),
        record => Ok(record),
    }
}

/// Returns as much of the JSON document at `key` as `path` needs, or `None` if the key is missing.
fn document(
    kv: &mut dyn ReadView,
    key: &[u8],
    path: &Path<'_>,
    need: Need,
    cx: &Cx,
) -> Result<Option<Document>, CommandError> {
    let record = record(kv, key, cx)?;
    Ok(record.map(|record| Document::open(kv, &record, cx.db, key, Some((path, need)))).transpose()?)
}

/// Parses the path argument at `index`; a missing argument means the root as a legacy path.
fn path<'a>(args: &Args<'a>, index: usize) -> Result<Path<'a>, JsonError> {
    Path::new(args.all().get(index).copied().unwrap_or(Path::ROOT))
}

fn integer(text: &[u8]) -> Result<i64, JsonError> {
    parse_i64(text).ok_or(JsonError::NotInteger)
}

/// Parses a JSON argument of a command such as JSON.NUMINCRBY, for which RedisJSON words syntax errors
/// differently than for JSON.SET.
fn operand(text: &[u8]) -> Result<Json, JsonError> {
    Json::parse(text).map_err(|error| match error {
        JsonError::Syntax(reason) => JsonError::BadOperand(reason),
        error => error,
    })
}

fn no_path_or(path: &str, wanted: &'static str) -> JsonError {
    JsonError::NoPathOr(path.to_owned(), wanted)
}

fn wrong_type(expected: &'static str, found: &Json) -> JsonError {
    JsonError::WrongType { expected, found: found.type_name().to_owned() }
}

fn or_null<T>(found: Option<T>, reply: impl FnOnce(T) -> Reply) -> Reply {
    found.map_or(Reply::Null, reply)
}

/// A running total of a reply's memory, which fails once it exceeds the maximum document size. The limit is
/// needed because a path can match the same value many times.
#[derive(Default)]
struct ReplyBound {
    bytes: usize,
}

impl ReplyBound {
    fn add(&mut self, value: &Json) -> Result<(), JsonError> {
        self.add_bytes(value.reply_bytes(DOCUMENT_BYTES_MAX))
    }

    fn add_bytes(&mut self, bytes: usize) -> Result<(), JsonError> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes <= DOCUMENT_BYTES_MAX {
            MemoryBudget::default().add(self.bytes)
        } else {
            Err(JsonError::TooMuchWork)
        }
    }
}

/// A key that was looked up for writing, with its JSON document if the key exists.
struct Opened {
    entry: Entry,
    document: Option<Document>,
}

impl Opened {
    /// Looks up `key` and loads as much of its document as `path` needs.
    fn new(keyspace: &mut Keyspace<'_>, key: &[u8], path: &Path<'_>) -> Result<Self, CommandError> {
        Self::with(keyspace, key, Some((path, Need::Whole)))
    }

    fn with(
        keyspace: &mut Keyspace<'_>,
        key: &[u8],
        wanted: Option<(&Path<'_>, Need)>,
    ) -> Result<Self, CommandError> {
        let entry = keyspace.entry(key)?;
        if entry.live().is_some_and(|record| record.kind != Type::Json) {
            return Err(JsonError::NotJson.into());
        }
        Ok(Self { document: keyspace.document(&entry, wanted)?, entry })
    }

    /// Returns the key's entry and document, or an error if the key is missing.
    fn existing(self) -> Result<(Entry, Document), CommandError> {
        let document = self.document.ok_or(JsonError::NoKey)?;
        Ok((self.entry, document))
    }
}

/// Stores the document at the entry's key and keeps the key's expiry.
fn put(keyspace: &mut Keyspace<'_>, entry: Entry, document: Document) -> Result<(), CommandError> {
    let expiry_ms = entry.live().and_then(|record| record.expiry_ms);
    Ok(keyspace.put_document(entry, document, expiry_ms)?)
}

impl From<DocumentError> for CommandError {
    fn from(error: DocumentError) -> Self {
        match error {
            DocumentError::Json(error) => error.into(),
            DocumentError::Store(error) => error.into(),
        }
    }
}

/// The order in which the values that match a path are changed.
#[derive(Clone, Copy)]
enum Order {
    AsFound,
    /// Nested values are changed first, because the change can shift the positions of other matches.
    DeepestFirst,
}

/// A JSON command that changes every value of one type that its path matches.
struct Change<'a> {
    /// The name of the command, which is also the name of its keyspace event.
    name: &'static str,
    key: &'a [u8],
    path: &'a Path<'a>,
    wanted: fn(&Json) -> bool,
    order: Order,
    /// An estimate of the bytes of memory that the change adds to each matched value.
    added_bytes: usize,
}

/// The results of a change, one for each matched value; `None` for a value of the wrong type.
struct Changed<T> {
    results: Vec<Option<T>>,
    /// The index of the result for the value that was changed last.
    last: Option<usize>,
    /// The number of leading elements that were left out of the one matched array.
    hidden: usize,
}

impl Change<'_> {
    /// Applies `change` to each matched value and stores the document if any value was changed.
    fn apply<T>(
        self,
        kv: &mut dyn WriteView,
        cx: &Cx,
        change: impl FnMut(&mut Json) -> Result<T, JsonError>,
    ) -> Result<Changed<T>, CommandError> {
        self.apply_to(Need::Whole, kv, cx, change)
    }

    /// Applies a change that may need only the end of an array.
    fn apply_to<T>(
        self,
        need: Need,
        kv: &mut dyn WriteView,
        cx: &Cx,
        mut change: impl FnMut(&mut Json) -> Result<T, JsonError>,
    ) -> Result<Changed<T>, CommandError> {
        let mut keyspace = keyspace(kv, cx);
        let (entry, mut document) =
            Opened::with(&mut keyspace, self.key, Some((self.path, need)))?.existing()?;
        let places = document.locations(self.path, self.wanted)?;
        let mut results: Vec<Option<T>> = places.iter().map(|_| None).collect();
        let mut ordered: Vec<(usize, Location)> =
            places.into_iter().enumerate().filter_map(|(at, place)| Some((at, place?))).collect();
        MemoryBudget::default().add(ordered.len().saturating_mul(self.added_bytes))?;
        if let Order::DeepestFirst = self.order {
            ordered.sort_by(|(_, a), (_, b)| deepest_first(a, b));
        }
        for (at, place) in &ordered {
            let value = document.root.at_mut(place).ok_or(JsonError::PathGone)?;
            let moved = match (self.order, &*value) {
                (Order::DeepestFirst, Json::Array(items)) => items.len(),
                _ => 0,
            };
            results[*at] = Some(change(value)?);
            document.spend(moved)?;
        }
        let last = ordered.last().map(|(at, _)| *at);
        let hidden = document.hidden();
        if last.is_some() {
            put(&mut keyspace, entry, document)?;
            keyspace.notify(self.key, Event::module(self.name));
        }
        Ok(Changed { results, last, hidden })
    }
}

impl<T> Changed<T> {
    /// Returns the result of the last change, which is the reply for a legacy path, or the error `nothing` if
    /// no value was changed.
    fn single(mut self, nothing: impl FnOnce() -> JsonError) -> Result<T, JsonError> {
        self.last.and_then(|at| self.results[at].take()).ok_or_else(nothing)
    }

    fn each(self, reply: impl Fn(T) -> Reply) -> Reply {
        Reply::Array(self.results.into_iter().map(|result| or_null(result, &reply)).collect())
    }

    /// Builds the reply: a single value for a legacy path, and an array with one element per match for a
    /// JSONPath.
    fn reply(
        self,
        path: &Path<'_>,
        nothing: impl FnOnce() -> JsonError,
        reply: impl Fn(T) -> Reply,
    ) -> Outcome {
        if path.is_legacy() { Ok(reply(self.single(nothing)?)) } else { Ok(self.each(reply)) }
    }
}
