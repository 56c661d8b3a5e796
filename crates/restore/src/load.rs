//! Rebuilds the groups of a backup one after another, and sends their keys to the groups that now store the slots.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet, HashSet},
    ops::ControlFlow,
    sync::Arc,
};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use proto::v1::{RestoreLoad, restore_request::Step};
use storage_node::rebuild::{Page, Rebuilt, Scratch};
use tokio::task::spawn_blocking;
use topology::{GroupId, LibraryRecord, SlotSet};

use super::{Progress, Restore, settings};

/// The number of pages that are on their way to one group. The leader joins those that wait into one entry.
const PAGES_IN_FLIGHT: usize = 8;
/// The number of groups that are filled at once.
const GROUPS_AT_ONCE: usize = 16;
/// The bytes of scripts at which a step ends.
const SCRIPT_BYTES: usize = 1 << 20;

/// The result of loading all groups of a backup.
#[derive(Default)]
pub(super) struct Loaded {
    /// The number of keys that each group has received.
    pub keys: BTreeMap<GroupId, u64>,
    /// The version and the contents of the newest function libraries in any group of the backup.
    pub libraries: (u64, Vec<LibraryRecord>),
    /// The hashes that were becoming namespaces in any group of the backup.
    pub converting: BTreeSet<String>,
}

/// One attempt to fill the groups of a cluster, which have begun to load.
pub(super) struct Loader<'a> {
    pub restore: &'a Restore,
    pub attempt: u64,
}

impl Loader<'_> {
    pub async fn run(&self) -> anyhow::Result<Loaded> {
        let Restore { cluster, plan, progress, .. } = self.restore;
        // A group is read, and then about as much as its copy is sent.
        let estimate = |(copy, tails): (u64, u64)| 2 * copy + tails;
        let mut later: u64 = plan.groups().map(|group| estimate(plan.bytes_of(group))).sum();
        progress(Progress::Bytes { done: 0, total: later });
        let mut loaded = Loaded::default();
        let mut scripts = HashSet::new();
        let mut done = 0;
        let mut catalog = (0, Bytes::new());
        for source in plan.groups() {
            let rebuilt = Arc::new(self.rebuild(source, done, done + later).await?);
            let (copy, tails) = plan.bytes_of(source);
            (done, later) = (done + copy + tails, later - estimate((copy, tails)));

            // A change of rules, libraries or indexes reaches the groups one by one, and the first may have used it.
            settings::add_namespaces(cluster, rebuilt.namespaces()).await?;
            let converting = rebuilt.namespaces().rules().filter(|(_, rule)| rule.is_converting);
            loaded.converting.extend(converting.map(|(key, _)| key.to_owned()));
            let libraries = rebuilt.libraries()?;
            if libraries.0 > loaded.libraries.0 {
                loaded.libraries = libraries;
            }
            catalog = catalog.max(rebuilt.catalog()?);
            let new = rebuilt.scripts()?.into_iter().filter(|script| scripts.insert(script.clone()));
            self.send_scripts(new.collect()).await?;

            let all_keys = plan.keys_of(source);
            let keys = Cell::new(0);
            let bytes = Cell::new(0);
            let count = |page_keys: u64, page_bytes: u64| {
                keys.set(keys.get() + page_keys);
                bytes.set(bytes.get() + page_bytes);
                // The copy says little about a group that has changed much since, so extrapolate from its keys.
                let left = match keys.get() {
                    sent if sent > all_keys / 16 => bytes.get() / sent * all_keys.saturating_sub(sent),
                    _ => copy.saturating_sub(bytes.get()),
                };
                let done = done + bytes.get();
                progress(Progress::Bytes { done, total: done + left + later });
            };
            let each = cluster.groups.iter().map(async |(&group, slots)| {
                self.send_keys(&rebuilt, group, slots, &count).await.map(|sent| (group, sent))
            });
            let sent: Vec<_> = stream::iter(each).buffer_unordered(GROUPS_AT_ONCE).try_collect().await?;
            sent.into_iter().for_each(|(group, sent)| *loaded.keys.entry(group).or_default() += sent);
            rebuilt.check_count(keys.get())?;
            done += bytes.get();
        }
        let indexes = RestoreLoad { catalog: catalog.1, ..RestoreLoad::default() };
        for &group in cluster.groups.keys().filter(|_| !indexes.catalog.is_empty()) {
            cluster.step(group, self.attempt, Step::Load(indexes.clone())).await?;
        }
        Ok(loaded)
    }

    /// Rebuilds one group of the backup on another thread, and reports the bytes that it reads on top of `done`.
    async fn rebuild(&self, group: u64, mut done: u64, total: u64) -> anyhow::Result<Rebuilt> {
        let scratch = Scratch::new(&self.restore.scratch, self.restore.cluster.admin.env.entropy.next_u64())?;
        let plan = self.restore.plan.clone();
        let stop = self.restore.stop.clone();
        let progress = self.restore.progress.clone();
        let advance = move |bytes| {
            done += bytes;
            progress(Progress::Bytes { done, total });
            if stop.is_cancelled() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        Ok(spawn_blocking(move || Rebuilt::new(&plan, group, scratch, advance)).await??)
    }

    /// Sends the keys of `slots` to `group`, and returns their number. Calls `count` with the keys and the bytes of
    /// each page that is committed.
    async fn send_keys(
        &self,
        rebuilt: &Arc<Rebuilt>,
        group: GroupId,
        slots: &SlotSet,
        count: &impl Fn(u64, u64),
    ) -> anyhow::Result<u64> {
        let pages = stream::try_unfold(Some(Vec::new()), async |from: Option<Vec<u8>>| {
            let Some(from) = from else { return anyhow::Ok(None) };
            let rebuilt = rebuilt.clone();
            let slots = slots.clone();
            let Page { pairs, keys, next } = spawn_blocking(move || rebuilt.page(&slots, &from)).await??;
            Ok((!pairs.is_empty()).then_some(((pairs, keys), next)))
        });
        let send = async |(pairs, keys): (Vec<u8>, u64)| {
            let bytes = pairs.len() as u64;
            let load = RestoreLoad { pairs: pairs.into(), ..RestoreLoad::default() };
            self.restore.cluster.step(group, self.attempt, Step::Load(load)).await?;
            count(keys, bytes);
            anyhow::Ok(keys)
        };
        let sent = pages.map_ok(&send).try_buffer_unordered(PAGES_IN_FLIGHT);
        sent.try_fold(0, async |sum, keys| Ok(sum + keys)).await
    }

    /// Sends scripts to every group, because any of them may get the keys that a script is called with.
    async fn send_scripts(&self, mut scripts: Vec<Bytes>) -> anyhow::Result<()> {
        while !scripts.is_empty() {
            let mut load = RestoreLoad::default();
            let mut bytes = 0;
            while let Some(script) = scripts.pop_if(|_| bytes < SCRIPT_BYTES) {
                bytes += script.len();
                load.scripts.push(script);
            }
            for &group in self.restore.cluster.groups.keys() {
                self.restore.cluster.step(group, self.attempt, Step::Load(load.clone())).await?;
            }
        }
        Ok(())
    }
}
