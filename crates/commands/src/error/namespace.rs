//! The errors of commands on namespaces, which are hashes distributed over shards.

use std::borrow::Cow;

use super::CommandError;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NamespaceError {
    /// Namespace rules or shards are changing. The command was not executed, and the client should retry.
    Changing,
    /// Namespaces do not support the command whose full name this holds.
    Refused(&'static str),
    /// The command, whose full name this holds, is in a transaction but needs several shards.
    InTransaction(&'static str),
}

impl NamespaceError {
    pub(super) fn text(self) -> Cow<'static, [u8]> {
        let name = |name: &str| name.replace('|', " ");
        Cow::Owned(match self {
            Self::Changing => return Cow::Borrowed(b"TRYAGAIN The namespaces of the cluster are changing"),
            Self::Refused(command) => {
                format!("ERR '{}' does not work on a namespace", name(command)).into_bytes()
            }
            Self::InTransaction(command) => {
                format!("ERR '{}' on a namespace inside MULTI must keep to one shard", name(command))
                    .into_bytes()
            }
        })
    }
}

impl From<NamespaceError> for CommandError {
    fn from(error: NamespaceError) -> Self {
        Self::Namespace(error)
    }
}
