//! The way back to a server that cannot be a Redis replica: applies the change stream to it, as an ordinary client.
//!
//! Such a server stores no position, and expires keys by its own clock. So a command is not applied if it may have been before,
//! or comes too late. Its keys are *dirty* instead, as are those of all later commands on dirty keys. The cluster is asked to
//! append their values to the stream, and a key is right again with the next command that replaces its value.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    convert::Infallible,
    time::Duration,
};

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use commands::{Id, StreamId, journal};
use resp::Reply;
use tokio::time::Instant;

use super::{
    Cluster, Halt,
    batch::{OWN_KEYS, copies_type, skips_key},
    cluster::IMPORT,
    dialect::Dialect,
    indexes,
    link::{FIRST, Link, Refused, accepted, bytes, items, text},
    machine::{
        Dirty, Note,
        rules::{self, Resume},
    },
    page::{Change, wrong_keys},
    servers::{Routed, Servers},
    stop,
    work::Work,
};

/// The number of pages in a row in which the origin refuses the value of a key, after which the way back stops.
const FAILED_PAGES_MAX: u32 = 10;
/// The interval at which an idle way back looks for the writes of other clients.
const WATCH_EVERY: Duration = Duration::from_secs(1);
/// The time without a failure after which a way back that always has dirty keys counts as working.
const RECOVERED_AFTER: Duration = Duration::from_secs(10);
/// The codes of the errors for commands that a server neither executes nor counts.
const REJECTIONS: &[&str] = &[
    "ASK",
    "BUSY",
    "CLUSTERDOWN",
    "LOADING",
    "MISCONF",
    "MOVED",
    "NOPERM",
    "NOREPLICAS",
    "OOM",
    "READONLY",
    "TRYAGAIN",
];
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
    /// The abilities of the origin, once it has been asked.
    dialect: Option<Dialect>,
    /// The keys whose last value the origin has refused, each with the number of such pages.
    failed_pages: HashMap<Name, u32>,
    connected_at: Instant,
    announced_at: Instant,
}

pub(super) async fn run(work: &Work, must_copy: &mut bool) -> Result<Infallible, Halt> {
    let mut cluster = work.cluster.clone();
    let layout = work.origin.discover().await?;
    let mut origin = Servers::of(&work.origin, &layout).await?;
    let seen = origin.observe().await?;
    let mut status = work.status().await?;
    let resume = match *must_copy {
        true => Resume::Refill(rules::refill_client(&status, &seen, false)?),
        false => rules::resume_client(&status, &seen, false)?,
    };
    if let Resume::Refill(permit) = resume {
        status = cluster.note(work.attempt, rules::client_refill(permit, &seen)).await?;
        *must_copy = false;
    }
    let cursor = status.notes.cursor.ok_or(Halt::Replaced)?;
    let end = cluster.cursor().await?;
    let rewriter = cluster.open().await?;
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
        dialect: None,
        failed_pages: HashMap::new(),
        connected_at: Instant::now(),
        announced_at: Instant::now(),
    };
    work.progress.set_masters(&layout);
    if status.notes.dirty == Dirty::All {
        (back.cursor, back.copying_until) = (end, StreamId::MAX);
        back.copy_all().await?;
    }
    loop {
        back.apply_page(true).await?;
        // After a failure, the first pages only make keys dirty, and do not show that the origin takes writes again.
        if back.dirty.is_empty() || back.connected_at.elapsed() >= RECOVERED_AFTER {
            work.progress.go_on();
        }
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
                    let names = self.without_skipped(db, names).await?;
                    self.rewrite(names).await?;
                    let end = self.cluster.cursor().await?;
                    while self.cursor < end {
                        self.apply_page(false).await?;
                    }
                }
            }
        }
        if indexes::has_any(&self.cluster).await? {
            self.cluster.call(&[IMPORT, b"INDEXES"]).await?;
        }
        self.copying_until = self.cluster.cursor().await?;
        Ok(self.record().await?)
    }

    /// Returns the names apart from those of the keys that the import has left out, which only the origin has.
    async fn without_skipped(&mut self, db: u64, mut names: Vec<Bytes>) -> anyhow::Result<BTreeSet<Name>> {
        let plan = &self.work.origin.plan;
        names.retain(|name| !skips_key(plan, name) && !name.starts_with(OWN_KEYS.as_bytes()));
        if !plan.skipped.is_empty() {
            let kinds = self
                .origin
                .run(&Vec::from_iter(names.iter().map(|name| Routed::new(db, "TYPE", name, &[]))))
                .await?;
            let mut kinds = kinds.into_iter().map(accepted).collect::<anyhow::Result<Vec<_>>>()?.into_iter();
            names.retain(|_| kinds.next().is_some_and(|kind| copies_type(plan, &text(&kind))));
        }
        Ok(names.into_iter().map(|name| (db, name)).collect())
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
            if self.cursor < self.copying_until { Dirty::All } else { Dirty::Keys(self.dirty.len() as u64) };
        let request = self.work.request(None, [Note::Cursor(Some(self.cursor)), Note::Dirty(dirty)]);
        self.cluster.mark(request).await.map(drop)
    }

    /// Stops if other clients have written to the origin. Otherwise it records the number of the writes that it is about to send,
    /// so that a later job does not take them for those of others.
    async fn announce(&mut self, commands: &[Routed]) -> Result<(), Halt> {
        if commands.is_empty() && self.announced_at.elapsed() < WATCH_EVERY {
            return Ok(());
        }
        let seen = self.origin.observe().await?;
        let status = self.cluster.status().await?;
        if !self.work.is_wanted(&status) {
            return Err(Halt::Replaced);
        }
        let resume = rules::resume_client(&status, &seen, false);
        let own = commands.iter().filter(|command| resume.is_ok() && command.is_write());
        let own: usize = own.map(|command| if command.key.is_some() { 1 } else { seen.len() }).sum();
        // The commands that were announced on an earlier connection may still be on their way.
        let known = rules::writes(&seen)
            .max(status.notes.writes.filter(|_| self.connected_at.elapsed() < WATCH_EVERY));
        let stray = rules::stray_writes(&status, &seen);
        let notes = [
            Note::Writes(known.map(|count| count + own as u64)),
            Note::StrayWrites(stray),
            rules::counted(&status, &seen),
        ];
        self.cluster.note(self.work.attempt, notes).await?;
        self.announced_at = Instant::now();
        match resume? {
            Resume::Continue => Ok(()),
            Resume::Refill(_) => Err(Halt::CopyAgain("the origin has come back empty")),
        }
    }

    /// Returns the next changes. If it `waits` for some, it does so only briefly.
    async fn read(&mut self, waits: bool) -> Result<Vec<Reply>, Halt> {
        let cursor = self.cursor.to_string();
        let stream = journal::cursor::STREAM.as_bytes();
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

    /// Returns the next changes up to the end of a transaction, so that no value is cut in two. Moves the cursor past them.
    async fn read_page(&mut self, waits: bool) -> Result<Vec<Change>, Halt> {
        let mut page = Vec::new();
        loop {
            let mut entries = self.read(waits && page.is_empty()).await?;
            let last = entries.iter().rposition(|entry| !has_more(entry));
            let is_whole = last.is_some() || entries.is_empty();
            entries.truncate(last.map_or(usize::MAX, |at| at + 1));
            for entry in entries {
                let (id, db, words) = decode(entry).context("the change stream has an unreadable entry")?;
                self.cursor = id;
                Change::of(id, db, words).ok_or(Halt::CopyAgain(WHOLE))?.append_to(&mut page);
            }
            if is_whole {
                return Ok(page);
            }
        }
    }

    async fn apply_page(&mut self, waits: bool) -> Result<(), Halt> {
        let end = self.cluster.cursor().await?;
        let before = self.cursor;
        let page = self.read_page(waits && before >= end).await?;
        if page.is_empty() {
            self.cursor = end.max(before);
        }
        let now_ms = self.work.origin.env.clock.now_ms();
        let mut changes = Vec::new();
        let mut wanted = BTreeSet::new();
        for change in page {
            let Change { id, spec, ref keys, .. } = change;
            if id.ms + journal::NEAR_EXPIRY_MS / 2 < now_ms && id > self.doubtful_until {
                self.doubtful_until = end;
            }
            let is_doubtful = id <= self.doubtful_until || id <= self.copying_until && keys.len() > 1;
            let is_settled = !is_doubtful && self.dirty.is_empty() && id > self.copying_until;
            if spec.id == Id::Swapdb && !is_settled {
                return Err(Halt::CopyAgain(WHOLE));
            } else if !is_doubtful && change.replaces() {
                keys.iter().for_each(|key| _ = self.dirty.remove(key));
            } else if !keys.is_empty() && (is_doubtful || keys.iter().any(|key| self.dirty.contains(key))) {
                // A value that is left out may be the one that was asked for.
                wanted.extend(
                    keys.iter().filter(|&key| self.dirty.insert(key.clone()) || change.replaces()).cloned(),
                );
                continue;
            }
            changes.push(change);
        }
        let refusals = self.apply(&changes).await?;
        self.count_refusals(&changes, &refusals)?;
        let has_expiry = changes.iter().any(|change| change.expiry_ms().is_some());
        let origin_ms = if has_expiry { self.origin_ms().await? } else { 0 };
        let applied = changes.iter().zip(refusals.iter().map(Option::is_some));
        let wrong = wrong_keys(applied, origin_ms).ok_or(Halt::CopyAgain(WHOLE))?;
        self.dirty.extend(wrong.iter().cloned());
        wanted.extend(wrong);
        self.rewrite(wanted).await?;
        if self.cursor != before {
            self.record().await?;
        }
        Ok(())
    }

    /// Applies changes. Returns for each the error that the origin's version or data has caused, and fails for any other.
    async fn apply(&mut self, changes: &[Change]) -> Result<Vec<Option<Refused>>, Halt> {
        let dialect = match self.dialect {
            Some(dialect) => dialect,
            None => *self.dialect.insert(Dialect::of(&mut self.origin).await?),
        };
        let mut commands = Vec::new();
        let mut ranges = Vec::new();
        for change in changes {
            let start = commands.len();
            let key = change.keys.first().map(|(_, name)| name);
            let routed = |words| Routed { db: change.db, key: key.cloned(), words };
            commands.extend(dialect.commands(change).into_iter().map(routed));
            ranges.push(start..commands.len());
        }
        self.announce(&commands).await?;
        let replies = self.origin.run(&commands).await?;
        let rejected: u64 =
            ranges.iter().map(|it| rejected_writes(&commands[it.clone()], &replies[it.clone()])).sum();
        if rejected > 0 {
            // Announced writes that never happen would hide as many of other clients.
            let writes = self.work.status().await?.notes.writes.map(|count| count.saturating_sub(rejected));
            self.cluster.note(self.work.attempt, [Note::Writes(writes)]).await?;
        }
        let refusals = Vec::from_iter(ranges.into_iter().map(|range| first_error(&replies[range])));
        // The errors of search have no code.
        let is_of_change = |change: &Change, it: &Refused| match change.spec.is_search() {
            true => !REJECTIONS.contains(&it.code()) && !it.is_passing(),
            false => ["ERR", "WRONGTYPE", "NOGROUP", "BUSYGROUP", "BUSYKEY"].contains(&it.code()),
        };
        let mut refused =
            changes.iter().zip(&refusals).filter_map(|(change, it)| Some((change, it.as_ref()?)));
        if let Some((_, refused)) = refused.find(|(change, it)| !is_of_change(change, it)) {
            return Err(anyhow!("the origin does not take the cluster's writes ({refused})").into());
        }
        Ok(refusals)
    }

    /// Stops the way back if the origin keeps refusing the value of a key. Any other refusal is mended by that value.
    fn count_refusals(&mut self, changes: &[Change], refusals: &[Option<Refused>]) -> Result<(), Halt> {
        let mut failed = HashMap::new();
        for (change, refusal) in changes.iter().zip(refusals) {
            match refusal {
                Some(refused) if change.keys.is_empty() => tracing::warn!(
                    command = change.spec.full_name,
                    code = refused.code(),
                    "the origin refuses a command of the way back"
                ),
                _ if !change.replaces() => {}
                Some(refused) => failed.extend(change.keys.iter().map(|key| (key, refused))),
                None => change.keys.iter().for_each(|key| _ = self.failed_pages.remove(key)),
            }
        }
        for (key, refused) in failed {
            let pages = self.failed_pages.entry(key.clone()).or_default();
            *pages += 1;
            if *pages > FAILED_PAGES_MAX && self.cursor >= self.copying_until {
                // The rest of this error would repeat the value.
                let cause = refused.0.split(", with args").next().unwrap_or_default();
                return stop(format!(
                    "the origin keeps refusing the value of \"{}\" in database {} ({cause}): remove the cause and run `miraft import back`, or end the way back with `miraft import close`",
                    crate::printable(&key.1),
                    key.0
                ));
            }
        }
        Ok(())
    }

    /// Returns a Unix time in milliseconds that no master's clock has passed.
    async fn origin_ms(&mut self) -> anyhow::Result<u64> {
        let mut latest = 0;
        for link in self.origin.links() {
            let time = items(link.ask(&["TIME"]).await?);
            let number = |at: usize| u64::try_from(resp::number::parse_i64(&bytes(time.get(at)?))?).ok();
            latest = latest.max(match number(0).zip(number(1)) {
                Some((seconds, micros)) => seconds.saturating_mul(1000).saturating_add(micros / 1000),
                // A clock that cannot be read may be ahead by as much as the journal allows.
                None => self.work.origin.env.clock.now_ms() + journal::NEAR_EXPIRY_MS / 2,
            });
        }
        Ok(latest)
    }
}

/// Returns the number of the writes to keys, among the commands of one change, that the origin has not executed.
fn rejected_writes(commands: &[Routed], replies: &[Reply]) -> u64 {
    let is_aborted = matches!(replies.last(), Some(Reply::Error(_)));
    let is_rejected = |reply: &Reply| match reply {
        Reply::Error(error) => REJECTIONS.contains(&Refused::of(error).code()),
        reply => is_aborted && text(reply) == "QUEUED",
    };
    let pairs = commands.iter().zip(replies);
    pairs.filter(|(command, reply)| is_rejected(reply) && command.key.is_some() && command.is_write()).count()
        as u64
}

/// Returns the first error among these replies and those within a reply to EXEC.
fn first_error(replies: &[Reply]) -> Option<Refused> {
    replies.iter().find_map(|reply| match reply {
        Reply::Error(text) => Some(Refused::of(text)),
        Reply::Array(inner) => first_error(inner),
        _ => None,
    })
}

/// Returns true if the next entry of the change stream is of the same transaction as this one.
fn has_more(entry: &Reply) -> bool {
    let Reply::Array(parts) = entry else { return false };
    matches!(&parts[..], [_, Reply::Array(fields)] if fields.iter().step_by(2).any(|name| bytes(name) == "more"))
}

/// Returns the id, the database and the words of an entry of the change stream.
fn decode(entry: Reply) -> Option<(StreamId, u64, Vec<Bytes>)> {
    let mut entry = items(entry);
    let fields = items(entry.pop()?);
    let id = StreamId::parse(&bytes(entry.first()?), 0)?;
    let mut values =
        fields.as_chunks::<2>().0.iter().filter(|pair| bytes(&pair[0]) != "more").map(|pair| bytes(&pair[1]));
    let db = resp::number::parse_i64(&values.next()?)?.cast_unsigned();
    Some((id, db, values.collect())).filter(|(.., words): &(_, _, Vec<_>)| !words.is_empty())
}
