//! The handler of ARINFO. Arrays have no slices here, so it reports those that Redis would make of the elements.

use std::ops::ControlFlow;

use datatypes::array::{Array, INDEX_MAX};
use datatypes::{ReadView, StoreError};
use resp::Reply;

use super::super::Outcome;
use super::{open, unsigned};
use crate::args::is;
use crate::{Args, CommandError, Cx};

/// The number of indices in a slice.
const SLICE: u64 = 4096;
/// The number of slices in a block of the directory. An array beyond the first block has a directory of blocks.
const BLOCK: u64 = 2048;
/// The most elements in a sparse slice.
const SPARSE_MAX: u64 = 10;
/// The most slices that are counted without FULL, which bounds the cost.
const COUNTED_MAX: usize = 1024;

/// Executes `ARINFO key [FULL]`.
pub fn arinfo(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let is_full = match args.from(1) {
        [] => false,
        [word] if is(word, "FULL") => true,
        _ => return Err(CommandError::Syntax),
    };
    let array = open(kv, args, cx)?.ok_or(CommandError::NoSuchKey)?;
    let mut slices = Vec::new();
    let mut from = Some(0);
    while let Some(start) = from.filter(|_| is_full || slices.len() < COUNTED_MAX)
        && let Some(first) = array.first(kv, start, INDEX_MAX)?
    {
        slices.push(first / SLICE);
        from = (first / SLICE + 1).checked_mul(SLICE);
    }
    let spanned = array.len.div_ceil(SLICE);
    let blocks =
        if spanned > BLOCK { slices.chunk_by(|a, b| a / BLOCK == b / BLOCK).count() as u64 } else { 0 };
    let counts = [
        ("count", array.count),
        ("len", array.len),
        ("next-insert-index", if array.next > INDEX_MAX { 0 } else { array.next }),
        ("slices", slices.len() as u64),
        ("directory-size", if blocks > 0 { blocks.max(4) } else { spanned }.next_power_of_two()),
        ("super-dir-entries", blocks),
        ("slice-size", SLICE),
    ];
    let mut fields = Vec::from(counts.map(|(name, number)| (name, unsigned(number))));
    if is_full {
        fields.extend(statistics(kv, &array, &slices)?);
    }
    Ok(Reply::Map(fields.into_iter().map(|(name, value)| (Reply::bulk(name), value)).collect()))
}

fn statistics(
    kv: &mut dyn ReadView,
    array: &Array,
    slices: &[u64],
) -> Result<[(&'static str, Reply); 5], StoreError> {
    let mut dense = 0;
    let mut dense_room = 0;
    let mut dense_count = 0;
    let mut sparse_room = 0;
    for slice in slices {
        let mut count = 0u64;
        let mut first = u64::MAX;
        let mut last = 0;
        array.each(kv, slice * SLICE, slice * SLICE + (SLICE - 1), &mut |index, _| {
            (count, first, last) = (count + 1, first.min(index), index);
            ControlFlow::Continue(())
        })?;
        if count > SPARSE_MAX {
            (dense, dense_count) = (dense + 1, dense_count + count);
            dense_room += (last - first + 1).next_power_of_two();
        } else {
            sparse_room += count.next_power_of_two().clamp(4, SPARSE_MAX);
        }
    }
    let sparse = slices.len() as u64 - dense;
    let mean = |sum: u64, count: u64| Reply::Double(sum as f64 / count.max(1) as f64);
    Ok([
        ("dense-slices", unsigned(dense)),
        ("sparse-slices", unsigned(sparse)),
        ("avg-dense-size", mean(dense_room, dense)),
        ("avg-dense-fill", mean(dense_count, dense_room)),
        ("avg-sparse-size", mean(sparse_room, sparse)),
    ])
}
