//! The gRPC services of a server without a meta node. They answer like a follower: `Members` with what the server
//! has last heard, and every other call with the address of meta's leader.

use std::sync::Arc;

use daemon::grpc;
use proto::v1::{
    self, AddLearnerRequest, ApplyRequest, ApplyResponse, ChangeAddressRequest, GetHealthRequest,
    GetHealthResponse, GetStateRequest, GetStateResponse, Heartbeat, MembersRequest, MembersResponse,
    PromoteRequest, RegisterProxyRequest, RegisterProxyResponse, RegisterStorageRequest,
    RegisterStorageResponse, RemoveRequest, WatchEvent,
    meta_admin_server::{MetaAdmin, MetaAdminServer},
    meta_server::{Meta, MetaServer},
};
use tonic::{Request, Response, Status, Streaming, service::interceptor::InterceptedService};
use topology::FORMAT;

use super::Contacts;
use crate::{
    history::HistoryId,
    peers::{self, PeerReply},
    service::redirect,
};

type Reply<T> = Result<Response<T>, Status>;

#[derive(Clone)]
struct Referral {
    /// The id that the server's meta node will have if it becomes a member.
    id: u64,
    peers: Vec<String>,
    contacts: Arc<Contacts>,
}

pub(super) fn router(id: u64, peers: Vec<String>, contacts: Arc<Contacts>) -> grpc::Router {
    let referral = Referral { id, peers, contacts: contacts.clone() };
    let admit = move |request: Request<()>| {
        contacts.hear(&request);
        contacts.own_cluster().admit(&request).map(|_| request)
    };
    let admin = MetaAdminServer::new(referral.clone()).max_decoding_message_size(grpc::MESSAGE_BYTES_MAX);
    grpc::server()
        .add_service(InterceptedService::new(MetaServer::new(referral), admit.clone()))
        .add_service(InterceptedService::new(admin, admit))
}

impl Referral {
    fn refer<T>(&self) -> Reply<T> {
        Err(redirect(self.contacts.latest().leader().map(|(addr, _)| addr.to_owned())))
    }
}

#[tonic::async_trait]
impl MetaAdmin for Referral {
    async fn members(&self, _: Request<MembersRequest>) -> Reply<MembersResponse> {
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
        Ok(peers::encode_reply(PeerReply { view, history_id, process: None }))
    }

    async fn get_state(&self, _: Request<GetStateRequest>) -> Reply<GetStateResponse> {
        self.refer()
    }

    async fn get_health(&self, _: Request<GetHealthRequest>) -> Reply<GetHealthResponse> {
        self.refer()
    }

    async fn apply(&self, _: Request<ApplyRequest>) -> Reply<ApplyResponse> {
        self.refer()
    }

    async fn split_group(&self, _: Request<v1::SplitGroupRequest>) -> Reply<v1::MovePlan> {
        self.refer()
    }

    async fn merge_groups(&self, _: Request<v1::MergeGroupsRequest>) -> Reply<v1::MovePlan> {
        self.refer()
    }

    async fn move_slots(&self, _: Request<v1::MoveSlotsRequest>) -> Reply<v1::MovePlan> {
        self.refer()
    }

    async fn grow(&self, _: Request<v1::GrowRequest>) -> Reply<v1::MovePlan> {
        self.refer()
    }

    async fn list_moves(&self, _: Request<v1::ListMovesRequest>) -> Reply<v1::MoveList> {
        self.refer()
    }

    async fn cancel_move(&self, _: Request<v1::CancelMoveRequest>) -> Reply<v1::MoveList> {
        self.refer()
    }

    async fn add_learner(&self, _: Request<AddLearnerRequest>) -> Reply<MembersResponse> {
        self.refer()
    }

    async fn promote(&self, _: Request<PromoteRequest>) -> Reply<MembersResponse> {
        self.refer()
    }

    async fn remove(&self, _: Request<RemoveRequest>) -> Reply<MembersResponse> {
        self.refer()
    }

    async fn change_address(&self, _: Request<ChangeAddressRequest>) -> Reply<MembersResponse> {
        self.refer()
    }
}

#[tonic::async_trait]
impl Meta for Referral {
    type WatchStream = futures::stream::Empty<Result<WatchEvent, Status>>;

    async fn register_storage(&self, _: Request<RegisterStorageRequest>) -> Reply<RegisterStorageResponse> {
        self.refer()
    }

    async fn register_proxy(&self, _: Request<RegisterProxyRequest>) -> Reply<RegisterProxyResponse> {
        self.refer()
    }

    async fn watch(&self, _: Request<Streaming<Heartbeat>>) -> Reply<Self::WatchStream> {
        self.refer()
    }
}
