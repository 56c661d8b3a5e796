//! The client of meta's admin API and of the backup coordinator.

use std::{collections::BTreeMap, future::Future, time::Duration};

use daemon::{
    env::Env,
    grpc,
    meta_client::{self, LEADER_METADATA, MetaClient},
    security::{PROBE, PROBE_AS_STRANGER},
};
use proto::OwnCluster;
use proto::v1::{
    AddLearnerRequest, ApplyRequest, BackupList, BackupStatusRequest, GetHealthRequest, GetStateRequest,
    GetStateResponse, MembersRequest, PromoteRequest, RemoveRequest, backup_client::BackupClient,
    meta_admin_client::MetaAdminClient,
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use tonic::{Code, Request, Response, Status, metadata::MetadataValue};
use topology::{ClusterState, Command, GroupId, StoreId};

use crate::reports::{
    self, ChangeReply, Coordinator, Health, Members, MetaNodeReply, ProcessInfo, best_view,
};

/// The timeout for querying a single meta node directly. A healthy node replies much sooner.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest wait for a check of the archive. The coordinator gives up a little earlier, and says why.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(25);
/// The interval for polling whether meta's leader has heard from all nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time that meta waits for a change to take effect. After it, the change is retried with the same
/// operation id.
const APPLY_TIMEOUT_MS: u32 = 2_500;

/// The gRPC metadata key under which a meta node sends its history id.
const HISTORY_ID_KEY: &str = "miraft-lineage";

/// The reason why a request to meta failed.
#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    /// Meta's leader did not reply. The text lists the outcome for each meta node.
    #[error("no answer from meta: {0}")]
    Unreachable(String),
    #[error("meta cannot {0}: it runs an older version than this command")]
    Unimplemented(&'static str),
    #[error("meta refused: {0}")]
    Refused(String),
    #[error("cannot parse the cluster state from meta")]
    State(#[source] serde_json::Error),
}

/// The cluster state together with the current leader of each group.
#[derive(Debug, Clone, Default)]
pub struct Snapshot {
    pub state: ClusterState,
    pub leaders: BTreeMap<GroupId, StoreId>,
}

impl Snapshot {
    pub(crate) fn of(answer: &GetStateResponse) -> Result<Self, AdminError> {
        let state = serde_json::from_slice(&answer.state).map_err(AdminError::State)?;
        let leaders = answer.leaders.iter().map(|hint| (GroupId(hint.group), StoreId(hint.store_id)));
        Ok(Self { state, leaders: leaders.collect() })
    }
}

/// Sends admin requests to meta's leader, or to each meta node with [`Admin::query_each`].
pub struct Admin {
    pub env: Env,
    pub(crate) client: MetaClient,
    pub(crate) time_limit: Duration,
}

impl Admin {
    pub fn new(env: Env, addresses: Vec<String>, time_limit: Duration) -> Self {
        Self::with_client(env.clone(), MetaClient::new(env, addresses), time_limit)
    }

    /// Creates a client that shares the connections and the known addresses of a server's `client`.
    pub fn with_client(env: Env, client: MetaClient, time_limit: Duration) -> Self {
        Self { env, client, time_limit }
    }

    pub async fn snapshot(&self) -> Result<Snapshot, AdminError> {
        let call = async |mut admin: Stub| admin.get_state(GetStateRequest {}).await;
        let answer = match self.ask("report the cluster state", call).await {
            // Every meta version implements GetState, so this address is not a meta node.
            Err(AdminError::Unimplemented(_)) => {
                return Err(AdminError::Unreachable(self.explain(self.time_limit / 4).await));
            }
            asked => asked?,
        };
        Snapshot::of(&answer)
    }

    /// Reads the cluster state after meta's leader has had time to hear from every node. A newly elected
    /// leader would report some live nodes as down.
    pub async fn settled(&self) -> Result<Snapshot, AdminError> {
        let settled_at = Instant::now() + Duration::from_millis(reports::SETTLED_MS);
        while !self.health().await?.is_settled() && Instant::now() < settled_at {
            sleep(POLL_INTERVAL).await;
        }
        self.snapshot().await
    }

    /// Returns the nodes' health as meta's leader sees it.
    pub async fn health(&self) -> Result<Health, AdminError> {
        let call = async |mut admin: Stub| admin.get_health(GetHealthRequest {}).await;
        self.ask("report the health of nodes", call).await.map(Health::from)
    }

    /// Returns the build and the certificates of this command.
    pub fn own_process(&self) -> ProcessInfo {
        self.env.process_info().into()
    }

    /// Returns the report of the backup coordinator, or `None` if no storage node answers in that role.
    pub async fn coordinator(&self, snapshot: &Snapshot) -> Option<Coordinator> {
        let (mut client, request) = self.call_to_coordinator(snapshot)?;
        let status = timeout(NODE_TIMEOUT, client.status(request)).await.ok()?.ok()?.into_inner();
        status.coordinates.then(|| status.into())
    }

    /// Returns the backup coordinator's report after it has checked the archive on all storage nodes. An earlier
    /// version reports without a check.
    pub async fn check_archive(&self, snapshot: &Snapshot) -> Option<Coordinator> {
        let (mut client, request) = self.call_to_coordinator(snapshot)?;
        match timeout(ARCHIVE_TIMEOUT, client.check(request)).await.ok()?.map(Response::into_inner) {
            Ok(status) => status.coordinates.then(|| status.into()),
            Err(_) => self.coordinator(snapshot).await,
        }
    }

    /// Returns the backups in the coordinator's archive, or a sentence on why they cannot be listed.
    pub async fn backups(&self, snapshot: &Snapshot) -> Result<BackupList, String> {
        let (mut client, request) =
            self.call_to_coordinator(snapshot).ok_or("the first group has no leader")?;
        let listed = timeout(NODE_TIMEOUT, client.list(request))
            .await
            .map_err(|_| "the archive is still being listed")?;
        listed.map(Response::into_inner).map_err(|status| grpc::cause_of(&status))
    }

    fn call_to_coordinator(
        &self,
        snapshot: &Snapshot,
    ) -> Option<(BackupClient<tonic::transport::Channel>, Request<BackupStatusRequest>)> {
        let Snapshot { state, leaders } = snapshot;
        let (lowest, _) = state.coordinating_group()?;
        let store = state.stores.get(leaders.get(lowest)?)?;
        let client = BackupClient::new(grpc::channel(&self.env, &store.rpc_addr).ok()?);
        Some((client, OwnCluster::of(&state.cluster_id).signed(Request::new(BackupStatusRequest {}))))
    }

    /// Says where the leaders of the groups should be.
    pub async fn place_leaders(&self, place: crate::Place) -> Result<(), AdminError> {
        let call = |mut admin: Stub| {
            let place = Some(place.clone());
            async move { admin.place_leaders(proto::v1::PlaceLeadersRequest { place }).await }
        };
        self.ask("place leaders", call).await.map(drop)
    }

    pub async fn add_learner(&self, id: u64, addr: &str) -> Result<Members, AdminError> {
        let call = |mut admin: Stub| {
            let request = AddLearnerRequest { id, addr: addr.to_owned() };
            async move { admin.add_learner(request).await }
        };
        self.ask("add learners", call).await.map(Members::from)
    }

    pub async fn promote(&self, ids: &[u64]) -> Result<Members, AdminError> {
        let call = |mut admin: Stub| {
            let request = PromoteRequest { ids: ids.to_vec() };
            async move { admin.promote(request).await }
        };
        self.ask("promote learners", call).await.map(Members::from)
    }

    pub async fn remove(&self, ids: &[u64], keep_as_learners: bool) -> Result<Members, AdminError> {
        let call = |mut admin: Stub| {
            let request = RemoveRequest { ids: ids.to_vec(), keep_as_learners };
            async move { admin.remove(request).await }
        };
        self.ask("remove members", call).await.map(Members::from)
    }

    /// Applies a command through meta and returns the reply to each of its changes. Retries are applied only
    /// once.
    pub async fn apply(&self, command: &Command) -> Result<Vec<ChangeReply>, AdminError> {
        let request = ApplyRequest {
            operation_id: self.operation_id(),
            command: serde_json::to_vec(command).map_err(AdminError::State)?.into(),
            timeout_ms: APPLY_TIMEOUT_MS,
            is_by_node: false,
        };
        let call = |mut admin: Stub| {
            let request = request.clone();
            async move { admin.apply(request).await }
        };
        let answer = self.ask("change the topology", call).await?;
        match answer.error.is_empty() {
            true => Ok(answer.replies.into_iter().map(reports::answer).collect()),
            false => Err(AdminError::Refused(answer.error)),
        }
    }

    /// Returns a new id, under which meta applies a retried change only once.
    pub(crate) fn operation_id(&self) -> String {
        format!("cli-{:016x}{:016x}", self.env.entropy.next_u64(), self.env.entropy.next_u64())
    }

    /// Queries each meta node directly: the configured ones, and those that the replies name as members or as
    /// peers of a group that has not formed yet. A reply from a member's address counts only if that member sent it.
    pub async fn query_each(&self) -> Vec<MetaNodeReply> {
        let mut asked: Vec<MetaNodeReply> = Vec::new();
        let mut next = self.client.addresses();
        while !next.is_empty() {
            asked.extend(query_nodes(&self.env, next, self.time_limit.min(NODE_TIMEOUT)).await);
            let known = |address: &String| asked.iter().any(|node| node.address == *address);
            let named =
                asked.iter().filter_map(|node| node.answer.as_ref().ok()).flat_map(Members::addresses);
            next = named.filter(|address| !known(address)).cloned().collect();
            next.sort_unstable();
            next.dedup();
        }
        reports::refuse_impostors(&mut asked);
        asked
    }

    /// Returns the address of a configured meta node that runs but does not accept this command's certificate or
    /// secret, with the reason.
    pub async fn denial(&self) -> Option<(String, String)> {
        let reactions =
            access_to_each(&self.env, "1", &self.client.addresses(), self.time_limit.min(NODE_TIMEOUT)).await;
        reactions.into_iter().find_map(|(address, access)| match access {
            Access::Denied(reason) => Some((address, reason)),
            Access::Granted | Access::NoAnswer => None,
        })
    }

    /// Returns those of the meta and storage nodes at `addresses` that serve any user without a certificate or
    /// secret.
    pub async fn open_among(&self, addresses: &[String]) -> Vec<String> {
        let reactions =
            access_to_each(&Env::real(), PROBE_AS_STRANGER, addresses, self.time_limit.min(NODE_TIMEOUT))
                .await;
        reactions
            .into_iter()
            .filter(|(_, access)| *access == Access::Granted)
            .map(|(address, _)| address)
            .collect()
    }

    /// Returns the most authoritative view of meta's membership among the replies, or an error if no node
    /// replied.
    pub fn best_view(&self, metas: &[MetaNodeReply]) -> Result<Members, AdminError> {
        best_view(metas).cloned().ok_or_else(|| AdminError::Unreachable(describe_replies(metas)))
    }

    /// Queries each configured meta node directly, and returns a text that explains why the leader does not
    /// reply.
    async fn explain(&self, time_limit: Duration) -> String {
        describe_replies(&query_nodes(&self.env, self.client.addresses(), time_limit.min(NODE_TIMEOUT)).await)
    }

    /// Calls meta's leader, retrying until it replies, refuses permanently, or the timeout expires.
    pub(crate) async fn ask<T, F>(
        &self,
        what: &'static str,
        call: impl Fn(Stub) -> F,
    ) -> Result<T, AdminError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let answered = self.client.admin(|stub| {
            let answer = call(stub.max_decoding_message_size(grpc::MESSAGE_BYTES_MAX));
            async move {
                match answer.await {
                    Err(status) if is_final(&status) => Ok(Response::new(Err(status))),
                    Err(status) => Err(status),
                    Ok(answer) => Ok(Response::new(Ok(answer.into_inner()))),
                }
            }
        });
        // The last quarter of the timeout is reserved for diagnosing why meta does not reply.
        match timeout(self.time_limit * 3 / 4, answered).await {
            Ok(Ok(Ok(answer))) => Ok(answer),
            Ok(Ok(Err(status))) if status.code() == Code::Unimplemented => {
                Err(AdminError::Unimplemented(what))
            }
            Ok(Ok(Err(status))) => Err(AdminError::Refused(status.message().to_owned())),
            Ok(Err(refused)) => Err(AdminError::Refused(refused.to_string())),
            Err(_) => Err(AdminError::Unreachable(self.explain(self.time_limit / 4).await)),
        }
    }
}

/// A node's reaction to a caller.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Access {
    Granted,
    Denied(String),
    NoAnswer,
}

/// Makes a harmless call to each meta or storage node concurrently, to learn whether it accepts callers with the
/// certificate and secret of `env`. `probe` is the value of the header [`PROBE`].
async fn access_to_each(
    env: &Env,
    probe: &'static str,
    addresses: &[String],
    time_limit: Duration,
) -> Vec<(String, Access)> {
    let mut calls = JoinSet::new();
    for (env, address) in addresses.iter().map(|address| (env.clone(), address.clone())) {
        calls.spawn(async move { (address.clone(), access(&env, probe, &address, time_limit).await) });
    }
    let mut reactions = calls.join_all().await;
    reactions.sort_by(|one, other| one.0.cmp(&other.0));
    reactions
}

async fn access(env: &Env, probe: &'static str, address: &str, time_limit: Duration) -> Access {
    let Ok(channel) = grpc::meta_channel(env, address) else { return Access::NoAnswer };
    let mut request = Request::new(MembersRequest {});
    request.metadata_mut().insert(PROBE, MetadataValue::from_static(probe));
    match timeout(time_limit, MetaAdminClient::new(channel).members(request)).await {
        Ok(Ok(_)) => Access::Granted,
        // A storage node lacks the method, and says so only to callers that it accepts.
        Ok(Err(status)) if status.code() == Code::Unimplemented => Access::Granted,
        Ok(Err(status)) if grpc::is_denial(&status) => Access::Denied(grpc::cause_of(&status)),
        _ => Access::NoAnswer,
    }
}

/// Formats each meta node's reply or error as part of one error message.
pub(crate) fn describe_replies(metas: &[MetaNodeReply]) -> String {
    let node = |node: &MetaNodeReply| match &node.answer {
        Err(why) => format!("{}: {why}", node.address),
        Ok(members) if members.leader.is_some() => {
            format!("{} answers, but meta's leader does not", node.address)
        }
        Ok(_) => {
            format!("{} answers, but meta has no leader (run `miraft doctor` for details)", node.address)
        }
    };
    metas.iter().map(node).collect::<Vec<_>>().join("; ")
}

type Stub = meta_client::Admin;

/// Returns true if the error is permanent, so that neither a retry nor another meta node would help.
fn is_final(status: &Status) -> bool {
    use Code::*;
    match status.code() {
        InvalidArgument | NotFound | AlreadyExists | PermissionDenied | Unimplemented | Unauthenticated => {
            true
        }
        // With a leader's address in the metadata, this is only a follower's redirect.
        FailedPrecondition => status.metadata().get(LEADER_METADATA).is_none(),
        _ => false,
    }
}

/// Queries the given meta nodes concurrently for their view of the membership.
async fn query_nodes(env: &Env, addresses: Vec<String>, time_limit: Duration) -> Vec<MetaNodeReply> {
    let tasks: Vec<_> = addresses
        .into_iter()
        .map(|address| tokio::spawn(query_node(env.clone(), address, time_limit)))
        .collect();
    let mut answers = Vec::new();
    for task in tasks {
        // A task can fail only by panicking, because nothing cancels it.
        answers.extend(task.await);
    }
    answers
}

async fn query_node(env: Env, address: String, time_limit: Duration) -> MetaNodeReply {
    let answer = async {
        let channel = grpc::meta_channel(&env, &address).map_err(|error| error.to_string())?;
        let asked = timeout(time_limit, MetaAdminClient::new(channel).members(MembersRequest {})).await;
        match asked {
            Ok(Ok(members)) => {
                let history_id = members.metadata().get(HISTORY_ID_KEY).and_then(|id| id.to_str().ok());
                let history_id = history_id.unwrap_or_default().to_owned();
                Ok(Members { history_id, ..members.into_inner().into() })
            }
            Ok(Err(status)) if status.code() == Code::Unimplemented => Err("not a meta node".to_owned()),
            Ok(Err(status)) => Err(grpc::cause_of(&status)),
            Err(_) => Err(format!("no answer within {} ms", time_limit.as_millis())),
        }
    };
    let answer = answer.await;
    MetaNodeReply { address, answer }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_error_says_why_meta_is_unreachable() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dead = listener.local_addr().unwrap().to_string();
        drop(listener);
        let admin = Admin::new(Env::real(), vec![dead.clone()], Duration::from_millis(400));
        let message = admin.snapshot().await.unwrap_err().to_string();
        assert_eq!(message, format!("no answer from meta: {dead}: connection refused"));
    }

    #[test]
    fn a_refusal_is_final_and_a_redirect_is_not() {
        let refusal = Status::failed_precondition("learner 4 lags 900 entries behind");
        let lost = Status::unavailable("this node knows of no leader of meta");
        let mut elsewhere = Status::failed_precondition("moved");
        elsewhere.metadata_mut().insert(LEADER_METADATA, "h:1".parse().unwrap());
        assert!(is_final(&refusal) && is_final(&Status::unimplemented("promote")));
        assert!(!is_final(&lost) && !is_final(&elsewhere));
    }
}
