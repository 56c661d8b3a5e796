//! The path argument of a JSON command, in JSONPath or legacy syntax.

use super::JsonError;
use super::compile::compile;
use super::query::Query;

/// A path into a JSON document. A path that is `$` or starts with `$.` or `$[` is JSONPath. Any other path
/// uses the legacy syntax, for which commands reply with a single value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Path<'a> {
    original: &'a str,
    /// The JSONPath translation of a legacy path; `None` if the original is already JSONPath.
    translated: Option<String>,
}

impl<'a> Path<'a> {
    /// The default path of a command that has no path argument: the root, in legacy syntax.
    pub const ROOT: &'static [u8] = b".";

    pub fn new(text: &'a [u8]) -> Result<Self, JsonError> {
        let original = std::str::from_utf8(text).map_err(|_| JsonError::NotUtf8)?;
        let translated = match original.as_bytes() {
            [b'$'] | [b'$', b'.' | b'[', ..] => None,
            b"." => Some("$".to_owned()),
            [b'.', ..] => Some(format!("${original}")),
            _ => Some(format!("$.{original}")),
        };
        Ok(Self { original, translated })
    }

    pub fn is_legacy(&self) -> bool {
        self.translated.is_some()
    }

    pub fn is_root(&self) -> bool {
        self.text() == "$"
    }

    /// Returns the path in JSONPath syntax.
    pub fn text(&self) -> &str {
        self.translated.as_deref().unwrap_or(self.original)
    }

    /// Returns the path exactly as the client sent it.
    pub fn original(&self) -> &'a str {
        self.original
    }

    pub(super) fn compile(&self) -> Result<Query, JsonError> {
        compile(self.text())
    }
}
