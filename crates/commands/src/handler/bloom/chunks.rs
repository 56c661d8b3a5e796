//! The handlers of BF.SCANDUMP and BF.LOADCHUNK, which carry a Bloom filter in pieces.
//!
//! The first piece is the [`Header`], with the iterator 1. Every other piece lies within one layer, and its iterator
//! is one more than the offset at which it ends.

use datatypes::bloom::Header;
use datatypes::number::parse_i64;
use datatypes::{ReadView, Type, WriteView};
use resp::Reply;

use super::super::{Outcome, count, keyspace, typed_entry};
use super::{NOT_FOUND, open};
use crate::CommandError::{self, Specific};
use crate::{Args, Cx};

const CHUNK_BYTES_MAX: usize = 1 << 20;
const BAD_DATA: CommandError = Specific("ERR received bad data");

/// Returns the end of the layer that has the byte at `offset`.
fn layer_end(header: &Header, offset: usize) -> Option<usize> {
    header.placed().map(|(range, _)| range.end).find(|&end| offset < end)
}

/// Executes `BF.SCANDUMP key iterator`, and returns the next iterator with its piece.
pub fn scandump(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let filter = open(kv, args.at(0)?, cx)?.ok_or(NOT_FOUND)?;
    let iterator = parse_i64(args.at(1)?).ok_or(Specific("Second argument must be numeric"))?;
    let start = usize::try_from(iterator.wrapping_sub(1)).unwrap_or(usize::MAX);
    let (next, piece) = match layer_end(&filter.header, start).map(|end| end.min(start + CHUNK_BYTES_MAX)) {
        None if iterator == 0 => (1, filter.header.encode()),
        None => (0, Vec::new()),
        Some(end) => (end + 1, filter.read(kv, start..end)?),
    };
    Ok(Reply::Array(vec![count(next), Reply::Bulk(piece.into())]))
}

/// Executes `BF.LOADCHUNK key iterator data`.
pub fn loadchunk(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let iterator = parse_i64(args.at(1)?).ok_or(Specific("ERR Second argument must be numeric"))?;
    let piece = args.at(2)?;
    let mut keyspace = keyspace(kv, cx);
    let entry = typed_entry(&mut keyspace, args.at(0)?, Type::Bloom)?;
    match entry.live() {
        Some(_) => {
            let mut filter = keyspace.edit_bloom(entry)?;
            let start = usize::try_from(iterator)
                .ok()
                .and_then(|end| end.checked_sub(piece.len() + 1))
                .ok_or(BAD_DATA)?;
            let end =
                layer_end(filter.header(), start).ok_or(Specific("ERR invalid offset - no link found"))?;
            if start + piece.len() > end {
                return Err(Specific("ERR invalid chunk - Too big for current filter"));
            }
            filter.write(start, piece)?;
            filter.save();
        }
        None if iterator == 1 => {
            keyspace.create_bloom(entry, Header::decode(piece).ok_or(BAD_DATA)?, None)?.save();
        }
        None => return Err(NOT_FOUND),
    }
    Ok(Reply::OK)
}
