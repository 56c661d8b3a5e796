//! The backup coordinator: makes the copies that are requested in the cluster state, and follows the policy.
//!
//! It keeps nothing that a successor needs: requests are in meta, and the chain of moments is in the archive. Two
//! coordinators at once only waste work. Moments go on while meta is away, but no copy begins.

use std::{
    collections::HashMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use archive::Area;
use daemon::{env::Env, grpc, meta_client::MetaClient};
use futures::FutureExt as _;
use proto::{
    OwnCluster,
    v1::{
        ApplyRequest, ArchivedRequest, BackupStatus, CopyProgress, ExportPurpose, backup_client::BackupClient,
    },
};
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;
use topology::{BackupEnd, BackupPolicy, BackupRequest, ClusterState, Command, CopySummary};

use super::{
    Backups, Failure,
    chain::{AHEAD_MAX_MS, Chain, Taken},
    copy::{make_copy, prune},
    sharing,
};
use crate::replicas::Replicas;

const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);
const TICK: Duration = Duration::from_millis(50);
/// The pause after a command to meta, which keeps a refused one from being repeated at once.
const APPLY_PAUSE: Duration = Duration::from_millis(200);
/// The least time between two moments while one from before a flush waits to be recorded.
const AFTER_FLUSH: Duration = Duration::from_millis(200);
/// The number of times that a copy is begun before a failure that may pass ends the request.
const COPY_ATTEMPTS: u32 = 3;
/// The pause between a failed copy and the next scheduled one, in intervals between moments.
const RETRY_AFTER_MOMENTS: u64 = 6;
/// The longest time between two passes that delete old backups. One also follows each copy.
const TIDY_EVERY: Duration = Duration::from_secs(3600);
/// The longest time after which a pass that has failed is repeated.
const TIDY_AGAIN: Duration = Duration::from_secs(300);

/// Coordinates backups whenever this node leads the group with the lowest id. Never returns.
pub async fn coordinate(env: Env, meta: MetaClient, backups: Arc<Backups>, replicas: Replicas) {
    tokio::join!(report_archive(&meta, &backups), coordinate_when_leading(&env, &meta, &backups, &replicas));
}

/// Tells meta of this node's archive whenever the cluster has none, so that it is known before any group has a
/// leader. Only the coordinator replaces one.
async fn report_archive(meta: &MetaClient, backups: &Backups) {
    let Some(target) = &backups.target else { return };
    let lacks_one = |state: &ClusterState| !state.cluster_id.is_empty() && state.backups.archive.is_empty();
    while backups.view.subscribe().wait_for(|view| lacks_one(&view.state)).await.is_ok() {
        apply(meta.clone(), Command::SetArchive { archive: target.location.to_string() }).await;
    }
}

/// Sends a command to meta once. The caller repeats it until the cluster state shows its effect.
async fn apply(meta: MetaClient, command: Command) {
    let command = serde_json::to_vec(&command).expect("a command serializes to JSON").into();
    let request = ApplyRequest { command, is_by_node: true, ..ApplyRequest::default() };
    let apply = |mut admin: daemon::meta_client::Admin| {
        let request = request.clone();
        async move { admin.apply(request).await }
    };
    if let Err(error) = meta.admin(apply).await {
        tracing::warn!(%error, "meta refuses a report on backups; retrying");
    }
    sleep(APPLY_PAUSE).await;
}

async fn coordinate_when_leading(env: &Env, meta: &MetaClient, backups: &Arc<Backups>, replicas: &Replicas) {
    let has_work = |state: &ClusterState| {
        let wanted = &state.backups;
        backups.target.is_some() || wanted.requested.is_some() || !wanted.archive.is_empty()
    };
    let coordinates = || {
        let state = backups.state();
        let lowest = state.coordinating_group();
        has_work(&state) && lowest.and_then(|(id, _)| replicas.get(*id)).is_some_and(|own| own.is_serving())
    };
    let until = async |wanted: bool| {
        while coordinates() != wanted {
            sleep(TICK).await;
        }
    };
    loop {
        *backups.status.lock() = BackupStatus::default();
        let _ = backups.view.subscribe().wait_for(|view| has_work(&view.state)).await;
        until(true).await;
        backups.status.lock().coordinates = true;
        tokio::select! {
            () = Coordinator::new(env.clone(), meta.clone(), backups.clone()).run() => {}
            () = sharing::keep_checking(env, backups) => {}
            () = until(false) => {}
        }
    }
}

/// The work on the current request.
struct Job {
    request: BackupRequest,
    began_ms: u64,
    attempts: u32,
    phase: Phase,
}

enum Phase {
    Due,
    Copying(AbortOnDropHandle<Result<CopySummary, Failure>>),
    /// The copy has ended, and meta has yet to record that.
    Ended(BackupEnd),
}

struct Coordinator {
    env: Env,
    meta: MetaClient,
    backups: Arc<Backups>,
    /// The state of the archive; `None` until it is read, and after a failure.
    chain: Option<Chain>,
    job: Option<Job>,
    /// The request for a copy that the policy asks for. It is repeated until a copy begins.
    wanted: Option<BackupRequest>,
    last_moment: Option<Instant>,
    last_tidy: Option<Instant>,
    applying: Option<AbortOnDropHandle<()>>,
    tidying: Option<AbortOnDropHandle<()>>,
}

fn is_idle(task: &Option<AbortOnDropHandle<()>>) -> bool {
    task.as_ref().is_none_or(AbortOnDropHandle::is_finished)
}

fn is_due(last: Option<Instant>, every: Duration) -> bool {
    last.is_none_or(|last| last.elapsed() >= every)
}

impl Coordinator {
    fn new(env: Env, meta: MetaClient, backups: Arc<Backups>) -> Self {
        let (chain, job, wanted, last_moment, last_tidy, applying, tidying) = Default::default();
        Self { env, meta, backups, chain, job, wanted, last_moment, last_tidy, applying, tidying }
    }

    async fn run(mut self) {
        loop {
            let state = self.backups.state();
            let location = self.backups.target.as_ref().map(|target| target.location.to_string());
            if let Some(archive) = location.filter(|own| *own != state.backups.archive) {
                self.apply(Command::SetArchive { archive });
            }
            self.follow_request(&state).await;
            match state.backups.policy {
                Some(policy) => self.follow_policy(&state, policy).await,
                None => {
                    self.wanted = None;
                    let mut status = self.backups.status.lock();
                    (status.restorable_ms, status.error) = Default::default();
                }
            }
            if let Some(request) = self.wanted.clone() {
                self.apply(Command::RequestBackup(request));
            }
            sleep(TICK).await;
        }
    }

    /// Sends a command to meta in the background, unless one is under way.
    fn apply(&mut self, command: Command) {
        if is_idle(&self.applying) {
            self.applying = Some(AbortOnDropHandle::new(tokio::spawn(apply(self.meta.clone(), command))));
        }
    }

    /// Begins, watches and reports the copy that the cluster state asks for.
    async fn follow_request(&mut self, state: &ClusterState) {
        let job = self.job.take();
        let Some(request) = &state.backups.requested else { return };
        self.wanted = None;
        let mut job = job.filter(|job| job.request.id == request.id).unwrap_or_else(|| Job {
            request: request.clone(),
            began_ms: self.env.clock.now_ms(),
            attempts: 0,
            phase: Phase::Due,
        });
        match &mut job.phase {
            Phase::Due => {
                job.attempts += 1;
                self.backups.status.lock().copy =
                    Some(CopyProgress { request: request.id, ..Default::default() });
                match self.moment_for_copy(state).await {
                    Ok(taken) => {
                        let copy = make_copy(self.backups.clone(), taken, request.clone());
                        job.phase = Phase::Copying(AbortOnDropHandle::new(tokio::spawn(copy)));
                    }
                    Err(failure) => self.end_attempt(&mut job, Err(failure)),
                }
            }
            Phase::Copying(copy) => {
                if let Some(joined) = copy.now_or_never() {
                    let outcome = joined.unwrap_or_else(|error| Err(Failure::Transient(error.to_string())));
                    self.end_attempt(&mut job, outcome);
                }
            }
            Phase::Ended(end) => self.apply(Command::BackupEnded(end.clone())),
        }
        self.job = Some(job);
    }

    fn end_attempt(&mut self, job: &mut Job, outcome: Result<CopySummary, Failure>) {
        self.backups.status.lock().copy = None;
        match &outcome {
            Ok(copy) => {
                tracing::info!(copy.moment, copy.keys, copy.bytes, copy.held_us, "a backup is complete");
                // The policy must see the new copy before it decides on the next one.
                (self.last_moment, self.last_tidy, self.chain) = Default::default();
                self.start_tidy();
            }
            Err(failure) => {
                tracing::error!(%failure, attempt = job.attempts, "a backup has failed");
                self.backups.failures.fetch_add(1, Ordering::Relaxed);
            }
        }
        job.phase = match outcome {
            Err(Failure::Transient(_)) if job.attempts < COPY_ATTEMPTS => Phase::Due,
            outcome => Phase::Ended(BackupEnd {
                request: job.request.id,
                began_ms: job.began_ms,
                ended_ms: self.env.clock.now_ms(),
                outcome: outcome.map_err(|failure| failure.to_string()),
            }),
        };
    }

    /// Records a moment, asks for a copy and deletes old backups, as far as these are due.
    async fn follow_policy(&mut self, state: &ClusterState, policy: BackupPolicy) {
        // Deleting comes first, because it is what makes room in a full archive.
        let tidy_every = match self.backups.status.lock().deletion_error.is_empty() {
            true => TIDY_EVERY,
            false => {
                TIDY_AGAIN.min(Duration::from_secs(policy.moment_every_s.saturating_mul(RETRY_AFTER_MOMENTS)))
            }
        };
        if is_due(self.last_tidy, tidy_every) {
            self.start_tidy();
        }
        let is_checked = self.backups.status.lock().check.is_some();
        let every = match self.backups.flushes.len() > 0 && self.backups.status.lock().error.is_empty() {
            true => AFTER_FLUSH,
            false => Duration::from_secs(policy.moment_every_s),
        };
        if !is_checked || !is_due(self.last_moment, every) {
            return;
        }
        self.last_moment = Some(Instant::now());
        let now_ms = self.env.clock.now_ms();
        let error = match self.record_moment(state, policy, now_ms).await {
            Ok(()) => String::new(),
            Err(failure) => failure.to_string(),
        };
        let previous = std::mem::replace(&mut self.backups.status.lock().error, error.clone());
        if !error.is_empty() {
            self.backups.failures.fetch_add(1, Ordering::Relaxed);
            if error != previous {
                tracing::error!(error, "cannot archive the log; writes go on, and it is retried");
            }
            return;
        }
        if self.job.is_none() && self.is_copy_due(state, policy, now_ms) {
            self.wanted =
                Some(BackupRequest { id: self.env.entropy.next_u64(), name: String::new(), time_ms: now_ms });
        }
    }

    /// Continues the chain of moments, if there is one, and notes up to when the archive can be restored.
    async fn record_moment(
        &mut self,
        state: &ClusterState,
        policy: BackupPolicy,
        now_ms: u64,
    ) -> Result<(), Failure> {
        if let Some(check) = self.backups.status.lock().check.clone().filter(|check| !check.shared) {
            return Err(Failure::Permanent(check.error + &check.refusal));
        }
        let chain = self.load_chain(state, Duration::ZERO).await?;
        let mut restorable_ms = chain.catalog.copies.last().map_or(0, |id| id.time_ms);
        if policy.log_s > 0 && chain.last.is_some() {
            let mut taken = Taken::take(&self.env, &self.backups, ExportPurpose::ForTail).await?;
            self.extend_chain(state, &mut taken, false).await?;
            if self.chain.as_ref().is_some_and(Chain::is_whole) {
                restorable_ms = now_ms;
            }
        }
        let mut status = self.backups.status.lock();
        status.restorable_ms = status.restorable_ms.max(restorable_ms).min(now_ms);
        Ok(())
    }

    async fn load_chain(&mut self, state: &ClusterState, patience: Duration) -> Result<&mut Chain, Failure> {
        let target = self.backups.target()?;
        let now_ms = self.env.clock.now_ms();
        let chain = Chain::load(self.chain.take(), &target, &state.cluster_id, now_ms, patience).await?;
        Ok(self.chain.insert(chain))
    }

    /// Takes the moment of a copy, once all nodes have proved that they see the archive.
    async fn moment_for_copy(&mut self, state: &ClusterState) -> Result<Taken, Failure> {
        let patience = self.backups.target()?.patience(Area::Copy);
        self.load_chain(state, patience).await?;
        sharing::check(&self.env, &self.backups, patience).await?;
        let mut taken = Taken::take(&self.env, &self.backups, ExportPurpose::ForCopy).await?;
        let Err(failure) = self.extend_chain(state, &mut taken, true).await else { return Ok(taken) };
        tracing::warn!(%failure, "cannot archive the log up to a copy; making the copy without it");
        // The failure may have ended the streams of the moment.
        drop(taken);
        Ok(Taken {
            begins_chain: true,
            ..Taken::take(&self.env, &self.backups, ExportPurpose::ForCopy).await?
        })
    }

    /// Adds a moment to the chain, if the policy archives the log.
    async fn extend_chain(
        &mut self,
        state: &ClusterState,
        taken: &mut Taken,
        gets_copy: bool,
    ) -> Result<(), Failure> {
        let Some(chain) = self.chain.as_mut().filter(|_| state.backups.records_moments()) else {
            return Ok(());
        };
        while let Some(flush) = self.backups.flushes.oldest_within(&taken.parts()) {
            chain.extend_to_flush(&self.backups, taken, &flush).await?;
            self.backups.flushes.remove(flush.id);
        }
        if gets_copy || !chain.ends_at(taken) {
            chain.extend(&self.backups, taken, gets_copy).await?;
        }
        if let Some(last) = &chain.last {
            let indexes = last.groups.iter().map(|(&group, part)| (group, part.place.index)).collect();
            announce_archived(&self.env, state, &indexes);
        }
        Ok(())
    }

    fn is_copy_due(&self, state: &ClusterState, policy: BackupPolicy, now_ms: u64) -> bool {
        let Some(chain) = &self.chain else { return false };
        let is_recent = |time_ms: u64, seconds: u64| {
            time_ms <= now_ms + AHEAD_MAX_MS && now_ms.saturating_sub(time_ms) < seconds.saturating_mul(1000)
        };
        let pause_s = policy.moment_every_s.saturating_mul(RETRY_AFTER_MOMENTS).min(policy.copy_every_s);
        let has_just_failed = |end: &BackupEnd| end.outcome.is_err() && is_recent(end.ended_ms, pause_s);
        let has_recent_copy =
            chain.catalog.copies.iter().any(|id| is_recent(id.time_ms, policy.copy_every_s));
        let has_gap = policy.log_s > 0 && !chain.is_whole();
        (has_gap || !has_recent_copy) && !state.backups.last.as_ref().is_some_and(has_just_failed)
    }

    fn start_tidy(&mut self) {
        let Some(target) = self.backups.target.clone().filter(|_| is_idle(&self.tidying)) else { return };
        // Have the catalog read anew, so that it does not grow for ever.
        (self.last_tidy, self.chain) = (Some(Instant::now()), None);
        let backups = self.backups.clone();
        let now_ms = self.env.clock.now_ms();
        self.tidying = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            let state = backups.state();
            let policy = state.backups.policy;
            let patience = target.patience(Area::Tail);
            let tidied =
                target.run(&state.cluster_id, patience, move |archive, _| prune(archive, policy, now_ms));
            let error = tidied.await.err().map(|failure| failure.to_string()).unwrap_or_default();
            if !error.is_empty() {
                tracing::warn!(error, "cannot delete old backups; retrying later");
                backups.failures.fetch_add(1, Ordering::Relaxed);
            }
            backups.status.lock().deletion_error = error;
        })));
    }
}

/// Tells all storage nodes, in the background, how far each group's log is archived. A node that misses this
/// only keeps its log until the next call.
fn announce_archived(env: &Env, state: &ClusterState, indexes: &HashMap<u64, u64>) {
    for node in state.stores.values().filter(|node| node.is_member()) {
        let Ok(channel) = grpc::channel(env, &node.rpc_addr) else { continue };
        let request = tonic::Request::new(ArchivedRequest { indexes: indexes.clone() });
        let request = OwnCluster::of(&state.cluster_id).signed(request);
        tokio::spawn(tokio::time::timeout(ANNOUNCE_TIMEOUT, async {
            BackupClient::new(channel).archived(request).await
        }));
    }
}
