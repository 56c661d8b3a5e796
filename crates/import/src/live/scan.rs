//! Copies an origin that takes no Redis replica: scans its keys, and copies each again after it has changed.
//!
//! A name leaves the changed ones before its key is read. No notification shows a flush, a swap, the work of a consumer
//! group or a change of a vector set. So the scan keeps a key of its own in each database, and copies those values once more when it
//! is asked to catch up.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet, HashMap},
    convert::Infallible,
    time::Duration,
};

use bytes::Bytes;
use datatypes::rdb::{self, RdbError, Value, file::Key};
use futures::future::try_join_all;
use planted::Bug;
use resp::Reply;
use tokio::time::{Instant, sleep};
use topology::slot_of;

use super::{
    Halt,
    batch::skips_key,
    cluster::IMPORT,
    indexes,
    link::{FIRST, Link, Refused, accepted, bytes, text},
    loader::Loader,
    machine::rules,
    notifications::{self, Changed, own_key},
    origin::Master,
    servers::Servers,
    values::decoding,
    work::Work,
};

const KEYS_AT_ONCE: usize = 200;
/// The size from which on a key waits before it is copied again, and the multiple of its last copy's time that it waits.
const LARGE_BYTES: usize = 64 << 10;
const WAIT_FACTOR: u32 = 20;
const IDLE_PAUSE: Duration = Duration::from_millis(5);
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The time after which the scan's own keys are written again, and that after which they expire.
const OWN_KEYS_RENEWED: Duration = Duration::from_secs(600);
const OWN_KEYS_LAST_S: &str = "3600";
/// The time that a cut-over takes without anything to copy.
const PAUSE_MIN: Duration = Duration::from_millis(200);

type Name = (u64, Bytes);

/// The figures that the scan of one master shares with the others.
#[derive(Default)]
struct Standing {
    /// The time that catching up would take; `None` during the first scan.
    pause: Cell<Option<Duration>>,
    synced: Cell<u64>,
}

pub(super) async fn run(work: &Work) -> Result<Infallible, Halt> {
    let layout = work.origin.discover().await?;
    let mut servers = Servers::of(&work.origin, &layout).await?;
    let seen = servers.observe().await?;
    let status = work.status().await?;
    let overwrites =
        work.begin(rules::copy(&status, &seen, false)?, &status, &layout, &seen, false).await?.is_some();
    if overwrites {
        let names =
            status.notes.sources.keys().filter(|name| layout.masters.iter().all(|it| it.name() != **name));
        // A master's name changes with its slots, and steps under the earlier name may still be in flight.
        for name in names {
            Loader::new(work, name).take_over().await?;
        }
    }
    work.progress.go_on();
    let standings = Vec::from_iter(layout.masters.iter().map(|_| Standing::default()));
    let scans = layout.masters.iter().zip(servers.0).zip(&standings).map(
        async |((master, (_, mut link)), standing)| {
            let changed = Changed::default();
            let subscription = match work.progress.is_unnotified.get() {
                true => None,
                false => notifications::subscribe(work, master, &mut link).await?,
            };
            work.progress.is_unnotified.update(|known| known || subscription.is_none());
            let scanner =
                Scanner::new(work, master, link, subscription.is_some().then_some(&changed)).await?;
            match subscription {
                Some(link) => tokio::try_join!(
                    changed.collect(link, master),
                    scanner.run(standing, &standings, overwrites)
                )
                .map(|(never, _)| never),
                None => scanner.run(standing, &standings, overwrites).await,
            }
        },
    );
    try_join_all(scans).await?;
    Err(Halt::CopyAgain("the origin has no master"))
}

struct Scanner<'a> {
    work: &'a Work,
    master: &'a Master,
    link: Link,
    loader: Loader<'a>,
    /// `None` if the master reports no changes.
    changed: Option<&'a Changed>,
    has_absolute_expiry: bool,
    /// The databases that were scanned.
    databases: BTreeSet<u64>,
    /// The large keys, each with the time that its last copy took and the end of that copy, and those that have changed since.
    large: HashMap<Name, (Duration, Instant)>,
    waiting: BTreeSet<Name>,
    /// The keys that can change without a notification.
    silent: BTreeSet<Name>,
    /// The number of small keys that were copied, and the time that this took.
    effort: (u32, Duration),
}

impl<'a> Scanner<'a> {
    async fn new(
        work: &'a Work,
        master: &'a Master,
        mut link: Link,
        changed: Option<&'a Changed>,
    ) -> anyhow::Result<Self> {
        let has_absolute_expiry =
            matches!(link.ask(&["PEXPIRETIME", &own_key(master)]).await?, Reply::Int(_));
        let (loader, (databases, large, waiting, silent, effort)) =
            (Loader::new(work, &master.name()), Default::default());
        Ok(Self {
            work,
            master,
            link,
            loader,
            changed,
            has_absolute_expiry,
            databases,
            large,
            waiting,
            silent,
            effort,
        })
    }

    async fn run(mut self, own: &Standing, all: &[Standing], overwrites: bool) -> Result<Infallible, Halt> {
        let progress = &self.work.progress;
        let began = Instant::now();
        let asked_before = progress.sync.get();
        if overwrites {
            self.loader.take_over().await?;
        }
        self.scan_new_databases().await?;
        if overwrites {
            self.delete_leftovers().await?;
        }
        self.copy_definitions().await?;
        let mut checked_at = Instant::now();
        let mut renewed_at = Instant::now();
        let scan_time = began.elapsed();
        loop {
            let asked = progress.sync.get();
            match self.changed {
                None if asked > asked_before => return Err(Halt::CopyAgain("the origin reports no changes")),
                Some(changed) if asked > own.synced.get() => self.catch_up(changed).await?,
                Some(changed) if checked_at.elapsed() >= CHECK_EVERY => {
                    changed.await_earlier(&mut self.link, self.master).await?;
                    let renews = renewed_at.elapsed() >= OWN_KEYS_RENEWED;
                    self.check_databases(renews).await?;
                    self.copy_indexes().await?;
                    (checked_at, renewed_at) =
                        (Instant::now(), if renews { Instant::now() } else { renewed_at });
                }
                _ => {
                    if !self.copy_changed(false).await? {
                        sleep(IDLE_PAUSE).await;
                    }
                }
            }
            own.synced.set(asked);
            own.pause.set(Some(if self.changed.is_some() { self.time_to_catch_up() } else { scan_time }));
            let pause = all.iter().map(|it| it.pause.get()).sum::<Option<Duration>>();
            progress.pause_ms.set(pause.map_or(0, |pause| (PAUSE_MIN + pause).as_millis() as u64));
            progress.synced.set(all.iter().map(|it| it.synced.get()).min().unwrap_or(0));
        }
    }

    fn time_to_catch_up(&self) -> Duration {
        let per_key = self.effort.1 / self.effort.0.max(1);
        let changed = self.changed.map_or(0, |changed| changed.names.borrow().len() as u32);
        let cost = |name| self.large.get(name).map_or(per_key, |(cost, _)| *cost);
        per_key * changed + self.waiting.union(&self.silent).map(cost).sum::<Duration>()
    }

    /// Copies everything that was written before this call.
    async fn catch_up(&mut self, changed: &Changed) -> Result<(), Halt> {
        changed.await_earlier(&mut self.link, self.master).await?;
        self.check_databases(false).await?;
        if !self.work.planted.has(Bug::UnscannedStreams) {
            self.waiting.extend(self.silent.iter().cloned());
        }
        self.copy_changed(true).await?;
        self.copy_definitions().await
    }

    /// Makes sure that no database was flushed or swapped, and scans those that have got their first keys.
    async fn check_databases(&mut self, renews: bool) -> Result<(), Halt> {
        for db in self.databases.clone() {
            self.link.select(db).await?;
            if text(&self.link.call(&["GET", &own_key(self.master)]).await.map_err(moved)?) != db.to_string()
            {
                return Err(Halt::CopyAgain("a database of the origin was flushed or swapped"));
            }
            if renews {
                self.link.call(&["EXPIRE", &own_key(self.master), OWN_KEYS_LAST_S]).await?;
            }
        }
        self.scan_new_databases().await
    }

    async fn scan_new_databases(&mut self) -> Result<(), Halt> {
        for db in self.link.info("keyspace").await?.databases() {
            let mut cursor = FIRST.filter(|_| self.databases.insert(db));
            if cursor.is_some() && self.changed.is_some() {
                self.link.select(db).await?;
                self.link
                    .call(&["SET", &own_key(self.master), &db.to_string(), "EX", OWN_KEYS_LAST_S])
                    .await?;
            }
            while cursor.is_some() {
                let names = self.link.scan(db, &mut cursor).await?;
                self.work.progress.copied.update(|keys| keys + names.len() as u64);
                self.copy(db, names).await?;
                self.copy_changed(false).await?;
            }
        }
        self.loader.flush().await
    }

    /// Deletes the keys of an earlier full copy that the master no longer has, or that are now left out.
    async fn delete_leftovers(&mut self) -> Result<(), Halt> {
        let mut cluster = self.work.cluster.open().await?;
        cluster.call(&[IMPORT, b"INSPECT"]).await?;
        for db in cluster.info("keyspace").await?.databases() {
            let mut cursor = FIRST;
            while cursor.is_some() {
                let mut names = cluster.scan(db, &mut cursor).await?;
                names.retain(|name| self.master.slots.contains(slot_of(name)));
                self.link.select(db).await?;
                for name in &names {
                    self.link.connection.queue(&[&b"EXISTS"[..], name]);
                }
                self.link.send().await?;
                for name in &names {
                    let exists = text(&accepted(self.link.reply().await?).map_err(moved)?) == "1";
                    // A database that has only just got keys is not watched yet, and will be scanned.
                    if !exists || !self.databases.contains(&db) || skips_key(&self.work.origin.plan, name) {
                        self.loader.delete(db, name).await?;
                    }
                }
                self.copy_changed(false).await?;
            }
        }
        self.loader.flush().await
    }

    /// Copies the libraries and the indexes of all masters, if this is the first one.
    async fn copy_definitions(&mut self) -> Result<(), Halt> {
        if !self.master.slots.contains(slot_of(b"")) {
            return Ok(());
        }
        self.work.copy_libraries().await?;
        self.copy_indexes().await
    }

    async fn copy_indexes(&mut self) -> Result<(), Halt> {
        if !self.master.slots.contains(slot_of(b"")) {
            return Ok(());
        }
        let listed = indexes::at_origin(&self.work.origin.plan, &mut self.link).await?;
        self.work.mirror_indexes(listed.as_ref()).await
    }

    /// Copies the changed keys that are due, or `all`. Returns true if there were any.
    async fn copy_changed(&mut self, all: bool) -> Result<bool, Halt> {
        for (db, name) in self.changed.map(|changed| changed.names.take()).unwrap_or_default() {
            let databases = self.databases.iter().filter(|known| db.is_none_or(|db| db == **known));
            self.waiting.extend(databases.map(|&db| (db, name.clone())));
        }
        let is_due = |name: &Name| {
            all || self.large.get(name).is_none_or(|(cost, at)| at.elapsed() >= *cost * WAIT_FACTOR)
        };
        let mut due = BTreeMap::<u64, Vec<Bytes>>::new();
        self.waiting.extract_if(.., is_due).for_each(|(db, name)| due.entry(db).or_default().push(name));
        let has_any = !due.is_empty();
        for (db, names) in due {
            self.copy(db, names).await?;
        }
        if has_any {
            self.loader.flush().await?;
        }
        if let Some(changed) = self.changed.filter(|_| has_any && self.work.planted.has(Bug::ForgottenChange))
        {
            changed.names.take();
        }
        Ok(has_any)
    }

    async fn copy(&mut self, db: u64, mut names: Vec<Bytes>) -> Result<(), Halt> {
        names.retain(|name| self.loader.takes(name));
        self.link.select(db).await?;
        for names in names.chunks(KEYS_AT_ONCE) {
            for name in names {
                self.link.connection.queue(&[&b"DUMP"[..], name]);
                self.link
                    .connection
                    .queue(&[if self.has_absolute_expiry { &b"PEXPIRETIME"[..] } else { b"PTTL" }, name]);
            }
            self.link.send().await?;
            let mut unsupported = Vec::new();
            for name in names {
                unsupported.extend((!self.copy_next((db, name.clone())).await?).then_some(name));
            }
            for name in unsupported {
                self.loader.skip(&text(&self.link.call(&[&b"TYPE"[..], name]).await?), name)?;
            }
        }
        Ok(())
    }

    /// Reads the replies about one key, and writes it. Returns false if Miraft lacks its type.
    async fn copy_next(&mut self, name: Name) -> Result<bool, Halt> {
        let began = Instant::now();
        let _ = self.large.remove(&name);
        let _ = self.silent.remove(&name);
        let payload = bytes(&accepted(self.link.reply().await?).map_err(|error| unread(error, &name.1))?);
        let expiry_ms = match accepted(self.link.reply().await?).map_err(moved)? {
            Reply::Int(-1) if !payload.is_empty() => None,
            Reply::Int(ms @ 0..) if !payload.is_empty() => Some(
                ms.cast_unsigned()
                    + if self.has_absolute_expiry { 0 } else { self.work.origin.env.clock.now_ms() },
            ),
            _ => return self.loader.delete(name.0, &name.1).await.map(|()| true),
        };
        let shared = payload.clone();
        let is_silent = move || {
            rdb::restore(&shared).map(|value| match value {
                Value::Stream(stream) => !stream.groups.is_empty(),
                value => matches!(value, Value::VectorSet(_)),
            })
        };
        match decoding(payload.len(), is_silent).await? {
            Err(RdbError::Unsupported(_)) => return Ok(false),
            Ok(true) => _ = self.silent.insert(name.clone()),
            _ => {}
        }
        let is_large = payload.len() >= LARGE_BYTES;
        self.loader.restore(&Key { db: name.0, name: name.1.clone(), expiry_ms, payload }).await?;
        if is_large {
            self.loader.flush().await?;
            self.large.insert(name, (began.elapsed(), Instant::now()));
        } else {
            self.effort = (self.effort.0.saturating_add(1), self.effort.1 + began.elapsed());
        }
        Ok(true)
    }
}

/// Stops the import, and names the key, if the error says that the origin's user may not read it.
fn unread(error: anyhow::Error, key: &[u8]) -> Halt {
    if error.downcast_ref().map(Refused::code) != Some("NOPERM") {
        return moved(error);
    }
    Halt::Stop(anyhow::anyhow!(
        "the origin refuses DUMP of \"{}\" ({error}): allow its user that and repeat the import, or leave such keys out with --skip-keys",
        crate::printable(key)
    ))
}

/// Begins the full copy again if the error says that a key's slot has moved.
fn moved(error: anyhow::Error) -> Halt {
    match error.downcast_ref().map(Refused::code) {
        Some("MOVED" | "ASK") => Halt::CopyAgain("the origin has moved slots"),
        _ => error.into(),
    }
}
