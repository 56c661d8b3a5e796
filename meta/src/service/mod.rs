//! The gRPC services of a meta node. `tonic::Status` is not used outside this module.

mod admin;
mod health;
mod membership;
mod registration;
mod watch_session;

use std::sync::Arc;

use daemon::meta_client::LEADER_METADATA;
use tonic::Status;

use crate::{
    consensus::ProposeError,
    core::{Core, Leadership, PropagationError},
    membership::MembershipChanger,
};

/// The implementation of the `Meta` and `MetaAdmin` gRPC services. Clones share the same state.
#[derive(Clone)]
pub(crate) struct Service {
    core: Arc<Core>,
    membership: MembershipChanger,
}

impl Service {
    pub fn new(core: Arc<Core>, membership: MembershipChanger) -> Self {
        Self { core, membership }
    }

    fn leadership(&self) -> Result<Leadership, Status> {
        self.core.leadership().ok_or_else(|| not_leader(&self.core))
    }

    fn propose_status(&self, error: ProposeError) -> Status {
        match error {
            ProposeError::NotLeader => not_leader(&self.core),
            unknown @ ProposeError::Unknown(_) => Status::deadline_exceeded(unknown.to_string()),
        }
    }

    fn propagation_status(&self, error: PropagationError) -> Status {
        let text = match error {
            PropagationError::LeadershipLost => {
                "committed, but leadership was lost before it was in force everywhere"
            }
            PropagationError::Timeout => "committed, but not yet in force everywhere",
        };
        Status::deadline_exceeded(text)
    }
}

/// Returns the error status of a node that does not lead: a redirect to the leader, or `UNAVAILABLE` if none
/// is known.
fn not_leader(core: &Core) -> Status {
    let leads_itself = core.consensus.leading_term().is_some();
    let leader = core.consensus.leader_addr().filter(|_| !leads_itself);
    match leader.and_then(|addr| addr.parse().ok()) {
        Some(addr) => {
            let mut status = Status::failed_precondition("this node does not lead meta");
            status.metadata_mut().insert(LEADER_METADATA, addr);
            status
        }
        None => Status::unavailable("this node knows of no leader of meta"),
    }
}
