//! The connections of a command to both sides of an import, and the wait until one has caught up with the other.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use proto::v1::ImportReport;
use tokio::time::{Instant, sleep};

use super::{
    Cluster, Origin, Status,
    link::{Info, Link},
    machine::{Dirty, Note, ReplicationRole, Server, Way, rules},
    origin::Layout,
    servers::{Servers, observe},
};

/// The time for which one side may catch up while the other still takes writes, and that while neither does.
pub(super) const APPROACH: Duration = Duration::from_secs(20);
pub(super) const PAUSE: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(2);

/// Both sides of an import. A connection to the origin is never opened again, so all facts are of the same processes.
pub(super) struct Sides<'a> {
    pub origin: &'a Origin,
    pub layout: Layout,
    pub servers: Servers,
    pub cluster: &'a mut Cluster,
    /// The states of the cluster and of the origin's servers, as they were last observed.
    pub status: Status,
    pub seen: Vec<Server>,
    /// True if the origin has refused FUNCTION DUMP when the libraries were last compared.
    pub refuses_dump: bool,
    /// The number of the origin's VADDs before the cluster was seen to have no vector set.
    pub additions_without_sets: Option<u64>,
}

impl<'a> Sides<'a> {
    pub async fn open(origin: &'a Origin, cluster: &'a mut Cluster) -> anyhow::Result<Self> {
        let status = cluster.status().await?;
        origin.recall(&status);
        let layout = origin.discover().await?;
        let servers = Servers::of(origin, &layout).await?;
        let mut sides = Self {
            origin,
            layout,
            servers,
            cluster,
            status,
            seen: Vec::new(),
            refuses_dump: false,
            additions_without_sets: None,
        };
        sides.observe().await.map(|()| sides)
    }

    pub async fn observe(&mut self) -> anyhow::Result<()> {
        self.seen = self.servers.observe().await?;
        let earlier = self.status.notes.statistics.clone().unwrap_or_default();
        self.status = self.cluster.status().await?;
        // A count that was noted after the look at the origin would seem to show a reset.
        if let Some(noted) = &mut self.status.notes.statistics {
            noted.limit_to(&earlier);
        }
        Ok(())
    }

    /// Returns the connection to the origin's first master, which is its only one unless it is a cluster.
    pub fn link(&mut self) -> &mut Link {
        &mut self.servers.0[0].1
    }

    pub async fn note(&mut self, notes: impl IntoIterator<Item = Note>) -> anyhow::Result<()> {
        self.cluster.note(self.status.attempt, notes).await.map(|status| self.status.notes = status.notes)
    }

    /// Waits until the following side has everything that the leading one has now.
    pub async fn catch_up(&mut self, patience: Duration) -> anyhow::Result<()> {
        self.observe().await?;
        let Self { cluster, servers, status, seen, layout, .. } = self;
        match status.way_back() {
            Some(Way::Replica) => {
                let end = status.journal.as_ref().context("the cluster has no journal")?;
                until(cluster, patience, async |_| Ok(servers.observe().await?[0].has(end))).await
            }
            Some(Way::Client) => {
                let end = Some(cluster.cursor().await?);
                let has_all =
                    async |now: &Status| Ok(now.notes.dirty == Dirty::Keys(0) && now.notes.cursor >= end);
                until(cluster, patience, has_all).await
            }
            None if !status.is_unfinished() => Ok(()),
            None if status.is_scan() => complete_scan(cluster, status, patience).await,
            None => {
                let has_all = async |now: &Status| {
                    let has_slots = now.is_copied() && now.notes.slots == layout.slots();
                    Ok(has_slots && seen.iter().all(|server| now.has_all_of(server)))
                };
                until(cluster, patience, has_all).await
            }
        }
    }

    /// Returns a sentence if the full copy is of a running master, and the origin's URL now leads to another server.
    pub async fn other_master(&self) -> Option<String> {
        let notes = &self.status.notes;
        let named = &self.seen[0];
        let source = notes.sources.values().next()?;
        if !self.status.is_copied() || self.layout.is_cluster || source.process == named.process {
            return None;
        }
        let master = notes.masters.split_whitespace().next()?;
        let followed = observe(&mut self.origin.connect(master).await.ok()?).await.ok()?;
        (followed.role == ReplicationRole::Master && followed.process == source.process).then(|| {
            format!(
                "the cluster has copied {master}, which still takes writes, but the URL now leads to {0}: repeat \
                 `miraft import URL` with the address {master}, or stop that server if {0} has replaced it",
                named.address
            )
        })
    }

    /// Fails unless both sides have as many keys without an expiry time. That finds a loss which no position shows.
    pub async fn check_counts(&mut self) -> anyhow::Result<()> {
        let theirs: u64 = self.servers.infos("keyspace").await?.iter().map(Info::lasting_keys).sum();
        let ours = self.cluster.link().await?.info("keyspace").await?.lasting_keys();
        ensure!(
            ours == theirs || self.status.has_skipped(),
            "the origin has {theirs} lasting keys and the cluster {ours}: see `miraft import compare`"
        );
        Ok(())
    }
}

/// Waits until the state of the import meets a condition. Fails at once if it needs a job that has stopped.
pub(super) async fn until(
    cluster: &mut Cluster,
    patience: Duration,
    mut is_met: impl AsyncFnMut(&Status) -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + patience;
    loop {
        let is_late = Instant::now() >= deadline;
        let now = cluster.status().await?;
        if is_met(&now).await? {
            return Ok(());
        }
        let is_hopeless =
            !now.is_alive() && now.way_back() != Some(Way::Replica) && !cluster.revives().await?;
        if let Some(problem) = now.problem().filter(|_| is_late || is_hopeless) {
            bail!("{problem}");
        }
        ensure!(
            !is_late,
            "the two sides have not met within {} s: see `miraft import status`",
            patience.as_secs()
        );
        sleep(POLL).await;
    }
}

/// Makes a scan copy all that has changed, and waits for that. It gets more time than `patience` if it has announced a long pause.
pub(super) async fn complete_scan(
    cluster: &mut Cluster,
    status: &Status,
    patience: Duration,
) -> anyhow::Result<()> {
    let request = status.notes.sync.max(status.notes.synced) + 1;
    cluster.note(status.attempt, [Note::Sync(request)]).await?;
    let patience = patience + 10 * Duration::from_millis(status.notes.pause_ms);
    until(cluster, patience, async |now| Ok(now.notes.synced >= request && now.is_copied())).await
}

/// Looks at the origin, and returns the reason why it does not follow the cluster or has not taken over, if it shows one.
pub async fn problem_at_origin(origin: &Origin, cluster: &mut Cluster) -> anyhow::Result<Option<String>> {
    let mut sides = Sides::open(origin, cluster).await?;
    let lacking = match sides.status.way_back() {
        Some(_) => sides.lacking_databases().await.unwrap_or_default(),
        None => None,
    };
    let Sides { status, seen, .. } = sides;
    if status.is_unfinished() {
        let is_demoted = status.is_master_of(&seen[0]) && status.is_copy_of(&seen);
        return Ok((status.is_copied() && is_demoted).then(|| ImportReport::IN_CUTOVER.to_owned()));
    }
    let evicted = rules::evictions(&status, &seen);
    Ok(match (rules::divergence(&status, &seen), &seen[0].role) {
        (Some(refusal), ReplicationRole::Master) if status.way_back() == Some(Way::Replica) => {
            Some(format!("both sides take writes, because the origin is a master; {refusal}"))
        }
        (Some(refusal), _) => Some(refusal.to_string()),
        (None, _) if lacking.is_some() => lacking,
        (None, ReplicationRole::Replica { master, is_linked: false }) => Some(format!(
            "the origin has no link to {master}: if that lasts, run `miraft import back` with --back-to HOST:PORT"
        )),
        (None, _) if evicted > 0 => Some(format!(
            "the origin has evicted {evicted} keys while it followed the cluster: raise its `maxmemory`, and fill it anew \
             with `miraft import back --replace`"
        )),
        (None, _) => None,
    })
}

/// Returns a sentence if the origin's URL no longer leads to the master that the cluster has copied.
pub async fn other_master(origin: &Origin, cluster: &mut Cluster) -> anyhow::Result<Option<String>> {
    Ok(Sides::open(origin, cluster).await?.other_master().await)
}

/// Returns true if the cluster has a full copy whose history the origin continues.
pub async fn continues_copy(origin: &Origin, cluster: &mut Cluster) -> anyhow::Result<bool> {
    let Sides { status, seen, .. } = Sides::open(origin, cluster).await?;
    Ok(status.is_copied() && status.is_copy_of(&seen))
}

/// Returns a test that tells whether the cluster lacks commands that the origin has executed by now.
pub async fn lag_test(
    origin: &Origin,
    cluster: &mut Cluster,
) -> anyhow::Result<impl Fn(&Status) -> bool + use<>> {
    let Sides { seen, .. } = Sides::open(origin, cluster).await?;
    Ok(move |status: &Status| {
        let mut positions = status.notes.sources.values().map(|source| &source.position);
        !status.is_scan()
            && positions.any(|at| seen.iter().any(|it| it.has(at) && it.position.offset > at.offset))
    })
}
