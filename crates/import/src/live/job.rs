//! The work that a proxy does for an import: it begins or resumes, tries again after failures, and reports in the marker.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    path::PathBuf,
    rc::Rc,
    time::Duration,
};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use daemon::env::Env;
use planted::Planted;
use proto::v1::{ImportPhase, ImportPlan, MarkerRequest, import_plan::Method, marker_request::Step};
use tokio::time::{Instant, sleep};

use super::{
    Cluster, Halt, Origin, Status, back, check, cluster::notes, follow, origin::Layout, scan, spool::Room,
    status, stop,
};

const HEARTBEAT: Duration = Duration::from_millis(500);
/// The interval at which a scan looks for the request to catch up.
const POLL: Duration = Duration::from_millis(10);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The time for which a hindrance lasts before it is reported, so that a failover is not.
const HINDERED_AFTER: Duration = Duration::from_secs(2);
/// The origin is too fast if the spool has at least these bytes, and has grown in so many periods in a row.
const BEHIND_BYTES: u64 = 8 << 20;
const GROWTH_PERIODS: u32 = 3;
const GROWTH_PERIOD: Duration = Duration::from_secs(5);
pub(super) const TOO_FAST: &str = "the origin writes faster than the cluster can follow: import while it writes less, or into faster machines";

/// The means that a proxy gives to its job.
pub struct Host {
    pub env: Env,
    pub cluster: Cluster,
    pub spool_dir: PathBuf,
    pub spool_bytes: u64,
    /// The patterns of the addresses to which the job may connect; empty for all.
    pub allowed: Vec<String>,
    pub planted: Planted,
}

/// The figures and the troubles of a job, which its heartbeats carry.
#[derive(Default)]
pub(super) struct Progress {
    /// The keys that were copied, and those that the origin had at the beginning.
    pub copied: Cell<u64>,
    pub expected: Cell<u64>,
    /// The bytes of the origin's commands that have taken effect.
    pub applied: Cell<u64>,
    skipped: Cell<u64>,
    /// The expected length of a scan's cut-over; 0 until it has copied everything once.
    pub pause_ms: Cell<u64>,
    /// The last request to a scan to catch up, and the last one that it has met.
    pub sync: Cell<u64>,
    pub synced: Cell<u64>,
    /// True if the origin reports no changes to a scan. It is not probed again, because the cut-over would see those writes.
    pub is_unnotified: Cell<bool>,
    masters: RefCell<String>,
    hindrance: RefCell<Option<(String, Instant)>>,
}

impl Progress {
    pub fn count_skipped(&self, is_skipped: bool) {
        self.skipped.update(|count| count + u64::from(is_skipped));
    }

    pub fn set_masters(&self, layout: &Layout) {
        self.masters.replace(layout.addresses());
    }

    pub fn hinder(&self, cause: String) {
        let since = self.hindrance.take().map_or_else(Instant::now, |(_, since)| since);
        self.hindrance.replace(Some((cause, since)));
    }

    pub fn go_on(&self) {
        self.hindrance.take();
    }
}

/// The state that the parts of a job share.
pub(super) struct Work {
    pub origin: Origin,
    pub cluster: Cluster,
    pub attempt: u64,
    pub room: Rc<Room>,
    pub progress: Progress,
    pub planted: Planted,
    databases: u64,
}

impl Work {
    /// Returns the number of a database that the cluster has.
    pub fn database(&self, db: u64) -> Result<u8, Halt> {
        match u8::try_from(db) {
            Ok(number) if db < self.databases => Ok(number),
            _ => stop(format!(
                "the origin uses database {db}, which the cluster lacks: raise `databases` with CONFIG SET"
            )),
        }
    }

    /// Returns the notes that describe the plan.
    fn description(&self) -> HashMap<String, Bytes> {
        let plan = &self.origin.plan;
        let patterns = plan.skipped_keys.iter().map(|pattern| String::from_utf8_lossy(pattern));
        notes([
            (status::ORIGIN, self.origin.address.to_string()),
            (status::USER, plan.user.clone()),
            (status::METHOD, if plan.method() == Method::Scan { "scan" } else { "follow" }.to_owned()),
            (status::SKIPPED_NAMES, plan.skipped.join("\n")),
            (status::SKIPPED_KEYS, Vec::from_iter(patterns).join("\n")),
        ])
    }

    /// Deletes what was copied so far, and begins to load an origin with this many keys.
    pub async fn begin(&self, layout: &Layout, keys: u64) -> anyhow::Result<()> {
        let mut notes = self.description();
        notes.extend(self::notes([(status::SLOTS, layout.slots()), (status::MASTERS, layout.addresses())]));
        let Progress { copied, expected, skipped, pause_ms, .. } = &self.progress;
        [copied, skipped, pause_ms].iter().for_each(|figure| figure.set(0));
        expected.set(keys);
        notes.extend(self.figure_notes());
        self.progress.set_masters(layout);
        self.cluster
            .clone()
            .mark(MarkerRequest {
                attempt: self.attempt,
                step: Some(Step::Begin(true)),
                notes,
                is_heartbeat: true,
            })
            .await
            .map(drop)
    }

    /// Changes the cluster's function libraries in a way that may be repeated.
    pub async fn change_libraries(&self, args: &[&[u8]]) -> Result<(), Halt> {
        let words: Vec<&[u8]> = match (&args[0].to_ascii_uppercase()[..], args) {
            (b"LOAD", [_, .., code]) => vec![b"FUNCTION", b"LOAD", b"REPLACE", code],
            (b"RESTORE", [_, payload, policy @ ..])
                if !policy.iter().any(|word| word.eq_ignore_ascii_case(b"FLUSH")) =>
            {
                vec![b"FUNCTION", b"RESTORE", payload, b"REPLACE"]
            }
            _ => [&[&b"FUNCTION"[..]], args].concat(),
        };
        match self
            .cluster
            .clone()
            .call(&words)
            .await
            .map_err(|error| error.downcast::<super::link::Refused>())
        {
            Err(Ok(refused)) if refused.0.contains("Library not found") => Ok(()),
            Err(Ok(refused)) if !refused.is_passing() => stop(format!(
                "the cluster refuses a function library of the origin ({refused}): leave the libraries out with --skip function"
            )),
            Err(Ok(refused)) => Err(refused.into()),
            Err(Err(error)) => Err(error.into()),
            Ok(_) => Ok(()),
        }
    }
}

/// Waits for the next sign of the proxy that does the work. Returns false if it has stopped, or stays silent.
async fn has_worker(cluster: &mut Cluster) -> anyhow::Result<bool> {
    let since = Instant::now();
    loop {
        let (waited, status) = (since.elapsed(), cluster.status().await?);
        if !status.is_alive() || Duration::from_millis(status.0.silent_ms) < waited {
            return Ok(status.is_alive());
        }
        sleep(HEARTBEAT / 5).await;
    }
}

/// An import, or a way back, that a proxy has taken on.
pub struct Job(Work);

impl Job {
    /// Checks a plan and takes the import over. Returns `None` if a proxy already does that work.
    pub async fn start(host: Host, plan: ImportPlan) -> anyhow::Result<Option<Self>> {
        let Host { env, mut cluster, spool_dir: dir, spool_bytes: bytes_max, allowed, planted } = host;
        let (status, databases) = (cluster.status().await?, cluster.setting("databases").await?);
        let attempt = (status.0.attempt + 1).max(env.clock.now_ms() << 16 | env.entropy.next_u64() >> 48);
        let (origin, room) =
            (Origin::new(env, plan, allowed)?, Rc::new(Room { dir, bytes_max, used: Cell::new(0) }));
        let mut work = Work {
            origin,
            cluster: cluster.clone(),
            attempt,
            room,
            progress: Progress::default(),
            planted,
            databases,
        };
        let mut claim = MarkerRequest {
            attempt,
            step: Some(Step::Claim(true)),
            is_heartbeat: true,
            ..MarkerRequest::default()
        };
        claim.notes = notes([(status::STOPPED, String::new()), (status::PROBLEM, String::new())]);
        if status.origin() == work.origin.address.to_string() {
            work.origin.remember(status.note(status::MASTERS));
        }
        if work.origin.plan.method() == Method::Back {
            ensure!(status.has_client(), "no way back by a client is open: see `miraft import status`");
            work.origin.discover().await?;
            return cluster.mark(claim).await.map(|_| Some(Self(work)));
        }
        let dir = &work.room.dir;
        let usable = std::fs::create_dir_all(dir).and_then(|()| daemon::files::check_writable(dir));
        usable.with_context(|| {
            format!("correct the option `spool_dir`, because {} cannot be written", dir.display())
        })?;
        let checked = check(&work.origin, &mut cluster).await?;
        work.origin.plan.set_method(checked.method);
        let description = work.description();
        if status.is_unfinished()
            && description.iter().all(|(name, note)| status.0.notes.get(name) == Some(note))
            && has_worker(&mut cluster).await?
        {
            return Ok(None);
        }
        if status.phase() == ImportPhase::ImportFollowing {
            // The origin's URL stays until the new one has continued the copy.
            claim.notes.extend(description.into_iter().filter(|(name, _)| name != status::ORIGIN));
            Status::FIGURES
                .iter()
                .zip(work.figures())
                .for_each(|(name, figure)| figure.into_iter().for_each(|it| it.set(status.figure(name))));
            cluster.mark(claim).await?;
        } else {
            work.begin(&checked.layout, checked.keys).await?;
        }
        Ok(Some(Self(work)))
    }

    /// Works until the import is finished, is taken over or meets a fault that needs the operator.
    pub async fn run(self) {
        let (work, origin) = (&self.0, self.0.origin.address.to_string());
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
        let cause = error.to_string();
        tracing::error!(origin, "the import has stopped: {cause}");
        let mut notes = notes([(status::PROBLEM, cause), (status::STOPPED, "1".to_owned())]);
        notes.extend(work.figure_notes());
        if let Err(error) = work
            .cluster
            .clone()
            .mark(MarkerRequest { attempt: work.attempt, notes, ..MarkerRequest::default() })
            .await
        {
            tracing::warn!(origin, "cannot record why the import has stopped: {error:#}");
        }
    }
}

impl Work {
    /// Returns the cells of [`Status::FIGURES`], apart from the one that the spool keeps.
    fn figures(&self) -> [Option<&Cell<u64>>; 6] {
        let Progress { copied, expected, applied, skipped, pause_ms, .. } = &self.progress;
        [Some(copied), Some(expected), None, Some(applied), Some(skipped), Some(pause_ms)]
    }

    /// Returns the notes with the figures of the copy, which a way back leaves as they are.
    pub fn figure_notes(&self) -> HashMap<String, Bytes> {
        let figures = self.figures().map(|figure| figure.unwrap_or(&self.room.used).get().to_string());
        notes(Status::FIGURES.into_iter().zip(figures).filter(|_| self.origin.plan.method() != Method::Back))
    }

    async fn copy(&self) -> Halt {
        let mut must_copy = false;
        loop {
            let Err(halt) = match self.origin.plan.method() {
                Method::Follow => follow::run(self, &mut must_copy).await,
                Method::Scan => scan::run(self).await,
                Method::Back => back::run(self, &mut must_copy).await,
            };
            match halt {
                Halt::CopyAgain(cause) => {
                    tracing::warn!("the copy begins again, because {cause}");
                    must_copy |= cause != follow::CANNOT_CONTINUE;
                }
                Halt::Retry(error) => {
                    self.progress.hinder(format!("{error:#}; the import tries again"));
                    sleep(RETRY_PAUSE).await;
                }
                Halt::Stop(_) | Halt::Replaced => return halt,
            }
        }
    }

    /// Sends heartbeats until the job is no longer wanted.
    async fn report(&self) {
        let (mut cluster, method) = (self.cluster.clone(), self.origin.plan.method());
        let (mut beat_at, mut synced) = (Instant::now(), 0);
        let (mut measured_at, mut behind, mut growths) = (Instant::now(), 0, 0);
        loop {
            let mut request = MarkerRequest::default();
            if beat_at.elapsed() >= HEARTBEAT || synced != self.progress.synced.get() {
                (beat_at, synced) = (Instant::now(), self.progress.synced.get());
                request = self.heartbeat(growths >= GROWTH_PERIODS);
            }
            match cluster.mark(request).await.map_err(Halt::from) {
                Ok(status) if !self.is_wanted(&status) => return,
                Ok(status) => {
                    self.progress.sync.update(|sync| sync.max(status.figure(status::SYNC)));
                    if measured_at.elapsed() >= GROWTH_PERIOD {
                        let earlier = std::mem::replace(&mut behind, self.room.used.get());
                        let has_grown = status.phase() == ImportPhase::ImportFollowing
                            && behind > earlier.max(BEHIND_BYTES);
                        (measured_at, growths) = (Instant::now(), if has_grown { growths + 1 } else { 0 });
                    }
                }
                Err(Halt::Replaced | Halt::Stop(_)) => return,
                Err(_) => {}
            }
            sleep(if method == Method::Scan && self.progress.pause_ms.get() > 0 { POLL } else { HEARTBEAT })
                .await;
        }
    }

    fn is_wanted(&self, status: &Status) -> bool {
        let is_back = self.origin.plan.method() == Method::Back;
        status.0.attempt == self.attempt && if is_back { status.has_client() } else { status.is_unfinished() }
    }

    fn heartbeat(&self, is_too_fast: bool) -> MarkerRequest {
        let hindrance =
            self.progress.hindrance.borrow().clone().filter(|(_, since)| since.elapsed() >= HINDERED_AFTER);
        let problem =
            hindrance.map_or_else(|| if is_too_fast { TOO_FAST } else { "" }.to_owned(), |(cause, _)| cause);
        let mut notes =
            notes([(status::PROBLEM, problem), (status::SYNCED, self.progress.synced.get().to_string())]);
        notes.extend(self.figure_notes());
        notes.extend(self::notes(
            Some((status::MASTERS, self.progress.masters.borrow().clone())).filter(|(_, it)| !it.is_empty()),
        ));
        MarkerRequest { attempt: self.attempt, step: None, notes, is_heartbeat: true }
    }
}
