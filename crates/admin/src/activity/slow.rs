//! The slow commands of all proxies, as far as a viewer may read their keys.

use proto::v1::{self, wait::Cause};
use serde::Serialize;
use topology::{ClusterState, ProxyId};

use super::MayRead;
use crate::names;

#[derive(Debug, Clone, Serialize)]
pub struct SlowCommand {
    /// The end of the command, in Unix milliseconds.
    pub time_ms: u64,
    pub duration_us: u64,
    /// The command's name and its first arguments.
    pub words: Vec<String>,
    pub client: String,
    pub client_name: String,
    pub proxy: String,
    /// The parts of the duration, the longest first.
    pub waits: Vec<Wait>,
}

#[derive(Debug, Clone, Serialize)]
pub struct Wait {
    /// The stable name of the cause.
    pub cause: String,
    /// The words that complete "it waited for".
    pub text: String,
    pub duration_us: u64,
}

impl SlowCommand {
    /// A command without known keys may concern any key, and so is only shown to a viewer who may read all.
    pub(super) fn all(
        commands: &[v1::SlowCommand],
        state: &ClusterState,
        may_read: MayRead<'_>,
    ) -> Vec<Self> {
        let is_shown = |command: &&v1::SlowCommand| {
            may_read(None, None)
                || !command.keys.is_empty() && command.keys.iter().all(|key| may_read(None, Some(key)))
        };
        let row = |command: &v1::SlowCommand| Self {
            time_ms: command.time_ms,
            duration_us: command.duration_us,
            words: command.words.iter().map(|word| names::printable(word)).collect(),
            client: command.client.clone(),
            client_name: names::printable(&command.client_name),
            proxy: ProxyId::parse(&command.proxy_id).map(|id| names::proxy(state, &id)).unwrap_or_default(),
            waits: command.waits.iter().map(Wait::of).collect(),
        };
        commands.iter().filter(is_shown).map(row).collect()
    }
}

impl Wait {
    fn of(wait: &v1::Wait) -> Self {
        let text = match wait.cause() {
            Cause::Transit => "the network or the proxy",
            Cause::Leader => "a leader",
            Cause::Blocker => &format!("another command ({})", wait.blocker.to_uppercase()),
            Cause::Queue => "earlier commands",
            Cause::Disk => "the disk",
            Cause::Execution => "its execution",
            Cause::Loan => "keys from another group",
            Cause::Commit => "replication and sync",
        };
        Self {
            cause: wait.cause().as_str_name().to_lowercase(),
            text: text.to_owned(),
            duration_us: wait.duration_us,
        }
    }
}
