//! The gRPC calls that meta nodes make to each other outside Raft: querying the members, and reporting a new
//! address.

use std::time::Duration;

use daemon::{env::Env, grpc};
use proto::{
    OwnCluster, is_of_another_cluster,
    v1::{ChangeAddressRequest, MembersRequest, MembersResponse, meta_admin_client::MetaAdminClient},
};
use tokio::time::timeout;
use tonic::{
    Request, Response,
    metadata::{AsciiMetadataValue, MetadataMap},
};

use crate::lineage::Lineage;

const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for reporting a new address. It is long because the leader must commit a log entry before it
/// replies.
const TELL_TIMEOUT: Duration = Duration::from_secs(5);
/// The gRPC metadata key under which a meta node sends its history id in a reply.
const LINEAGE: &str = "miraft-lineage";
/// The gRPC metadata key under which a meta node sends its random process id in a reply.
const PROCESS: &str = "miraft-process";

/// A meta node's reply to a members query: its view of the group, its history id and its process id.
#[derive(Debug, Clone, Default)]
pub(crate) struct Answer {
    pub view: MembersResponse,
    /// The node's history id. `None` if the node is not a member, does not know its id yet, or runs an
    /// earlier build.
    pub lineage: Option<Lineage>,
    /// A random id that distinguishes processes running from copies of one directory. `None` for an earlier
    /// build.
    pub process: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NoAnswer {
    Silent,
    /// The node at that address belongs to another cluster.
    Foreign,
}

/// Queries the meta node at `addr` for its view of the group. `own` identifies the caller's cluster.
pub(crate) async fn ask(env: &Env, addr: &str, own: &OwnCluster) -> Result<Answer, NoAnswer> {
    let channel = grpc::channel(env, addr).map_err(|_| NoAnswer::Silent)?;
    let mut admin = MetaAdminClient::new(channel);
    let request = own.signed(Request::new(MembersRequest {}));
    match timeout(ASK_TIMEOUT, admin.members(request)).await {
        Ok(Ok(response)) => {
            let (lineage, process) = (lineage_in(response.metadata()), process_in(response.metadata()));
            Ok(Answer { view: response.into_inner(), lineage, process })
        }
        Ok(Err(status)) if is_of_another_cluster(&status) => Err(NoAnswer::Foreign),
        _ => Err(NoAnswer::Silent),
    }
}

/// Encodes a node's reply to a members query, with its history id and process id as gRPC metadata.
pub(crate) fn answer(answer: Answer) -> Response<MembersResponse> {
    let mut response = Response::new(answer.view);
    let lineage = answer.lineage.map(|lineage| lineage.to_string());
    let process = answer.process.map(|process| process.to_string());
    for (key, text) in [(LINEAGE, lineage), (PROCESS, process)] {
        let text: Option<AsciiMetadataValue> = text.and_then(|text| text.parse().ok());
        if let Some(text) = text {
            response.metadata_mut().insert(key, text);
        }
    }
    response
}

fn lineage_in(metadata: &MetadataMap) -> Option<Lineage> {
    Lineage::parse(metadata.get(LINEAGE)?.to_str().ok()?)
}

fn process_in(metadata: &MetadataMap) -> Option<u64> {
    metadata.get(PROCESS)?.to_str().ok()?.parse().ok()
}

/// Reports to the leader at the address `leader` that the member `id` is now at `addr`. Returns the reason on
/// failure.
pub(crate) async fn tell_address(
    env: &Env,
    leader: &str,
    own: &OwnCluster,
    (id, addr): (u64, &str),
) -> Result<(), String> {
    let channel = grpc::channel(env, leader).map_err(|error| error.to_string())?;
    let request = own.signed(Request::new(ChangeAddressRequest { id, addr: addr.to_owned() }));
    match timeout(TELL_TIMEOUT, MetaAdminClient::new(channel).change_address(request)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(status)) => Err(grpc::cause_of(&status)),
        Err(_) => Err("no answer".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_says_who_gives_it() {
        let (lineage, process) = (Lineage::new("c", None), Some(7));
        let full = answer(Answer { lineage: lineage.clone(), process, ..Answer::default() });
        assert_eq!((lineage_in(full.metadata()), process_in(full.metadata())), (lineage, process));
        let earlier = answer(Answer::default());
        assert_eq!((lineage_in(earlier.metadata()), process_in(earlier.metadata())), (None, None));
    }
}
