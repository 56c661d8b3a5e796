//! The reasons why a moment cannot be taken or read, in the words that the client or the log gets.

use daemon::grpc;
use tonic::{Code, Status};
use topology::GroupId;

/// The reason why one attempt to take a moment, or a later step with its groups, has failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("another export is running; try again when it has finished")]
    Busy,
    #[error("group {0} has no leader that answers; see `miraft doctor`")]
    NoLeader(GroupId),
    #[error("group {group} cannot be copied now ({cause}); try again, or see `miraft doctor`")]
    Group { group: GroupId, cause: String },
    #[error("not every slot is served by exactly one group; try again, or see `miraft doctor`")]
    Slots,
    /// A leader has refused for a reason that another attempt would not change. The text names the next step.
    #[error("{0}")]
    Refused(String),
}

impl Error {
    /// Converts the error that has ended the stream to a group's leader.
    pub(crate) fn of(group: GroupId, status: &Status) -> Self {
        match status.code() {
            Code::ResourceExhausted => Self::Busy,
            Code::FailedPrecondition => Self::Refused(status.message().to_owned()),
            _ => Self::Group { group, cause: grpc::cause_of(status) },
        }
    }
}
