//! Names the RDB types that Miraft cannot store, and skips their values where the layout is known.
//!
//! ```text
//! 07  id:length  item*  00                                                      a module's type
//!     item := 01 length | 02 length | 03 f32 | 04 f64 | 05 string
//! 1C  count:length  (00 | 01 next:length)  (index:length element)*              an array of Redis 8.8
//!     element := 00 string | 01 i64 | 02 f64 | 03 string
//! 40  script:string  start:i64  interval:i64  2 × (count:length string*)        a cron job of KeyDB
//! ```

use crate::rdb_codec::payload::Dialect;
use crate::rdb_codec::read::Input;
use crate::rdb_codec::{RdbError, json};

const ARRAY: u8 = 28;
const CRON: u8 = 64;

/// Returns the name of the RDB type `kind` if Miraft does not support that type.
pub(super) fn name(kind: u8, dialect: Dialect) -> Option<&'static str> {
    Some(match (dialect, kind) {
        (_, 6) => "module",
        (Dialect::Redis, ARRAY) => "array",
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
        json::MODULE => return skip_module(input),
        ARRAY => skip_array(input)?,
        CRON => skip_cron(input)?,
        _ => return Err(RdbError::Unsupported(name)),
    }
    Ok(name.to_owned())
}

/// Skips the type id and the data that a module has written, and returns the name of the module's type.
pub(super) fn skip_module(input: &mut Input<'_>) -> Result<String, RdbError> {
    let name = json::type_name(input.length()?);
    loop {
        match input.length()? {
            0 => return Ok(name),
            1 | 2 => input.length().map(drop),
            3 => input.take(4).map(drop),
            4 => input.take(8).map(drop),
            5 => input.string().map(drop),
            _ => Err(RdbError::Format),
        }?;
    }
}

fn skip_array(input: &mut Input<'_>) -> Result<(), RdbError> {
    let count = input.length()?;
    if input.length()? == 1 {
        input.length()?;
    }
    for _ in 0..count {
        let _index = input.length()?;
        match input.length()? {
            0 | 3 => input.string().map(drop),
            1 | 2 => input.take(8).map(drop),
            _ => Err(RdbError::Format),
        }?;
    }
    Ok(())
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
