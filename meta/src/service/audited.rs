//! Records the calls of `MetaAdmin` that change something in the audit trail, before their replies leave.

use std::fmt::Debug;

use ::audit::{Class, Outcome, Record, Recorder, Via};
use daemon::{meta_client::LEADER_METADATA, security::Connected};
use proto::v1::{self, meta_admin_server::MetaAdmin};
use tonic::{Code, Request, Response, Status};
use topology::Command;

use super::Service;

/// The service `MetaAdmin`, with a record of each change.
pub(crate) struct Audited {
    pub service: Service,
    pub recorder: Recorder,
}

/// A call that is under way. Its outcome is unknown if its caller goes away.
struct Act<'a> {
    record: Option<Record>,
    recorder: &'a Recorder,
}

impl Drop for Act<'_> {
    fn drop(&mut self) {
        if let Some(record) = self.record.take() {
            self.recorder.record(Record { outcome: Outcome::Unknown, ..record });
        }
    }
}

impl Audited {
    fn begin<T>(&self, request: &Request<T>, method: &str, details: Option<String>) -> Act<'_> {
        let record = details.filter(|_| self.recorder.is_started()).map(|details| Record {
            user: Connected::user_of(request),
            address: Connected::of(request).map(|it| it.address.to_string()).unwrap_or_default(),
            details,
            ..Record::new(self.service.core.env.clock.now_ms(), Class::Admin, Via::Grpc, method)
        });
        Act { record, recorder: &self.recorder }
    }
}

impl Act<'_> {
    async fn end<T: Refusable>(mut self, result: Result<Response<T>, Status>) -> Result<Response<T>, Status> {
        let Some(record) = self.record.take() else { return result };
        self.recorder.record(match &result {
            // The caller goes on to the leader, which records the call.
            Err(status)
                if status.metadata().contains_key(LEADER_METADATA) || status.code() == Code::Unavailable =>
            {
                return result;
            }
            Err(status) if status.code() == Code::DeadlineExceeded => {
                Record { outcome: Outcome::Unknown, ..record }
            }
            Err(status) => record.failed(format!("{:?}", status.code())),
            Ok(response) if response.get_ref().is_refusal() => record.failed("refused"),
            Ok(_) => record,
        });
        self.recorder.stored().await;
        result
    }
}

/// A reply that may stand for a refusal.
trait Refusable {
    fn is_refusal(&self) -> bool {
        false
    }
}

impl Refusable for v1::ApplyResponse {
    fn is_refusal(&self) -> bool {
        !self.error.is_empty() || self.replies.iter().any(|reply| reply.is_error)
    }
}

impl Refusable for v1::ChangeDone {}
impl Refusable for v1::BackupStarted {}
impl Refusable for v1::MembersResponse {}
impl Refusable for v1::MovePlan {}
impl Refusable for v1::MoveList {}

/// Returns all fields of a request, which must have no secret.
fn fields(request: &impl Debug) -> Option<String> {
    let text = format!("{request:?}");
    Some(text.split_once(' ').map(|(_, fields)| fields.to_owned()).unwrap_or_default())
}

/// Returns the fields of a request for moves, unless it only asks for their plan.
fn unless_dry(request: &impl Debug, options: Option<&v1::PlanOptions>) -> Option<String> {
    fields(request).filter(|_| options.is_none_or(|options| !options.dry_run))
}

fn applied(request: &v1::ApplyRequest) -> Option<String> {
    Some(match serde_json::from_slice(&request.command) {
        _ if request.is_by_node => return None,
        Ok(Command::ChangeUsers(_)) => "change_users".to_owned(),
        Ok(Command::Libraries { .. }) => "libraries".to_owned(),
        Ok(_) => String::from_utf8_lossy(&request.command).into_owned(),
        Err(_) => String::new(),
    })
}

/// Implements each method by that of the service. A method that changes something has its name, and the function that returns
/// the details of its record, or `None` for no record.
macro_rules! methods {
    (
        reading { $($read:ident($question:ident) -> $answer:ident;)* }
        changing { $($change:ident($request:ident) -> $reply:ident: $name:literal, $details:expr;)* }
    ) => {
        #[tonic::async_trait]
        impl MetaAdmin for Audited {
            $(async fn $read(&self, request: Request<v1::$question>) -> Result<Response<v1::$answer>, Status> {
                self.service.$read(request).await
            })*
            $(async fn $change(&self, request: Request<v1::$request>) -> Result<Response<v1::$reply>, Status> {
                let details: fn(&v1::$request) -> Option<String> = $details;
                let act = self.begin(&request, $name, details(request.get_ref()));
                act.end(MetaAdmin::$change(&self.service, request).await).await
            })*
        }
    };
}

methods! {
    reading {
        get_cluster(GetClusterRequest) -> Cluster;
        get_state(GetStateRequest) -> GetStateResponse;
        members(MembersRequest) -> MembersResponse;
        get_health(GetHealthRequest) -> GetHealthResponse;
        list_moves(ListMovesRequest) -> MoveList;
    }
    changing {
        apply(ApplyRequest) -> ApplyResponse: "Apply", applied;
        drain_storage(DrainStorageRequest) -> ChangeDone: "DrainStorage", fields;
        remove_storage(RemoveStorageRequest) -> ChangeDone: "RemoveStorage", fields;
        replace_storage(StorageDataRequest) -> ChangeDone: "ReplaceStorage", fields;
        accept_storage(StorageDataRequest) -> ChangeDone: "AcceptStorage", fields;
        remove_proxy(RemoveProxyRequest) -> ChangeDone: "RemoveProxy", fields;
        change_proxy(ChangeProxyRequest) -> ChangeDone: "ChangeProxy", fields;
        share_slots(ShareSlotsRequest) -> ChangeDone: "ShareSlots", fields;
        announce(AnnounceRequest) -> ChangeDone: "Announce", fields;
        place_leaders(PlaceLeadersRequest) -> ChangeDone: "PlaceLeaders", fields;
        add_namespace(NamespaceRequest) -> ChangeDone: "AddNamespace", fields;
        remove_namespace(NamespaceRequest) -> ChangeDone: "RemoveNamespace", fields;
        start_backup(StartBackupRequest) -> BackupStarted: "StartBackup", fields;
        set_backup_policy(SetBackupPolicyRequest) -> ChangeDone: "SetBackupPolicy", fields;
        forget_archive(ForgetArchiveRequest) -> ChangeDone: "ForgetArchive", fields;
        verify(VerifyRequest) -> ChangeDone: "Verify", fields;
        configure(ClusterSettings) -> ChangeDone: "Configure", fields;
        set_user(SetUserRequest) -> ChangeDone: "SetUser", |it| Some(it.name.clone());
        restore_libraries(RestoreLibrariesRequest) -> ChangeDone: "RestoreLibraries", |_| Some(String::new());
        repair_slots(RepairSlotsRequest) -> ChangeDone: "RepairSlots", fields;
        split_group(SplitGroupRequest) -> MovePlan: "SplitGroup", |it| unless_dry(it, it.options.as_ref());
        merge_groups(MergeGroupsRequest) -> MovePlan: "MergeGroups", |it| unless_dry(it, it.options.as_ref());
        move_slots(MoveSlotsRequest) -> MovePlan: "MoveSlots", |it| unless_dry(it, it.options.as_ref());
        grow(GrowRequest) -> MovePlan: "Grow", |it| unless_dry(it, it.options.as_ref());
        shrink(ShrinkRequest) -> MovePlan: "Shrink", |it| unless_dry(it, it.options.as_ref());
        cancel_move(CancelMoveRequest) -> MoveList: "CancelMove", fields;
        add_learner(AddLearnerRequest) -> MembersResponse: "AddLearner", fields;
        promote(PromoteRequest) -> MembersResponse: "Promote", fields;
        remove(RemoveRequest) -> MembersResponse: "Remove", fields;
        change_address(ChangeAddressRequest) -> MembersResponse: "ChangeAddress", fields;
    }
}
