//! Encodes and decodes streams in the RDB format.
//!
//! ```text
//! 0F | 13 | 15  count:length  leaf*  len:length  last:id  [first:id  max-deleted:id  added:length]
//!               count:length  group*                           0F lacks the parts in [ ]
//! leaf      := first:string (16 bytes)  listpack:string
//! listpack  := live  deleted  n  name*n  0  entry*             all items
//! entry     := flags  ms  seq  (value*n | m  (name value)*m)  items      ms and seq relative to the first id
//! flags     := 1: deleted, 2: has the field names of the leaf
//! group     := name:string  last:id  [read:length]  count:length  (id16  ms:i64le  times:length)*
//!              count:length  consumer*
//! consumer  := name:string  seen:i64le  [active:i64le, in 15]  count:length  id16*
//! id        := ms:length  seq:length
//! 1A (Redis 8.6) is 15, then  duration:length  size:length  count:length  producer*  added:length  duplicates:length
//! 1B (Redis 8.8) is 1A, and each group ends with  count:length  id16*           entries released by XNACK
//! producer  := name:string  count:length  (message:string id)*
//! ```
//!
//! The forms before 1B are written without the producers, and with the released entries at a consumer with an empty
//! name, from which XAUTOCLAIM takes them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes, BytesMut};

use super::payload::{VERSION, VERSION_REDIS_5, seal};
use super::read::Input;
use super::write::{put_length, put_string};
use super::{RdbError, Version, listpack};
use crate::number::parse_i64;
use crate::stream::{
    ConsumerValue, GroupValue, LeafValue, Message, Producers, Retention, State, StreamEntry, StreamId,
    StreamValue,
};

/// The RDB type byte of a stream written before Redis 7.0.
const FIRST: u8 = 15;
/// The RDB type byte of a stream written by Redis 7.0.
const SECOND: u8 = 19;
/// The RDB type byte of a stream written by Redis 7.2.
const THIRD: u8 = 21;
/// The RDB type byte of a stream written by Redis 8.6.
const FOURTH: u8 = 26;
/// The RDB type byte of a stream written by Redis 8.8 and later.
const FIFTH: u8 = 27;
pub(crate) const STREAMS: [u8; 5] = [FIRST, SECOND, THIRD, FOURTH, FIFTH];

const DELETED: i64 = 1;
const SAME_NAMES: i64 = 2;
/// The stored value of a consumer group's entries-read counter when the count is unknown.
const UNKNOWN: u64 = u64::MAX;
/// The stored active time of a consumer that has never been active.
const NEVER: i64 = -1;

/// Encodes a stream as a DUMP payload of the given RDB `version`.
pub fn dump_stream(stream: &StreamValue, version: u16) -> Bytes {
    let mut out = BytesMut::new();
    let form = form_of(version);
    out.put_u8(form);
    put_length(&mut out, stream.leaves.len() as u64);
    stream.leaves.iter().for_each(|leaf| put_leaf(&mut out, leaf));
    put_state(&mut out, &stream.state(), stream.groups.len(), form);
    stream.groups.iter().for_each(|group| put_group(&mut out, group, form));
    put_producers(&mut out, &stream.producers, &stream.messages, form);
    seal(&mut out, version);
    out.freeze()
}

/// Returns the RDB type byte that a stream has in the RDB `version`.
pub(crate) fn form_of(version: u16) -> u8 {
    match version {
        ..=VERSION_REDIS_5 => FIRST,
        _ if version < VERSION => SECOND,
        _ if version == Version::Redis88 as u16 => FIFTH,
        _ => THIRD,
    }
}

/// Writes everything between a stream's leaves and its consumer groups.
pub(crate) fn put_state(out: &mut BytesMut, state: &State, groups: usize, form: u8) {
    put_length(out, state.len);
    put_id(out, state.last);
    if form >= SECOND {
        put_id(out, state.first);
        put_id(out, state.max_deleted);
        put_length(out, state.added);
    }
    put_length(out, groups as u64);
}

fn put_id(out: &mut BytesMut, id: StreamId) {
    put_length(out, id.ms);
    put_length(out, id.seq);
}

pub(crate) fn put_leaf(out: &mut BytesMut, leaf: &LeafValue) {
    put_length(out, 16);
    out.put_slice(&leaf.first.to_bytes());
    let names = names(leaf.entries.first());
    let number = |number: i64| Bytes::from(number.to_string());
    let count = |count: usize| number(count as i64);
    let mut items = vec![count(leaf.entries.len()), number(0), count(names.len())];
    items.extend(names.iter().cloned());
    items.push(number(0));
    for entry in &leaf.entries {
        let same = self::names(Some(entry)) == names;
        items.push(number(if same { SAME_NAMES } else { 0 }));
        items.push(number(entry.id.ms.wrapping_sub(leaf.first.ms).cast_signed()));
        items.push(number(entry.id.seq.wrapping_sub(leaf.first.seq).cast_signed()));
        let texts = match same {
            true => entry.fields.iter().skip(1).step_by(2).cloned().collect(),
            false => [&[count(entry.fields.len() / 2)], &entry.fields[..]].concat(),
        };
        let behind_flags = count(3 + texts.len());
        items.extend(texts);
        items.push(behind_flags);
    }
    let listpack = listpack::write(items.iter().map(|item| &item[..]));
    put_length(out, listpack.len() as u64);
    out.put_slice(&listpack);
}

fn names(entry: Option<&StreamEntry>) -> Vec<Bytes> {
    entry.map_or_else(Vec::new, |entry| entry.fields.iter().step_by(2).cloned().collect())
}

pub(crate) fn put_group(out: &mut BytesMut, group: &GroupValue, form: u8) {
    if form < FIFTH && !group.released.is_empty() {
        return put_group(out, &with_unnamed_consumer(group.clone()), form);
    }
    put_string(out, &group.name);
    put_id(out, group.last);
    if form >= SECOND {
        put_length(out, group.entries_read.unwrap_or(UNKNOWN));
    }
    let owned = group
        .consumers
        .iter()
        .flat_map(|consumer| &consumer.pending)
        .map(|&(id, ms, times)| (id, (ms, times)));
    let pending: BTreeMap<_, _> =
        owned.chain(group.released.iter().map(|&(id, times)| (id, (0, times)))).collect();
    put_length(out, pending.len() as u64);
    for (id, (ms, times)) in pending {
        out.put_slice(&id.to_bytes());
        out.put_i64_le(ms);
        put_length(out, times);
    }
    put_length(out, group.consumers.len() as u64);
    group.consumers.iter().for_each(|consumer| put_consumer(out, consumer, form));
    if form >= FIFTH {
        put_length(out, group.released.len() as u64);
        group.released.iter().for_each(|(id, _)| out.put_slice(&id.to_bytes()));
    }
}

/// Gives the released entries of a group to the consumer with the empty name.
fn with_unnamed_consumer(mut group: GroupValue) -> GroupValue {
    if group.consumers.first().is_none_or(|first| !first.name.is_empty()) {
        group.consumers.insert(
            0,
            ConsumerValue { name: Bytes::new(), seen_ms: 0, active_ms: None, pending: Vec::new() },
        );
    }
    group.consumers[0].pending.extend(group.released.drain(..).map(|(id, times)| (id, 0, times)));
    group.consumers[0].pending.sort_unstable();
    group
}

/// Writes the end of a stream whose RDB type byte is `form`: its idempotent producers, if the form has them.
pub(crate) fn put_producers(out: &mut BytesMut, producers: &Producers, messages: &[Message], form: u8) {
    if form < FOURTH {
        return;
    }
    let mut by_producer = BTreeMap::<_, Vec<_>>::new();
    messages.iter().for_each(|message| by_producer.entry(&message.producer).or_default().push(message));
    put_length(out, producers.retention.seconds);
    put_length(out, producers.retention.messages);
    put_length(out, by_producer.len() as u64);
    for (producer, messages) in by_producer {
        put_string(out, producer);
        put_length(out, messages.len() as u64);
        for message in messages {
            put_string(out, &message.name);
            put_id(out, message.id);
        }
    }
    put_length(out, producers.added);
    put_length(out, producers.duplicates);
}

fn put_consumer(out: &mut BytesMut, consumer: &ConsumerValue, form: u8) {
    put_string(out, &consumer.name);
    out.put_i64_le(consumer.seen_ms);
    if form >= THIRD {
        out.put_i64_le(consumer.active_ms.unwrap_or(NEVER));
    }
    put_length(out, consumer.pending.len() as u64);
    consumer.pending.iter().for_each(|(id, ..)| out.put_slice(&id.to_bytes()));
}

/// Decodes a stream whose RDB type byte is `form`. Rejects ids that are out of order and inconsistent counts.
pub(crate) fn read(input: &mut Input<'_>, form: u8) -> Result<StreamValue, RdbError> {
    let mut leaves = Vec::new();
    for _ in 0..input.length()? {
        leaves.push(read_named_leaf(input)?);
    }
    // Drop leaves without live entries; Redis keeps a leaf even if all its entries were trimmed.
    leaves.retain(|leaf| !leaf.entries.is_empty());
    let len = input.length()?;
    let mut stream = StreamValue { leaves, last: read_id(input)?, added: len, ..Default::default() };
    if form >= SECOND {
        let _first = read_id(input)?;
        stream.max_deleted = read_id(input)?;
        stream.added = input.length()?;
    }
    separate_leaves(&mut stream);
    check_entries(&stream, len)?;
    let state = stream.state();
    for _ in 0..input.length()? {
        stream.groups.push(read_group(input, form, &state)?);
    }
    if form >= FOURTH {
        read_producers(input, &mut stream)?;
    }
    let names: BTreeSet<&Bytes> = stream.groups.iter().map(|group| &group.name).collect();
    if names.len() == stream.groups.len() { Ok(stream) } else { Err(RdbError::Format) }
}

/// Decodes the settings and the message ids of idempotent producers.
pub(crate) fn read_named_leaf(input: &mut Input<'_>) -> Result<LeafValue, RdbError> {
    let name = input.string()?;
    read_leaf(StreamId::from_bytes(name[..].try_into().map_err(|_| RdbError::Format)?), input)
}

fn read_producers(input: &mut Input<'_>, stream: &mut StreamValue) -> Result<(), RdbError> {
    let retention = Retention { seconds: input.length()?, messages: input.length()? };
    let max = Retention::MAX;
    if !(1..=max.seconds).contains(&retention.seconds) || !(1..=max.messages).contains(&retention.messages) {
        return Err(RdbError::Format);
    }
    for _ in 0..input.length()? {
        let producer = input.text()?;
        for _ in 0..input.length()? {
            // Charge the producer's name again, because it is stored with each message.
            input.hold(producer.len())?;
            stream.messages.push(Message {
                producer: producer.clone(),
                name: input.text()?,
                id: read_id(input)?,
            });
        }
    }
    stream.producers =
        Producers { retention, added: input.length()?, duplicates: input.length()?, stored: 0 };
    Ok(())
}

/// Ends a leaf at its last live entry if XSETID has given the ids of its deleted ones back for use.
fn separate_leaves(stream: &mut StreamValue) {
    let mut next = None;
    for leaf in stream.leaves.iter_mut().rev() {
        if next.map_or(leaf.last > stream.last, |next| leaf.last >= next) {
            leaf.last = leaf.entries.last().map_or(leaf.first, |entry| entry.id);
        }
        next = Some(leaf.first);
    }
}

fn check_entries(stream: &StreamValue, len: u64) -> Result<(), RdbError> {
    let leaves = &stream.leaves;
    let inside = |leaf: &LeafValue| {
        let ids = || leaf.entries.iter().map(|entry| entry.id);
        let bounds = ids().next().is_some_and(|id| leaf.first <= id) && ids().next_back() <= Some(leaf.last);
        bounds && ids().zip(ids().skip(1)).all(|(a, b)| a < b)
    };
    let apart = leaves.iter().zip(leaves.iter().skip(1)).all(|(a, b)| a.last < b.first);
    let before_last = leaves.last().is_none_or(|leaf| leaf.last <= stream.last);
    let good = leaves.iter().all(inside) && apart && stream.state().len == len && before_last;
    if good { Ok(()) } else { Err(RdbError::Format) }
}

fn read_id(input: &mut Input<'_>) -> Result<StreamId, RdbError> {
    Ok(StreamId { ms: input.length()?, seq: input.length()? })
}

fn read_raw_id(input: &mut Input<'_>) -> Result<StreamId, RdbError> {
    input.array().map(StreamId::from_bytes)
}

/// A cursor that reads the items of a decoded listpack in order.
struct Items(std::vec::IntoIter<Bytes>);

impl Items {
    fn text(&mut self) -> Result<Bytes, RdbError> {
        self.0.next().ok_or(RdbError::Format)
    }

    fn number(&mut self) -> Result<i64, RdbError> {
        parse_i64(&self.text()?).ok_or(RdbError::Format)
    }

    fn count(&mut self) -> Result<u64, RdbError> {
        u64::try_from(self.number()?).map_err(|_| RdbError::Format)
    }
}

fn read_leaf(first: StreamId, input: &mut Input<'_>) -> Result<LeafValue, RdbError> {
    let mut items = Items(listpack::read(input)?.into_iter());
    let live = items.count()?;
    let deleted = items.count()?;
    let names = items.count()?;
    let mut shared = Vec::new();
    for _ in 0..names {
        shared.push(items.text()?);
    }
    if items.number()? != 0 {
        return Err(RdbError::Format);
    }
    let added = live.checked_add(deleted).ok_or(RdbError::Format)?;
    let mut leaf = LeafValue { first, last: first, added, entries: Vec::new() };
    for _ in 0..added {
        let flags = items.number()?;
        let entry = read_entry(first, flags, &shared, &mut items)?;
        // Charge the field names for every entry: the payload shares them, but we store them with each entry.
        entry.fields.iter().step_by(2).try_for_each(|name| input.hold(name.len()))?;
        leaf.last = leaf.last.max(entry.id);
        if flags & DELETED == 0 {
            leaf.entries.push(entry);
        }
    }
    let whole = items.0.next().is_none() && leaf.entries.len() as u64 == live;
    if whole { Ok(leaf) } else { Err(RdbError::Format) }
}

fn read_entry(
    first: StreamId,
    flags: i64,
    shared: &[Bytes],
    items: &mut Items,
) -> Result<StreamEntry, RdbError> {
    let ms = first.ms.wrapping_add_signed(items.number()?);
    let seq = first.seq.wrapping_add_signed(items.number()?);
    let mut fields = Vec::new();
    if flags & SAME_NAMES != 0 {
        for name in shared {
            fields.extend([name.clone(), items.text()?]);
        }
    } else {
        for _ in 0..items.count()? {
            fields.extend([items.text()?, items.text()?]);
        }
    }
    // Skip the entry's item count, which only serves backward iteration.
    items.number()?;
    Ok(StreamEntry { id: StreamId { ms, seq }, fields })
}

fn read_group(input: &mut Input<'_>, form: u8, stream: &State) -> Result<GroupValue, RdbError> {
    let name = input.text()?;
    let last = read_id(input)?;
    let entries_read = match form {
        FIRST => stream.added_until(last),
        _ => Some(input.length()?).filter(|&read| read != UNKNOWN),
    };
    let mut pending = BTreeMap::new();
    for _ in 0..input.length()? {
        let id = read_raw_id(input)?;
        let delivery = (i64::from_le_bytes(input.array()?), input.length()?);
        if pending.insert(id, delivery).is_some() {
            return Err(RdbError::Format);
        }
    }
    let mut consumers = BTreeMap::new();
    for _ in 0..input.length()? {
        let consumer = read_consumer(input, form, &mut pending)?;
        if consumers.insert(consumer.name.clone(), consumer).is_some() {
            return Err(RdbError::Format);
        }
    }
    let released = if form >= FIFTH { read_pending(input, b"", &mut pending)? } else { Vec::new() };
    let released = released.into_iter().map(|(id, _, times)| (id, times)).collect();
    let consumers = consumers.into_values().collect();
    // Every pending entry of the group must be released or have a consumer.
    if pending.is_empty() {
        Ok(GroupValue { name, last, entries_read, consumers, released })
    } else {
        Err(RdbError::Format)
    }
}

/// Decodes a consumer, and moves its pending entries out of `of_group`, the pending entries of its group.
fn read_consumer(
    input: &mut Input<'_>,
    form: u8,
    of_group: &mut BTreeMap<StreamId, (i64, u64)>,
) -> Result<ConsumerValue, RdbError> {
    let name = input.text()?;
    let seen_ms = i64::from_le_bytes(input.array()?);
    let active_ms = if form >= THIRD { i64::from_le_bytes(input.array()?) } else { seen_ms };
    let mut pending = read_pending(input, &name, of_group)?;
    pending.sort_unstable();
    Ok(ConsumerValue { name, seen_ms, active_ms: Some(active_ms).filter(|&ms| ms != NEVER), pending })
}

/// Decodes a list of ids, removes those entries from `of_group`, and returns them.
fn read_pending(
    input: &mut Input<'_>,
    consumer: &[u8],
    of_group: &mut BTreeMap<StreamId, (i64, u64)>,
) -> Result<Vec<(StreamId, i64, u64)>, RdbError> {
    let mut pending = Vec::new();
    for _ in 0..input.length()? {
        let id = read_raw_id(input)?;
        let (ms, times) = of_group.remove(&id).ok_or(RdbError::Format)?;
        // Charge the consumer's name again, because it is stored with each pending entry.
        input.hold(consumer.len())?;
        pending.push((id, ms, times));
    }
    Ok(pending)
}
