//! The reasons why an export fails, in the words that the client or the log gets.

use daemon::grpc;
use tonic::{Code, Status};
use topology::GroupId;

/// The reason why an export, or one attempt to freeze the cluster for it, has failed.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error("another export is running; try again when it has finished")]
    Busy,
    #[error(
        "a storage node of group {0} runs a version of Miraft that cannot export; upgrade all storage nodes"
    )]
    Outdated(GroupId),
    #[error("group {0} has no leader that answers; see `miraft doctor`")]
    NoLeader(GroupId),
    #[error("group {group} cannot be exported now ({cause}); try again, or see `miraft doctor`")]
    Group { group: GroupId, cause: String },
    #[error("not every slot is served by exactly one group; try again, or see `miraft doctor`")]
    Slots,
    #[error(
        "some hash fields expire, which RDB version {0} cannot store; run CONFIG SET rdb-version 12 for Redis 7.4 \
         and later, or 80 for Valkey 9"
    )]
    FieldExpiry(u8),
    #[error("the client has disconnected")]
    Disconnected,
    #[error("the client has read nothing for longer than repl-timeout")]
    Stalled,
}

impl ExportError {
    /// Converts the error that has ended the stream to a group's leader.
    pub(super) fn of(group: GroupId, status: &Status) -> Self {
        match status.code() {
            Code::ResourceExhausted => Self::Busy,
            Code::Unimplemented => Self::Outdated(group),
            _ => Self::Group { group, cause: grpc::cause_of(status) },
        }
    }
}
