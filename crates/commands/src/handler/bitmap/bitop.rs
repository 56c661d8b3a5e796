//! The handler of BITOP, whose keys must all be in one group.

use datatypes::bits::{self, Operation};
use datatypes::{Event, Text, Type, WriteView};

use super::super::{Outcome, count, keyspace, remove, string_at};
use crate::args::is;
use crate::error::BitError;
use crate::{Args, CommandError, Cx};

/// The maximum total size of BITOP's source strings, counting a repeated key each time. Processing this much
/// takes seconds.
const SOURCES_BYTES_MAX: usize = 8 << 30;
/// The bytes of the sources and the result that are in memory at once.
const PIECES_BYTES: usize = 4 << 20;

/// Executes `BITOP operation destination key [key …]`. A missing key counts as an empty string,
/// shorter strings are padded with zeros, and an empty result deletes the destination.
pub fn bitop(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let operation = operation(args.at(0)?)?;
    if operation == Operation::Not && args.len() != 3 {
        return Err(CommandError::Bit(BitError::NotTakesOne));
    }
    let too_few = match operation {
        Operation::Diff => Some("ERR BITOP DIFF must be called with at least two source keys."),
        Operation::Diff1 => Some("ERR BITOP DIFF1 must be called with at least two source keys."),
        Operation::AndOr => Some("ERR BITOP ANDOR must be called with at least two source keys."),
        _ => None,
    };
    if let Some(text) = too_few.filter(|_| args.len() < 4) {
        return Err(CommandError::Specific(text));
    }
    let mut sources = Vec::with_capacity(args.from(2).len());
    let mut room = SOURCES_BYTES_MAX;
    for key in args.from(2) {
        let source = string_at(kv, key, cx)?.unwrap_or_default();
        room = room.checked_sub(source.len()).ok_or(CommandError::TooMuchAtOnce)?;
        sources.push(source);
    }
    let len = sources.iter().map(Text::len).max().unwrap_or(0);
    let mut keyspace = keyspace(kv, cx);
    let destination = keyspace.entry(args.at(1)?)?;
    if len == 0 {
        remove(&mut keyspace, args.at(1)?, destination);
    } else {
        keyspace.notify_overwritten(cx.db, args.at(1)?, destination.kind(), Type::String);
        keyspace.put_string_in_pieces(
            destination,
            (len, PIECES_BYTES.div_ceil(sources.len() + 1)),
            |kv, range| {
                let pieces: Vec<_> =
                    sources.iter().map(|source| source.read(kv, range.clone())).collect::<Result<_, _>>()?;
                datatypes::memory::check(range.len())?;
                let mut result = vec![0; range.len()];
                bits::combine(operation, &Vec::from_iter(pieces.iter().map(|piece| &piece[..])), &mut result);
                Ok(result)
            },
        )?;
        keyspace.notify(args.at(1)?, Event::string("set"));
    }
    Ok(count(len))
}

fn operation(word: &[u8]) -> Result<Operation, CommandError> {
    match word {
        word if is(word, "AND") => Ok(Operation::And),
        word if is(word, "OR") => Ok(Operation::Or),
        word if is(word, "XOR") => Ok(Operation::Xor),
        word if is(word, "NOT") => Ok(Operation::Not),
        word if is(word, "DIFF") => Ok(Operation::Diff),
        word if is(word, "DIFF1") => Ok(Operation::Diff1),
        word if is(word, "ANDOR") => Ok(Operation::AndOr),
        word if is(word, "ONE") => Ok(Operation::One),
        _ => Err(CommandError::Syntax),
    }
}
