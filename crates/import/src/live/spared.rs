//! Finds the data that an import has left at the origin, so that the cluster can refuse the writes that would reach it (ADR 78).
//!
//! Keys of skipped types are known only to the origin, which is scanned for them while it still takes writes.

use anyhow::{Context as _, ensure};
use commands::Id;
use proto::v1::{ImportPhase::ImportFinished, MarkerRequest, SkippedData, SkippedKey, WayBack};
use tokio::time::timeout;
use topology::{Feature, Format};

use super::{
    batch::{copies_type, skips_key, skips_name},
    cluster::phase_change,
    dialect::probe,
    libraries::FUNCTION,
    link::{FIRST, accepted, items, text},
    machine::{Note, rules},
    servers::Servers,
    sides::{PAUSE, Sides},
    warnings::is_unknown,
};
use crate::{
    printable,
    skipping::{INDEXES, names, skips_command},
};

/// The most bytes for the keys that no pattern covers, because each log entry repeats them.
const KEYS_BYTES_MAX: usize = 2048;
/// The bytes that each such key needs beside its name.
const KEY_OVERHEAD_BYTES: usize = 2;

/// The data that only the origin has.
#[derive(Default)]
pub(super) struct Spared {
    data: SkippedData,
    /// The result of [`Sides::makers`] before the keys were found.
    makers: u64,
    /// The notes with the function libraries.
    libraries: Vec<Note>,
}

impl Sides<'_> {
    /// Finds the keys and indexes that only the origin has. Fails if the cluster could not protect them.
    pub async fn find_spared(&mut self) -> anyhow::Result<Spared> {
        if !self.status.has_skipped() {
            return Ok(Spared::default());
        }
        let format = self.cluster.link().await?.info("server").await?.number("miraft_format");
        ensure!(
            Format(format.try_into()?).allows(Feature::SkippedKeys),
            "the way back could destroy the skipped data, which only the origin has: upgrade all processes of the cluster, \
             and repeat the cut-over"
        );
        self.observe().await?;
        let makers = self.makers();
        let patterns = self.status.notes.skipped_keys.iter().map(|pattern| pattern.clone().into()).collect();
        let has_indexes = skips_name(&self.origin.plan, INDEXES)
            && match probe(self.link(), &["FT._LIST"]).await? {
                Ok(listed) => !items(listed).is_empty(),
                Err(refused) => !is_unknown(&refused),
            };
        let keys = self.keys_of_skipped_types().await?;
        let libraries = self.spared_libraries().await?;
        Ok(Spared { data: SkippedData { patterns, keys, has_indexes }, makers, libraries })
    }

    /// Brings `spared` up to date with an origin that takes no more writes. Returns it as a part of the way back, and as notes.
    pub async fn settle_spared(
        &mut self,
        spared: &Spared,
    ) -> anyhow::Result<(Option<SkippedData>, Vec<Note>)> {
        let mut data = spared.data.clone();
        if self.may_skip_types() {
            self.observe().await?;
            if self.makers() != spared.makers {
                data.keys = timeout(PAUSE, self.keys_of_skipped_types()).await.ok().context(
                    "the origin may have new keys of skipped types, which the way back could destroy, and has too many \
                     keys to find them during the pause: stop its writers, and repeat the cut-over",
                )??;
            }
        }
        // A Redis replica without a link may refuse to list them.
        let mut notes = self.spared_libraries().await.unwrap_or_else(|_| spared.libraries.clone());
        notes.push(Note::Spares(true));
        Ok((Some(data).filter(|data| *data != SkippedData::default()), notes))
    }

    /// Protects the skipped data from a way back that Miraft 0.13 has opened.
    pub async fn spare_later(&mut self) -> anyhow::Result<()> {
        if self.status.access == ImportFinished && self.status.has_skipped() && !self.status.notes.spares {
            let spared = self.find_spared().await?;
            let (skipped, notes) = self.settle_spared(&spared).await?;
            let way_back = skipped.is_some().then(|| WayBack { skipped, ..WayBack::default() });
            let change = phase_change(self.status.attempt, ImportFinished, ImportFinished, way_back);
            self.cluster.mark(MarkerRequest { notes: Note::encode(notes), ..change }).await?;
        }
        Ok(())
    }

    fn may_skip_types(&self) -> bool {
        let others = [FUNCTION, INDEXES].map(str::to_owned);
        self.origin.plan.skipped.iter().any(|name| !names(&others, name))
    }

    /// Returns the number of the origin's commands that may have given a value of a skipped type a new name.
    fn makers(&self) -> u64 {
        use Id::{Copy, Move, Rename, Renamenx, Restore, RestoreAsking, Swapdb};
        let may_make = |name: &str| {
            commands::lookup(name.split('|').next().unwrap_or_default().as_bytes()).is_none_or(|spec| {
                matches!(spec.id, Copy | Move | Rename | Renamenx | Restore | RestoreAsking | Swapdb)
                    || skips_command(&self.origin.plan.skipped, spec)
            })
        };
        let calls = rules::statistics(&self.seen).calls;
        calls.iter().filter(|(name, _)| may_make(name)).map(|(_, calls)| *calls).fold(0, u64::saturating_add)
    }

    /// Returns the origin's keys of skipped types that no pattern covers. It uses connections of its own, and so may be cancelled.
    async fn keys_of_skipped_types(&self) -> anyhow::Result<Vec<SkippedKey>> {
        let plan = &self.origin.plan;
        let mut keys = Vec::new();
        if !self.may_skip_types() {
            return Ok(keys);
        }
        let mut bytes = 0;
        for link in Servers::of(self.origin, &self.layout).await?.links() {
            for db in link.info("keyspace").await?.databases() {
                let mut cursor = FIRST;
                while cursor.is_some() {
                    let mut page = link.scan(db, &mut cursor).await?;
                    page.retain(|name| !skips_key(plan, name));
                    page.iter().for_each(|name| link.connection.queue(&[&b"TYPE"[..], name]));
                    link.send().await?;
                    for name in page {
                        let kind = text(&accepted(link.reply().await?)?);
                        if copies_type(plan, &kind) {
                            continue;
                        }
                        bytes += name.len() + KEY_OVERHEAD_BYTES;
                        ensure!(
                            bytes <= KEYS_BYTES_MAX,
                            "the way back could destroy the origin's keys of skipped types, such as the {kind} \"{}\", which \
                             are too many to protect by name: repeat `miraft import URL` with --skip-keys for them",
                            printable(&name)
                        );
                        keys.push(SkippedKey { db: db.try_into()?, name });
                    }
                }
            }
        }
        Ok(keys)
    }
}
