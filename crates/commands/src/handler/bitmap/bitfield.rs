//! The handlers of BITFIELD and BITFIELD_RO, which read and write integers inside a string.

use std::ops::Range;

use datatypes::bits::{FieldType, Overflow, bytes_for};
use datatypes::number::parse_i64;
use datatypes::{ReadView, WriteView};
use resp::Reply;

use super::super::{Outcome, edit_string, keyspace, string_at};
use super::SETBIT;
use super::offset::field_offset;
use crate::args::{int, is};
use crate::error::BitError;
use crate::{Args, CommandError, Cx};

/// The operation that BITFIELD performs on one field.
#[derive(Debug, Clone, Copy)]
enum Action {
    Get,
    Set { value: i64, overflow: Overflow },
    IncrBy { amount: i64, overflow: Overflow },
}

#[derive(Debug, Clone, Copy)]
struct Operation {
    kind: FieldType,
    offset: u64,
    action: Action,
}

/// Executes `BITFIELD key [GET type offset | [OVERFLOW mode] SET type offset value | … INCRBY type offset
/// amount] …`.
pub fn bitfield(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let operations = parse(args.from(1))?;
    let Some(last_bit) = last_bit_written(&operations) else {
        return read(kv, args, cx, &operations);
    };
    let mut keyspace = keyspace(kv, cx);
    let mut text = edit_string(&mut keyspace, args.at(0)?)?;
    // A write operation extends the string even if it then fails with an overflow.
    let mut is_changed = bytes_for(last_bit) > text.len();
    if is_changed {
        text.write(bytes_for(last_bit), b"")?;
    }
    let mut replies = Vec::with_capacity(operations.len());
    for operation in &operations {
        let old = text.read(operation.bytes())?;
        replies.push(operation.reply(&old));
        if let Some(new) = operation.changed(&old) {
            text.write(operation.bytes().start, &new)?;
            is_changed = true;
        }
    }
    text.save();
    let is_written = |(operation, reply): (&Operation, &Reply)| {
        !matches!(operation.action, Action::Get) && !matches!(reply, Reply::Null)
    };
    if is_changed && operations.iter().zip(&replies).any(is_written) {
        keyspace.notify(args.at(0)?, SETBIT);
    }
    Ok(Reply::Array(replies))
}

/// Executes `BITFIELD_RO key [GET type offset] …`.
pub fn bitfield_ro(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let operations = parse(args.from(1))?;
    if last_bit_written(&operations).is_some() {
        return Err(CommandError::Bit(BitError::ReadOnlyField));
    }
    read(kv, args, cx, &operations)
}

fn read(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx, operations: &[Operation]) -> Outcome {
    let value = string_at(kv, args.at(0)?, cx)?.unwrap_or_default();
    let replies = operations.iter().map(|operation| Ok(operation.reply(&value.read(kv, operation.bytes())?)));
    Ok(Reply::Array(replies.collect::<Result<_, CommandError>>()?))
}

/// Returns the offset of the last bit that any operation writes, or `None` if all operations only read.
fn last_bit_written(operations: &[Operation]) -> Option<u64> {
    let writes = operations.iter().filter(|operation| !matches!(operation.action, Action::Get));
    writes.map(|operation| operation.kind.last_bit(operation.offset)).max()
}

impl Operation {
    /// Returns the bytes of the string that the field lies in. The other methods take these bytes.
    fn bytes(&self) -> Range<usize> {
        bytes_for(self.offset) - 1..bytes_for(self.kind.last_bit(self.offset))
    }

    /// Returns the operation's reply: the old value for GET and SET, and the new value for INCRBY.
    fn reply(&self, bytes: &[u8]) -> Reply {
        let old = self.kind.get(bytes, self.offset % 8);
        let value = match self.action {
            Action::Get => Some(old),
            Action::Set { .. } => self.result(bytes).map(|_| old),
            Action::IncrBy { .. } => self.result(bytes),
        };
        value.map_or(Reply::Null, Reply::Int)
    }

    /// Returns the value that the operation writes, or `None` for GET and for an overflow in FAIL mode.
    fn result(&self, bytes: &[u8]) -> Option<i64> {
        match self.action {
            Action::Get => None,
            Action::Set { value, overflow } => self.kind.add(value, 0, overflow),
            Action::IncrBy { amount, overflow } => {
                self.kind.add(self.kind.get(bytes, self.offset % 8), amount, overflow)
            }
        }
    }

    /// Returns the bytes after the operation, if it changes them.
    fn changed(&self, bytes: &[u8]) -> Option<Vec<u8>> {
        let value = self.result(bytes)?;
        let mut new = bytes.to_vec();
        self.kind.set(&mut new, self.offset % 8, value);
        (new != bytes).then_some(new)
    }
}

fn parse(words: &[&[u8]]) -> Result<Vec<Operation>, CommandError> {
    let mut operations = Vec::new();
    let mut overflow = Overflow::default();
    let mut rest = words;
    loop {
        rest = match rest {
            [] => return Ok(operations),
            [word, kind, offset, tail @ ..] if is(word, "GET") => {
                operations.push(operation(kind, offset, || Ok(Action::Get))?);
                tail
            }
            [word, kind, offset, value, tail @ ..] if is(word, "SET") => {
                let set = || Ok(Action::Set { value: int(value)?, overflow });
                operations.push(operation(kind, offset, set)?);
                tail
            }
            [word, kind, offset, amount, tail @ ..] if is(word, "INCRBY") => {
                let add = || Ok(Action::IncrBy { amount: int(amount)?, overflow });
                operations.push(operation(kind, offset, add)?);
                tail
            }
            [word, how, tail @ ..] if is(word, "OVERFLOW") => {
                overflow = overflow_named(how)?;
                tail
            }
            _ => return Err(CommandError::Syntax),
        };
    }
}

/// Parses one BITFIELD operation. The action's value is parsed last, so that the first invalid argument is
/// the one reported.
fn operation(
    kind: &[u8],
    offset: &[u8],
    action: impl FnOnce() -> Result<Action, CommandError>,
) -> Result<Operation, CommandError> {
    let kind = field_type(kind)?;
    Ok(Operation { kind, offset: field_offset(offset, kind.bits)?, action: action()? })
}

fn overflow_named(word: &[u8]) -> Result<Overflow, CommandError> {
    match word {
        word if is(word, "WRAP") => Ok(Overflow::Wrap),
        word if is(word, "SAT") => Ok(Overflow::Saturate),
        word if is(word, "FAIL") => Ok(Overflow::Fail),
        _ => Err(CommandError::Bit(BitError::Overflow)),
    }
}

/// Parses a BITFIELD type: `i1` to `i64`, or `u1` to `u63`.
fn field_type(text: &[u8]) -> Result<FieldType, CommandError> {
    let (signed, digits) = match text {
        [b'i', digits @ ..] => (true, digits),
        [b'u', digits @ ..] => (false, digits),
        _ => return Err(CommandError::Bit(BitError::FieldType)),
    };
    let bits_max = if signed { 64 } else { 63 };
    let bits = parse_i64(digits).and_then(|bits| u32::try_from(bits).ok());
    let bits = bits.filter(|bits| (1..=bits_max).contains(bits));
    bits.map(|bits| FieldType { signed, bits }).ok_or(CommandError::Bit(BitError::FieldType))
}
