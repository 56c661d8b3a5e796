//! Compares the keys of both sides while one of them takes writes.
//!
//! A key differs only if it stayed the same on the leading side while the other caught up, and that twice.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::ensure;
use bytes::Bytes;
use topology::SlotSet;

use super::{
    Cluster, IndexDifferences, Origin,
    batch::OWN_KEYS,
    cluster::IMPORT,
    digest::{self, Content, Held},
    link::{FIRST, Link, text},
    machine::{Phase, Refusal, rules},
    servers::{Routed, Servers},
    sides::Sides,
};

const KEYS_AT_ONCE: usize = 100;
/// The number of times that a key which seems to differ is read again, and of those in which it must rest and differ.
const ROUNDS: usize = 8;
const STRIKES: u8 = 2;
/// The number of keys that seem to differ at which they are read again, and of differences at which the comparison ends.
const SUSPECTS_MAX: usize = 50_000;
const DIFFERENCES_MAX: usize = 1000;
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

pub type Name = (u64, Bytes);

/// The result of a comparison.
#[derive(Debug, Default)]
pub struct Comparison {
    /// The number of keys that were looked at, and true if those were all.
    pub keys: u64,
    pub is_complete: bool,
    pub different: BTreeSet<Name>,
    /// The different keys that only one side has.
    pub only_in_cluster: BTreeSet<Name>,
    pub only_at_origin: BTreeSet<Name>,
    /// The keys that were never at rest.
    pub unchecked: BTreeSet<Name>,
    /// The names of the function libraries that differ.
    pub libraries: Vec<String>,
    /// True if the origin may have libraries that it does not show.
    pub hides_libraries: bool,
    pub indexes: IndexDifferences,
}

impl Sides<'_> {
    /// Returns a connection that reads the cluster even while it loads.
    pub async fn inspector(&self) -> anyhow::Result<Link> {
        let mut link = self.cluster.open().await?;
        link.call(&[IMPORT, b"INSPECT"]).await.map(|_| link)
    }

    /// Compares all keys, or about the first `limit` of each database on each server.
    pub async fn compare(&mut self, limit: Option<u64>, show: &dyn Fn(u64)) -> anyhow::Result<Comparison> {
        ensure!(self.status.phase() != Phase::Loading, Refusal::not_copied(&self.status));
        let mut scans = Vec::from_iter(
            Servers::of(self.origin, &self.layout).await?.0.into_iter().map(|(_, link)| (link, true)),
        );
        scans.push((self.inspector().await?, false));
        let mut own = Servers(vec![(SlotSet::all(), self.inspector().await?)]);
        let patterns = self.status.notes.skipped_keys.clone();
        let is_copied = |name: &Bytes| {
            !name.starts_with(OWN_KEYS.as_bytes())
                && !patterns.iter().any(|it| commands::glob::matches(it.as_bytes(), name))
        };
        let mut found = Comparison { is_complete: true, ..Comparison::default() };
        let mut suspects = BTreeSet::new();
        for (link, is_origin) in &mut scans {
            for db in link.info("keyspace").await?.databases() {
                let mut cursor = FIRST;
                let mut seen = 0;
                while cursor.is_some()
                    && limit.is_none_or(|limit| seen < limit)
                    && found.different.len() < DIFFERENCES_MAX
                {
                    let names =
                        Vec::from_iter(link.scan(db, &mut cursor).await?.into_iter().filter(is_copied));
                    let are_equal = if *is_origin {
                        self.are_equal(&mut own, db, &names).await?
                    } else {
                        self.exist_at_origin(db, &names).await?
                    };
                    (seen, found.keys) = (
                        seen + names.len() as u64,
                        found.keys + if *is_origin { names.len() as u64 } else { 0 },
                    );
                    suspects.extend(
                        names
                            .into_iter()
                            .zip(are_equal)
                            .filter(|(_, is_equal)| !is_equal)
                            .map(|(name, _)| (db, name)),
                    );
                    if suspects.len() >= SUSPECTS_MAX {
                        self.examine(&mut own, std::mem::take(&mut suspects), &mut found).await?;
                    }
                    show(found.keys);
                }
                found.is_complete &= cursor.is_none();
            }
        }
        self.examine(&mut own, suspects, &mut found).await.map(|()| found)
    }

    async fn exist_at_origin(&mut self, db: u64, names: &[Bytes]) -> anyhow::Result<Vec<bool>> {
        let replies = self
            .servers
            .run(&Vec::from_iter(names.iter().map(|name| Routed::new(db, "EXISTS", name, &[]))))
            .await?;
        Ok(replies.iter().map(|reply| text(reply) == "1").collect())
    }

    pub async fn are_equal(
        &mut self,
        own: &mut Servers,
        db: u64,
        names: &[Bytes],
    ) -> anyhow::Result<Vec<bool>> {
        let mut all = Vec::new();
        for names in names.chunks(KEYS_AT_ONCE) {
            let pairs = self.read(own, db, names).await?;
            all.extend(
                pairs.iter().map(|(ours, theirs)| ours.equals(theirs, self.origin.env.clock.now_ms())),
            );
        }
        Ok(all)
    }

    /// Returns each key as the cluster has it and as the origin has it.
    async fn read(
        &mut self,
        own: &mut Servers,
        db: u64,
        names: &[Bytes],
    ) -> anyhow::Result<Vec<(Held, Held)>> {
        let now_ms = self.origin.env.clock.now_ms();
        let mut ours = digest::read(own, db, names, |_| false, now_ms).await?;
        let are_large = Vec::from_iter(ours.iter().map(|held| held.content == Content::TooLarge));
        if are_large.contains(&true) {
            ours = digest::read(own, db, names, |at| are_large[at], now_ms).await?;
        }
        Ok(ours
            .into_iter()
            .zip(digest::read(&mut self.servers, db, names, |at| are_large[at], now_ms).await?)
            .collect())
    }

    /// Sorts the keys that seemed to differ into equal, different and unchecked ones.
    async fn examine(
        &mut self,
        own: &mut Servers,
        suspects: BTreeSet<Name>,
        found: &mut Comparison,
    ) -> anyhow::Result<()> {
        let origin_leads = self.status.is_unfinished();
        let skipped = Vec::from_iter(self.status.notes.skipped_names.iter().map(|name| name.to_lowercase()));
        // Each key has its strikes, and its fingerprint on the leading side in the last round.
        let mut open = BTreeMap::from_iter(suspects.into_iter().map(|name| (name, (0, None))));
        for round in 0..=ROUNDS {
            if open.is_empty() {
                break;
            } else if round > 0 && rules::divergence(&self.status, &self.seen).is_none() {
                self.catch_up(CATCH_UP_TIMEOUT).await?;
            }
            let all = Vec::from_iter(open.keys().cloned());
            for chunk in
                all.chunk_by(|one, next| one.0 == next.0).flat_map(|of_db| of_db.chunks(KEYS_AT_ONCE))
            {
                let db = chunk[0].0;
                let names = Vec::from_iter(chunk.iter().map(|(_, name)| name.clone()));
                let kinds = self
                    .servers
                    .run(&Vec::from_iter(names.iter().map(|name| Routed::new(db, "TYPE", name, &[]))))
                    .await?;
                for ((name, (ours, theirs)), kind) in
                    chunk.iter().zip(self.read(own, db, &names).await?).zip(kinds)
                {
                    let leading = Some(if origin_leads { &theirs } else { &ours }.fingerprint());
                    let Some((strikes, earlier)) = open.remove(name) else { continue };
                    let strikes = strikes + u8::from(earlier == leading);
                    if ours.equals(&theirs, self.origin.env.clock.now_ms())
                        || skipped.contains(&text(&kind).to_lowercase())
                    {
                    } else if strikes >= STRIKES {
                        found.different.insert(name.clone());
                        found
                            .only_in_cluster
                            .extend((theirs.content == Content::Missing).then(|| name.clone()));
                        found.only_at_origin.extend((ours.content == Content::Missing).then(|| name.clone()));
                    } else {
                        open.insert(name.clone(), (strikes, leading));
                    }
                }
            }
        }
        found.unchecked.extend(open.into_keys());
        Ok(())
    }
}

/// Compares all keys of both sides, or a sample, and their libraries and indexes. `show` gets the number of keys so far.
pub async fn compare(
    origin: &Origin,
    cluster: &mut Cluster,
    sample: Option<u64>,
    show: &dyn Fn(u64),
) -> anyhow::Result<Comparison> {
    let mut sides = Sides::open(origin, cluster).await?;
    let found = sides.compare(sample, show).await?;
    let libraries = sides.compare_libraries().await?;
    let mut indexes = sides.different_indexes().await?;
    if !indexes.definitions.is_empty() && rules::divergence(&sides.status, &sides.seen).is_none() {
        sides.catch_up(CATCH_UP_TIMEOUT).await?;
        indexes = sides.different_indexes().await?;
    }
    Ok(Comparison { indexes, libraries, hides_libraries: sides.hides_libraries().await?, ..found })
}
