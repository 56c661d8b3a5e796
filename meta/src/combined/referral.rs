//! The gRPC services of a server without a meta node. They answer like a follower: `Members` with what the server
//! has last heard, and every other call with the address of meta's leader.

use std::sync::Arc;

use daemon::grpc;
use proto::v1::{
    activity_server::{Activity, ActivityServer},
    meta_admin_server::{MetaAdmin, MetaAdminServer},
    meta_server::{Meta, MetaServer},
    *,
};
use tonic::{Request, Response, Status, Streaming, service::interceptor::InterceptedService};
use topology::FORMAT;

use super::Contacts;
use crate::{
    history::HistoryId,
    peers::{self, PeerReply},
    service::{redirect, reflection},
};

type Reply<T> = Result<Response<T>, Status>;

#[derive(Clone)]
struct Referral {
    /// The id that the server's meta node will have if it becomes a member.
    id: u64,
    peers: Vec<String>,
    contacts: Arc<Contacts>,
}

pub(super) fn router(id: u64, peers: Vec<String>, contacts: Arc<Contacts>) -> anyhow::Result<grpc::Router> {
    let referral = Referral { id, peers, contacts: contacts.clone() };
    let admit = move |request: Request<()>| {
        contacts.hear(&request);
        contacts.own_cluster().admit(&request).map(|_| request)
    };
    let admin = MetaAdminServer::new(referral.clone()).max_decoding_message_size(grpc::MESSAGE_BYTES_MAX);
    let readiness = daemon::http::Readiness::default();
    readiness.set(true);
    Ok(grpc::server()
        .add_service(daemon::health::service(readiness))
        .add_service(InterceptedService::new(MetaServer::new(referral.clone()), admit.clone()))
        .add_service(InterceptedService::new(ActivityServer::new(referral), admit.clone()))
        .add_service(InterceptedService::new(admin, admit))
        .add_service(reflection()?))
}

impl Referral {
    fn last_heard(&self) -> Response<MembersResponse> {
        let heard = self.contacts.latest().group().map(|(_, reply)| reply.clone()).unwrap_or_default();
        let view = MembersResponse {
            members: heard.view.members,
            leader: heard.view.leader,
            term: heard.view.term,
            format: FORMAT,
            own_id: self.id,
            peers: self.peers.clone(),
            ..MembersResponse::default()
        };
        let history_id = heard.history_id.or_else(|| HistoryId::new(&self.contacts.living_cluster()?, None));
        peers::encode_reply(PeerReply { view, history_id, process: None })
    }

    fn refer<T>(&self) -> Reply<T> {
        Err(redirect(self.contacts.latest().leader().map(|(addr, _)| addr.to_owned())))
    }
}

/// Implements a service: the items in braces as they are, and each listed call by naming the leader.
macro_rules! refer {
    ($service:ident { $($own:tt)* } $($call:ident($request:ty) -> $reply:ty;)*) => {
        #[tonic::async_trait]
        impl $service for Referral {
            $($own)*
            $(async fn $call(&self, _: Request<$request>) -> Reply<$reply> {
                self.refer()
            })*
        }
    };
}

refer! {
    MetaAdmin {
        async fn members(&self, _: Request<MembersRequest>) -> Reply<MembersResponse> {
            Ok(self.last_heard())
        }
    }
    get_cluster(GetClusterRequest) -> Cluster;
    get_state(GetStateRequest) -> GetStateResponse;
    get_health(GetHealthRequest) -> GetHealthResponse;
    apply(ApplyRequest) -> ApplyResponse;
    drain_storage(DrainStorageRequest) -> ChangeDone;
    remove_storage(RemoveStorageRequest) -> ChangeDone;
    replace_storage(StorageDataRequest) -> ChangeDone;
    accept_storage(StorageDataRequest) -> ChangeDone;
    remove_proxy(RemoveProxyRequest) -> ChangeDone;
    change_proxy(ChangeProxyRequest) -> ChangeDone;
    share_slots(ShareSlotsRequest) -> ChangeDone;
    announce(AnnounceRequest) -> ChangeDone;
    add_namespace(NamespaceRequest) -> ChangeDone;
    remove_namespace(NamespaceRequest) -> ChangeDone;
    set_backup_policy(SetBackupPolicyRequest) -> ChangeDone;
    forget_archive(ForgetArchiveRequest) -> ChangeDone;
    verify(VerifyRequest) -> ChangeDone;
    configure(ClusterSettings) -> ChangeDone;
    set_user(SetUserRequest) -> ChangeDone;
    restore_libraries(RestoreLibrariesRequest) -> ChangeDone;
    repair_slots(RepairSlotsRequest) -> ChangeDone;
    start_backup(StartBackupRequest) -> BackupStarted;
    split_group(SplitGroupRequest) -> MovePlan;
    merge_groups(MergeGroupsRequest) -> MovePlan;
    move_slots(MoveSlotsRequest) -> MovePlan;
    grow(GrowRequest) -> MovePlan;
    shrink(ShrinkRequest) -> MovePlan;
    place_leaders(PlaceLeadersRequest) -> ChangeDone;
    list_moves(ListMovesRequest) -> MoveList;
    cancel_move(CancelMoveRequest) -> MoveList;
    add_learner(AddLearnerRequest) -> MembersResponse;
    promote(PromoteRequest) -> MembersResponse;
    remove(RemoveRequest) -> MembersResponse;
    change_address(ChangeAddressRequest) -> MembersResponse;
}

refer! {
    Meta {
        type WatchStream = futures::stream::Empty<Result<WatchEvent, Status>>;
    }
    register_storage(RegisterStorageRequest) -> RegisterStorageResponse;
    register_proxy(RegisterProxyRequest) -> RegisterProxyResponse;
    watch(Streaming<Heartbeat>) -> Self::WatchStream;
}

refer! {
    Activity {}
    report(ActivityReport) -> ReportReceipt;
    get(GetActivityRequest) -> ClusterActivity;
}
