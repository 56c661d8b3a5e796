//! The entries of meta's Raft log and the results of applying them. Both are encoded as JSON.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use topology::{Command, Outcome, Refused, StoreId, Version};

/// One entry of meta's Raft log: a command that changes the cluster state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// An id that the caller chooses to make retries safe: a proposal with a known id returns the earlier
    /// result and changes nothing. An empty id is not remembered.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub operation: String,
    pub command: Command,
    /// The stores from which the leader had no recent heartbeat when it proposed this entry. New groups avoid
    /// them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub silent: BTreeSet<StoreId>,
    /// The state version from which the command was computed. The command is ignored if the state has another
    /// version when it is applied. Only entries of the first data format have this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen: Option<Version>,
}

impl From<Command> for Proposal {
    /// Wraps a command in a proposal without an operation id, silent stores or an expected version.
    fn from(command: Command) -> Self {
        Self { operation: String::new(), command, silent: BTreeSet::new(), seen: None }
    }
}

/// The result of applying a proposal, which is remembered by operation id for retries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProposalResult {
    /// The version of the cluster state after the proposal was applied.
    pub version: Version,
    #[serde(default)]
    pub changed: bool,
    /// The Redis-style error text if the command was refused. Empty on success.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub error: String,
    /// The reply or Redis-style error text of each change in a `Command::Cluster`. Empty for other commands.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replies: Vec<Result<String, String>>,
}

impl ProposalResult {
    pub(crate) fn new(result: Result<Outcome, Refused>, version: Version) -> Self {
        match result {
            Ok(Outcome { version, changed, replies }) => {
                let replies = replies.into_iter().map(|reply| reply.map_err(|refused| refused.to_string()));
                Self { version, changed, error: String::new(), replies: replies.collect() }
            }
            Err(refused) => Self { version, changed: false, error: refused.to_string(), replies: Vec::new() },
        }
    }
}
