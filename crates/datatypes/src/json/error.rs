//! The errors of JSON commands. The `commands` crate maps them to the error replies that clients see.

/// The reason why a JSON command failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JsonError {
    /// The key holds a value that is not a JSON document.
    NotJson,
    /// The key does not exist.
    NoKey,
    NotUtf8,
    /// The text is not valid JSON. Contains the message of serde_json.
    Syntax(String),
    /// An operand that is parsed only once the path has matched is not valid JSON. Contains the message of
    /// serde_json.
    BadOperand(String),
    Path(PathError),
    /// The path matches nothing. Contains the path.
    NoPath(String),
    /// The path matches nothing, or a value of the wrong type. Contains the path and the description of the
    /// type mismatch.
    NoPathOr(String, &'static str),
    /// A location that the path matched no longer exists, because of an earlier edit in the same command.
    PathGone,
    WrongType {
        expected: &'static str,
        found: String,
    },
    NotInteger,
    /// The operand of an arithmetic command is valid JSON but not a number.
    NotNumber,
    /// The result of an arithmetic command is infinite or NaN.
    NotFinite,
    /// The key does not exist, and a new document can be created only at the root path.
    NotAtRoot,
    /// The command would have to create a value, but the path could match several locations.
    NotStatic,
    /// The command would have to create a value, but the path does not end with a field name.
    NoName,
    IndexOutOfRange,
    InsertOutOfBounds,
    Format,
    ReplyFormat,
    FormatNeedsResp3,
    FormatNeedsPath,
    TooDeep,
    TooLarge,
    /// The command would exceed its memory limit.
    TooMuchMemory,
    /// The path would visit or match more values than a command is allowed to.
    TooMuchWork,
}

/// A syntax error in a JSONPath.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathError {
    pub path: String,
    /// The byte offset of the error in the path.
    pub at: usize,
    /// A description of the tokens that were expected at the offset of the error.
    pub expected: &'static str,
}

/// The reason why a document cannot be stored.
#[derive(Debug, thiserror::Error)]
pub enum DocumentError {
    #[error("the document exceeds a limit")]
    Json(JsonError),
    #[error(transparent)]
    Store(#[from] crate::StoreError),
}

impl From<JsonError> for DocumentError {
    fn from(error: JsonError) -> Self {
        Self::Json(error)
    }
}
