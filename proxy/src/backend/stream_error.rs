//! The reasons why a stream to a storage node ends.

use tonic::Status;

#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    #[error("the store is not part of the topology")]
    NoAddress,
    #[error("bad address: {0}")]
    Address(#[source] tonic::transport::Error),
    #[error("{0}")]
    Status(#[source] Box<Status>),
    #[error("closed by the storage node")]
    Closed,
    #[error("the store has another address now")]
    Moved,
}

impl From<Status> for StreamError {
    fn from(status: Status) -> Self {
        Self::Status(Box::new(status))
    }
}
