//! The work that a proxy does for an import: it begins or resumes, tries again after failures, and reports in the marker.

use std::{
    cell::{Cell, RefCell},
    path::PathBuf,
    rc::Rc,
    time::Duration,
};

use anyhow::ensure;
use daemon::env::Env;
use planted::Planted;
use proto::v1::{ImportPhase, ImportPlan, MarkerRequest, import_plan::Method, marker_request::Step};
use tokio::time::{Instant, sleep};

use super::{
    Cluster, Halt, Origin, Status, back, check, follow,
    link::Refused,
    machine::{
        Note, Refusal,
        rules::{self, Resume},
    },
    scan,
    sides::Sides,
    spool::Room,
    standby,
    work::{Progress, Work},
};

const HEARTBEAT: Duration = Duration::from_millis(500);
/// The interval of a standby's heartbeats, by which its lag seems larger than it is.
const STANDBY_HEARTBEAT: Duration = Duration::from_millis(150);
/// The interval at which a scan looks for the request to catch up.
const POLL: Duration = Duration::from_millis(10);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The origin is too fast if the spool has at least these bytes, and has grown in so many periods in a row.
const BEHIND_BYTES: u64 = 8 << 20;
const GROWTH_PERIODS: u32 = 3;
const GROWTH_PERIOD: Duration = Duration::from_secs(5);

/// The means that a proxy gives to its job.
pub struct Host {
    pub env: Env,
    pub cluster: Cluster,
    /// The address at which the operator has reached the proxy.
    pub address: String,
    pub spool_dir: PathBuf,
    pub spool_bytes: u64,
    /// The patterns of the addresses to which the job may connect; empty for all.
    pub allowed: Vec<String>,
    pub planted: Planted,
}

/// Waits for the next sign of the proxy that does the work. Returns false if it has stopped, or stays silent.
async fn has_worker(cluster: &mut Cluster) -> anyhow::Result<bool> {
    let since = Instant::now();
    loop {
        let waited = since.elapsed();
        let status = cluster.status().await?;
        if !status.is_alive() || Duration::from_millis(status.silent_ms) < waited {
            return Ok(status.is_alive());
        }
        sleep(HEARTBEAT / 5).await;
    }
}

/// An import, or a way back, that a proxy has taken on.
pub struct Job(Work);

impl Host {
    /// Returns the work of a plan, whose attempt follows that of `status`.
    pub(super) async fn work(self, plan: ImportPlan, status: &Status) -> anyhow::Result<Work> {
        let Host { env, mut cluster, address, spool_dir: dir, spool_bytes: bytes_max, allowed, planted } =
            self;
        let attempt = next_attempt(&env, status);
        let databases = cluster.setting("databases").await?;
        let origin = Origin::new(env, plan, allowed)?;
        let room = Rc::new(Room::open(dir, bytes_max)?);
        let is_known = status.is_unfinished() && status.notes.first_attempt != 0;
        Ok(Work {
            origin,
            cluster,
            attempt,
            first_attempt: if is_known { status.notes.first_attempt } else { attempt },
            address,
            room,
            progress: Progress::default(),
            planted,
            databases: Cell::new(databases),
            standby: status.is_standby().then(|| RefCell::new(status.notes.clone())),
        })
    }
}

/// Returns an attempt that follows the marker's, and that no other proxy or command chooses.
pub(super) fn next_attempt(env: &Env, status: &Status) -> u64 {
    (status.attempt + 1).max(env.clock.now_ms() << 16) + (env.entropy.next_u64() >> 48)
}

impl Job {
    /// Takes over the work of the standby that `status` shows. Returns `None` if another proxy has done so first.
    pub async fn for_standby(
        host: Host,
        own: standby::OwnTls,
        status: &Status,
    ) -> anyhow::Result<Option<Self>> {
        let work = host.work(own.plan(&status.notes), status).await?;
        let claim =
            MarkerRequest { replaced_attempt: status.attempt, ..work.request(Some(Step::Claim(true)), []) };
        let claimed = match work.cluster.clone().mark(claim).await {
            Err(error) if Refused::is_replaced(&error) => return Ok(None),
            claimed => claimed?,
        };
        let way = |status: &Status| (status.notes.first_attempt, Note::encode(status.notes.way_to_origin()));
        ensure!(
            way(&claimed) == way(status) && !claimed.notes.stopped,
            "the standby has been changed meanwhile"
        );
        work.progress.resume(&claimed.notes);
        work.progress.synced.set(claimed.notes.synced);
        work.progress.clock.set(Some((claimed.time_ms, Instant::now())));
        Ok(Some(Self(work)))
    }

    /// Checks a plan and takes the import over. Returns `None` if a proxy already does that work.
    pub async fn start(host: Host, plan: ImportPlan) -> anyhow::Result<Option<Self>> {
        let mut cluster = host.cluster.clone();
        let status = cluster.status().await?;
        ensure!(!status.is_standby(), Refusal::IsStandby);
        let mut work = host.work(plan, &status).await?;
        work.origin.recall(&status);
        let is_needed = match work.origin.plan.method() {
            Method::Back => work.claim_way_back(&mut cluster).await.map(|()| true)?,
            Method::Follow | Method::Scan => work.claim_copy(&mut cluster).await?,
        };
        Ok(is_needed.then_some(Self(work)))
    }

    /// Works until the import is finished, is taken over or meets a fault that needs the operator.
    pub async fn run(self) {
        let work = &self.0;
        let origin = self.0.origin.address.to_string();
        tracing::info!(
            origin,
            method = work.origin.plan.method().as_str_name(),
            "this proxy works on an import"
        );
        let halt = tokio::select! {
            halt = work.copy() => halt,
            () = work.report() => Halt::Replaced,
        };
        let Halt::Stop(error) = halt else {
            return tracing::info!(origin, "this proxy no longer works on the import");
        };
        let cause = if work.standby.is_some() { standby::advice(&error) } else { error.to_string() };
        tracing::error!(origin, "the import has stopped: {cause}");
        let notes = work.figures().into_iter().chain([Note::Problem(cause), Note::Stopped(true)]);
        if let Err(error) = work.cluster.clone().note(work.attempt, notes).await {
            tracing::warn!(origin, "cannot record why the import has stopped: {error:#}");
        }
    }
}

impl Work {
    async fn claim(&self, cluster: &mut Cluster, mut notes: Vec<Note>) -> anyhow::Result<()> {
        notes.extend([Note::Stopped(false), Note::Problem(String::new())]);
        cluster.mark(self.request(Some(Step::Claim(true)), notes)).await.map(drop)
    }

    async fn claim_way_back(&self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let mut sides = Sides::open(&self.origin, cluster).await?;
        sides.check_databases().await?;
        let mut notes = self.origin.notes(&sides.layout).to_vec();
        let resume = rules::resume_client(&sides.status, &sides.seen, self.origin.plan.accepts_empty)?;
        if let Resume::Refill(permit) = resume {
            notes.extend(rules::client_refill(permit, &sides.seen));
        }
        sides.limit_databases().await?;
        drop(sides);
        self.claim(cluster, notes).await
    }

    /// Begins or resumes the full copy, unless another proxy works on it. The operator's confirmation of a loss holds only here.
    async fn claim_copy(&mut self, cluster: &mut Cluster) -> anyhow::Result<bool> {
        let method = check(&self.origin, cluster).await?.method;
        self.origin.plan.set_method(method);
        let Sides { status, seen, layout, .. } = Sides::open(&self.origin, cluster).await?;
        let permit = rules::copy(&status, &seen, self.origin.plan.accepts_empty)?;
        let is_unwanted = self.origin.plan.copies_anew && status.is_copied();
        let may_go_on = status.is_unfinished() && status.is_copy_of(&seen) && !is_unwanted;
        let earlier = &status.notes;
        let mut planned = earlier.clone();
        self.description(&layout).into_iter().for_each(|note| planned.set(note));
        if may_go_on && planned == *earlier && has_worker(cluster).await? {
            return Ok(false);
        }
        // Only a new full copy brings the data that is no longer to be left out.
        let lacks_nothing = earlier.skipped_keys.iter().all(|it| planned.skipped_keys.contains(it))
            && earlier.skipped_names.iter().all(|it| planned.skipped_names.contains(it));
        if may_go_on && lacks_nothing && status.is_copied() && !status.is_scan() && method == Method::Follow {
            self.progress.resume(earlier);
            self.claim(cluster, self.description(&layout)).await?;
        } else {
            self.begin(permit, &status, &layout, &seen, self.origin.plan.accepts_empty).await?;
        }
        Ok(true)
    }

    async fn copy(&self) -> Halt {
        let mut must_copy = false;
        loop {
            let Err(halt) = match self.origin.plan.method() {
                _ if self.standby.is_some() => standby::run(self).await,
                Method::Follow => follow::run(self, &mut must_copy).await,
                Method::Scan => scan::run(self).await,
                Method::Back => back::run(self, &mut must_copy).await,
            };
            match halt {
                Halt::CopyAgain(cause) => {
                    tracing::warn!("the full copy begins again, because {cause}");
                    must_copy |= cause != follow::CANNOT_CONTINUE;
                }
                Halt::Retry(error) => {
                    let who = if self.standby.is_some() { "standby" } else { "import" };
                    self.progress.hinder(format!("{error:#}; the {who} tries again"));
                    sleep(RETRY_PAUSE).await;
                }
                Halt::Stop(_) | Halt::Replaced => return halt,
            }
        }
    }

    /// Sends heartbeats until the job is no longer wanted.
    async fn report(&self) {
        let mut cluster = self.cluster.clone();
        let method = self.origin.plan.method();
        let mut beat_at = Instant::now();
        let mut synced = 0;
        let mut measured_at = Instant::now();
        let mut behind = 0;
        let mut growths = 0;
        let period = if self.standby.is_some() { STANDBY_HEARTBEAT } else { HEARTBEAT };
        loop {
            let status = if beat_at.elapsed() >= period || synced != self.progress.synced.get() {
                (beat_at, synced) = (Instant::now(), self.progress.synced.get());
                self.heartbeat(&mut cluster, growths >= GROWTH_PERIODS && self.standby.is_none()).await
            } else {
                cluster.status().await
            };
            match status.map_err(Halt::from) {
                Ok(status) if !self.is_wanted(&status) => return,
                Ok(status) => {
                    self.progress.sync.update(|sync| sync.max(status.notes.sync));
                    if measured_at.elapsed() >= GROWTH_PERIOD {
                        let earlier = std::mem::replace(&mut behind, self.room.used.get());
                        let has_grown = status.access == ImportPhase::ImportFollowing
                            && status.is_copied()
                            && behind > earlier.max(BEHIND_BYTES);
                        (measured_at, growths) = (Instant::now(), if has_grown { growths + 1 } else { 0 });
                    }
                }
                Err(Halt::Replaced | Halt::Stop(_)) => return,
                Err(_) => {}
            }
            sleep(if method == Method::Scan && self.progress.pause_ms.get() > 0 { POLL } else { period })
                .await;
        }
    }
}
