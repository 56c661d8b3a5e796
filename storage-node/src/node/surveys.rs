//! Decides when this node surveys the keys of which group, within a small share of one core (ADR 61).
//!
//! A survey first writes the replica's recent changes to RocksDB, which would make a leader's reads slower. So followers
//! survey, and a leader only does if it has none and somebody is watching.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use daemon::periodic::next_tick;
use parking_lot::Mutex;
use proto::v1::KeySurvey;
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep_until},
};
use topology::GroupId;

use crate::{group::Replica, replicas::Replicas, transfer::survey::Survey};

/// The time that passes for each unit of work: usually, and while somebody watches a group that nobody writes to.
const TIME_PER_WORK: u32 = 400;
const TIME_PER_WATCHED_WORK: u32 = 10;
/// The idle time that can be saved up, so that the survey of a small group needs no pause.
const SAVED_MAX: Duration = Duration::from_secs(60);
/// The pause when no group is due, and the least time between the beginnings of two surveys of a group.
const IDLE_PAUSE: Duration = Duration::from_millis(500);
const SURVEY_EVERY: Duration = Duration::from_secs(3);

/// The results of this node's surveys.
#[derive(Default)]
pub struct Surveys {
    /// The best result for each group, and true until it is taken.
    results: Mutex<BTreeMap<GroupId, (KeySurvey, bool)>>,
    is_watched: AtomicBool,
}

/// The surveys of one group.
struct Progress {
    began: Instant,
    /// The applied index at that time.
    index: Option<u64>,
    running: Option<Survey>,
}

impl Surveys {
    pub fn set_watched(&self, is_watched: bool) {
        self.is_watched.store(is_watched, Relaxed);
    }

    /// Returns the results that have changed since the last call, or `all` of them.
    pub fn take(&self, all: bool) -> Vec<KeySurvey> {
        let due = |(result, is_new): &mut (KeySurvey, bool)| {
            (std::mem::take(is_new) || all).then(|| result.clone())
        };
        self.results.lock().values_mut().filter_map(due).collect()
    }

    /// Takes turns among the groups. Never returns.
    pub async fn run(&self, replicas: &Replicas) {
        let mut groups = BTreeMap::<GroupId, Progress>::new();
        // The time until which the work so far is paid for, plus the most that can be saved up.
        let mut paid_until = Instant::now();
        loop {
            let all: Vec<GroupId> = replicas.all().iter().map(|replica| replica.shared().group).collect();
            groups.retain(|group, _| all.contains(group));
            self.results.lock().retain(|group, _| all.contains(group));
            let mut is_idle = true;
            for group in all {
                let began = Instant::now();
                let Some(replica) = replicas.get(group) else { continue };
                let Some(is_quiet) = self.advance(&replica, &mut groups).await else { continue };
                // The node waits for every handle of a replica that it stops.
                drop(replica);
                let factor = if is_quiet && self.is_watched.load(Relaxed) {
                    TIME_PER_WATCHED_WORK
                } else {
                    TIME_PER_WORK
                };
                paid_until = paid_until.max(began) + (began.elapsed() * factor).min(2 * SAVED_MAX);
                is_idle = false;
                sleep_until(Instant::now() + paid_until.duration_since(Instant::now() + SAVED_MAX)).await;
            }
            if is_idle {
                next_tick(IDLE_PAUSE).await;
            }
        }
    }

    /// Takes the next step in a group. Returns `None` if none is due, and otherwise true if nothing was written to the
    /// group since its survey began.
    async fn advance(&self, replica: &Replica, groups: &mut BTreeMap<GroupId, Progress>) -> Option<bool> {
        let shared = replica.shared();
        let index = replica.summary().applied_index;
        let is_alone =
            || raft_rocks::metrics(replica.raft()).membership_config.membership().nodes().count() == 1;
        let is_outdated = |last: &Progress| {
            let is_over = last
                .running
                .as_ref()
                .is_none_or(|survey| shared.with_state(|state| survey.is_outdated(state)));
            is_over && last.index != index && last.began.elapsed() >= SURVEY_EVERY
        };
        if groups.get(&shared.group).is_none_or(is_outdated) {
            if index.is_none() || replica.is_serving() && !(self.is_watched.load(Relaxed) && is_alone()) {
                return None;
            }
            let running = replica
                .store_changes()
                .await
                .ok()
                .map(|()| shared.with_state(|state| Survey::begin(state, shared.clock_ms())));
            groups.insert(shared.group, Progress { began: Instant::now(), index, running });
        }
        let progress = groups.get_mut(&shared.group)?;
        let mut survey = progress.running.take()?;
        let db = shared.with_state(|state| state.db().clone());
        let stepped =
            spawn_blocking(move || survey.step(db.reader().once()).map(|()| (survey.result(), survey)));
        match stepped.await {
            Ok(Ok((result, survey))) => {
                progress.running = Some(survey).filter(|survey| !survey.is_done());
                let mut results = self.results.lock();
                if results.get(&shared.group).is_none_or(|(known, _)| result.replaces(known)) {
                    results.insert(shared.group, (KeySurvey { group: shared.group.0, ..result }, true));
                }
            }
            Ok(Err(error)) => tracing::debug!(group = shared.group.0, %error, "cannot survey the keys"),
            Err(_) => {}
        }
        Some(progress.index == index)
    }
}
