//! The reasons why an export fails, in the words that the client or the log gets.

/// The reason why an export has failed.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error(transparent)]
    Moment(#[from] moment::Error),
    #[error("{0}; {advice}", advice = .0.advice("run CONFIG SET rdb-version"))]
    Unfit(commands::rdb_export::Unfit),
    #[error("the client has disconnected")]
    Disconnected,
    #[error("the client has read nothing for longer than repl-timeout")]
    Stalled,
    #[error("the file has another length than was measured; try again, or send REPLCONF capa eof first")]
    OtherLength,
    #[error("a cluster with several groups cannot be compared")]
    SeveralGroups,
}
