//! Hands the writes from the origin to the cluster, and opens or mends the way back. It may be repeated after an interruption.
//!
//! The origin refuses writes before the cluster is seen to have all of them, and only then does the cluster accept any.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use commands::journal::cursor;
use planted::{Bug, Planted};
use proto::v1::{
    ImportPhase::{ImportFinished, ImportFollowing},
    ImportPlan, MarkerRequest, WayBack,
    import_plan::Method,
};
use tokio::time::{Instant, sleep};

use super::{
    Cluster, Origin,
    cluster::phase_change,
    dialect,
    link::{items, text},
    machine::{
        Note, ReplicationRole, Server, Source, Way,
        rules::{self, Fence, Resume},
    },
    notifications::own_key,
    role::{self, Login, NO_ONE, NOBODY, PAUSE_WRITES},
    sides::{APPROACH, PAUSE, Sides, until},
    spared::Spared,
    warnings::{SKIPPED_DATA, UNCHECKED_LIBRARIES, lacking_for_fence},
};

/// The time for which an origin must be without writes before its writers count as stopped.
const QUIET: Duration = Duration::from_secs(3);
const UNREACHED: &str =
    "the origin cannot reach the cluster: repeat `miraft import cutover` with --back-to HOST:PORT";
const UNDECIDED: &str = "neither side may take writes now: repeat `miraft import cutover`";

/// The settings of a cut-over.
#[derive(Default)]
pub struct Cutover {
    /// The address at which the origin reaches the cluster.
    pub back_to: String,
    pub uses_tls: bool,
    /// True if the operator accepts a way back in plain text from an origin that uses TLS.
    pub accepts_plain_text: bool,
    /// True if the operator has confirmed that no application writes to the origin.
    pub has_no_writers: bool,
    /// True if the operator accepts an origin that cannot reach the cluster.
    pub is_forced: bool,
    /// True if the origin's configuration file must stay as it is.
    pub keeps_file: bool,
    pub planted: Planted,
}

/// The result of a cut-over, after which the cluster takes writes.
#[derive(Debug, Default)]
pub struct Switched {
    /// The time for which neither side took writes.
    pub paused: Duration,
    /// The sentences about the risks that remain, such as that the origin can still take writes.
    pub warnings: Vec<String>,
    /// The reason why the origin does not follow the cluster.
    pub trouble: Option<anyhow::Error>,
}

/// Finishes the import unless it is finished, and makes the origin follow the cluster.
pub async fn cut_over(
    origin: &Origin,
    cluster: &mut Cluster,
    settings: &Cutover,
) -> anyhow::Result<Switched> {
    let mut sides = Sides::open(origin, cluster).await?;
    if let Some(refusal) = sides.other_master().await {
        bail!(refusal);
    }
    let fence = sides.fence(settings).await?;
    let way = rules::cut_over(&sides.status, &sides.seen, fence)?;
    if way == Way::Replica && !settings.uses_tls && !settings.accepts_plain_text {
        sides.check_plain_text().await?;
    }
    let mut spared = Spared::default();
    if sides.status.is_unfinished() {
        spared = sides.find_spared().await?;
        sides.check_ready().await?;
    } else {
        sides.spare_later().await?;
    }
    let mut switched = match way {
        Way::Replica => sides.switch_to_replica(settings, &spared).await?,
        Way::Client => sides.switch_to_client(&spared).await?,
    };
    switched.warnings.extend(sides.status.has_skipped().then(|| SKIPPED_DATA.to_owned()));
    let is_unchecked = sides.hides_libraries().await.unwrap_or(true);
    switched.warnings.extend(is_unchecked.then(|| UNCHECKED_LIBRARIES.to_owned()));
    Ok(switched)
}

impl Sides<'_> {
    async fn fence(&mut self, settings: &Cutover) -> anyhow::Result<Fence> {
        let can_be_replica = !self.status.is_scan()
            && !self.layout.is_cluster
            && self.cluster.link().await?.info("server").await?.number("miraft_groups") == 1
            && lacking_for_fence(self.link()).await?.is_empty();
        let counts = items(self.link().ask(&["PUBSUB", "NUMSUB", "__sentinel__:hello"]).await?);
        let sentinels = counts.get(1).and_then(|count| text(count).parse().ok());
        Ok(Fence { can_be_replica, sentinels, has_no_writers: settings.has_no_writers })
    }

    async fn check_ready(&mut self) -> anyhow::Result<()> {
        // An interrupted cut-over may have left nothing for a proxy to do.
        let has_begun = self.status.is_master_of(&self.seen[0]);
        if let Some(problem) = self.status.problem().filter(|_| !self.status.is_alive() && !has_begun)
            && !self.cluster.revives().await?
        {
            bail!("{problem}");
        }
        let memory = self.cluster.link().await?.info("memory").await?.memory();
        // Without a policy that evicts, the cluster would refuse the application's writes.
        ensure!(
            !memory.is_exceeded(),
            "the data takes {} bytes, which is more than `maxmemory`: raise that first",
            memory.used
        );
        if !has_begun {
            super::indexes::await_built(self.cluster, "cut-over").await?;
            self.look_for_vector_sets().await?;
        }
        match has_begun {
            true => self.catch_up(PAUSE).await.ok().context(
                "the origin is a Redis replica with writes that the cluster lacks: send it REPLICAOF NO ONE, and repeat the import",
            ),
            false if self.status.is_scan() => Ok(()),
            false => self.catch_up(APPROACH).await.context("nothing has changed"),
        }
    }

    async fn unpause(&mut self) {
        let _it_also_ends_by_itself = self.servers.call_all(&["CLIENT", "UNPAUSE"]).await;
    }

    async fn finish(&mut self, way_back: WayBack, mut notes: Vec<Note>) -> anyhow::Result<()> {
        let databases = match way_back.databases {
            0 if way_back.is_cluster => 1,
            0 => self.cluster.setting("databases").await?,
            count => count.into(),
        };
        notes.extend([Note::Databases(databases), Note::Problem(String::new()), Note::Stopped(false)]);
        let change = phase_change(self.status.attempt, ImportFollowing, ImportFinished, Some(way_back));
        let finished = self.cluster.mark(MarkerRequest { notes: Note::encode(notes), ..change }).await;
        finished.map(drop).context(UNDECIDED)
    }

    async fn switch_to_replica(&mut self, settings: &Cutover, spared: &Spared) -> anyhow::Result<Switched> {
        let is_first = self.status.is_unfinished();
        if !is_first {
            rules::resume_replica(&self.status, &self.seen[0], self.origin.plan.accepts_empty)?;
            self.check_databases().await?;
            self.limit_databases().await?;
        }
        let way_back = dialect::way_back(self.link()).await?;
        self.note([Note::RdbVersion(dialect::rdb_version(&way_back))]).await?;
        let login = self.prepare_login(&settings.back_to, settings.uses_tls).await?;
        let began = Instant::now();
        // A paused replica would lose its position when its link is closed.
        if self.seen[0].role == ReplicationRole::Master {
            self.link().call(&PAUSE_WRITES).await?;
        }
        let unsaved = match is_first {
            true => self.take_over(settings, &login, way_back, spared).await,
            false => self.attach_again(settings, &login).await,
        };
        self.unpause().await;
        let paused = if is_first { began.elapsed() } else { Duration::ZERO };
        let warning = unsaved?.map(|cause| {
            format!(
                "the origin's replication role is not saved ({cause}), so it takes writes again after a restart: add `replicaof {}` to \
                 its configuration, and run `miraft import back` after each restart",
                NOBODY.join(" ")
            )
        });
        let warnings = Vec::from_iter(warning);
        Ok(Switched { paused, warnings, trouble: self.await_replica(&login).await.err() })
    }

    /// Makes the paused origin a Redis replica, and lets the cluster take writes. Returns the reason why the role is not saved.
    async fn take_over(
        &mut self,
        settings: &Cutover,
        login: &Login,
        way_back: WayBack,
        spared: &Spared,
    ) -> anyhow::Result<Option<String>> {
        let was_demoted = self.seen[0].role != ReplicationRole::Master;
        if was_demoted {
            self.demote(login, false).await?;
            self.check_vector_sets().await.context("send the origin REPLICAOF NO ONE first")?;
        } else if let Err(error) = self.check_paused().await {
            return Err(error.context(self.give_up(false).await.unwrap_or(UNDECIDED)));
        } else if let Err(error) = self.demote_master(settings, login).await {
            return Err(error.context(self.give_up(true).await.unwrap_or(UNDECIDED)));
        }
        let position = self.seen[0].position.clone();
        let (skipped, mut notes) = match self.settle_spared(spared).await {
            Ok(settled) => settled,
            Err(error) if was_demoted => return Err(error.context(UNDECIDED)),
            Err(error) => return Err(error.context(self.give_up(true).await.unwrap_or(UNDECIDED))),
        };
        self.note([Note::Finishing(position.id.clone())]).await?;
        ensure!(
            self.status.notes.undoing != position.id,
            "another cut-over has begun to give the origin its writes back: if none runs any more and `miraft import status` \
             shows no way back, send the origin REPLICAOF NO ONE, and repeat the cut-over"
        );
        let unsaved = self.save_first_role(settings.keeps_file).await?;
        let way_back =
            WayBack { replication_id: position.id.clone(), offset: position.offset, skipped, ..way_back };
        let sent = Note::Sent(Some(position.clone()));
        let source = Source { written: Some(position.offset), position, ..Source::default() };
        notes.extend([
            Note::Source(self.layout.masters[0].name(), source),
            sent,
            Note::Acknowledged(way_back.offset),
            rules::evictions_begin(&self.seen),
            self.failures().await?,
        ]);
        self.finish(way_back, notes).await.map(|()| unsaved)
    }

    /// Undoes what this command has done to the origin, and returns the sentence that says which side takes writes.
    async fn give_up(&mut self, has_demoted: bool) -> anyhow::Result<&'static str> {
        const OVERTAKEN: &str =
            "another command is switching or has ended the import (see `miraft import status`)";
        self.observe().await?;
        let is_demoted = self.status.is_master_of(&self.seen[0]);
        if !self.status.is_unfinished() || is_demoted && !has_demoted {
            return Ok(OVERTAKEN);
        }
        if is_demoted {
            let id = self.seen[0].position.id.clone();
            self.note([Note::Undoing(id.clone())]).await?;
            if self.status.notes.finishing == id {
                return Ok(OVERTAKEN);
            }
        }
        if is_demoted || self.seen[0].role == ReplicationRole::Master {
            if has_demoted {
                self.release(NO_ONE).await?;
            }
            role::delete_users(self.cluster, None).await?;
        }
        Ok("the origin goes on taking writes")
    }

    async fn check_paused(&mut self) -> anyhow::Result<()> {
        self.catch_up(PAUSE).await?;
        ensure!(
            self.seen[0].role == ReplicationRole::Master,
            "the origin has become a Redis replica: repeat the cut-over"
        );
        self.check_counts().await?;
        self.check_indexes().await?;
        self.check_libraries().await
    }

    async fn demote_master(&mut self, settings: &Cutover, login: &Login) -> anyhow::Result<()> {
        if settings.planted.has(Bug::EarlyFinish) {
            return Ok(());
        }
        self.demote(login, false).await?;
        // The pause may have run out, so only the offset of the Redis replica counts.
        self.catch_up(PAUSE).await?;
        ensure!(
            self.seen[0].role != ReplicationRole::Master,
            "the origin was promoted again: repeat the cut-over"
        );
        self.check_vector_sets().await?;
        let id = &self.seen[0].position.id;
        let called =
            until(self.cluster, PAUSE, async |now| Ok(settings.is_forced || now.notes.caller == *id)).await;
        called.ok().with_context(|| format!("{UNREACHED}, or with --yes to do without the way back"))
    }

    /// Makes the origin a Redis replica again. Returns the reason why the role is not saved.
    async fn attach_again(&mut self, settings: &Cutover, login: &Login) -> anyhow::Result<Option<String>> {
        self.observe().await?;
        let before = self.seen[0].clone();
        let resume = rules::resume_replica(&self.status, &before, self.origin.plan.accepts_empty)?;
        self.demote(login, matches!(resume, Resume::Refill(_))).await?;
        let mut notes = self.origin.notes(&self.layout).to_vec();
        if let Resume::Refill(permit) = resume {
            self.observe().await?;
            let now = &self.seen[0];
            let is_unwritten =
                now.writes == before.writes && !now.statistics.were_reset_since(&before.statistics);
            ensure!(
                before.role != ReplicationRole::Master || is_unwritten,
                "the origin may have taken writes during its pause, and now refuses them: repeat the command"
            );
            notes.extend([
                rules::replica_refill(permit, self.seen[0].position.clone()),
                rules::evictions_begin(&self.seen),
                self.failures().await?,
            ]);
        }
        self.note(notes).await?;
        self.save_first_role(settings.keeps_file).await
    }

    async fn failures(&mut self) -> anyhow::Result<Note> {
        Ok(Note::Failures(self.link().info("stats").await?.number("unexpected_error_replies")))
    }

    /// Waits until the origin follows the cluster, for as long as a full copy to it takes.
    async fn await_replica(&mut self, login: &Login) -> anyhow::Result<()> {
        loop {
            let link = &mut self.servers.0[0].1;
            let follows = until(self.cluster, PAUSE, async |now| {
                Ok(link.info("replication").await?.text("master_link_status") == "up"
                    && now.problem().is_none())
            });
            match follows.await {
                Ok(()) => break,
                Err(_) if link.info("replication").await?.number("master_sync_in_progress") == 1 => {}
                Err(refusal) if self.cluster.status().await?.notes.stopped => return Err(refusal),
                Err(_) => bail!(UNREACHED),
            }
        }
        role::delete_users(self.cluster, Some(&login.user)).await?;
        self.catch_up(APPROACH).await
    }

    async fn switch_to_client(&mut self, spared: &Spared) -> anyhow::Result<Switched> {
        let notice = match rules::writes(&self.seen) {
            Some(_) => "`miraft import status` would report",
            None => "go unnoticed because it has no `INFO commandstats`",
        };
        let warning = format!(
            "nothing keeps the origin from taking writes, which {notice}: take the permission to write from the \
             application's users there"
        );
        let mut switched = Switched { warnings: vec![warning], ..Switched::default() };
        let plan = ImportPlan { method: Method::Back.into(), ..self.origin.plan.clone() };
        if !self.status.is_unfinished() {
            return self.cluster.start(&plan).await.map(|()| switched);
        }
        let way_back =
            WayBack { is_cluster: self.layout.is_cluster, ..dialect::way_back(self.link()).await? };
        let before = self.seen.clone();
        // A pause would hide the writers.
        sleep(QUIET).await;
        self.check_unwritten(&before).await?;
        let began = Instant::now();
        let finished = self.take_over_unfenced(&before, way_back, spared).await;
        if !self.status.is_scan() {
            self.unpause().await;
        }
        switched.paused = finished.map(|()| began.elapsed())?;
        switched.trouble = self.cluster.start(&ImportPlan { accepts_empty: false, ..plan }).await.err();
        Ok(switched)
    }

    async fn check_unwritten(&mut self, before: &[Server]) -> anyhow::Result<()> {
        self.observe().await?;
        ensure!(
            !rules::statistics(&self.seen).were_reset_since(&rules::statistics(before)),
            "the origin's statistics were reset during the cut-over, which may hide writes: repeat it"
        );
        let written = rules::writes(&self.seen).unwrap_or(0).abs_diff(rules::writes(before).unwrap_or(0));
        let own =
            if self.status.is_scan() { "; if it has none, these were the scan's own probes" } else { "" };
        ensure!(
            written == 0,
            "the origin has executed {written} writes during the cut-over: stop its writers, and repeat it{own}"
        );
        Ok(())
    }

    /// Returns true unless each blocked client is known only to read. A blocked worker would take the jobs of the way back.
    async fn has_waiting_writer(&mut self) -> anyhow::Result<bool> {
        for link in self.servers.links() {
            if link.info("clients").await?.number("blocked_clients") == 0 {
                continue;
            }
            let clients = text(&link.ask(&["CLIENT", "LIST"]).await?);
            let is_blocked = |client: &str| {
                client.split(' ').any(|it| it.strip_prefix("flags=").is_some_and(|it| it.contains('b')))
            };
            let reads = |client: &str| client.split(' ').any(|field| field == "cmd=xread");
            if clients.is_empty() || clients.lines().any(|client| is_blocked(client) && !reads(client)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Finishes the import of an origin whose writers have stopped, unless it has taken writes since it was seen `before`.
    async fn take_over_unfenced(
        &mut self,
        before: &[Server],
        way_back: WayBack,
        spared: &Spared,
    ) -> anyhow::Result<()> {
        const UNCHANGED: &str = "the cluster does not take writes yet";
        for link in self.servers.links().filter(|_| !self.status.is_scan()) {
            // The pause keeps keys from expiring. An origin may lack it.
            link.ask(&PAUSE_WRITES).await?;
        }
        self.catch_up(PAUSE).await.context(UNCHANGED)?;
        self.check_unwritten(before).await?;
        ensure!(
            !self.has_waiting_writer().await?,
            "a client waits to write to the origin: stop its writers, and repeat the cut-over"
        );
        ensure!(
            self.origin.discover().await?.masters == self.layout.masters,
            "the origin has moved slots or failed over: repeat the cut-over"
        );
        self.check_counts().await.context(UNCHANGED)?;
        self.check_indexes().await.context(UNCHANGED)?;
        self.check_vector_sets().await.context(UNCHANGED)?;
        self.check_libraries().await.context(UNCHANGED)?;
        let (skipped, mut notes) = self.settle_spared(spared).await.context(UNCHANGED)?;
        self.status = self.cluster.keep_copy(&self.status).await?;
        let deletions = if self.status.is_scan() { self.delete_own_keys().await? } else { 0 };
        let since = cursor::stamp_at(self.origin.env.clock.now_ms());
        notes.extend(rules::client_begins(&self.seen));
        notes.extend([
            Note::Writes(rules::writes(before).map(|count| count + deletions)),
            Note::Cursor(Some(cursor::after(since))),
        ]);
        self.finish(WayBack { since, skipped, ..way_back }, notes).await
    }

    /// Deletes the keys that a scan has written to the origin. Returns the number of the commands for that.
    async fn delete_own_keys(&mut self) -> anyhow::Result<u64> {
        let mut commands = 0;
        for (master, link) in self.layout.masters.iter().zip(self.servers.links()) {
            for db in link.info("keyspace").await?.databases() {
                link.select(db).await?;
                link.ask(&["DEL", &own_key(master)]).await?;
                commands += 1;
            }
        }
        Ok(commands)
    }
}
