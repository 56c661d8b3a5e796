//! The reasons why an archive cannot be used, each as one sentence with the next step.

/// The reason why an archive cannot be read or written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("the archive directory {0} does not exist; create or mount it")]
    NoDirectory(String),
    #[error("the archive {0} is full; free some space, or keep less with `miraft backup policy`")]
    Full(String),
    #[error(
        "the archive {0} refuses access; check its permissions, and for S3 AWS_ACCESS_KEY_ID and \
         AWS_SECRET_ACCESS_KEY"
    )]
    Denied(String),
    #[error("the archive {archive} cannot be used ({cause}); check that it exists and can be reached")]
    Unavailable { archive: String, cause: String },
    #[error("the object {0} is missing from the archive; put it back, or use another backup")]
    Missing(String),
    #[error("the object {0} in the archive is damaged; put a good copy back, or use another backup")]
    Damaged(String),
    #[error("the record {0} was written by a newer version of Miraft; use that version")]
    TooNew(String),
    #[error("the backup is encrypted; name the file with its secret key with --identity")]
    NeedsKey,
    #[error("the secret key does not fit this backup; use the key of one of its `archive_recipients`")]
    WrongKey,
}
