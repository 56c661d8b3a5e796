//! The handlers of BITCOUNT and BITPOS.

use std::ops::ControlFlow;

use datatypes::ReadView;
use datatypes::bits::{self, BitRange, Unit};
use resp::Reply;

use super::super::{Outcome, string_at};
use crate::args::is;
use crate::error::BitError;
use crate::{Args, CommandError, Cx};

/// Executes `BITCOUNT key [start end [BYTE | BIT]]`.
pub fn bitcount(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let wanted = match args.len() {
        1 => None,
        3 | 4 => Some((args.int(1)?, args.int(2)?, unit(args, 3)?)),
        _ => return Err(CommandError::Syntax),
    };
    let Some(value) = string_at(kv, args.at(0)?, cx)? else { return Ok(Reply::Int(0)) };
    let range = match wanted {
        None => BitRange::whole(value.len()),
        Some((start, end, _)) if start < 0 && end < 0 && start > end => None,
        Some((start, end, unit)) => BitRange::of(start, end, unit, value.len()),
    };
    let Some(range) = range else { return Ok(Reply::Int(0)) };
    let mut count = 0;
    value.each(kv, range.bytes(), &mut |at, piece| {
        count += bits::count(piece, range.within(at, piece.len()));
        ControlFlow::Continue(())
    })?;
    Ok(Reply::Int(count.cast_signed()))
}

/// Executes `BITPOS key bit [start [end [BYTE | BIT]]]`.
pub fn bitpos(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let bit = match args.int(1)? {
        0 => false,
        1 => true,
        _ => return Err(CommandError::Bit(BitError::Argument)),
    };
    let end_given = args.len() >= 4;
    let (start, unit) = match args.len() {
        2 => (0, Unit::Byte),
        3..=5 => (args.int(2)?, unit(args, 4)?),
        _ => return Err(CommandError::Syntax),
    };
    let end = if end_given { args.int(3)? } else { -1 };
    let Some(value) = string_at(kv, args.at(0)?, cx)? else {
        return Ok(Reply::Int(if bit { -1 } else { 0 }));
    };
    let range = BitRange::of(start, end, unit, value.len());
    let Some(range) = range else { return Ok(Reply::Int(-1)) };
    let mut found = None;
    value.each(kv, range.bytes(), &mut |at, piece| {
        found = bits::find(piece, range.within(at, piece.len()), bit).map(|within| at as u64 * 8 + within);
        if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    // Without an explicit end, the string counts as padded with zero bits.
    let not_found = || if bit || end_given { -1 } else { value.len() as i64 * 8 };
    Ok(Reply::Int(found.map_or_else(not_found, u64::cast_signed)))
}

fn unit(args: &Args<'_>, index: usize) -> Result<Unit, CommandError> {
    match args.from(index) {
        [] => Ok(Unit::Byte),
        [word, ..] if is(word, "BYTE") => Ok(Unit::Byte),
        [word, ..] if is(word, "BIT") => Ok(Unit::Bit),
        _ => Err(CommandError::Syntax),
    }
}
