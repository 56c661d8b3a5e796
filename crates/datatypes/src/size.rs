//! Estimates how many bytes a key occupies in the store, for MEMORY USAGE and `maxmemory`.

use std::ops::ControlFlow;

use crate::key;
use crate::kv::{Kv, StoreError};
use crate::layout::{ELEMENT_OVERHEAD_BYTES, Large, OTHER_PARTS};
use crate::record::{Record, Type};

/// The assumed overhead of each key: first in the node's memory, later in the store's indexes and filters.
const KEY_OVERHEAD_BYTES: usize = 48;
/// The bytes that the pages of a sorted set take for a member, in addition to two copies of its name.
const MEMBER_OVERHEAD_BYTES: usize = 29;

/// Returns the bytes with which a head record or part counts towards `maxmemory`.
#[inline]
pub fn pair_bytes(stored: &[u8], value_bytes: usize) -> i64 {
    let overhead = if key::parse_head(stored).is_some() { KEY_OVERHEAD_BYTES } else { 0 };
    (overhead + stored.len() + value_bytes) as i64
}

/// Estimates the stored bytes of a key: its head record, its expiry index entry, and the parts of a large
/// collection. Measures `samples` parts and extrapolates, except for a list, whose parts each contain many
/// elements and are all measured.
pub fn stored_bytes(
    kv: &mut dyn Kv,
    record: &Record,
    db: u8,
    key: &[u8],
    samples: u64,
) -> Result<u64, StoreError> {
    let head = key::head_buf(db, key);
    let indexed = record.next_expiry().map_or(0, |when| key::expiry(when, &head).len());
    let own = (KEY_OVERHEAD_BYTES + head.len() + record.encode().len() + indexed) as u64;
    let Some(large) = Large::of(record, &head)? else { return Ok(own) };
    let range = large.parts();
    let parts = match record.kind {
        Type::String | Type::Json | Type::Bloom => large.len(),
        Type::List => measure(kv, &range.from, &range.to, u64::MAX, large.len())?,
        Type::SortedSet if large.pages().is_some() => large
            .estimate_bytes(kv, samples, |member, _| (MEMBER_OVERHEAD_BYTES + 2 * member.len()) as u64)?,
        _ if large.has_packs() => large.estimate_bytes(kv, samples, |name, value| {
            (ELEMENT_OVERHEAD_BYTES + name.len() + value.len()) as u64
        })?,
        // Each member of a sorted set also has an entry in the score index.
        Type::SortedSet => {
            let index = [&range.from[..], &OTHER_PARTS].concat();
            let elements = measure(kv, &range.from, &index, samples, large.len())?;
            elements.saturating_add(measure(kv, &index, &range.to, samples, large.len())?)
        }
        // Each name has an element and a location, and the codes of the vectors take about an eighth.
        Type::VectorSet => {
            let [elements, end] = [1, 2].map(|kind| [&range.from[..], &[kind]].concat());
            let names = measure(kv, &range.from, &elements, samples, large.len())?;
            (measure(kv, &elements, &end, samples, large.len())? / 8 * 9)
                .saturating_add(names.saturating_mul(2))
        }
        _ => measure(kv, &range.from, &range.to, samples, large.len())?,
    };
    Ok(own.saturating_add(parts))
}

/// Estimates the total bytes of about `len` pairs in a key range by measuring the first `samples` pairs.
fn measure(kv: &mut dyn Kv, from: &[u8], to: &[u8], samples: u64, len: u64) -> Result<u64, StoreError> {
    let mut seen = 0u64;
    let mut bytes = 0u64;
    kv.scan(from, to, &mut |stored, value| {
        seen += 1;
        bytes += (stored.len() + value.len()) as u64;
        if seen < samples { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    let pairs = if seen < samples { seen } else { len.max(seen) };
    let estimate = u128::from(bytes) * u128::from(pairs) / u128::from(seen.max(1));
    Ok(u64::try_from(estimate).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::counting::Counting;
    use crate::keyspace::{Keyspace, Reader};
    use crate::limits::EncodingLimits;

    #[test]
    fn a_sample_estimates_the_total_size() {
        let mut kv = Counting::default();
        let mut keyspace = Keyspace::new(&mut kv, 0, 1, 1);
        let entry = keyspace.entry(b"z").unwrap();
        let mut set = keyspace.edit_sorted(entry, EncodingLimits::DEFAULT.sorted_set).unwrap();
        for number in 0..5000 {
            set.put(format!("member:{number:04}").as_bytes(), f64::from(number)).unwrap();
        }
        set.save();
        let record = Reader::new(&mut kv, 0, 1).lookup(b"z").unwrap().unwrap();
        let exact = stored_bytes(&mut kv, &record, 0, b"z", u64::MAX).unwrap();
        kv.pairs = 0;
        let estimate = stored_bytes(&mut kv, &record, 0, b"z", 5).unwrap();
        assert!(kv.pairs <= 10 && estimate.abs_diff(exact) < exact / 10, "{estimate} for {exact}");
    }
}
