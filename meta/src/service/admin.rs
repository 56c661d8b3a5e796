//! The `MetaAdmin` gRPC service: reads the cluster state, lists meta's members, and changes the topology.

use std::time::Duration;

use ::admin::{Health, redis_replicas, stores::Stores};
use daemon::{security::Caller, tls::Role};
use proto::v1::{
    self, AddLearnerRequest, ApplyRequest, ApplyResponse, CancelMoveRequest, ChangeAddressRequest,
    ChangeReply, GetHealthRequest, GetHealthResponse, GetStateRequest, GetStateResponse, GrowRequest,
    ListMovesRequest, MembersRequest, MembersResponse, MergeGroupsRequest, MoveList, MovePlan,
    MoveSlotsRequest, PromoteRequest, RemoveRequest, SplitGroupRequest, meta_admin_server::MetaAdmin,
};
use tokio::time::{Instant, sleep};
use tonic::{Request, Response, Status};
use topology::{BackupRequest, ClusterState, Command, GroupId, MoveId, Refused, moves::plan::Wish};

use super::{
    Service,
    changes::{self, Planned},
    cluster,
    moves::slots_of,
    not_leader, standby,
};
use crate::proposal::{Proposal, ProposalResult};

const OPERATION_BYTES_MAX: usize = 128;
/// The maximum size of a command in bytes. It exceeds any valid change, and keeps oversized requests out of
/// the log.
const COMMAND_BYTES_MAX: usize = 32 << 20;
const APPLY_TIMEOUT_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

type Changed = Result<Response<v1::ChangeDone>, Status>;

#[tonic::async_trait]
impl MetaAdmin for Service {
    async fn get_cluster(&self, _: Request<v1::GetClusterRequest>) -> Result<Response<v1::Cluster>, Status> {
        let Stores { state, health } = self.settled().await?;
        Ok(Response::new(cluster::describe(&state, &health)))
    }

    async fn drain_storage(&self, request: Request<v1::DrainStorageRequest>) -> Changed {
        self.change(|stores| changes::drain_storage(stores, request.into_inner())).await
    }

    async fn remove_storage(&self, request: Request<v1::RemoveStorageRequest>) -> Changed {
        self.change(|stores| changes::remove_storage(stores, request.into_inner())).await
    }

    async fn replace_storage(&self, request: Request<v1::StorageDataRequest>) -> Changed {
        self.change(|stores| changes::replace_storage(stores, request.into_inner())).await
    }

    async fn accept_storage(&self, request: Request<v1::StorageDataRequest>) -> Changed {
        self.change(|stores| changes::accept_storage(stores, request.into_inner())).await
    }

    async fn remove_proxy(&self, request: Request<v1::RemoveProxyRequest>) -> Changed {
        self.change(|now| changes::remove_proxy(&now.state, &request.get_ref().proxy)).await
    }

    async fn change_proxy(&self, request: Request<v1::ChangeProxyRequest>) -> Changed {
        self.change(|now| changes::change_proxy(&now.state, request.into_inner())).await
    }

    async fn share_slots(&self, _: Request<v1::ShareSlotsRequest>) -> Changed {
        self.change_by(Command::ShareEvenly {}).await
    }

    async fn announce(&self, request: Request<v1::AnnounceRequest>) -> Changed {
        let v1::AnnounceRequest { one_master, near_keys } = request.into_inner();
        if one_master && near_keys {
            return Err(Status::invalid_argument("set only one of one_master and near_keys"));
        }
        self.change_by(if near_keys {
            Command::AnnounceNearKeys {}
        } else {
            Command::Announce { one_master }
        })
        .await
    }

    async fn place_leaders(&self, request: Request<v1::PlaceLeadersRequest>) -> Changed {
        self.change(|stores| {
            changes::place_leaders(stores, request.into_inner(), self.core.env.clock.now_ms())
        })
        .await
    }

    async fn add_namespace(&self, request: Request<v1::NamespaceRequest>) -> Changed {
        let v1::NamespaceRequest { rule, drop_replicas } = request.into_inner();
        self.change(|now| {
            ::admin::regions::check_unfenced(now)?;
            redis_replicas::check(&redis_replicas::following(now), drop_replicas)?;
            Ok(vec![Command::AddNamespace { rule }])
        })
        .await
    }

    async fn remove_namespace(&self, request: Request<v1::NamespaceRequest>) -> Changed {
        self.change_by(Command::RemoveNamespace { rule: request.into_inner().rule }).await
    }

    async fn set_backup_policy(&self, request: Request<v1::SetBackupPolicyRequest>) -> Changed {
        self.change(|now| changes::set_backup_policy(&now.state, request.into_inner())).await
    }

    async fn forget_archive(&self, _: Request<v1::ForgetArchiveRequest>) -> Changed {
        let commands =
            vec![Command::SetBackupPolicy { policy: None }, Command::SetArchive { archive: String::new() }];
        self.change(|_| Ok(commands)).await
    }

    async fn verify(&self, _: Request<v1::VerifyRequest>) -> Changed {
        let check = self.core.states.borrow().state.integrity.next_check(self.core.env.clock.now_ms(), true);
        self.change(|_| Ok(vec![Command::BeginCheck(check)])).await
    }

    async fn configure(&self, request: Request<v1::ClusterSettings>) -> Changed {
        self.change(|_| changes::configure(request.into_inner())).await
    }

    async fn set_user(&self, request: Request<v1::SetUserRequest>) -> Changed {
        self.change(|now| {
            standby::check_copied_change(now)?;
            changes::set_user(&now.state, request.into_inner())
        })
        .await
    }

    async fn restore_libraries(&self, request: Request<v1::RestoreLibrariesRequest>) -> Changed {
        self.change(|now| {
            standby::check_copied_change(now)?;
            changes::restore_libraries(request.into_inner())
        })
        .await
    }

    async fn repair_slots(&self, request: Request<v1::RepairSlotsRequest>) -> Changed {
        self.change(|_| changes::repair_slots(request.into_inner())).await
    }

    async fn start_backup(
        &self,
        request: Request<v1::StartBackupRequest>,
    ) -> Result<Response<v1::BackupStarted>, Status> {
        let (v1::StartBackupRequest { name, request }, env) = (request.into_inner(), &self.core.env);
        let id = if request == 0 { env.entropy.next_u64() } else { request };
        self.change_by(Command::RequestBackup(BackupRequest { id, name, time_ms: env.clock.now_ms() }))
            .await?;
        Ok(Response::new(v1::BackupStarted { request: id }))
    }

    async fn get_state(&self, _: Request<GetStateRequest>) -> Result<Response<GetStateResponse>, Status> {
        self.leadership()?;
        if !self.core.consensus.confirm().await {
            return Err(not_leader(&self.core));
        }
        let published = self.core.states.borrow().clone();
        let leaders = self.core.tracker.lock().present_leaders(Instant::now());
        let state = published.json();
        let version = published.state.version.0;
        Ok(Response::new(GetStateResponse { state, version, leaders }))
    }

    /// Returns the members of meta's group as this node sees them. Followers answer this call too.
    async fn members(&self, request: Request<MembersRequest>) -> Result<Response<MembersResponse>, Status> {
        self.hear_claim(&request)?;
        let mut response = self.members_response();
        response.get_mut().process = Some(self.core.env.process_info());
        Ok(response)
    }

    async fn get_health(&self, _: Request<GetHealthRequest>) -> Result<Response<GetHealthResponse>, Status> {
        self.leadership()?;
        Ok(Response::new(self.health()))
    }

    async fn add_learner(
        &self,
        request: Request<AddLearnerRequest>,
    ) -> Result<Response<MembersResponse>, Status> {
        self.change_members(request.into_inner()).await
    }

    async fn promote(&self, request: Request<PromoteRequest>) -> Result<Response<MembersResponse>, Status> {
        self.change_members(request.into_inner()).await
    }

    async fn remove(&self, request: Request<RemoveRequest>) -> Result<Response<MembersResponse>, Status> {
        self.change_members(request.into_inner()).await
    }

    async fn change_address(
        &self,
        request: Request<ChangeAddressRequest>,
    ) -> Result<Response<MembersResponse>, Status> {
        self.change_members(request.into_inner()).await
    }

    async fn split_group(&self, request: Request<SplitGroupRequest>) -> Result<Response<MovePlan>, Status> {
        let SplitGroupRequest { group, options } = request.into_inner();
        self.carry_out(Wish::Split(GroupId(group)), options).await
    }

    async fn merge_groups(&self, request: Request<MergeGroupsRequest>) -> Result<Response<MovePlan>, Status> {
        let MergeGroupsRequest { one, other, options } = request.into_inner();
        self.carry_out(Wish::Merge(GroupId(one), GroupId(other)), options).await
    }

    async fn move_slots(&self, request: Request<MoveSlotsRequest>) -> Result<Response<MovePlan>, Status> {
        let MoveSlotsRequest { slots, group, options } = request.into_inner();
        self.carry_out(Wish::Move(slots_of(&slots)?, GroupId(group)), options).await
    }

    async fn grow(&self, request: Request<GrowRequest>) -> Result<Response<MovePlan>, Status> {
        let GrowRequest { groups, options } = request.into_inner();
        self.carry_out(Wish::Grow((groups > 0).then_some(groups as usize)), options).await
    }

    async fn shrink(&self, request: Request<v1::ShrinkRequest>) -> Result<Response<MovePlan>, Status> {
        let v1::ShrinkRequest { groups, options } = request.into_inner();
        self.carry_out(Wish::Shrink(groups as usize), options).await
    }

    async fn list_moves(&self, _: Request<ListMovesRequest>) -> Result<Response<MoveList>, Status> {
        self.leadership()?;
        Ok(Response::new(self.moves()))
    }

    async fn cancel_move(&self, request: Request<CancelMoveRequest>) -> Result<Response<MoveList>, Status> {
        self.cancel(MoveId(request.into_inner().id)).await
    }

    async fn apply(&self, request: Request<ApplyRequest>) -> Result<Response<ApplyResponse>, Status> {
        let caller = Caller::of(&request);
        let request = request.into_inner();
        self.leadership()?;
        let wait = match request.timeout_ms {
            0 => self.core.apply_timeout,
            ms => Duration::from_millis(ms.into()).min(APPLY_TIMEOUT_MAX),
        };
        let proposal = proposal_of(request)?;
        let (roles, action) = who_may_apply(&proposal.command);
        caller.require(roles, action)?;
        self.apply_proposal(proposal, wait).await.map(Response::new)
    }
}

impl Service {
    /// Returns the current state and health, once this leader has had time to hear from every running node.
    pub(super) async fn settled(&self) -> Result<Stores, Status> {
        loop {
            self.leadership()?;
            let health = Health::from(self.health());
            if !health.is_settled() {
                sleep(POLL_INTERVAL).await;
            } else if self.core.consensus.confirm().await {
                return Ok(Stores { state: self.core.states.borrow().state.clone(), health });
            } else {
                return Err(not_leader(&self.core));
            }
        }
    }

    /// Applies the commands that `plan` derives from the cluster. One change is made at a time, so that two cannot both
    /// pass a check that only allows one of them.
    async fn change(&self, plan: impl FnOnce(&Stores) -> Planned) -> Changed {
        let _one = self.changing.lock().await;
        let refusal = |text: &str| Status::failed_precondition(text.trim_start_matches("ERR "));
        let commands = plan(&self.settled().await?);
        let mut version = 0;
        for command in
            commands.map_err(|error| error.downcast().unwrap_or_else(|error| refusal(&error.to_string())))?
        {
            let applied = self.apply_proposal(command.into(), self.core.apply_timeout).await?;
            let errors = applied.replies.iter().filter(|reply| reply.is_error).map(|reply| &reply.text);
            if let Some(error) = errors.chain([&applied.error]).find(|error| !error.is_empty()) {
                return Err(refusal(error));
            }
            version = applied.version;
        }
        Ok(Response::new(v1::ChangeDone { version }))
    }

    async fn change_by(&self, command: Command) -> Changed {
        self.change(|_| Ok(vec![command])).await
    }

    /// Applies a command to the cluster state. Reports success only once no proxy can answer from an older
    /// topology.
    async fn apply_proposal(&self, proposal: Proposal, wait: Duration) -> Result<ApplyResponse, Status> {
        let leadership = self.leadership()?;
        let deadline = Instant::now() + wait;
        let proposal = Proposal { silent: self.core.silent_stores(), ..proposal };
        let published = self.core.states.borrow().clone();
        let state = &published.state;
        let command = &proposal.command;
        let refusal = waits_for_format(state, command).map(|refused| refused.to_string());
        if let Some(error) = refusal.or_else(|| standby::refusal(state, command, || self.health().into())) {
            let version = state.version.0;
            return Ok(ApplyResponse { version, error, replies: Vec::new() });
        }
        let proposed = self.core.propose(&proposal, wait).await;
        let answer = proposed.map_err(|error| self.propose_status(error))?;
        if answer.error.is_empty() {
            let stores = concerns_stores(&proposal.command);
            let propagated = match &proposal.command {
                Command::Libraries { .. } => self.core.wait_for_libraries(&leadership, deadline).await,
                _ => self.core.wait_for_version(answer.version, stores, &leadership, deadline).await,
            };
            propagated.map_err(|error| self.propagation_status(error))?;
        }
        let ProposalResult { version, error, replies, .. } = answer;
        let replies = replies.into_iter().map(|reply| match reply {
            Ok(text) => ChangeReply { text, is_error: false },
            Err(text) => ChangeReply { text, is_error: true },
        });
        Ok(ApplyResponse { version: version.0, error, replies: replies.collect() })
    }
}

pub(super) fn check_operation(id: &str) -> Result<(), Status> {
    match id.len() > OPERATION_BYTES_MAX {
        true => {
            Err(Status::invalid_argument(format!("operation_id: longer than {OPERATION_BYTES_MAX} bytes")))
        }
        false => Ok(()),
    }
}

fn proposal_of(request: ApplyRequest) -> Result<Proposal, Status> {
    check_operation(&request.operation_id)?;
    if request.command.len() > COMMAND_BYTES_MAX {
        let text = format!("command: longer than {COMMAND_BYTES_MAX} bytes");
        return Err(Status::invalid_argument(text));
    }
    let command: Command = serde_json::from_slice(&request.command)
        .map_err(|error| Status::invalid_argument(format!("command: {error}")))?;
    match is_client_command(&command) {
        true => Ok(Proposal { operation: request.operation_id, ..command.into() }),
        false => Err(Status::invalid_argument("command: meta decides that by itself")),
    }
}

/// Returns the roles that may apply the command, and a description of it for the refusal. Proxies apply what
/// their clients ask for, and storage nodes what the backup coordinator does.
fn who_may_apply(command: &Command) -> (&'static [Role], &'static str) {
    use Command::*;
    match command {
        Cluster { .. } | ChangeUsers(_) | Libraries { .. } | SetNotifications { .. } | Configure { .. } => {
            (&[Role::Admin, Role::Proxy], "change slots, users, libraries or settings")
        }
        SetParameters { .. } | HandOverLeaders(_) => {
            (&[Role::Admin, Role::Proxy], "change parameters or leaders")
        }
        ProxyStopping { .. } => (&[Role::Proxy], "announce the stop of a proxy"),
        RequestBackup(_) => (&[Role::Admin, Role::Proxy, Role::Storage], "ask for a backup"),
        SetArchive { .. } | BackupEnded(_) => (&[Role::Storage, Role::Admin], "report on backups"),
        SetBackupPolicy { .. } => (&[Role::Admin], "change the backup policy"),
        _ => (&[Role::Admin], "change storage nodes, groups or namespaces"),
    }
}

/// Returns true if the command changes the behaviour of storage nodes, so that the caller must wait for them
/// too. Slot changes do not count, because groups learn those from their own log.
fn concerns_stores(command: &Command) -> bool {
    matches!(command, Command::SetNotifications { .. } | Command::Configure { .. })
}

/// Returns a refusal if the cluster's data format is too old for the command, because processes of an earlier
/// build would reject or misread it.
fn waits_for_format(state: &ClusterState, command: &Command) -> Option<Refused> {
    match command {
        // A lost storage node would keep the format from being raised.
        Command::RemoveStore { .. } | Command::GiveUpStore { .. } | Command::AcceptStore { .. } => None,
        _ if state.is_too_old() => Some(Refused::TooOld),
        _ => None,
    }
}

/// Returns true if clients may submit this command. Commands about leases and observations are reserved for
/// the leader, whose own records must agree with them.
fn is_client_command(command: &Command) -> bool {
    use Command::*;
    !matches!(
        command,
        Init { .. }
            | ProxyLeaseExpired { .. }
            | ProxyAlive { .. }
            | DescribeProxy { .. }
            | RecordConfiguration { .. }
            | MoveMaster { .. }
            | GroupFormed { .. }
            | RenewGroup { .. }
            | DetachedSlotsChecked { .. }
            | RaiseFormat { .. }
            | SettleNamespace { .. }
            | StoreStarted { .. }
            | ReplicaLeft { .. }
            | ReplicaDeleted { .. }
            | SetZone { .. }
            | SetLoads { .. }
            | SetDistant { .. }
            | CheckPassed { .. }
            | RenewReplica { .. }
            | RequestMoves(_)
            | StartMove { .. }
            | RecordMove { .. }
            | CancelMove { .. }
            | EndMove { .. }
            | RemoveGroup { .. }
    )
}
