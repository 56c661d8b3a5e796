//! Errors of loading and restoring function libraries.

use std::borrow::Cow;

use datatypes::rdb::RdbError;
use resp::Reply;

use crate::error::{ScriptError, quoting};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", String::from_utf8_lossy(&self.text()))]
pub enum LibraryError {
    NoMetadata,
    InvalidMetadata,
    UnknownMetadata(Vec<u8>),
    NamedTwice,
    NoName,
    InvalidName,
    /// The shebang names an unknown engine; holds that name.
    NoEngine(Vec<u8>),
    /// A library with this name is already loaded.
    Exists(Vec<u8>),
    /// Another library already has a function with this name.
    FunctionExists(Vec<u8>),
    NoFunctions,
    /// The library does not compile; holds the compiler's message.
    Compile(Vec<u8>),
    /// The library's code raised an error while it was loaded; holds the error text.
    Register(Vec<u8>),
    /// The payload of FUNCTION RESTORE is corrupt.
    Payload(RdbError),
    PreGa,
    /// The payload of FUNCTION RESTORE holds something other than function libraries.
    NotFunction,
    Run(ScriptError),
}

impl From<LibraryError> for Reply {
    fn from(error: LibraryError) -> Self {
        Reply::Error(error.text().into_owned().into())
    }
}

impl From<ScriptError> for LibraryError {
    fn from(error: ScriptError) -> Self {
        Self::Run(error)
    }
}

impl From<mlua::Error> for LibraryError {
    fn from(error: mlua::Error) -> Self {
        Self::Run(error.into())
    }
}

impl LibraryError {
    /// Returns the text of the error reply, without the leading `-` and without line breaks.
    pub fn text(&self) -> Cow<'static, [u8]> {
        let named = |before: &str, name: &[u8], after: &str| {
            quoting("ERR ", &[before.as_bytes(), name, after.as_bytes()].concat())
        };
        let text: &'static str = match self {
            Self::UnknownMetadata(word) => return named("Invalid metadata value given: ", word, ""),
            Self::NoEngine(name) => return named("Engine '", name, "' not found"),
            Self::Exists(name) => return named("Library '", name, "' already exists"),
            Self::FunctionExists(name) => return named("Function ", name, " already exists"),
            Self::Compile(message) => return named("Error compiling function: ", message, ""),
            Self::Register(message) => return named("Error registering functions: ", message, ""),
            Self::Run(error) => return error.text(),
            Self::NoMetadata => "ERR Missing library metadata",
            Self::InvalidMetadata => "ERR Invalid library metadata",
            Self::NamedTwice => "ERR Invalid metadata value, name argument was given multiple times",
            Self::NoName => "ERR Library name was not given",
            Self::InvalidName => {
                "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least \
                 one character long"
            }
            Self::NoFunctions => "ERR No functions registered",
            Self::Payload(RdbError::Footer) => "ERR DUMP payload version or checksum are wrong",
            Self::Payload(_) => "ERR failed loading the given functions payload",
            Self::PreGa => "ERR Pre-GA function format not supported",
            Self::NotFunction => "ERR given type is not a function",
        };
        Cow::Borrowed(text.as_bytes())
    }
}
