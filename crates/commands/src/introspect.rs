//! Renders the command table as the replies of COMMAND and HELP, and as docs/commands.md.
//!
//! These are pure functions, so the proxy replies without contacting a storage node.

mod docs;
mod getkeys;
mod info;
mod list;
mod markdown;
mod syntax;

pub use docs::docs;
pub use getkeys::{get_keys, get_keys_and_flags};
pub use info::{all_info, info};
pub use list::{count, list};
pub use markdown::markdown;
pub use syntax::{help, syntax};

use crate::{Args, CommandError, Spec, lookup, table};

/// Returns the command names given to COMMAND DOCS or COMMAND INFO. A repeated name repeats its reply, so
/// more names than the table has rows are refused.
fn requested_names<'a>(args: &Args<'a>) -> Result<&'a [&'a [u8]], CommandError> {
    let names = args.from(1);
    if names.len() > table::all().count() { Err(CommandError::TooMuchAtOnce) } else { Ok(names) }
}

/// Returns the table row of the command `name`, which may have the form `container|subcommand`.
pub fn by_full_name(name: &[u8]) -> Option<&'static Spec> {
    match name.iter().position(|&b| b == b'|') {
        Some(at) => lookup(&name[..at])?.subcommand(&name[at + 1..]),
        None => lookup(name),
    }
}
