//! The errors with which a command fails when it cannot be routed or is not answered.

use resp::Reply;

/// The reason why a command got no reply from a storage node. Its `Display` text is the client's error reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RouteError {
    /// No group serves the slot, or the cluster is not up. The command was not executed.
    #[error("CLUSTERDOWN {0}")]
    ClusterDown(&'static str),
    /// Slots moved while the command was queued, so its keys are now in different groups. The command was not
    /// executed.
    #[error("TRYAGAIN Multiple keys request during rehashing of slot")]
    Scattered,
    /// The deadline passed before any leader accepted the command. The command was not executed.
    #[error("CLUSTERDOWN The cluster is down: no leader answered in time")]
    Timeout,
    /// The deadline passed after a write was sent. The write may or may not have been executed.
    #[error("UNKNOWN The outcome of the command is unknown: the write was sent but not acknowledged in time")]
    Unknown,
    /// The deadline passed while the leader was alive and did not answer. The command was not executed.
    #[error(
        "BUSY The leader is busy with a long command: try again later, and find that command with SLOWLOG GET"
    )]
    Busy,
    /// A script or function has run for `busy-reply-threshold`. The command was not executed.
    #[error("{}", String::from_utf8_lossy(&commands::CommandError::Busy { function: *is_function }.text()))]
    Script { is_function: bool },
    /// The leader cannot log anything. The command was not executed.
    #[error("{}", String::from_utf8_lossy(&commands::CommandError::DiskFull.text()))]
    DiskFull,
    /// The queues are full. The command was not executed.
    #[error("OVERLOADED Too many commands are waiting, try again later")]
    Overloaded,
}

impl RouteError {
    /// The error for when no group serves any slot, or no topology is known yet.
    pub const NO_CLUSTER: Self = Self::ClusterDown("The cluster is down");
    /// The error of a proxy that has had no leader within reach for seconds.
    pub const CUT_OFF: Self = Self::ClusterDown(
        "This proxy cannot reach the leader of a group: use another proxy, or try again later",
    );
    /// The error for a slot that no group serves.
    pub const SLOT_NOT_SERVED: Self = Self::ClusterDown("Hash slot not served");
}

impl From<RouteError> for Reply {
    fn from(error: RouteError) -> Self {
        Reply::error(error.to_string())
    }
}
