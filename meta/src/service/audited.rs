//! Records the calls of `MetaAdmin` that change something in the audit trail, before their replies leave.

use ::audit::{Class, Outcome, Record, Recorder, Via};
use daemon::{meta_client::LEADER_METADATA, security::Connected};
use proto::v1::{self, meta_admin_server::MetaAdmin};
use tonic::{Code, Request, Response, Status};

use super::{
    Service,
    wording::{self, DROPS_REPLICAS, Words, words},
};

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
    fn begin<T>(&self, request: &Request<T>, act: Option<(String, String)>) -> Act<'_> {
        let record = act.filter(|_| self.recorder.is_started()).map(|(action, details)| Record {
            user: Connected::user_of(request),
            address: Connected::of(request).map(|it| it.address.to_string()).unwrap_or_default(),
            details,
            ..Record::new(self.service.core.env.clock.now_ms(), Class::Admin, Via::Grpc, action)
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
            Err(status) => record.failed(wording::code(status.code())),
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

fn nothing<T>(_: &T) -> Option<Words> {
    Some(Words::default())
}

fn storage_data(request: &v1::StorageDataRequest) -> Option<Words> {
    Some(words(&request.node).with_if(request.lose_data, "even if data is lost"))
}

fn namespace(request: &v1::NamespaceRequest) -> Option<Words> {
    Some(words(&request.rule).with_if(request.drop_replicas, DROPS_REPLICAS))
}

/// Implements each method by that of the service. A method that changes something has its action, and the function that returns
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
            async fn apply(&self, request: Request<v1::ApplyRequest>) -> Result<Response<v1::ApplyResponse>, Status> {
                let v1::ApplyRequest { command, is_by_node, .. } = request.get_ref();
                let worded = (!is_by_node).then(|| wording::command(&self.service.core.states.borrow().state, command));
                let act = self.begin(&request, worded);
                act.end(MetaAdmin::apply(&self.service, request).await).await
            }
            $(async fn $change(&self, request: Request<v1::$request>) -> Result<Response<v1::$reply>, Status> {
                let details: fn(&v1::$request) -> Option<Words> = $details;
                let act = self.begin(&request, details(request.get_ref()).map(|details| ($name.to_owned(), details.text())));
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
        drain_storage(DrainStorageRequest) -> ChangeDone: "drain storage node",
            |it| Some(words(&it.node).with_if(it.undo, "undone"));
        remove_storage(RemoveStorageRequest) -> ChangeDone: "remove storage node",
            |it| Some(words(&it.node).with_if(it.lost, "as lost"));
        replace_storage(StorageDataRequest) -> ChangeDone: "replace storage node", storage_data;
        accept_storage(StorageDataRequest) -> ChangeDone: "accept storage node", storage_data;
        remove_proxy(RemoveProxyRequest) -> ChangeDone: "remove proxy", |it| Some(words(&it.proxy));
        change_proxy(ChangeProxyRequest) -> ChangeDone: "change proxy", |it| Some(wording::proxy_change(it));
        share_slots(ShareSlotsRequest) -> ChangeDone: "share slots evenly", nothing;
        announce(AnnounceRequest) -> ChangeDone: "announce",
            |it| Some(words(wording::masters(it.one_master, it.near_keys)));
        place_leaders(PlaceLeadersRequest) -> ChangeDone: "place leaders", |it| Some(wording::leaders(it));
        add_namespace(NamespaceRequest) -> ChangeDone: "add namespace", namespace;
        remove_namespace(NamespaceRequest) -> ChangeDone: "remove namespace", namespace;
        start_backup(StartBackupRequest) -> BackupStarted: "start backup", |it| Some(words(&it.name));
        set_backup_policy(SetBackupPolicyRequest) -> ChangeDone: "set backup policy",
            |it| Some(wording::backup_policy(it));
        forget_archive(ForgetArchiveRequest) -> ChangeDone: "forget the archive", nothing;
        verify(VerifyRequest) -> ChangeDone: "verify the replicas", nothing;
        configure(ClusterSettings) -> ChangeDone: "configure", |it| Some(wording::settings(it));
        set_user(SetUserRequest) -> ChangeDone: "set user", |it| Some(words(&it.name));
        restore_libraries(RestoreLibrariesRequest) -> ChangeDone: "restore function libraries", nothing;
        repair_slots(RepairSlotsRequest) -> ChangeDone: "repair slots", |it| {
            let slots = words(format!("{} for group {}", wording::slots(&it.slots), it.group));
            Some(slots.with_if(it.hide_keys, "hiding the keys of other groups"))
        };
        split_group(SplitGroupRequest) -> MovePlan: "split group", |it| words(it.group).unless_dry(it.options.as_ref());
        merge_groups(MergeGroupsRequest) -> MovePlan: "merge groups",
            |it| wording::ids(&[it.one, it.other]).unless_dry(it.options.as_ref());
        move_slots(MoveSlotsRequest) -> MovePlan: "move slots",
            |it| words(format!("{} to group {}", wording::slots(&it.slots), it.group)).unless_dry(it.options.as_ref());
        grow(GrowRequest) -> MovePlan: "grow", |it| wording::group_count(it.groups).unless_dry(it.options.as_ref());
        shrink(ShrinkRequest) -> MovePlan: "shrink", |it| wording::group_count(it.groups).unless_dry(it.options.as_ref());
        cancel_move(CancelMoveRequest) -> MoveList: "cancel move", |it| Some(words(it.id));
        add_learner(AddLearnerRequest) -> MembersResponse: "add meta node",
            |it| Some(words(format!("{} at {}", it.id, it.addr)));
        promote(PromoteRequest) -> MembersResponse: "promote meta node", |it| Some(wording::ids(&it.ids));
        remove(RemoveRequest) -> MembersResponse: "remove meta node",
            |it| Some(wording::ids(&it.ids).with_if(it.keep_as_learners, "kept as a learner"));
        change_address(ChangeAddressRequest) -> MembersResponse: "change the address of meta node",
            |it| Some(words(format!("{} to {}", it.id, it.addr)));
    }
}
