//! Hands the writes from the origin to the cluster, and back. Each step may be repeated after an interruption.
//!
//! One side refuses writes before the other is seen to have all of them, and only then does that one accept any.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use commands::{Handler, journal::cursor};
use planted::{Bug, Planted};
use proto::v1::{
    ImportPhase::{ImportFinished, ImportFollowing, ImportLoading, ImportReturning, NoImport},
    ImportPlan, MarkerRequest, WayBack,
    import_plan::Method,
    marker_request::Step,
};
use resp::Reply;
use tokio::time::Instant;
use topology::host_of;

use super::{
    Cluster, Origin, Status,
    cluster::{notes, phase_change},
    compare::Sides,
    link::{Info, items, text},
    notifications::own_key,
    origin::master_of,
    status,
};

/// The time for which the cluster may catch up while the origin still takes writes.
const APPROACH: Duration = Duration::from_secs(20);
/// The time for which writes wait for the other side to catch up, and the longer one for which the origin is paused.
const PAUSE: Duration = Duration::from_secs(5);
const PAUSE_MS: &str = "15000";
/// The keys of each database that are compared before a return.
const SAMPLE: u64 = 500;

/// The settings of a cut-over.
#[derive(Default)]
pub struct Cutover {
    /// The address at which the origin reaches the cluster, and its login there.
    pub back_to: String,
    pub user: Option<String>,
    pub password: Option<String>,
    pub uses_tls: bool,
    /// True if the operator has confirmed that no application writes to the origin.
    pub has_no_writers: bool,
    pub planted: Planted,
}

/// Finishes the import, and opens the way back. Returns the time for which neither side took writes, and why the origin does
/// not follow the cluster, if it does not.
pub async fn cut_over(
    origin: &Origin,
    cluster: &mut Cluster,
    settings: &Cutover,
) -> anyhow::Result<(Duration, Option<anyhow::Error>)> {
    let mut sides = Sides::open(origin, cluster).await?;
    let is_replica = match sides.status.phase() {
        NoImport => bail!("there is no import: begin one with `miraft import redis://HOST:PORT`"),
        ImportReturning => {
            bail!("the cluster has handed back to the origin: end that with `miraft import close`")
        }
        ImportFinished => !sides.status.has_client(),
        _ => {
            !sides.status.is_scan()
                && !sides.layout.is_cluster
                && sides.cluster.link().await?.info("server").await?.number("miraft_groups") == 1
        }
    };
    let mut paused = Duration::ZERO;
    if sides.status.is_unfinished() {
        sides.check_ready(is_replica || settings.has_no_writers).await?;
        let way_back = WayBack {
            is_cluster: sides.layout.is_cluster,
            lacking: sides.lacking_commands().await?,
            ..WayBack::default()
        };
        if is_replica {
            sides.prepare_replica(settings).await?;
        }
        if !sides.status.is_scan() {
            sides.catch_up(APPROACH).await.context("nothing has changed")?;
        }
        let began = Instant::now();
        let finished = if is_replica {
            sides.switch_by_role(settings, way_back).await
        } else {
            sides.switch_without_writers(way_back).await
        };
        if !sides.status.is_scan() {
            // The pause also ends by itself.
            _ = sides.servers.call_all(&["CLIENT", "UNPAUSE"]).await;
        }
        paused = finished.map(|()| began.elapsed())?;
    } else if is_replica {
        sides.prepare_replica(settings).await?;
        sides.become_replica(settings).await?;
    }
    Ok((paused, sides.open_way_back(is_replica).await.err()))
}

impl Sides<'_> {
    async fn check_ready(&mut self, has_fence: bool) -> anyhow::Result<()> {
        // An interrupted cut-over may have left nothing for a proxy to do.
        let has_begun = master_of(&self.servers.infos("replication").await?[0]).is_some();
        if let Some(problem) = self.status.problem().filter(|_| !self.status.is_alive() && !has_begun) {
            bail!("{problem}");
        }
        ensure!(
            self.status.is_copied(),
            "the import has not copied all keys yet: wait for it with `miraft import status`"
        );
        ensure!(
            has_fence,
            "the origin cannot be kept from taking writes: stop its writers, and then add --writers-stopped"
        );
        let memory = self.cluster.link().await?.info("memory").await?;
        let (used, bound) = (memory.number("used_memory"), memory.number("maxmemory"));
        ensure!(
            bound == 0 || used <= bound,
            "the data takes {used} bytes, which is more than `maxmemory`: raise that first"
        );
        let sentinels = items(self.servers.0[0].1.ask(&["PUBSUB", "NUMSUB", "__sentinel__:hello"]).await?);
        ensure!(
            sentinels.get(1).is_none_or(|count| text(count) == "0"),
            "Sentinels watch the origin, and would promote one of its replicas: send `SENTINEL REMOVE name` to each of them first"
        );
        Ok(())
    }

    /// Returns the ids of the writing commands that the origin does not know.
    async fn lacking_commands(&mut self) -> anyhow::Result<Vec<u32>> {
        let writing = Vec::from_iter(
            commands::table::all().filter(|spec| matches!(spec.handler(), Some(Handler::Write(_)))),
        );
        let words = Vec::from_iter(
            ["COMMAND", "INFO"].into_iter().chain(writing.iter().map(|spec| spec.container())),
        );
        let rows = items(self.servers.0[0].1.ask(&words).await?);
        Ok(writing
            .iter()
            .zip(rows)
            .filter(|(_, row)| *row == Reply::Null)
            .map(|(spec, _)| spec.id as u32)
            .collect())
    }

    /// Gives the origin what it needs as a replica of the cluster.
    async fn prepare_replica(&mut self, settings: &Cutover) -> anyhow::Result<()> {
        let link = &mut self.servers.0[0].1;
        let read_only = link.call(&["CONFIG", "GET", "replica-read-only"]).await;
        let read_only =
            items(read_only.context(
                "the origin's user needs the commands CONFIG, CLIENT and REPLICAOF for a cut-over",
            )?);
        ensure!(
            read_only.get(1).is_some_and(|it| text(it) == "yes"),
            "the origin would take writes as a replica: set its `replica-read-only` to yes"
        );
        let mut words = vec!["CONFIG", "SET"];
        if let Some(password) = &settings.password {
            words.extend([
                "masterauth",
                password,
                "masteruser",
                settings.user.as_deref().unwrap_or_default(),
            ]);
        }
        if settings.uses_tls {
            words.extend(["tls-replication", "yes"]);
        }
        if words.len() > 2 {
            link.call(&words).await.context("the origin cannot log in at the cluster")?;
        }
        Ok(())
    }

    async fn become_replica(&mut self, settings: &Cutover) -> anyhow::Result<()> {
        let port = settings.back_to.rsplit(':').next().unwrap_or_default();
        self.servers.call_all(&["REPLICAOF", host_of(&settings.back_to), port]).await.map(drop)
    }

    /// Fails unless both sides have as many keys without an expiry time. That finds a loss which no position shows.
    async fn check_counts(&mut self) -> anyhow::Result<()> {
        let theirs: u64 = self.servers.infos("keyspace").await?.iter().map(Info::lasting_keys).sum();
        let ours = self.cluster.link().await?.info("keyspace").await?.lasting_keys();
        let has_skipped = !self.status.note(status::SKIPPED_NAMES).is_empty()
            || !self.status.note(status::SKIPPED_KEYS).is_empty();
        ensure!(
            ours == theirs || has_skipped,
            "the origin has {theirs} lasting keys and the cluster {ours}: see `miraft import compare`"
        );
        Ok(())
    }

    /// Makes the origin a replica, which refuses writes for good.
    async fn switch_by_role(&mut self, settings: &Cutover, way_back: WayBack) -> anyhow::Result<()> {
        const UNCHANGED: &str = "the origin goes on taking writes";
        let master = master_of(&self.servers.infos("replication").await?[0]);
        if master.is_none() {
            self.servers.call_all(&["CLIENT", "PAUSE", PAUSE_MS, "WRITE"]).await.context(UNCHANGED)?;
            self.catch_up(PAUSE).await.context(UNCHANGED)?;
            self.check_counts().await.context(UNCHANGED)?;
        }
        if !settings.planted.has(Bug::EarlyFinish) {
            self.become_replica(settings).await?;
        }
        // The pause may have run out, so only the offset of the replica counts.
        if let Err(error) = self.catch_up(PAUSE).await {
            if master.is_some() {
                bail!(
                    "the origin is a replica with writes that the cluster lacks: send it REPLICAOF NO ONE, and repeat the import"
                );
            }
            self.servers.call_all(&["REPLICAOF", "NO", "ONE"]).await?;
            return Err(error.context(UNCHANGED));
        }
        let info = self.servers.infos("default").await?.remove(0);
        let way_back = WayBack {
            replication_id: info.text("master_replid").to_owned(),
            offset: info.number("master_repl_offset"),
            ..way_back
        };
        self.finish(way_back, (status::FAILURES, info.number("unexpected_error_replies").to_string())).await
    }

    /// Finishes the import of an origin whose writers have stopped, unless a write appears.
    async fn switch_without_writers(&mut self, way_back: WayBack) -> anyhow::Result<()> {
        const UNCHANGED: &str = "the cluster does not take writes yet";
        let before = self.servers.writes().await?;
        if !self.status.is_scan() {
            // The pause keeps keys from expiring too.
            self.servers.call_all(&["CLIENT", "PAUSE", PAUSE_MS, "WRITE"]).await.context(UNCHANGED)?;
        }
        self.catch_up(PAUSE + 10 * Duration::from_millis(self.status.figure("pause_ms")))
            .await
            .context(UNCHANGED)?;
        let written = self.servers.writes().await?.abs_diff(before);
        ensure!(
            written == 0,
            "the origin has executed {written} writes during the cut-over: stop its writers, and repeat it"
        );
        ensure!(
            self.origin.discover().await?.slots() == self.layout.slots(),
            "the origin has moved slots: repeat the cut-over"
        );
        self.check_counts().await.context(UNCHANGED)?;
        // The proxy may begin the copy again until it is replaced.
        let (attempt, step) = (self.status.0.attempt + 1, Some(Step::Claim(true)));
        self.status = self.cluster.mark(MarkerRequest { attempt, step, ..MarkerRequest::default() }).await?;
        ensure!(self.status.is_copied(), "the copy has begun again: repeat `miraft import URL`");
        if self.status.phase() == ImportLoading {
            self.cluster.change_phase(self.status.0.attempt, ImportLoading, ImportFollowing).await?;
        }
        let since = cursor::stamp_at(self.origin.env.clock.now_ms());
        self.finish(WayBack { since, ..way_back }, (status::CURSOR, cursor::after(since).to_string())).await
    }

    async fn finish(&mut self, way_back: WayBack, note: (&str, String)) -> anyhow::Result<()> {
        let mut request =
            phase_change(self.status.0.attempt, ImportFollowing, ImportFinished, Some(way_back));
        request.notes = notes([note, (status::PROBLEM, String::new())]);
        self.status = self
            .cluster
            .mark(request)
            .await
            .context("neither side may take writes now: repeat `miraft import cutover`")?;
        Ok(())
    }

    /// Waits until the origin follows the cluster.
    async fn open_way_back(&mut self, is_replica: bool) -> anyhow::Result<()> {
        if is_replica {
            let advice = "the origin cannot reach the cluster: repeat `miraft import cutover` with --back-to HOST:PORT";
            return self.catch_up(PAUSE).await.ok().context(advice);
        }
        for (master, link) in
            self.layout.masters.iter().zip(self.servers.links()).filter(|_| self.status.is_scan())
        {
            for db in link.info("keyspace").await?.databases() {
                link.select(db).await?;
                link.ask(&["DEL", &own_key(master)]).await?;
            }
        }
        self.cluster.start(&ImportPlan { method: Method::Back.into(), ..self.origin.plan.clone() }).await
    }

    /// Fails unless the origin has everything that the cluster has.
    async fn check_origin(&mut self, patience: Duration) -> anyhow::Result<()> {
        self.catch_up(patience).await?;
        if !self.status.has_client() {
            let failed = self.servers.infos("stats").await?[0]
                .number("unexpected_error_replies")
                .saturating_sub(self.status.figure(status::FAILURES));
            ensure!(
                failed == 0,
                "{failed} of the cluster's commands have failed at the origin: see its log, and `miraft import compare`"
            );
        }
        let found = self.compare(Some(SAMPLE), &|_| {}).await?;
        ensure!(
            found.different.is_empty(),
            "at least {} keys differ at the origin: see `miraft import compare`",
            found.different.len()
        );
        Ok(())
    }
}

/// Makes the cluster refuse writes, and hands them back to the origin.
pub async fn revert(origin: &Origin, cluster: &mut Cluster) -> anyhow::Result<()> {
    let mut sides = Sides::open(origin, cluster).await?;
    let attempt = sides.status.0.attempt;
    match sides.status.phase() {
        ImportFinished | ImportReturning if sides.status.note(status::RETURNED).is_empty() => {
            sides.catch_up(APPROACH).await.context("nothing has changed")?;
            sides.status = sides.cluster.change_phase(attempt, ImportFinished, ImportReturning).await?;
            if let Err(error) = sides.check_origin(PAUSE).await {
                sides.cluster.change_phase(attempt, ImportReturning, ImportFinished).await?;
                return Err(error.context("the cluster goes on taking writes"));
            }
            sides.cluster.note(attempt, status::RETURNED, "1".to_owned()).await?;
        }
        ImportReturning => {}
        _ => bail!("no way back is open: see `miraft import status`"),
    }
    if sides.status.note(status::CURSOR).is_empty() {
        let promoted = sides.servers.call_all(&["REPLICAOF", "NO", "ONE"]).await;
        promoted.context("neither side takes writes now: repeat `miraft import revert`")?;
    }
    Ok(())
}

/// Ends an import in the phase that `status` shows. The cluster then takes writes, and has no keys if it was loading.
pub async fn close(cluster: &mut Cluster, status: &Status) -> anyhow::Result<()> {
    cluster.change_phase(status.0.attempt, status.phase(), NoImport).await.map(drop)
}
