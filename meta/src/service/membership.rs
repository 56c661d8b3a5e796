//! The `MetaAdmin` calls that change the members of meta's own group. Requests are validated here and carried
//! out by [`MembershipChanger`](crate::membership::MembershipChanger).

use std::collections::BTreeSet;

use daemon::{security::Caller, tls::Role};
use proto::v1::{AddLearnerRequest, ChangeAddressRequest, MembersResponse, PromoteRequest, RemoveRequest};
use tonic::{Request, Response, Status};

use super::{Service, registration::check_addr};
use crate::{
    generations::Claim,
    membership::{ChangeError, MembershipChange},
    peers::{self, PeerReply},
};

/// The maximum number of node ids in one request, which is more than meta can have members.
const IDS_MAX: usize = 256;

impl Service {
    /// Takes note of the claim with which another meta node asks for the members, if there is one.
    pub(super) fn hear_claim<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let Some(claim) = Claim::read(request.metadata()) else { return Ok(()) };
        Caller::of(request).require(&[Role::Meta], "report the directory of a meta node")?;
        check_addr("addr", &claim.addr)?;
        let consensus = &self.core.consensus;
        consensus.generations.hear(claim, &consensus.members());
        Ok(())
    }

    pub(super) fn members_response(&self) -> Response<MembersResponse> {
        let consensus = &self.core.consensus;
        let view = consensus.members();
        let history_id = consensus.history_id();
        peers::encode_reply(PeerReply { view, history_id, process: Some(consensus.process) })
    }

    pub(super) async fn change_members(
        &self,
        request: impl TryInto<MembershipChange, Error = Status>,
    ) -> Result<Response<MembersResponse>, Status> {
        match self.membership.change(request.try_into()?).await {
            Ok(()) => Ok(self.members_response()),
            // This status has no leader address in its metadata, so the client does not take it for a
            // redirect.
            Err(ChangeError::Refused(refusal)) => Err(Status::failed_precondition(refusal.to_string())),
            Err(ChangeError::Failed(error)) => Err(self.propose_status(error)),
        }
    }
}

impl TryFrom<AddLearnerRequest> for MembershipChange {
    type Error = Status;

    fn try_from(request: AddLearnerRequest) -> Result<Self, Status> {
        check_addr("addr", &request.addr)?;
        match request.id {
            0 => Err(Status::invalid_argument("id: must not be 0")),
            id => Ok(Self::AddLearner { id, addr: request.addr }),
        }
    }
}

impl TryFrom<ChangeAddressRequest> for MembershipChange {
    type Error = Status;

    fn try_from(request: ChangeAddressRequest) -> Result<Self, Status> {
        check_addr("addr", &request.addr)?;
        Ok(Self::ChangeAddress { id: request.id, addr: request.addr })
    }
}

impl TryFrom<PromoteRequest> for MembershipChange {
    type Error = Status;

    fn try_from(request: PromoteRequest) -> Result<Self, Status> {
        Ok(Self::Promote(some_ids(request.ids)?))
    }
}

impl TryFrom<RemoveRequest> for MembershipChange {
    type Error = Status;

    fn try_from(request: RemoveRequest) -> Result<Self, Status> {
        Ok(Self::Remove { ids: some_ids(request.ids)?, keep_as_learners: request.keep_as_learners })
    }
}

fn some_ids(ids: Vec<u64>) -> Result<BTreeSet<u64>, Status> {
    match (1..=IDS_MAX).contains(&ids.len()) {
        true => Ok(ids.into_iter().collect()),
        false => Err(Status::invalid_argument(format!("ids: 1 to {IDS_MAX}"))),
    }
}
