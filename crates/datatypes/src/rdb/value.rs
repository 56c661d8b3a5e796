//! Decodes DUMP payloads of every type, by asking each [`Type`] whether the type byte is one of its own.

use super::{RdbError, Value, unsupported};
use crate::Type;
use crate::rdb_codec::payload::{Dialect, open};
use crate::rdb_codec::read::Input;
use crate::rdb_codec::{hash, module};

/// Verifies the footer of a DUMP payload and decodes the value in the payload.
pub fn restore(payload: &[u8]) -> Result<Value<'_>, RdbError> {
    let (body, dialect) = open(payload)?;
    let mut input = Input::new(body);
    let value = parse(input.byte()?, dialect, &mut input)?;
    input.end()?;
    Ok(value)
}

/// Returns true if a DUMP payload begins like that of a vector set.
pub fn is_vector_set(payload: &[u8]) -> bool {
    matches!(payload, [module::MODULE, rest @ ..] if module::is_next(Input::new(rest), Type::VectorSet))
}

/// Decodes the value that follows the type byte `kind`.
pub(super) fn parse<'a>(kind: u8, dialect: Dialect, input: &mut Input<'a>) -> Result<Value<'a>, RdbError> {
    if let Some(name) = unsupported::name(kind, dialect) {
        return Err(RdbError::Unsupported(name));
    }
    // Valkey gives the type bytes after this one other meanings than Redis does.
    if dialect == Dialect::Valkey && kind > hash::EXPIRING_VALKEY {
        return Err(RdbError::Format);
    }
    let read = Type::ALL.into_iter().find_map(|known| known.implementation().read(kind, dialect, input));
    read.unwrap_or(Err(RdbError::Format))
}
