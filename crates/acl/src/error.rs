//! The errors for invalid ACL rules, with Redis's texts.

/// The reason why one ACL rule is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RuleError {
    #[error("Unknown command or category name in ACL")]
    Unknown,
    #[error("Syntax error")]
    Syntax,
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. Try \
         'resetkeys' to start with an empty list of patterns"
    )]
    KeysAfterAll,
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. \
         Try 'resetchannels' to start with an empty list of channels"
    )]
    ChannelsAfterAll,
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    #[error(
        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
    )]
    Digest,
    #[error("Allowing first-arg of a subcommand is not supported")]
    FirstArgOfSubcommand,
    #[error("The provided database ID is out of range")]
    Database,
}

/// The reason why ACL SETUSER rejects its rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SetError {
    /// The selector that this argument opens has no closing parenthesis.
    Unmatched(Vec<u8>),
    Rule(Vec<u8>, RuleError),
}

impl SetError {
    /// Returns the text of the error reply of ACL SETUSER.
    pub fn text(&self) -> Vec<u8> {
        let parts: [&[u8]; 4] = match self {
            Self::Unmatched(at) => {
                [b"ERR Unmatched parenthesis in acl selector starting at '", shown(at), b"'.", b""]
            }
            Self::Rule(rule, error) => {
                let head: &[u8] = b"ERR Error in ACL SETUSER modifier '";
                return [head, shown(rule), b"': ", error.to_string().as_bytes()].concat();
            }
        };
        parts.concat()
    }
}

/// Truncates `text` at its first zero byte, as C does when printing a string.
pub(crate) fn shown(text: &[u8]) -> &[u8] {
    &text[..text.iter().position(|&byte| byte == 0).unwrap_or(text.len())]
}
