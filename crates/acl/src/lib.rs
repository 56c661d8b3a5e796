//! Redis's access control lists: users, their rules, and permission checks.
//!
//! ```text
//! password    hashes passwords
//! command_set the allowed commands, as bits over the command table and as rules
//! databases   the allowed databases
//! selector    commands, keys and channels that are allowed together
//! user        flags, passwords and selectors; applies rules
//! access      finds the keys and channels that a command accesses
//! check       checks whether a user may execute a command
//! changes     decides what the change stream shows a user
//! text        the text forms of a user: for ACL LIST, and for storage
//! show        builds the replies of ACL GETUSER and ACL CAT
//! file        reads and writes ACL files
//! ```
//!
//! Commands, their categories and their keys come from the command table. This crate knows nothing about
//! connections, storage, or how users are shared between proxies.

pub mod access;
mod changes;
mod check;
mod command_set;
mod databases;
mod error;
pub mod file;
mod password;
mod selector;
pub mod show;
mod text;
mod user;

pub use check::Denial;
pub use databases::Databases;
pub use error::{RuleError, SetError};
pub use password::Digest;
pub use selector::{KeyPattern, Selector};
pub use text::{StoredError, latin1, unlatin1};
pub use user::{Channels, User};

/// The name of the user that a connection has before it authenticates.
pub const DEFAULT: &[u8] = b"default";

/// Returns true if a user name or pattern contains whitespace or a zero byte, which would break the text form
/// of a user.
pub fn has_spaces(text: &[u8]) -> bool {
    text.iter().any(|byte| matches!(byte, 0 | b' ' | b'\t'..=b'\r'))
}
