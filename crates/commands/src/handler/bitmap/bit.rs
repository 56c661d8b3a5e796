//! The handlers of GETBIT and SETBIT.

use datatypes::number::parse_i64;
use datatypes::{ReadView, WriteView, bits};

use super::super::{Outcome, edit_string, flag, keyspace, string_at};
use super::SETBIT;
use super::offset::offset;
use crate::error::BitError;
use crate::{Args, CommandError, Cx};

pub fn getbit(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let offset = offset(args.at(1)?)?;
    let value = string_at(kv, args.at(0)?, cx)?.unwrap_or_default();
    let end = bits::bytes_for(offset);
    Ok(flag(bits::get(&value.read(kv, end - 1..end)?, offset % 8)))
}

/// Executes `SETBIT key offset bit` and returns the previous bit. A string that is too short is padded with
/// zero bytes.
pub fn setbit(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let offset = offset(args.at(1)?)?;
    let on = match parse_i64(args.at(2)?) {
        Some(0) => false,
        Some(1) => true,
        _ => return Err(CommandError::Bit(BitError::Value)),
    };
    let mut keyspace = keyspace(kv, cx);
    let mut text = edit_string(&mut keyspace, args.at(0)?)?;
    let end = bits::bytes_for(offset);
    let mut byte = [text.read(end - 1..end)?.first().copied().unwrap_or(0)];
    let was_on = bits::get(&byte, offset % 8);
    if was_on != on || end > text.len() {
        bits::set(&mut byte, offset % 8, on);
        text.write(end - 1, &byte)?;
        text.save();
        keyspace.notify(args.at(0)?, SETBIT);
    }
    Ok(flag(was_on))
}
