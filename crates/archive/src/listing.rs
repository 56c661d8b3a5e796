//! Lists a cluster's copies, the times that can be restored, and where many keys vanished.
//!
//! It needs no key. It checks the lengths of the copies' objects, but not those of the tails.

use std::collections::BTreeSet;

use serde::Serialize;

use crate::{Archive, Catalog, CopyRecord, Error, Loss, MomentId};

/// The backups of one cluster, each list in the order of time.
#[derive(Debug)]
pub struct Listing {
    pub copies: Vec<CopyRow>,
    pub restorable: BTreeSet<MomentId>,
    pub ranges: Vec<Range>,
    /// The losses whose moments can be restored.
    pub losses: Vec<Loss>,
}

/// A copy. The facts from its record are `None` if that cannot be read.
#[derive(Debug, Serialize)]
pub struct CopyRow {
    pub id: MomentId,
    pub time_ms: u64,
    pub name: String,
    pub keys: Option<u64>,
    pub bytes: Option<u64>,
    pub encrypted: Option<bool>,
    /// True if all its objects are there with the right lengths.
    pub complete: bool,
    /// The first reason why it is not complete.
    pub problem: Option<String>,
}

/// Restorable moments of which each follows on an earlier one without a gap.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Range {
    pub first: MomentId,
    pub last: MomentId,
    pub moments: usize,
}

impl Listing {
    pub fn of(archive: &Archive, catalog: &Catalog) -> Result<Self, Error> {
        let copies =
            archive.copy_records(catalog)?.into_iter().map(|(id, record)| CopyRow::of(archive, id, record));
        let copies = copies.filter_map(Result::transpose).collect::<Result<Vec<_>, _>>()?;
        let complete: BTreeSet<_> = copies.iter().filter(|copy| copy.complete).map(|copy| copy.id).collect();
        let restorable = catalog.restorable().into_iter().filter(|(_, copy)| complete.contains(copy));
        let restorable: BTreeSet<_> = restorable.map(|(id, _)| id).collect();
        let ranges = ranges(catalog, &restorable);

        let marks = archive.losses()?.into_iter().filter(|loss| restorable.contains(&loss.moment));
        let marked = Loss::joined(marks, catalog);
        // Without moments, the copies are all that shows a loss.
        let unmarked = copies.array_windows().filter_map(|[first, next]| {
            let is_marked = marked.iter().any(|loss| (first.id..next.id).contains(&loss.moment));
            Loss::between(first.id, first.keys?, next.keys?).filter(|_| first.complete && !is_marked)
        });
        let mut losses: Vec<Loss> = unmarked.chain(marked.iter().copied()).collect();
        losses.sort_by_key(|loss| loss.moment);
        Ok(Self { copies, restorable, ranges, losses })
    }
}

impl CopyRow {
    /// Checks a copy. Returns `None` if it is being deleted.
    fn of(archive: &Archive, id: MomentId, record: Result<CopyRecord, Error>) -> Result<Option<Self>, Error> {
        let problem = match &record {
            Ok(copy) => archive.faults(copy.objects())?.into_iter().next(),
            Err(error) => Some(error.clone()),
        };
        if problem.is_some() && matches!(archive.copy(id), Err(Error::Missing(_))) {
            return Ok(None);
        }
        let copy = record.as_ref().ok();
        Ok(Some(Self {
            id,
            time_ms: id.time_ms,
            name: copy.map(|copy| copy.name.clone()).unwrap_or_default(),
            keys: copy.map(CopyRecord::keys),
            bytes: copy.map(|copy| copy.objects().map(|object| object.bytes).sum()),
            encrypted: copy.map(|copy| !copy.recipients.is_empty()),
            complete: problem.is_none(),
            problem: problem.map(|error| error.to_string()),
        }))
    }
}

/// Joins the restorable moments into ranges. A copy that no other moment is linked with forms none.
fn ranges(catalog: &Catalog, restorable: &BTreeSet<MomentId>) -> Vec<Range> {
    let mut ranges: Vec<Range> = Vec::new();
    for &id in restorable {
        let previous = catalog.moments.get(&id).copied().flatten();
        match ranges.last_mut() {
            Some(range) if previous.is_some_and(|previous| restorable.contains(&previous)) => {
                (range.last, range.moments) = (id, range.moments + 1);
            }
            _ => ranges.push(Range { first: id, last: id, moments: 1 }),
        }
    }
    ranges.retain(|range| range.moments > 1);
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_ends_where_the_tails_do() {
        let id = |time_ms| MomentId { time_ms, nonce: 0 };
        // The copy at 5 is alone, the one at 30 is within a chain, and the one at 50 has failed.
        let links = [(10, None), (20, Some(10)), (30, Some(20)), (50, None), (60, Some(50)), (70, Some(60))];
        let catalog = Catalog {
            moments: links.map(|(moment, previous)| (id(moment), previous.map(id))).into(),
            copies: [5, 10, 30, 60].map(id).into(),
        };
        let range = |first, last, moments| Range { first: id(first), last: id(last), moments };
        let restorable = catalog.restorable().into_keys().collect();
        assert_eq!(ranges(&catalog, &restorable), [range(10, 30, 3), range(60, 70, 2)]);
    }
}
