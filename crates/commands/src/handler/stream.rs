//! The handlers of the commands on streams and consumer groups; [`datatypes::stream`] defines the storage
//! layout.
//!
//! Consumer-group commands write only the group, the consumer and the pending entries that they change. The
//! stream's head record is written only when entries, ids or the number of groups change.

mod ack;
mod add;
mod autoclaim;
mod claim;
mod delete;
mod group;
mod info;
mod info_full;
mod nack;
mod pending;
mod producers;
mod range;
mod read;
mod read_group;
mod setid;
mod trim;

pub use crate::error::StreamError;
pub use ack::*;
pub use add::*;
pub use autoclaim::*;
pub use claim::*;
pub use delete::*;
pub use group::*;
pub use info::*;
pub use nack::*;
pub use pending::*;
pub(crate) use producers::Producer;
pub use producers::{xcfgset, xidmprecord};
pub use range::*;
pub use read::*;
pub use read_group::*;
pub use setid::*;
pub use trim::*;

use bytes::Bytes;
use datatypes::stream::{GroupEdit, References, Stream, StreamEdit, StreamEntry, StreamId};
use datatypes::{Entry, Event, Keyspace, Kv, ReadView, StoreError, Type, WriteView};
use resp::Reply;

use super::{items::Items, typed_entry, typed_record};
use crate::args::is;
use crate::{CommandError, Cx};

/// The most entries of a range that are read at once.
const WINDOW_ENTRIES: usize = 1024;

/// Returns the stream at `key`, or `None` if the key is missing.
fn open(kv: &mut dyn ReadView, key: &[u8], cx: &Cx) -> Result<Option<Stream>, CommandError> {
    Ok(typed_record(kv, key, Type::Stream, cx)?.map_or(Ok(None), |record| Stream::of(&record, cx.db, key))?)
}

/// Looks up `key` for writing; fails with WRONGTYPE if it holds a value that is not a stream.
fn entry(keyspace: &mut Keyspace<'_>, key: &[u8]) -> Result<Entry, CommandError> {
    typed_entry(keyspace, key, Type::Stream)
}

/// Starts a new stream at the entry's key, with the configured retention if the cluster's format can store one.
fn create_stream<'a, 'kv>(
    keyspace: &'a mut Keyspace<'kv>,
    entry: Entry,
    cx: &Cx,
) -> Result<StreamEdit<'a, 'kv>, CommandError> {
    let mut edit = keyspace.create_stream(entry, None)?;
    let (stream, kv) = edit.split();
    stream.set_retention(kv, cx.limits.stream.retention);
    Ok(edit)
}

/// Opens the stream at `key` for writing, or returns `None` if the key is missing.
fn edit<'a, 'kv>(
    keyspace: &'a mut Keyspace<'kv>,
    key: &[u8],
) -> Result<Option<StreamEdit<'a, 'kv>>, CommandError> {
    let entry = entry(keyspace, key)?;
    Ok(keyspace.stream(entry)?)
}

/// Runs `work` on the consumer group `name` of the stream at `key`, and marks the key as modified (for WATCH
/// and blocked clients) if the group changed. Returns `None` if the key or the group is missing.
fn in_group<T>(
    kv: &mut dyn WriteView,
    key: &[u8],
    name: &[u8],
    cx: &Cx,
    work: impl FnOnce(&Stream, &mut GroupEdit, &mut dyn WriteView) -> Result<T, CommandError>,
) -> Result<Option<T>, CommandError> {
    let Some((result, changed)) = read_in_group(kv, key, name, cx, work)? else { return Ok(None) };
    if changed {
        kv.signal_modified(&datatypes::key::head_buf(cx.db, key));
    }
    Ok(Some(result))
}

/// Runs `work` like [`in_group`] but does not mark the key as modified, because a read by XREADGROUP cannot
/// unblock other clients. Also returns true if the consumer group changed.
fn read_in_group<T>(
    kv: &mut dyn WriteView,
    key: &[u8],
    name: &[u8],
    cx: &Cx,
    work: impl FnOnce(&Stream, &mut GroupEdit, &mut dyn WriteView) -> Result<T, CommandError>,
) -> Result<Option<(T, bool)>, CommandError> {
    let Some(stream) = open(kv, key, cx)? else { return Ok(None) };
    let Some(mut group) = GroupEdit::open(&stream, kv, name)? else { return Ok(None) };
    let result = work(&stream, &mut group, kv)?;
    let changed = group.save(kv);
    Ok(Some((result, changed)))
}

/// The keyspace event for the creation of a consumer.
const CONSUMER_CREATED: Event = Event::stream("xgroup-createconsumer");

/// Updates a consumer's seen time, creating the consumer and emitting its keyspace event if it is new.
fn touch_consumer(
    kv: &mut dyn WriteView,
    key: &[u8],
    group: &mut GroupEdit,
    consumer: &[u8],
    cx: &Cx,
) -> Result<(), CommandError> {
    if group.touch_consumer(kv, consumer, cx.now_ms)? {
        kv.notify(cx.db, key, CONSUMER_CREATED);
    }
    Ok(())
}

/// Parses KEEPREF, DELREF or ACKED.
fn parse_references(word: &[u8]) -> Option<References> {
    let known =
        [("KEEPREF", References::Keep), ("DELREF", References::Delete), ("ACKED", References::Acknowledged)];
    known.into_iter().find(|(name, _)| is(word, name)).map(|(_, references)| references)
}

/// Parses a stream id; a missing sequence number defaults to 0.
fn parse_id(text: &[u8]) -> Result<StreamId, CommandError> {
    StreamId::parse(text, 0).ok_or(CommandError::Stream(StreamError::InvalidId))
}

fn parse_ids(texts: &[&[u8]]) -> Result<Vec<StreamId>, CommandError> {
    texts.iter().map(|text| parse_id(text)).collect()
}

/// Parses the start id of a stream range; a leading `(` makes it exclusive.
fn parse_start(text: &[u8]) -> Result<StreamId, CommandError> {
    let (id, excluded) = parse_interval(text, 0)?;
    let start = if excluded { id.next() } else { Some(id) };
    start.ok_or(CommandError::Stream(StreamError::InvalidStart))
}

/// Parses the end id of a stream range; a leading `(` makes it exclusive.
fn parse_end(text: &[u8]) -> Result<StreamId, CommandError> {
    let (id, excluded) = parse_interval(text, u64::MAX)?;
    let end = if excluded { id.previous() } else { Some(id) };
    end.ok_or(CommandError::Stream(StreamError::InvalidEnd))
}

fn parse_interval(text: &[u8], missing_seq: u64) -> Result<(StreamId, bool), CommandError> {
    let parsed = match text {
        [b'(', id @ ..] if !id.is_empty() => StreamId::parse(id, missing_seq).map(|id| (id, true)),
        id => StreamId::parse_bound(id, missing_seq).map(|id| (id, false)),
    };
    parsed.ok_or(CommandError::Stream(StreamError::InvalidId))
}

/// Converts a COUNT argument into a maximum number of entries; a count below 1 means no limit.
fn unlimited(count: i64) -> usize {
    usize::try_from(count).ok().filter(|&count| count > 0).unwrap_or(usize::MAX)
}

fn show_id(id: StreamId) -> Reply {
    Reply::Bulk(Bytes::from(id.to_string()))
}

fn show_entry(entry: StreamEntry) -> Reply {
    let fields = entry.fields.into_iter().map(Reply::Bulk).collect();
    Reply::Array(vec![show_id(entry.id), Reply::Array(fields)])
}

/// A range of a stream's entries, which is read a window at a time so that a long one takes little memory.
struct Windows<'a> {
    stream: &'a Stream,
    /// The first and the last id that are left; `None` at the end.
    ids: Option<(StreamId, StreamId)>,
    /// The most entries that are left.
    count: usize,
    is_backward: bool,
}

impl<'a> Windows<'a> {
    /// Selects up to `count` entries after an id.
    fn after(stream: &'a Stream, id: StreamId, count: usize) -> Self {
        Self { stream, ids: id.next().map(|start| (start, StreamId::MAX)), count, is_backward: false }
    }

    fn next(&mut self, kv: &mut dyn Kv) -> Result<Option<Vec<StreamEntry>>, StoreError> {
        let Some((start, end)) = self.ids.filter(|_| self.count > 0) else { return Ok(None) };
        let wanted = self.count.min(WINDOW_ENTRIES);
        let entries = match self.is_backward {
            true => self.stream.range_back(kv, start, end, wanted)?,
            false => self.stream.range(kv, start, end, wanted)?,
        };
        self.count -= entries.len();
        self.ids =
            entries.last().filter(|_| entries.len() == wanted).and_then(|last| match self.is_backward {
                true => Some((start, last.id.previous()?)),
                false => Some((last.id.next()?, end)),
            });
        Ok(Some(entries))
    }

    fn show(mut self, kv: &mut dyn Kv, cx: &Cx) -> Result<Items, StoreError> {
        let mut shown = Items::of_replies(cx);
        while let Some(entries) = self.next(kv)? {
            entries.into_iter().for_each(|entry| shown.push(show_entry(entry)));
        }
        Ok(shown)
    }
}
