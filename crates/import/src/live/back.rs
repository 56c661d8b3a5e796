//! The way back to a server that cannot be a replica: applies the change stream to it, as an ordinary client.
//!
//! Such a server stores no position, and expires keys by its own clock. So a command is not applied if it may have been before,
//! or comes too late. Its keys are *dirty* instead, as are those of all later commands on dirty keys. The cluster is asked to
//! append their values to the stream, and a key is right again with the next command that replaces its value.

use std::{
    collections::{BTreeSet, HashSet},
    convert::Infallible,
};

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use commands::{Id, StreamId, journal};
use proto::v1::MarkerRequest;
use resp::Reply;

use super::{
    Cluster, Halt,
    batch::{OWN_KEYS, skips_key},
    cluster::{IMPORT, notes},
    job::Work,
    link::{FIRST, Link, Refused, accepted, bytes, items},
    servers::{Routed, Servers},
    status, stop,
};

/// The number of pages in a row with failed commands, after which the way back stops.
const FAILED_PAGES_MAX: u32 = 10;
const WHOLE: &str = "a change of whole databases cannot be repeated at the origin";

type Name = (u64, Bytes);

struct Back<'a> {
    work: &'a Work,
    cluster: Cluster,
    /// The connection on which values are asked for.
    rewriter: Link,
    origin: Servers,
    cursor: StreamId,
    /// The last command that may have been applied before.
    doubtful_until: StreamId,
    /// The cursor up to which any key may be wrong, because all are being sent again.
    copying_until: StreamId,
    dirty: HashSet<Name>,
    failed_pages: u32,
}

pub(super) async fn run(work: &Work, must_copy: &mut bool) -> Result<Infallible, Halt> {
    let (mut cluster, layout) = (work.cluster.clone(), work.origin.discover().await?);
    let (status, end) = (cluster.status().await?, cluster.cursor().await?);
    let cursor = StreamId::parse(status.note(status::CURSOR).as_bytes(), 0).ok_or(Halt::Replaced)?;
    let (origin, rewriter) = (Servers::of(&work.origin, &layout).await?, cluster.open().await?);
    let (dirty, copying_until) = Default::default();
    let mut back = Back {
        work,
        cluster,
        rewriter,
        origin,
        cursor,
        doubtful_until: end,
        copying_until,
        dirty,
        failed_pages: 0,
    };
    work.progress.set_masters(&layout);
    if *must_copy || status.note(status::DIRTY) == "all" {
        (back.cursor, back.copying_until) = (end, StreamId::MAX);
        back.copy_all().await?;
        *must_copy = false;
    }
    loop {
        back.apply_page(true).await?;
        work.progress.go_on();
    }
}

impl Back<'_> {
    /// Has every key of either side rewritten, which deletes those that only the origin has.
    async fn copy_all(&mut self) -> Result<(), Halt> {
        self.record().await?;
        let layout = self.work.origin.discover().await?;
        let mut sides = Vec::from_iter(
            Servers::of(&self.work.origin, &layout).await?.0.into_iter().map(|(_, link)| link),
        );
        sides.push(self.cluster.open().await?);
        for side in &mut sides {
            for db in side.info("keyspace").await?.databases() {
                let mut cursor = FIRST;
                while cursor.is_some() {
                    let names = side.scan(db, &mut cursor).await?;
                    let is_ours = |name: &Bytes| {
                        !skips_key(&self.work.origin.plan, name) && !name.starts_with(OWN_KEYS.as_bytes())
                    };
                    self.rewrite(names.into_iter().filter(is_ours).map(|name| (db, name)).collect()).await?;
                    let end = self.cluster.cursor().await?;
                    while self.cursor < end {
                        self.apply_page(false).await?;
                    }
                }
            }
        }
        self.copying_until = self.cluster.cursor().await?;
        Ok(())
    }

    async fn rewrite(&mut self, names: BTreeSet<Name>) -> anyhow::Result<()> {
        let mut replies = names.len();
        for (db, name) in &names {
            replies += usize::from(self.rewriter.queue_select(*db));
            self.rewriter.connection.queue(&[IMPORT, b"REWRITE", name]);
        }
        self.rewriter.send().await?;
        for _ in 0..replies {
            accepted(self.rewriter.reply().await?).context("the cluster cannot send a value back")?;
        }
        Ok(())
    }

    async fn record(&mut self) -> anyhow::Result<()> {
        let dirty =
            if self.cursor < self.copying_until { "all".to_owned() } else { self.dirty.len().to_string() };
        let notes = notes([(status::CURSOR, self.cursor.to_string()), (status::DIRTY, dirty)]);
        self.cluster
            .mark(MarkerRequest { attempt: self.work.attempt, step: None, notes, is_heartbeat: true })
            .await
            .map(drop)
    }

    /// Returns the next changes. If it `waits` for some, it does so only briefly.
    async fn read(&mut self, waits: bool) -> Result<Vec<Reply>, Halt> {
        let (cursor, stream) = (self.cursor.to_string(), journal::cursor::STREAM.as_bytes());
        let block: &[&[u8]] = if waits { &[b"BLOCK", b"50"] } else { &[] };
        match self
            .cluster
            .call(
                &[&[&b"XREAD"[..], b"COUNT", b"1000"], block, &[b"STREAMS", stream, cursor.as_bytes()]]
                    .concat(),
            )
            .await
        {
            Err(error) if error.downcast_ref().is_some_and(|it: &Refused| it.code() == "LOST") => {
                Err(Halt::CopyAgain("the way back has fallen behind the journal"))
            }
            read => {
                Ok(items(read?).pop().and_then(|stream| items(stream).pop()).map(items).unwrap_or_default())
            }
        }
    }

    async fn apply_page(&mut self, waits: bool) -> Result<(), Halt> {
        let end = self.cluster.cursor().await?;
        let (entries, before) = (self.read(waits && self.cursor >= end).await?, self.cursor);
        let (mut commands, mut touched, mut wanted) = (Vec::new(), Vec::new(), BTreeSet::new());
        self.cursor = if entries.is_empty() { end.max(before) } else { before };
        for entry in entries {
            let (id, db, words) = decode(entry).context("the change stream has an unreadable entry")?;
            self.cursor = id;
            let argv = Vec::from_iter(words.iter().map(|word| &word[..]));
            let (spec, args) = (commands::resolve(&argv).map_err(|_| Halt::CopyAgain(WHOLE))?, &argv[1..]);
            let mut keys = Vec::from_iter(spec.key_positions(args).map(|at| (db, words[at + 1].clone())));
            keys.extend(
                journal::key_elsewhere(spec, args)
                    .map(|(db, name)| (db.into(), Bytes::copy_from_slice(name))),
            );
            if id.ms + journal::NEAR_EXPIRY_MS / 2 < self.work.origin.env.clock.now_ms()
                && id > self.doubtful_until
            {
                self.doubtful_until = end;
            }
            let is_doubtful = id <= self.doubtful_until || id <= self.copying_until && keys.len() > 1;
            if spec.is_database_wide() {
                let is_settled = !is_doubtful && self.dirty.is_empty() && id > self.copying_until;
                if args.iter().any(|word| *word == b"SLOTS") || spec.id == Id::Swapdb && !is_settled {
                    return Err(Halt::CopyAgain(WHOLE));
                }
            } else if !is_doubtful && matches!(spec.id, Id::Del | Id::Set) {
                keys.iter().for_each(|key| _ = self.dirty.remove(key));
            } else if !keys.is_empty() && (is_doubtful || keys.iter().any(|key| self.dirty.contains(key))) {
                wanted.extend(keys.into_iter().filter(|key| self.dirty.insert(key.clone())));
                continue;
            }
            commands.push(Routed { db, key: keys.first().map(|(_, name)| name.clone()), words });
            touched.extend(keys);
        }
        if self.has_failed(&commands).await? {
            wanted.extend(touched.into_iter().inspect(|key| _ = self.dirty.insert(key.clone())));
        }
        self.rewrite(wanted).await?;
        if self.cursor != before {
            self.record().await?;
        }
        Ok(())
    }

    /// Applies commands. Returns true if one has failed because of what the origin stores.
    async fn has_failed(&mut self, commands: &[Routed]) -> Result<bool, Halt> {
        let replies = self.origin.run(commands).await?;
        let refusals =
            Vec::from_iter(replies.iter().filter_map(|reply| {
                if let Reply::Error(text) = reply { Some(Refused::of(text)) } else { None }
            }));
        if let Some(refused) = refusals
            .iter()
            .find(|it| !["ERR", "WRONGTYPE", "NOGROUP", "BUSYGROUP", "BUSYKEY"].contains(&it.code()))
        {
            return Err(anyhow!("the origin does not take the cluster's writes ({refused})").into());
        }
        if !commands.is_empty() {
            self.failed_pages = if refusals.is_empty() || self.cursor < self.copying_until {
                0
            } else {
                self.failed_pages + 1
            };
        }
        match refusals.first() {
            Some(refused) if self.failed_pages > FAILED_PAGES_MAX => stop(format!(
                "the origin keeps refusing the cluster's writes ({refused}): end the way back with `miraft import close`"
            )),
            refused => Ok(refused.is_some()),
        }
    }
}

/// Returns the id, the database and the words of an entry of the change stream.
fn decode(entry: Reply) -> Option<(StreamId, u64, Vec<Bytes>)> {
    let mut entry = items(entry);
    let (fields, id) = (items(entry.pop()?), StreamId::parse(&bytes(entry.first()?), 0)?);
    let mut values =
        fields.chunks_exact(2).filter(|pair| bytes(&pair[0]) != "more").map(|pair| bytes(&pair[1]));
    let db = resp::number::parse_i64(&values.next()?)?.cast_unsigned();
    Some((id, db, values.collect())).filter(|(.., words): &(_, _, Vec<_>)| !words.is_empty())
}
