//! Reads keys in a form that is equal on two servers if their clients cannot tell the values apart.
//!
//! That form leaves out the order of sets and hashes, the layout of streams, the rounding of vectors, and what Redis does not give its own replicas
//! exactly: the times and counts of deliveries, consumers without pending entries, and the count that a HyperLogLog caches.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use bytes::Bytes;
use datatypes::{
    Field,
    rdb::{self, Value},
    stream::LeafValue,
};
use resp::Reply;

use super::{
    link::{accepted, bytes, field, items, text},
    servers::{Routed, Servers},
};

/// The elements that are read at once of a value that is too large for DUMP, and the bytes of such a string.
const PAGE: u64 = 1000;
const STRING_PAGE: u64 = 1 << 20;
/// The difference in milliseconds up to which expiry times are equal, if one is known only as a time to live.
const RELATIVE_TOLERANCE_MS: u64 = 1000;
/// The first byte of the dump of a stream before Redis 7, which does not count its added and deleted entries.
const STREAM_WITHOUT_COUNTERS: u8 = 15;

/// The value of a key.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Content {
    Missing,
    Payload(Bytes),
    /// The hash of a value that was read in pages.
    Paged(u64),
    /// DUMP was refused.
    TooLarge,
}

#[derive(Debug, Clone)]
pub(super) struct Held {
    pub content: Content,
    expiry_ms: Option<u64>,
    tolerance_ms: u64,
}

fn hash_of(value: impl std::hash::Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl Held {
    /// Returns a number that stays the same while the key does.
    pub fn fingerprint(&self) -> u64 {
        hash_of((&self.content, self.expiry_ms.filter(|_| self.tolerance_ms == 0)))
    }

    pub fn equals(&self, other: &Self, now_ms: u64) -> bool {
        let is_same_value = match (&self.content, &other.content) {
            (Content::Missing, Content::Missing) => return true,
            (Content::Payload(one), Content::Payload(other)) if one != other => {
                let has_counters = [one, other].iter().all(|it| it.first() != Some(&STREAM_WITHOUT_COUNTERS));
                let read = |payload| rdb::restore(payload).map(|value| plain(value, now_ms, has_counters));
                match (read(&one[..]), read(&other[..])) {
                    (Ok(Value::VectorSet(one)), Ok(Value::VectorSet(other))) => one.is_like(&other),
                    (one, other) => one.is_ok() && one == other,
                }
            }
            (one, other) => one == other && *one != Content::TooLarge,
        };
        is_same_value
            && match (self.expiry_ms, other.expiry_ms) {
                (Some(one), Some(ms)) => one.abs_diff(ms) <= self.tolerance_ms.max(other.tolerance_ms),
                (one, other) => one == other,
            }
    }
}

fn plain(mut value: Value<'_>, now_ms: u64, has_counters: bool) -> Value<'_> {
    match &mut value {
        Value::String(text) if text.starts_with(b"HYLL") && text.len() >= 16 => text.to_mut()[8..16].fill(0),
        Value::Set(set) => (_, set.listpack) = (set.members.sort_unstable(), false),
        Value::SortedSet(elements) => elements.sort_unstable_by(|a, b| a.member.cmp(&b.member)),
        Value::Hash(fields) => {
            let fields =
                fields.drain(..).map(|field| Field { name: field.name, value: field.value, expiry_ms: None });
            return plain(Value::ExpiringHash(fields.collect()), now_ms, has_counters);
        }
        Value::ExpiringHash(fields) => {
            fields.retain(|field| field.expiry_ms.is_none_or(|when_ms| when_ms > now_ms));
            fields.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        }
        Value::Stream(stream) => {
            let entries = stream.leaves.drain(..).flat_map(|leaf| leaf.entries).collect();
            stream.leaves = vec![LeafValue { first: stream.last, last: stream.last, added: 0, entries }];
            (stream.producers, stream.messages) = Default::default();
            if !has_counters {
                (stream.added, stream.max_deleted) = Default::default();
            }
            stream.groups.sort_unstable_by(|a, b| a.name.cmp(&b.name));
            for group in &mut stream.groups {
                group.entries_read = None;
                group.released.iter_mut().for_each(|(_, deliveries)| *deliveries = 0);
                group.consumers.retain(|consumer| !consumer.pending.is_empty());
                group.consumers.sort_unstable_by(|a, b| a.name.cmp(&b.name));
                for consumer in &mut group.consumers {
                    (consumer.seen_ms, consumer.active_ms) = (0, None);
                    consumer.pending.iter_mut().for_each(|(_, time, count)| (*time, *count) = (0, 0));
                }
            }
        }
        _ => {}
    }
    value
}

/// Reads keys of one database. Those for which `is_large` is true, by their index, are read in pages.
pub(super) async fn read(
    side: &mut Servers,
    db: u64,
    names: &[Bytes],
    is_large: impl Fn(usize) -> bool,
    now_ms: u64,
) -> anyhow::Result<Vec<Held>> {
    let of_key = |(at, name)| {
        [if is_large(at) { "TYPE" } else { "DUMP" }, "PEXPIRETIME"].map(|it| Routed::new(db, it, name, &[]))
    };
    let replies = side.run(&Vec::from_iter(names.iter().enumerate().flat_map(of_key))).await?;
    let mut all = Vec::new();
    for (name, [value, expiry]) in names.iter().zip(replies.as_chunks().0) {
        let content = match value {
            Reply::Bulk(payload) => Content::Payload(payload.clone()),
            Reply::Error(text) if text.starts_with(b"ERR") || text.starts_with(b"OOM") => Content::TooLarge,
            Reply::Status(kind) if kind != "none" => {
                Content::Paged(Pager { side, db, name }.digest(kind).await?)
            }
            other => accepted(other.clone()).map(|_| Content::Missing)?,
        };
        let (expiry, from_ms, tolerance_ms) = match expiry {
            Reply::Int(_) => (expiry.clone(), 0, 0),
            _ => (Pager { side, db, name }.call("PTTL", &[]).await?, now_ms, RELATIVE_TOLERANCE_MS),
        };
        let expiry_ms =
            if let Reply::Int(ms @ 0..) = expiry { Some(from_ms + ms.cast_unsigned()) } else { None };
        all.push(Held { content, expiry_ms, tolerance_ms });
    }
    Ok(all)
}

/// Reads one large value in pages.
struct Pager<'a> {
    side: &'a mut Servers,
    db: u64,
    name: &'a Bytes,
}

impl Pager<'_> {
    async fn call(&mut self, command: &'static str, rest: &[&str]) -> anyhow::Result<Reply> {
        self.run(Routed::new(self.db, command, self.name, rest)).await.and_then(accepted)
    }

    async fn run(&mut self, command: Routed) -> anyhow::Result<Reply> {
        Ok(self.side.run(&[command]).await?.remove(0))
    }

    async fn digest(&mut self, kind: &[u8]) -> anyhow::Result<u64> {
        let mut digest = hash_of(kind);
        let mut at = 0;
        let mut cursor = if kind == b"stream" { "-" } else { "0" }.to_owned();
        loop {
            let page = if kind == b"string" { STRING_PAGE } else { PAGE };
            let first = at.to_string();
            let last = (at + page - 1).to_string();
            let count = PAGE.to_string();
            let (elements, is_last) = match kind {
                b"string" => {
                    let text = bytes(&self.call("GETRANGE", &[&first, &last]).await?);
                    (vec![hash_of((at, &text))], text.is_empty())
                }
                b"list" => positioned(at, &items(self.call("LRANGE", &[&first, &last]).await?), |_, it| {
                    hash_of(bytes(it))
                }),
                b"zset" => {
                    let word = |at: usize, it: &Reply| {
                        if at.is_multiple_of(2) {
                            hash_of(bytes(it))
                        } else {
                            text(it).parse().map_or(0, |score: f64| (score + 0.0).to_bits())
                        }
                    };
                    positioned(at, &items(self.call("ZRANGE", &[&first, &last, "WITHSCORES"]).await?), word)
                }
                b"stream" => {
                    let entries = items(self.call("XRANGE", &[&cursor, "+", "COUNT", &count]).await?);
                    cursor = entries
                        .last()
                        .and_then(|last| id_after(items(last.clone()).first()?))
                        .unwrap_or_default();
                    (positioned(at, &entries, |_, entry| hash_of(format!("{entry:?}"))).0, cursor.is_empty())
                }
                b"set" | b"hash" => {
                    let mut reply = items(
                        self.call(
                            if kind == b"set" { "SSCAN" } else { "HSCAN" },
                            &[&cursor, "COUNT", &count],
                        )
                        .await?,
                    );
                    let words = Vec::from_iter(reply.pop().map(items).unwrap_or_default().iter().map(bytes));
                    cursor = reply.first().map_or_else(|| "0".to_owned(), text);
                    (
                        if kind == b"set" {
                            words.iter().map(hash_of).collect()
                        } else {
                            self.fields(&words).await?
                        },
                        cursor == "0",
                    )
                }
                _ => anyhow::bail!(
                    "\"{}\" is too large to be compared: give the cluster more memory",
                    crate::printable(self.name)
                ),
            };
            (digest, at) = (elements.into_iter().fold(digest, u64::wrapping_add), at + page);
            if is_last {
                return Ok(if kind == b"stream" { digest ^ self.groups().await? } else { digest });
            }
        }
    }

    /// Returns the hash of each field with its value and its expiry time.
    async fn fields(&mut self, pairs: &[Bytes]) -> anyhow::Result<Vec<u64>> {
        let mut command =
            Routed::new(self.db, "HPEXPIRETIME", self.name, &["FIELDS", &(pairs.len() / 2).to_string()]);
        command.words.extend(pairs.iter().step_by(2).cloned());
        let expiries = items(self.run(command).await?)
            .into_iter()
            .map(|it| text(&it))
            .chain(std::iter::repeat("-1".to_owned()));
        Ok(pairs.chunks(2).zip(expiries).map(hash_of).collect())
    }

    /// Returns the hash of a stream's groups, each with its position and its pending entries.
    async fn groups(&mut self) -> anyhow::Result<u64> {
        let mut command = Routed::new(self.db, "XINFO", self.name, &[]);
        command.words.insert(1, "GROUPS".into());
        let mut hasher = DefaultHasher::new();
        for group in items(accepted(self.run(command).await?)?).into_iter().map(items) {
            let name = text(&field(&group, "name"));
            let mut cursor = Some("-".to_owned());
            (&name, text(&field(&group, "last-delivered-id"))).hash(&mut hasher);
            while let Some(from) = cursor.take() {
                for pending in items(self.call("XPENDING", &[&name, &from, "+", &PAGE.to_string()]).await?)
                    .into_iter()
                    .map(items)
                {
                    pending.iter().take(2).for_each(|it| bytes(it).hash(&mut hasher));
                    cursor = pending.first().and_then(id_after);
                }
            }
        }
        Ok(hasher.finish())
    }
}

/// Returns the next possible id of a stream. Before Redis 6.2, a range cannot exclude its start.
fn id_after(id: &Reply) -> Option<String> {
    Some(commands::StreamId::parse(&bytes(id), 0)?.next()?.to_string())
}

/// Returns the hashes of a page's elements with their places, and true if the page is empty.
fn positioned(page: u64, elements: &[Reply], digest: impl Fn(usize, &Reply) -> u64) -> (Vec<u64>, bool) {
    (
        elements.iter().enumerate().map(|(at, element)| hash_of((page, at, digest(at, element)))).collect(),
        elements.is_empty(),
    )
}
