//! Names the RDB types that Miraft cannot store, and skips their values where the layout is known.
//!
//! ```text
//! 40  script:string  start:i64  interval:i64  2 × (count:length string*)        a cron job of KeyDB
//! ```

use crate::rdb_codec::payload::Dialect;
use crate::rdb_codec::read::Input;
use crate::rdb_codec::{RdbError, module};

const CRON: u8 = 64;

/// Returns the name of the RDB type `kind` if Miraft does not support that type.
pub(super) fn name(kind: u8, dialect: Dialect) -> Option<&'static str> {
    Some(match (dialect, kind) {
        (_, 6) => "module",

        (Dialect::Redis, 33) => "roaring-bitmap",
        (Dialect::Redis, 34 | 35) | (Dialect::Valkey, 24) => "set-with-member-expiry",
        (Dialect::Redis, 36) => "gcra",
        (Dialect::Redis, CRON) => "cron",
        (Dialect::Redis, 243) => "key-metadata",
        (Dialect::Valkey, 23) => "path-hash",
        _ => return None,
    })
}

/// Skips a value of the unsupported type `name`. Returns the name to report, which for a module's type is
/// the module's own. Fails with [`RdbError::Unsupported`] if the layout of the type is unknown.
pub(super) fn skip(input: &mut Input<'_>, kind: u8, name: &'static str) -> Result<String, RdbError> {
    match kind {
        module::MODULE => return Ok(module::skip(input)?.0),
        CRON => skip_cron(input)?,
        _ => return Err(RdbError::Unsupported(name)),
    }
    Ok(name.to_owned())
}

fn skip_cron(input: &mut Input<'_>) -> Result<(), RdbError> {
    input.string()?;
    input.take(16)?;
    for _keys_then_arguments in 0..2 {
        for _ in 0..input.length()? {
            input.string()?;
        }
    }
    Ok(())
}
