//! Fetches what the views show, at a rate that does not depend on the number of requests.

use std::{sync::Arc, time::Duration};

use admin::{
    Admin,
    activity::{BackupList, Observation},
    rows::status::Summary,
};
use daemon::{env::Env, meta_client::MetaClient};
use doctor::{Checkup, ProxyAccess, Report};
use tokio::{
    sync::Mutex,
    time::{Instant, timeout},
};

use crate::logins::Logins;

/// The time limit of a call to meta.
const META_TIMEOUT: Duration = Duration::from_secs(2);
/// The time for which an observation serves further requests. A change of the users takes this long to apply.
const OBSERVATION_KEPT: Duration = Duration::from_millis(500);
/// The age at which the doctor examines again: while all is well, and while something is wrong.
const CHECKUP_EVERY: Duration = Duration::from_secs(15);
const CHECKUP_WHILE_UNWELL: Duration = Duration::from_secs(3);
/// The age at which findings are no longer shown, and the longest wait of a page for new ones.
const FINDINGS_AGE_MAX: Duration = Duration::from_secs(45);
const FINDINGS_WAIT: Duration = Duration::from_millis(400);

/// The cluster as it was last observed, or the reason why it could not be.
type Observed = Result<Arc<Observation>, String>;

/// The facts whose change outdates the doctor's findings.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Situation {
    is_whole: bool,
    is_standby: bool,
}

pub struct Source {
    pub env: Env,
    admin: Arc<Admin>,
    checkup: Checkup,
    situation: Mutex<Option<(Situation, Instant)>>,
    /// The last outcome with its time. Requests wait here while one of them asks meta.
    last: Mutex<Option<(Instant, Observed)>>,
    searching: Mutex<()>,
    pub logins: Mutex<Logins>,
}

impl Source {
    pub fn new(env: &Env, meta: &MetaClient) -> Self {
        let admin = Arc::new(Admin::with_client(env.clone(), meta.clone(), META_TIMEOUT));
        Self {
            env: env.clone(),
            checkup: Checkup::new(admin.clone()),
            situation: Mutex::default(),
            admin,
            last: Mutex::default(),
            searching: Mutex::default(),
            logins: Mutex::default(),
        }
    }

    pub async fn observe(&self) -> Observed {
        let mut last = self.last.lock().await;
        if let Some((_, observed)) = last.as_ref().filter(|(at, _)| at.elapsed() < OBSERVATION_KEPT) {
            return observed.clone();
        }
        let observed = self.admin.observe(true).await.map(Arc::new).map_err(|error| error.to_string());
        last.insert((Instant::now(), observed)).1.clone()
    }

    /// Returns the doctor's recent report with its age, or `None` while it first examines the cluster as it is now.
    pub async fn findings(
        &self,
        observation: &Observation,
        access: &ProxyAccess,
    ) -> Option<(Duration, Arc<Report>)> {
        let overview = &observation.overview;
        let is_whole = Summary::of(overview).is_whole();
        let import = overview.health.as_ref().and_then(|health| health.import(&overview.snapshot.state));
        let situation = Situation { is_whole, is_standby: import.is_some_and(|import| import.is_standby) };
        let valid_for = self.time_in(situation).await.min(FINDINGS_AGE_MAX);
        let recent = |age_max: Duration| {
            self.checkup.report(age_max.min(valid_for), access).filter(|(age, _)| *age <= valid_for)
        };
        match recent(CHECKUP_EVERY) {
            Some(last) if is_whole && last.1.healthy => Some(last),
            Some(_) => recent(CHECKUP_WHILE_UNWELL),
            None => {
                timeout(FINDINGS_WAIT, self.checkup.finished()).await.ok()?;
                let valid_for = self.time_in(situation).await;
                self.checkup.report(CHECKUP_EVERY, access).filter(|(age, _)| *age <= valid_for)
            }
        }
    }

    /// Returns the time since this situation was first observed. Earlier findings describe another one.
    async fn time_in(&self, situation: Situation) -> Duration {
        let mut known = self.situation.lock().await;
        known.take_if(|(earlier, _)| *earlier != situation);
        known.get_or_insert((situation, Instant::now())).1.elapsed()
    }

    /// Searches the audit trails of the meta nodes, for one request at a time.
    pub async fn search_trail(&self, query: &audit::Query) -> audit::Found {
        let _lock = self.searching.lock().await;
        let members = self.observe().await.map(|it| it.overview.members.members.clone()).unwrap_or_default();
        let members = Vec::from_iter(members.into_iter().map(|member| member.address));
        audit::search(self.admin.client(), &members, query).await
    }

    /// Returns the backups or why they cannot be listed, unless the cluster has no archive.
    pub async fn backups(&self, observation: &Observation) -> Option<Result<BackupList, String>> {
        let snapshot = &observation.overview.snapshot;
        if snapshot.state.backups.archive.is_empty() {
            None
        } else {
            Some(self.admin.backups(snapshot).await)
        }
    }
}
