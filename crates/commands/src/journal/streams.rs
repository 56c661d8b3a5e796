//! The forms of the stream commands whose effects depend on the time or on the layout of a stream.

use datatypes::{
    Reader, WriteView,
    stream::{Group, Stream, StreamId},
};
use resp::{Protocol, Reply};

use super::{Key, Recorder, forms::Form, items, text};
use crate::{CommandError, Cx, Id, Spec, args::is, handler::stream::Producer};

/// The state of a command's streams before it ran.
#[derive(Default)]
pub(super) struct Before {
    /// The length of the first stream, and the number of entries that it was ever given.
    counts: (u64, u64),
    /// The command's group in each stream.
    groups: Vec<Option<Group>>,
}

fn open(kv: &mut dyn WriteView, key: &[u8], cx: &Cx) -> Result<Option<Stream>, CommandError> {
    let record =
        Reader::new(kv, cx.db, cx.now_ms).peek(key)?.filter(|record| record.kind == datatypes::Type::Stream);
    Ok(record.map_or(Ok(None), |record| Stream::of(&record, cx.db, key))?)
}

/// Returns the group and the consumer of XREADGROUP, XCLAIM or XAUTOCLAIM, given its number of keys.
fn group_and_consumer<'a>(args: &[&'a [u8]], keys: &[Key<'_>]) -> Option<[&'a [u8]; 2]> {
    let is_claim = keys.first().is_some_and(|key| std::ptr::eq(key.name, args[0]));
    let at = if is_claim { 0 } else { args.iter().position(|word| is(word, "GROUP"))? };
    args.get(at + 1..)?.first_chunk().copied()
}

impl Before {
    pub fn of(
        form: Form,
        kv: &mut dyn WriteView,
        keys: &[Key<'_>],
        args: &[&[u8]],
        cx: &Cx,
    ) -> Result<Self, CommandError> {
        let mut before = Self::default();
        if form == Form::Entries {
            before.counts = open(kv, args[0], cx)?.map_or((0, 0), |it| (it.state().len, it.state().added));
        } else if form == Form::Deliveries
            && let Some([group, _]) = group_and_consumer(args, keys)
        {
            for key in keys {
                before
                    .groups
                    .push(open(kv, key.name, cx)?.map_or(Ok(None), |stream| stream.group(kv, group))?);
            }
        }
        Ok(before)
    }
}

/// The options of XADD or XTRIM that the journal keeps.
#[derive(Default)]
struct Options<'a> {
    bound: Vec<&'a [u8]>,
    is_approximate: bool,
    references: Option<&'a [u8]>,
    producer: Option<Producer<'a>>,
    /// The id and the fields of XADD.
    rest: &'a [&'a [u8]],
}

impl<'a> Options<'a> {
    /// Parses the arguments after the key, which the handler has accepted.
    fn of(mut args: &'a [&'a [u8]]) -> Self {
        let mut options = Self::default();
        loop {
            let length = match args {
                [name, second, ..] if is(name, "MAXLEN") || is(name, "MINID") => {
                    let length = if matches!(*second, b"~" | b"=") { 3 } else { 2 };
                    (options.bound, options.is_approximate) =
                        (vec![name, args[length.min(args.len()) - 1]], *second == b"~");
                    length
                }
                [name, _, ..] if is(name, "LIMIT") => 2,
                [name, ..] if let Some(producer) = Producer::parse(args) => {
                    options.producer = Some(producer);
                    if is(name, "IDMP") { 3 } else { 2 }
                }
                [name, ..] if is(name, "DELREF") || is(name, "ACKED") => {
                    (options.references = Some(name), 1).1
                }
                [name, ..] if is(name, "NOMKSTREAM") || is(name, "KEEPREF") => 1,
                _ => return Self { rest: args, ..options },
            };
            args = args.get(length..).unwrap_or_default();
        }
    }
}

impl Recorder<'_> {
    pub(super) fn entries(
        &mut self,
        spec: &Spec,
        args: &[&[u8]],
        reply: &Reply,
        before: &Before,
    ) -> Result<(), CommandError> {
        let key = args[0];
        let options = Options::of(&args[1..]);
        let Some(stream) = open(self.kv, key, self.cx)? else { return Ok(()) };
        let len = stream.state().len;
        let added = stream.state().added - before.counts.1;
        if let (Id::Xadd, 1, Some(id), [_, fields @ ..]) = (spec.id, added, text(reply), options.rest) {
            self.put(Id::Xadd, &[&[key, id], fields].concat())?;
            // With the producer in XADD, a server that still remembers the message would drop the entry.
            if let Some(producer) =
                options.producer.filter(|_| !self.kv.journal_refuses(Id::Xidmprecord as u16))
            {
                self.put(Id::Xidmprecord, &[key, producer.name, &producer.message(fields), id])?;
            }
        }
        if len == before.counts.0 + added {
            return Ok(());
        }
        // The server that lacks XDELEX also lacks these options.
        let is_known = !self.kv.journal_refuses(Id::Xdelex as u16);
        match options.references {
            None => self.put(Id::Xtrim, &[key, b"MAXLEN", len.to_string().as_bytes()]),
            Some(word) if is_known && is(word, "DELREF") => {
                self.put(Id::Xtrim, &[key, b"MAXLEN", len.to_string().as_bytes(), word])
            }
            Some(word) if is_known && !options.is_approximate => {
                self.put(Id::Xtrim, &[&[key], &options.bound[..], &[word]].concat())
            }
            Some(_) => self.value(self.cx.db, key),
        }
    }

    pub(super) fn deliveries(
        &mut self,
        spec: &Spec,
        args: &[&[u8]],
        keys: &[Key<'_>],
        reply: &Reply,
        before: &Before,
    ) -> Result<(), CommandError> {
        let Some([name, consumer]) = group_and_consumer(args, keys) else { return Ok(()) };
        for (key, earlier) in keys.iter().map(|key| key.name).zip(&before.groups) {
            let Some((stream, earlier)) = open(self.kv, key, self.cx)?.zip(earlier.as_ref()) else {
                continue;
            };
            let Some(group) = stream.group(self.kv, name)? else { continue };
            if group.consumers > earlier.consumers {
                self.put(Id::XgroupCreateconsumer, &[b"CREATECONSUMER", key, name, consumer])?;
            }
            for id in touched(spec.id, args, key, reply, self.cx.protocol) {
                let shown = id.to_string();
                match stream.pending(self.kv, &group, id)? {
                    None if spec.id == Id::Xreadgroup => {}
                    None => self.put(Id::Xack, &[key, name, shown.as_bytes()])?,
                    Some(pending) => {
                        let Some(owner) = &pending.consumer else { continue };
                        let time = pending.delivered_ms.to_string();
                        let count = pending.deliveries.to_string();
                        let state = [
                            &b"TIME"[..],
                            time.as_bytes(),
                            b"RETRYCOUNT",
                            count.as_bytes(),
                            b"FORCE",
                            b"JUSTID",
                        ];
                        self.put(
                            Id::Xclaim,
                            &[&[key, name, owner, b"0", shown.as_bytes()][..], &state].concat(),
                        )?;
                    }
                }
            }
            if (group.last, group.entries_read) != (earlier.last, earlier.entries_read) {
                let last = group.last.to_string();
                let read = group.entries_read.map_or(-1, u64::cast_signed).to_string();
                self.put(
                    Id::XgroupSetid,
                    &[b"SETID", key, name, last.as_bytes(), b"ENTRIESREAD", read.as_bytes()],
                )?;
            }
        }
        Ok(())
    }
}

/// Returns the ids of the pending entries of `key` that a command may have changed. A deleted entry that XREADGROUP only shows
/// is left out, because XCLAIM would drop it.
fn touched(command: Id, args: &[&[u8]], key: &[u8], reply: &Reply, protocol: Protocol) -> Vec<StreamId> {
    let id_of = |entry: &Reply| match items(entry) {
        [_, Reply::Null | Reply::NullArray, ..] => None,
        fields => StreamId::parse(text(fields.first()?)?, 0),
    };
    let lists: Vec<&Reply> = match (command, protocol) {
        (Id::Xclaim, _) => return args[4..].iter().map_while(|word| StreamId::parse(word, 0)).collect(),
        (Id::Xautoclaim, _) => items(reply).iter().skip(1).collect(),
        (_, Protocol::Resp2) => items(reply).iter().filter_map(|pair| entries_of(items(pair), key)).collect(),
        (_, Protocol::Resp3) => items(reply).chunks(2).filter_map(|pair| entries_of(pair, key)).collect(),
    };
    lists.into_iter().flat_map(items).filter_map(id_of).collect()
}

fn entries_of<'a>(pair: &'a [Reply], key: &[u8]) -> Option<&'a Reply> {
    pair.get(1).filter(|_| text(&pair[0]) == Some(key))
}
