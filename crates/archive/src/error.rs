//! The reasons why an archive cannot be used, each as one sentence with the next step.

use std::io;

use object_store::client::HttpError;

use crate::Location;

/// The error codes of S3 that ask for another attempt, although their status does not.
const PASSING_CODES: [&str; 6] =
    ["InternalError", "SlowDown", "RequestTimeout", "OperationAborted", "IncompleteBody", "BadDigest"];

/// The reason why an archive cannot be read or written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("the archive directory {0} does not exist; create or mount it")]
    NoDirectory(String),
    #[error("the archive {0} is full; free some space, or keep less with `miraft backup policy`")]
    Full(String),
    #[error(
        "the archive {0} refuses access; check its permissions, for a shared directory also the user ids on all \
         machines, and for S3 AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
    )]
    Denied(String),
    #[error(
        "the archive {0} names an endpoint, which does not get this machine's role; set AWS_ACCESS_KEY_ID and \
         AWS_SECRET_ACCESS_KEY"
    )]
    NeedsCredentials(String),
    #[error(
        "this machine does not trust the certificate of the archive {0}; install the package ca-certificates, or \
         name the file of the server's authority in SSL_CERT_FILE"
    )]
    Untrusted(String),
    #[error("the archive {archive} cannot be used ({cause}); check that it exists and can be reached")]
    Unavailable { archive: String, cause: String },
    /// The server or the network has failed in a way that may end by itself.
    #[error("the archive {archive} cannot be used for now ({cause}); check its server and the network")]
    Interrupted { archive: String, cause: String },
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
    #[error(
        "the object {0} is not encrypted, although --identity is given; if it was written before the nodes had \
         `archive_recipients`, add --allow-unencrypted"
    )]
    NotEncrypted(String),
}

impl Error {
    pub(crate) fn of_io(location: &Location, error: &io::Error) -> Self {
        let archive = location.to_string();
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::Full(archive),
            io::ErrorKind::PermissionDenied => Self::Denied(archive),
            _ => Self::Unavailable { archive, cause: error.to_string() },
        }
    }

    /// Converts the error of a call for the object `name`, which is empty unless the call reads one object.
    pub(crate) fn of_store(location: &Location, name: &str, error: &object_store::Error) -> Self {
        use object_store::Error::{NotFound, PermissionDenied, Unauthenticated};
        // The library keeps the status and the XML of a reply to itself, except in its text.
        let archive = location.to_string();
        let text = error.to_string();
        let code = text.split_once("<Code>").and_then(|(_, rest)| Some(rest.split_once("</Code>")?.0));
        let status = text.split_once("status code: ").and_then(|(_, rest)| rest.get(..3)?.parse().ok());
        let deepest = causes(error).last().map(ToString::to_string).unwrap_or_default();
        let cause = match (code, status) {
            (Some("NoSuchBucket"), _) => "no such bucket".to_owned(),
            (Some(code), _) => code.to_owned(),
            (None, Some::<u16>(status)) => format!("HTTP status {status}"),
            (None, None) => deepest.lines().next().unwrap_or_default().to_owned(),
        };
        let is_broken_link = cause_of::<HttpError>(error).is_some()
            && !cause_of::<reqwest::Error>(error).is_some_and(reqwest::Error::is_builder);
        match (error, code, status) {
            (_, Some(code), _) if code.contains("Quota") || code.contains("StorageFull") => {
                Self::Full(archive)
            }
            (_, Some("NoSuchBucket" | "RequestTimeTooSkewed"), _) => Self::Unavailable { archive, cause },
            (NotFound { .. }, ..) if !name.is_empty() => Self::Missing(name.to_owned()),
            (PermissionDenied { .. } | Unauthenticated { .. }, ..)
            | (_, Some("AccessDenied" | "InvalidAccessKeyId" | "SignatureDoesNotMatch"), _)
            | (_, _, Some(401 | 403)) => Self::Denied(archive),
            (_, _, Some(408 | 429 | 500 | 502..600)) => Self::Interrupted { archive, cause },
            (_, Some(code), _) if PASSING_CODES.contains(&code) => Self::Interrupted { archive, cause },
            _ if cause.contains("No CA certificates") || cause.contains("UnknownIssuer") => {
                Self::Untrusted(archive)
            }
            _ if is_broken_link => Self::Interrupted { archive, cause },
            _ => cause_of(error).map_or(Self::Unavailable { archive, cause }, |io| Self::of_io(location, io)),
        }
    }
}

/// Returns an error and all that has caused it.
fn causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error as &dyn std::error::Error), |&cause| cause.source())
}

/// Returns the first cause of an error that has the type `T`.
pub(crate) fn cause_of<T: std::error::Error + 'static>(error: &object_store::Error) -> Option<&T> {
    causes(error).find_map(|cause| cause.downcast_ref())
}
