//! The reasons why an export fails, in the words that the client or the log gets.

/// The reason why an export has failed.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error(transparent)]
    Moment(#[from] moment::Error),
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
