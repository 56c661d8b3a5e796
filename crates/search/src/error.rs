//! The errors of the search commands, with the texts by which client libraries recognise them.

use datatypes::{StoreError, json::JsonError};
use resp::Reply;

/// The most bytes of a client's text that an error repeats.
const SHOWN_BYTES_MAX: usize = 64;

/// The reason why a search command fails. Such a command changes nothing, and returns no partial result.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("Unknown index name")]
    UnknownIndex,
    #[error("Index already exists")]
    IndexExists,
    #[error(
        "The index would cover the namespaces `{0}`, which cannot be indexed: give it a PREFIX that leaves them out"
    )]
    OverlapsNamespace(Shown),
    #[error("Alias already exists")]
    AliasExists,
    #[error("Alias does not exist")]
    UnknownAlias,
    #[error("Duplicate field in schema - {0}")]
    DuplicateField(Shown),
    #[error("Unknown argument `{0}`")]
    UnknownArgument(Shown),
    #[error("Bad arguments for {option}: expected {expected}")]
    BadArgument { option: Shown, expected: &'static str },
    #[error("ERR {0} is not supported")]
    Unsupported(Shown),
    #[error("Syntax error at offset {offset} near {near}: expected {expected}")]
    Syntax { offset: usize, near: Shown, expected: &'static str },
    #[error("Unknown field at offset {offset} near {name}")]
    UnknownField { offset: usize, name: Shown },
    #[error("Expected a {expected} field at offset {offset} near {name}")]
    WrongField { offset: usize, name: Shown, expected: &'static str },
    #[error("Use `{option}` in field creation in order to ask this of the field {name}")]
    NeedsOption { option: &'static str, name: Shown },
    #[error("No such parameter `{0}`")]
    UnknownParameter(Shown),
    #[error("Property `{0}` not loaded nor in schema")]
    UnknownProperty(Shown),
    #[error(
        "Error parsing vector similarity query: the query vector has {given} bytes, and the index expects {expected}"
    )]
    VectorSize { given: usize, expected: usize },
    #[error("ERR the command exceeds the limit of {most} {what}")]
    Limit { what: &'static str, most: usize },
    #[error("Timeout limit was reached: narrow the query, or raise TIMEOUT")]
    Timeout,
    #[error(
        "TRYAGAIN The index is still being built ({0:.0} %): repeat the query once FT.INFO shows `indexing` 0"
    )]
    Building(f64),
    #[error(
        "TRYAGAIN The index cannot be read at present: repeat the query, and run `miraft doctor` if that lasts"
    )]
    Unreadable,
    #[error("ERR a query may take {0} ms in a script or transaction: narrow it, or send it by itself")]
    TooLongForAtomic(u128),
    #[error(
        "ERR with several groups, a script or transaction cannot query an index after SWAPDB or a change of definitions: send the query by itself"
    )]
    ChangedInSameTransaction,
    /// The text of the error that another group has returned.
    #[error("{0}")]
    OfLender(String),
    /// A path is checked before it is used, so only its work or its matches can be too much.
    #[error("ERR a JSON path takes too much work or memory in this document")]
    Json(JsonError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Error {
    /// Returns the error for a text of which `rest` follows the fault.
    pub(crate) fn syntax(offset: usize, rest: &[u8], expected: &'static str) -> Self {
        Self::Syntax { offset, near: if rest.is_empty() { b"the end" } else { rest }.into(), expected }
    }

    /// Returns the error of a query that has found so many slots stale.
    pub fn building(stale: usize) -> Self {
        Self::Building((100.0 * progress(stale)).floor())
    }
}

/// Returns the share of the slots that is current, if so many are stale.
pub fn progress(stale: usize) -> f64 {
    (1.0 - stale as f64 / f64::from(datatypes::SLOT_COUNT)).max(0.0)
}

impl From<JsonError> for Error {
    fn from(error: JsonError) -> Self {
        Self::Json(error)
    }
}

impl From<Error> for Reply {
    fn from(error: Error) -> Self {
        Self::error(error.to_string())
    }
}

/// The start of a client's text, without line breaks or other control characters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shown(String);

impl<T: AsRef<[u8]> + ?Sized> From<&T> for Shown {
    fn from(text: &T) -> Self {
        let text = text.as_ref();
        let start = String::from_utf8_lossy(&text[..text.len().min(SHOWN_BYTES_MAX)]);
        Self(start.replace(char::is_control, " "))
    }
}

impl std::fmt::Display for Shown {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// Fails if `count` is above the limit `most` of `what`.
pub fn check_limit(count: usize, most: usize, what: &'static str) -> Result<(), Error> {
    if count <= most { Ok(()) } else { Err(Error::Limit { what, most }) }
}
