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
    transport::Channel,
};

use crate::history::HistoryId;

const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for reporting a new address. It is long because the leader must commit a log entry before it
/// replies.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// The gRPC metadata key under which a meta node sends its history id in a reply.
const HISTORY_ID_KEY: &str = "miraft-lineage";
/// The gRPC metadata key under which a meta node sends its random process id in a reply.
const PROCESS_KEY: &str = "miraft-process";

/// A meta node's reply to a members query: its view of the group, its history id and its process id.
#[derive(Debug, Clone, Default)]
pub(crate) struct PeerReply {
    pub view: MembersResponse,
    /// The node's history id. `None` if the node is not a member, does not know its id yet, or runs an
    /// earlier build.
    pub history_id: Option<HistoryId>,
    /// A random id that distinguishes processes running from copies of one directory. `None` for an earlier
    /// build.
    pub process: Option<u64>,
}

impl PeerReply {
    pub fn is_from_leader(&self) -> bool {
        self.view.leader != 0 && self.view.leader == self.view.own_id
    }

    /// Returns true if the replying node counts the node `id` as a member.
    pub fn lists(&self, id: u64) -> bool {
        self.view.members.iter().any(|member| member.id == id)
    }

    /// Returns true if this is the reply of a leader whose group has no place for the node with the view `own`:
    /// it was recovered without that node, or has committed its removal. A removal that is not committed may be
    /// undone by the next leader, which may need the node's vote.
    pub fn excludes(&self, own: &MembersResponse, own_history: &HistoryId) -> bool {
        let (Some(history), view) = (&self.history_id, &self.view) else { return false };
        let is_recent = view.term > own.term || view.last_index >= own.last_index;
        let is_removed = is_recent && view.applied_index >= view.last_index && !self.lists(own.own_id);
        self.is_from_leader()
            && (own_history.is_superseded_by(history) || history == own_history && is_removed)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueryError {
    Silent,
    /// The node at that address belongs to another cluster.
    Foreign,
}

/// Queries the meta node at `addr` for its view of the group. `own` identifies the caller's cluster.
pub(crate) async fn query(env: &Env, addr: &str, own: &OwnCluster) -> Result<PeerReply, QueryError> {
    let channel = grpc::meta_channel(env, addr).map_err(|_| QueryError::Silent)?;
    query_over(channel, own.signed(Request::new(MembersRequest {}))).await
}

/// Sends a members query over an existing channel.
pub(crate) async fn query_over(
    channel: Channel,
    request: Request<MembersRequest>,
) -> Result<PeerReply, QueryError> {
    match timeout(QUERY_TIMEOUT, MetaAdminClient::new(channel).members(request)).await {
        Ok(Ok(response)) => {
            let history_id = history_id_in(response.metadata());
            let process = process_in(response.metadata());
            Ok(PeerReply { view: response.into_inner(), history_id, process })
        }
        Ok(Err(status)) if is_of_another_cluster(&status) => Err(QueryError::Foreign),
        _ => Err(QueryError::Silent),
    }
}

/// Encodes a node's reply to a members query, with its history id and process id as gRPC metadata.
pub(crate) fn encode_reply(answer: PeerReply) -> Response<MembersResponse> {
    let mut response = Response::new(answer.view);
    let history_id = answer.history_id.map(|history_id| history_id.to_string());
    let process = answer.process.map(|process| process.to_string());
    for (key, text) in [(HISTORY_ID_KEY, history_id), (PROCESS_KEY, process)] {
        let text: Option<AsciiMetadataValue> = text.and_then(|text| text.parse().ok());
        if let Some(text) = text {
            response.metadata_mut().insert(key, text);
        }
    }
    response
}

fn history_id_in(metadata: &MetadataMap) -> Option<HistoryId> {
    HistoryId::parse(metadata.get(HISTORY_ID_KEY)?.to_str().ok()?)
}

fn process_in(metadata: &MetadataMap) -> Option<u64> {
    metadata.get(PROCESS_KEY)?.to_str().ok()?.parse().ok()
}

/// Reports to the leader at the address `leader` that the member `id` is now at `addr`. Returns the reason on
/// failure.
pub(crate) async fn report_address(
    env: &Env,
    leader: &str,
    own: &OwnCluster,
    (id, addr): (u64, &str),
) -> Result<(), String> {
    let channel = grpc::meta_channel(env, leader).map_err(|error| error.to_string())?;
    let request = own.signed(Request::new(ChangeAddressRequest { id, addr: addr.to_owned() }));
    match timeout(REPORT_TIMEOUT, MetaAdminClient::new(channel).change_address(request)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(status)) => Err(grpc::cause_of(&status)),
        Err(_) => Err("no answer".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use proto::v1::MetaMember;

    use super::*;

    #[test]
    fn only_a_leader_of_the_same_cluster_with_a_committed_removal_excludes_a_node() {
        let own = MembersResponse { own_id: 3, term: 5, last_index: 100, ..MembersResponse::default() };
        let excludes = |history: &str, change: fn(&mut MembersResponse)| {
            let mut view = MembersResponse { own_id: 1, leader: 1, applied_index: 100, ..own.clone() };
            change(&mut view);
            let reply = PeerReply { view, history_id: HistoryId::parse(history), process: None };
            reply.excludes(&own, &HistoryId::parse("c").unwrap())
        };
        assert!(excludes("c", |_| {}));
        assert!(excludes("c-2-1-7", |view| (view.term, view.last_index) = (2, 8)));
        assert!(!excludes("d", |_| {}) && !excludes("", |_| {}));
        assert!(!excludes("c", |view| view.leader = 2));
        assert!(!excludes("c", |view| view.last_index = 101));
        assert!(!excludes("c", |view| view.last_index = 99));
        assert!(!excludes("c", |view| view.members.push(MetaMember { id: 3, ..MetaMember::default() })));
    }

    #[test]
    fn a_reply_carries_its_history_id_and_process_id() {
        let (history_id, process) = (HistoryId::new("c", None), Some(7));
        let full =
            encode_reply(PeerReply { history_id: history_id.clone(), process, ..PeerReply::default() });
        assert_eq!((history_id_in(full.metadata()), process_in(full.metadata())), (history_id, process));
        let earlier = encode_reply(PeerReply::default());
        assert_eq!((history_id_in(earlier.metadata()), process_in(earlier.metadata())), (None, None));
    }
}
