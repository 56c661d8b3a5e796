//! The entire state of meta's state machine as one JSON document, which is the content of checkpoints and
//! snapshots.

use std::collections::{BTreeSet, HashMap, VecDeque};

use raft_rocks::{LogId, StoredMembership};
use serde::{Deserialize, Serialize};
use topology::{ClusterState, Command, Libraries, Outcome, Refused};

use crate::{
    history::begins_recovery,
    proposal::{Proposal, ProposalResult},
};

/// The number of operation results that are remembered for retries. The oldest is evicted first.
const OPERATIONS_MAX: usize = 4096;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Document {
    /// The id of the last applied log entry.
    pub applied: Option<LogId>,
    pub membership: StoredMembership,
    /// The ids of all meta nodes that have ever been voters.
    #[serde(default)]
    pub voted: BTreeSet<u64>,
    /// The id of the log entry that the most recent `miraft recover` wrote.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovered: Option<LogId>,
    pub state: ClusterState,
    /// The libraries of Redis functions that are loaded in the cluster.
    #[serde(default)]
    pub libraries: Libraries,
    #[serde(default)]
    operations: Operations,
}

impl Document {
    /// Applies a membership entry: stores the members, records the voters, and detects whether a recovery
    /// wrote the entry.
    pub fn apply_membership(&mut self, membership: StoredMembership) {
        if let (Some(last), Some(id)) = (&self.applied, membership.log_id())
            && begins_recovery(last, id)
        {
            self.recovered = Some(*id);
        }
        // Record the previous membership's voters too, because checkpoints of earlier builds do not list
        // them.
        self.voted.extend(self.membership.membership().voter_ids());
        self.voted.extend(membership.membership().voter_ids());
        self.membership = membership;
    }

    /// Applies a proposal and returns its result. A repeated operation id returns the first result and
    /// changes nothing.
    pub fn answer(&mut self, proposal: &Proposal) -> ProposalResult {
        if let Some(answer) = self.operations.get(&proposal.operation) {
            return answer.clone();
        }
        let result = self.apply(proposal);
        let answer = ProposalResult::new(result, self.state.version);
        self.operations.remember(&proposal.operation, &answer);
        answer
    }

    fn apply(&mut self, proposal: &Proposal) -> Result<Outcome, Refused> {
        let version = self.state.version;
        if proposal.seen.is_some_and(|seen| seen != version) {
            return Ok(Outcome { version, changed: false, replies: Vec::new() });
        }
        match &proposal.command {
            Command::Libraries { libraries } => {
                let changed = self.libraries.apply(libraries)?;
                Ok(Outcome { version, changed, replies: Vec::new() })
            }
            command => self.state.apply_avoiding(command, &proposal.silent),
        }
    }
}

/// A bounded cache of the most recent results by operation id. It is identical on every replica.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(from = "VecDeque<(String, ProposalResult)>", into = "VecDeque<(String, ProposalResult)>")]
struct Operations {
    oldest_first: VecDeque<String>,
    answers: HashMap<String, ProposalResult>,
}

impl Operations {
    fn get(&self, operation: &str) -> Option<&ProposalResult> {
        self.answers.get(operation)
    }

    fn remember(&mut self, operation: &str, answer: &ProposalResult) {
        if operation.is_empty() {
            return;
        }
        if self.oldest_first.len() == OPERATIONS_MAX
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.answers.remove(&oldest);
        }
        self.oldest_first.push_back(operation.to_owned());
        self.answers.insert(operation.to_owned(), answer.clone());
    }
}

impl From<VecDeque<(String, ProposalResult)>> for Operations {
    fn from(list: VecDeque<(String, ProposalResult)>) -> Self {
        let mut operations = Self::default();
        for (operation, answer) in &list {
            operations.remember(operation, answer);
        }
        operations
    }
}

impl From<Operations> for VecDeque<(String, ProposalResult)> {
    fn from(mut operations: Operations) -> Self {
        let take =
            |operation: String| operations.answers.remove(&operation).map(|answer| (operation, answer));
        operations.oldest_first.into_iter().filter_map(take).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use raft_rocks::{Member, Membership};
    use topology::{Change, Command, Fronting, ProxyId, StoreId};

    use super::*;

    fn members(term: u64, index: u64, voters: &[u64]) -> StoredMembership {
        let id = LogId::new(raft_rocks::committed_leader_id(term, 1), index);
        let nodes = voters.iter().map(|id| (*id, Member::default())).collect::<BTreeMap<_, _>>();
        let membership = Membership::new(vec![voters.iter().copied().collect()], nodes).unwrap();
        StoredMembership::new(Some(id), membership)
    }

    #[test]
    fn a_recovery_is_distinguished_from_other_membership_changes() {
        let mut document = Document::default();
        let mut take = |membership: StoredMembership, last: Option<(u64, u64)>| {
            // Set the id of the entry that precedes the membership entry.
            document.applied =
                last.map(|(term, index)| LogId::new(raft_rocks::committed_leader_id(term, 1), index));
            document.apply_membership(membership);
            document.recovered.map(|id| id.index)
        };
        assert_eq!(take(members(0, 0, &[1, 2, 3]), None), None, "the first ones");
        assert_eq!(take(members(5, 80, &[1, 2, 3, 4]), Some((5, 79))), None);
        assert_eq!(take(members(6, 104, &[1]), Some((5, 103))), Some(104));
        assert_eq!(take(members(7, 106, &[1, 5]), Some((7, 105))), Some(104), "the last one stays");
        assert_eq!(document.voted, [1, 2, 3, 4, 5].into());
    }

    fn init(operation: &str, cluster_id: &str) -> Proposal {
        let command = Command::Init { cluster_id: cluster_id.into(), replication: 3, format: 0 };
        Proposal { operation: operation.into(), ..command.into() }
    }

    #[test]
    fn a_retry_gets_the_first_answer_also_after_a_restart() {
        let mut document = Document::default();
        let refused = Proposal { operation: "a".into(), ..Command::Bootstrap { groups: 1 }.into() };
        let first = document.answer(&refused);
        assert_eq!(first.error, "ERR The cluster is not initialised");
        assert!(document.answer(&init("b", "c")).changed);
        let json = serde_json::to_vec(&document).unwrap();
        let mut restarted: Document = serde_json::from_slice(&json).unwrap();
        assert_eq!(restarted.answer(&refused), first);
        assert!(restarted.answer(&init("b", "c")).changed, "what was answered, not what would be now");
        assert!(!restarted.answer(&init("", "c")).changed);
    }

    /// Replays a log of the first data format, in which a proxy was forgotten while a proposal to assign it a
    /// group was in flight.
    #[test]
    fn roles_that_were_made_from_an_older_state_change_nothing() {
        let mut document = Document::default();
        let [one, two] = [7000, 7001].map(|port| ProxyId::of_address("h", port));
        let register = |proxy: &ProxyId, announce_port| Command::RegisterProxy {
            proxy: proxy.clone(),
            announce_host: "h".into(),
            announce_port,
            announce_hostname: String::new(),
            incarnation: 1,
            apart: false,
        };
        let store = Command::RegisterStore { store: StoreId(1), name: "s".into(), rpc_addr: "s:1".into() };
        document.answer(&init("", "c"));
        for command in [store, Command::Bootstrap { groups: 1 }, register(&one, 7000), register(&two, 7001)] {
            assert!(document.answer(&command.into()).changed);
        }
        let fronts = document.state.groups.keys().copied().collect();
        let roles = [(two.clone(), Fronting { fronts, master: None })].into();
        let spread = Proposal { seen: Some(document.state.version), ..Command::SetFronts { roles }.into() };
        let forget = Command::Cluster { at: one, changes: vec![Change::Forget { node: two.to_string() }] };
        let forgotten = document.answer(&forget.into());
        let answer = document.answer(&spread);
        assert_eq!((answer.changed, answer.version, answer.error), (false, forgotten.version, String::new()));
        assert!(document.state.proxies[&two].fronts.is_empty());
        assert!(document.answer(&Proposal { seen: Some(answer.version), ..spread }).changed);
    }

    #[test]
    fn an_entry_of_an_earlier_build_counts_for_any_state() {
        let entry = r#"{"command":{"do":"set_fronts","roles":{}}}"#;
        let proposal: Proposal = serde_json::from_str(entry).unwrap();
        assert_eq!(proposal, Proposal::from(Command::SetFronts { roles: [].into() }));
    }

    #[test]
    fn remembered_results_are_bounded() {
        let mut document = Document::default();
        for n in 0..OPERATIONS_MAX + 10 {
            document.answer(&init(&n.to_string(), "c"));
        }
        assert_eq!(document.operations.answers.len(), OPERATIONS_MAX);
        assert!(document.operations.get("9").is_none() && document.operations.get("10").is_some());
    }
}
