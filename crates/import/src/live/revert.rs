//! Hands the writes back to the origin. It may be repeated after an interruption.
//!
//! The cluster refuses writes before the origin is seen to have all of them, and only then does the origin accept any.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use proto::v1::{
    ImportPhase::{ImportFinished, ImportReturning},
    MarkerRequest,
};
use tokio::time::{Instant, sleep};

use super::{
    Cluster, Origin,
    cluster::phase_change,
    link::Link,
    machine::{
        Note, Phase, Way,
        rules::{self, Revert},
    },
    role::NO_ONE,
    sides::{APPROACH, PAUSE, Sides},
};

/// The keys of each database that are compared although the origin provably has all writes.
const SAMPLE: u64 = 500;
/// The time for which the origin may rewrite its append-only file, and the interval at which it is asked.
const REWRITE_PATIENCE: Duration = Duration::from_secs(60);
const REWRITE_POLL: Duration = Duration::from_millis(100);

/// Makes the cluster refuse writes, and the origin take them. Returns sentences about what is left to the operator.
pub async fn revert(origin: &Origin, cluster: &mut Cluster) -> anyhow::Result<Vec<String>> {
    let mut sides = Sides::open(origin, cluster).await?;
    if let Some(way) = sides.status.way_back() {
        if let Err(error) = sides.freeze_and_check(way).await {
            let now = sides.cluster.status().await?;
            if let Phase::Returning(_) = now.phase() {
                sides.cluster.change_phase(now.attempt, ImportReturning, ImportFinished).await?;
            }
            return Err(error.context("the cluster goes on taking writes"));
        }
        // The request is refused if another command has let the cluster take writes again.
        let unchanged = phase_change(sides.status.attempt, ImportReturning, ImportReturning, None);
        let notes = Note::encode(sides.return_notes(way));
        sides.status = sides.cluster.mark(MarkerRequest { notes, ..unchanged }).await?;
    }
    let step = rules::revert(&sides.status, &sides.seen)?;
    if step == Revert::CompareAndPromote {
        let found = sides.compare(None, &|_| {}).await?;
        ensure!(
            found.different.is_empty() && found.unchecked.is_empty(),
            "neither side takes writes, because the origin has restarted as a Redis replica, and its keys differ: list them with \
             `miraft import compare`, and then use the cluster with `miraft import close`, or else send the origin \
             REPLICAOF NO ONE and remove `replicaof` from its configuration"
        );
    }
    let mut warnings = Vec::new();
    if step != Revert::Done {
        sides
            .release(NO_ONE)
            .await
            .context("neither side may take writes now: repeat `miraft import revert`")?;
        warnings.extend(sides.save_role().await?.map(|cause| {
            format!("the origin's replication role is not saved ({cause}): remove any `replicaof` from its configuration")
        }));
    }
    if step == Revert::CompareAndPromote {
        sides.observe().await?;
        let notes = sides.return_notes(Way::Replica);
        sides.note(notes).await?;
    }
    let libraries = sides.different_libraries(true).await.unwrap_or_default().join(", ");
    if !libraries.is_empty() {
        warnings.push(format!(
            "the two sides differ in the function libraries {libraries}: load those that you need at the origin"
        ));
    }
    if let Err(error) = try_join_all(sides.servers.links().map(save)).await {
        warnings.push(format!(
            "the origin has not saved the cluster's writes ({error:#}), so a crash would lose them there: keep the cluster's keys \
             until its masters have completed a BGSAVE"
        ));
    }
    Ok(warnings)
}

/// Makes a server without an append-only file save a dump, and waits for that.
async fn save(link: &mut Link) -> anyhow::Result<()> {
    let mut has_asked = false;
    loop {
        let info = link.info("persistence").await?;
        if info.text("aof_enabled") != "0" {
            return Ok(());
        }
        // A save that was under way already may lack the last writes.
        if info.number("rdb_bgsave_in_progress") + info.number("aof_rewrite_in_progress") == 0 {
            if has_asked {
                ensure!(
                    info.text("rdb_last_bgsave_status") == "ok",
                    "the BGSAVE of {} has failed",
                    link.name
                );
                return Ok(());
            }
            link.call(&["BGSAVE"]).await?;
            has_asked = true;
        }
        sleep(REWRITE_POLL).await;
    }
}

impl Sides<'_> {
    /// Returns the notes by which later commands know the origin that has all writes.
    fn return_notes(&self, way: Way) -> Vec<Note> {
        let server = &self.seen[0];
        let mut notes = vec![Note::Returned(true), Note::ReturnedAt(Some(server.position.clone()))];
        notes.extend((way == Way::Replica).then(|| Note::Processes(vec![server.process.clone()])));
        notes
    }

    /// Waits while a Redis replica rewrites its append-only file. After a full copy, the earlier file lacks the cluster's writes.
    async fn await_rewrite(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + REWRITE_PATIENCE;
        loop {
            let info = self.link().info("persistence").await?;
            let rewrites = info.number("aof_rewrite_in_progress") + info.number("aof_rewrite_scheduled");
            if info.number("aof_enabled") == 0 || rewrites == 0 {
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "the origin is rewriting its append-only file, which may lack the cluster's writes until then: repeat \
                 `miraft import revert` when its `INFO persistence` shows that this has ended"
            );
            sleep(REWRITE_POLL).await;
        }
    }

    /// Fails if the origin would evict keys as soon as it is promoted. A Redis replica ignores its `maxmemory`.
    async fn check_room(&mut self) -> anyhow::Result<()> {
        let memory = self.link().info("memory").await?.memory();
        let used = memory.used;
        let bound = memory.bound;
        ensure!(
            !memory.would_evict(),
            "the origin uses {used} bytes, and as a master would evict keys down to its `maxmemory` of {bound}: raise that, \
             and repeat `miraft import revert`"
        );
        Ok(())
    }

    /// Makes the cluster refuse writes, and fails unless the origin then has all of them.
    async fn freeze_and_check(&mut self, way: Way) -> anyhow::Result<()> {
        rules::revert(&self.status, &self.seen)?;
        self.catch_up(APPROACH).await?;
        let has_databases = self.check_databases().await.is_ok();
        if way == Way::Replica {
            self.await_rewrite().await?;
        }
        self.cluster.change_phase(self.status.attempt, ImportFinished, ImportReturning).await?;
        self.catch_up(PAUSE).await?;
        self.observe().await?;
        let is_proven = rules::revert(&self.status, &self.seen)? == Revert::HandOver { proves: true };
        if way == Way::Replica {
            self.check_room().await?;
            let failures = self.link().info("stats").await?.number("unexpected_error_replies");
            let failed = failures.checked_sub(self.status.notes.failures).unwrap_or(failures);
            ensure!(
                failed == 0,
                "{failed} of the cluster's commands have failed at the origin: see its log and `miraft import compare`, \
                 and give up what only the origin has with `miraft import back --replace`"
            );
        }
        // A hash whose fields have all expired counts on only one side, so different counts prove nothing yet.
        let is_proven = is_proven && has_databases && self.check_counts().await.is_ok();
        let found = self.compare(is_proven.then_some(SAMPLE), &|_| {}).await?;
        let evicts = self.servers.infos("stats").await?.iter().any(|info| info.number("evicted_keys") > 0);
        let first = if evicts { "raise its `maxmemory`, at which it has evicted keys, " } else { "" };
        ensure!(
            found.different.is_empty(),
            "at least {} keys differ at the origin: {first}see `miraft import compare`, and replace them with `miraft import back --replace`",
            found.different.len()
        );
        Ok(())
    }
}
