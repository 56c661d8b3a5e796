//! The cluster that a restore fills: sends steps to the leaders of its groups and commands to meta, and rides out
//! elections and restarts.

use std::{
    cell::RefCell,
    collections::{BTreeMap, HashMap},
    error::Error as _,
    time::Duration,
};

use admin::{Admin, AdminError, Snapshot};
use anyhow::{bail, ensure};
use client::LeaderSearch;
use daemon::grpc;
use futures::future::try_join_all;
use proto::{
    OwnCluster,
    v1::{
        RestoreMarker, RestorePhase, RestoreRequest, RestoreSignal, RestoreState,
        restore_client::RestoreClient, restore_reply::Answer, restore_request::Step,
    },
};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Request, Status, transport::Channel};
use topology::{ClusterState, Command, GroupId, SlotSet, moves::MoveRefused};

/// The time for which a group or meta may fail before the restore gives up.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);
pub(super) const PAUSE: Duration = Duration::from_millis(100);
/// The time to wait for a cluster that has just been started, or for meta to hear of the end.
const SETTLE_TIME: Duration = Duration::from_secs(10);
/// The time to wait for the answer to a step, and the rate in bytes per second at which its size adds to that.
const STEP_TIMEOUT: Duration = Duration::from_secs(15);
const SLOWEST_RATE: u64 = 1 << 20;

/// The reason why a group has not executed a step.
#[derive(Debug, thiserror::Error)]
pub enum StepError {
    #[error("a client has just written to the cluster; stop its clients, and delete its keys with FLUSHALL")]
    HasKeys,
    #[error("another `miraft backup restore` has taken over or aborted this one; see `miraft status`")]
    Superseded,
    #[error("group {0} refuses the restore: {1}")]
    Refused(GroupId, String),
    #[error("group {0} has not worked for a minute ({1}); see `miraft doctor`")]
    Unavailable(GroupId, String),
}

/// The marker and the number of keys of one group.
pub struct GroupStatus {
    pub id: GroupId,
    pub(super) marker: RestoreMarker,
    pub keys: u64,
}

impl GroupStatus {
    pub fn is_loading(&self) -> bool {
        self.marker.phase() == RestorePhase::Loading
    }
}

/// The connections to the cluster that is restored into.
pub struct Cluster {
    pub(super) admin: Admin,
    own: OwnCluster,
    /// The slots of each group that has any.
    pub(super) groups: BTreeMap<GroupId, SlotSet>,
    /// The last known addresses and leaders.
    known: RefCell<Snapshot>,
    channels: RefCell<HashMap<String, Channel>>,
}

impl Cluster {
    /// Connects to meta, and checks that the cluster is ready for a restore.
    pub async fn connect(admin: Admin) -> anyhow::Result<Self> {
        let deadline = Instant::now() + SETTLE_TIME;
        let snapshot = loop {
            let snapshot = admin.snapshot().await?;
            match check_ready(&snapshot.state) {
                Ok(()) => break snapshot,
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(_) => sleep(PAUSE).await,
            }
        };
        let groups = snapshot.state.groups.iter().filter(|(_, group)| !group.slots.is_empty());
        Ok(Self {
            admin,
            own: OwnCluster::of(&snapshot.state.cluster_id),
            groups: groups.map(|(&id, group)| (id, group.slots.clone())).collect(),
            known: RefCell::new(snapshot),
            channels: RefCell::default(),
        })
    }

    /// Connects to a cluster that has answered before, and so waits for meta if it is restarting.
    pub async fn reconnect(admin: Admin) -> anyhow::Result<Self> {
        patiently(async || admin.snapshot().await).await?;
        Self::connect(admin).await
    }

    /// Returns the current cluster state.
    pub async fn state(&self) -> Result<ClusterState, AdminError> {
        Ok(patiently(async || self.admin.snapshot().await).await?.state)
    }

    /// Applies a command that does no harm if it is applied twice.
    pub(super) async fn apply(&self, command: &Command) -> Result<(), AdminError> {
        patiently(async || self.admin.apply(command).await).await.map(drop)
    }

    /// Waits briefly until meta has heard that no group is loading, so that `miraft status` agrees with the result.
    pub(super) async fn await_reports(&self) {
        let reported = async {
            while self.admin.health().await.is_ok_and(|health| !health.loading().is_empty()) {
                sleep(PAUSE).await;
            }
        };
        let _ = timeout(SETTLE_TIME, reported).await;
    }

    /// Returns the status of each group, in the order of their ids.
    pub async fn inspect(&self) -> Result<Vec<GroupStatus>, StepError> {
        let each = self.groups.keys().map(async |&id| {
            let RestoreState { marker, keys } = self.step(id, 0, Step::Inspect(RestoreSignal {})).await?;
            Ok(GroupStatus { id, marker: marker.unwrap_or_default(), keys })
        });
        try_join_all(each).await
    }

    /// Sends a step until the group's leader has committed or refused it.
    pub(super) async fn step(
        &self,
        group: GroupId,
        attempt: u64,
        step: Step,
    ) -> Result<RestoreState, StepError> {
        let request = RestoreRequest { group: group.0, attempt, step: Some(step) };
        let mut deadline = None;
        loop {
            let mut search = self.search(group);
            let mut cause = "it has no leader".to_owned();
            while let Some((store, address)) = search.next() {
                match self.send(&address, request.clone()).await {
                    Ok(Answer::State(state)) => {
                        self.known.borrow_mut().leaders.insert(group, store);
                        return Ok(state);
                    }
                    Ok(Answer::NotLeader(leader)) => search.redirect(leader),
                    Err(status) => cause = format!("{address}: {}", transient_cause(group, &status)?),
                }
            }
            if Instant::now() >= *deadline.get_or_insert(Instant::now() + PATIENCE) {
                return Err(StepError::Unavailable(group, cause));
            }
            sleep(PAUSE).await;
            if let Ok(snapshot) = self.admin.snapshot().await {
                self.known.replace(snapshot);
            }
        }
    }

    fn search(&self, group: GroupId) -> LeaderSearch {
        let Snapshot { state, leaders } = &*self.known.borrow();
        LeaderSearch::new(state, group, leaders.get(&group).copied())
    }

    async fn send(&self, address: &str, request: RestoreRequest) -> Result<Answer, Status> {
        let bytes = if let Some(Step::Load(load)) = &request.step { load.pairs.len() as u64 } else { 0 };
        let limit = STEP_TIMEOUT + Duration::from_secs(bytes / SLOWEST_RATE);
        let mut client = RestoreClient::new(self.channel(address)?);
        let reply = timeout(limit, client.step(self.own.signed(Request::new(request)))).await;
        let reply = reply.map_err(|_| Status::deadline_exceeded("no answer in time"))??;
        reply
            .into_inner()
            .answer
            .ok_or_else(|| Status::unimplemented("its answer is unknown to this version"))
    }

    fn channel(&self, address: &str) -> Result<Channel, Status> {
        let mut channels = self.channels.borrow_mut();
        if !channels.contains_key(address) {
            let channel = grpc::channel_with_ping_timeout(&self.admin.env, address, STEP_TIMEOUT);
            channels
                .insert(address.to_owned(), channel.map_err(|error| Status::unavailable(error.to_string()))?);
        }
        Ok(channels[address].clone())
    }
}

fn check_ready(state: &ClusterState) -> anyhow::Result<()> {
    if SlotSet::union_of(state.groups.values().map(|group| &group.slots)) != SlotSet::all() {
        bail!("the cluster has no groups yet; start its storage nodes, and see `miraft doctor`");
    }
    ensure!(!state.is_too_old(), topology::Refused::TooOld);
    ensure!(state.moves.listed.is_empty(), MoveRefused::Moving);
    // The first proxy stores the users of its configuration, but only if the cluster has none by then.
    ensure!(!state.proxies.is_empty(), "no proxy has joined the cluster yet; start one, and try again");
    Ok(())
}

/// Returns the cause of a transient failure, or else the refusal.
fn transient_cause(group: GroupId, status: &Status) -> Result<String, StepError> {
    let cause = grpc::cause_of(status);
    match status.code() {
        _ if proto::is_of_another_cluster(status) => Ok(cause),
        _ if grpc::is_denial(status) => Err(StepError::Refused(group, cause)),
        // The status was made on this side, from an error of the connection.
        _ if status.source().is_some() => Ok(cause),
        Code::FailedPrecondition => Err(StepError::HasKeys),
        Code::Aborted => Err(StepError::Superseded),
        Code::ResourceExhausted | Code::InvalidArgument | Code::Unimplemented => {
            Err(StepError::Refused(group, cause))
        }
        _ => Ok(cause),
    }
}

/// Repeats a call while meta does not answer, for up to [`PATIENCE`].
async fn patiently<T>(call: impl AsyncFn() -> Result<T, AdminError>) -> Result<T, AdminError> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match call().await {
            Err(AdminError::Unreachable(_)) if Instant::now() < deadline => sleep(PAUSE).await,
            result => return result,
        }
    }
}
