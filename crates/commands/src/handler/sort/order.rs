//! Orders the elements of SORT by their weights.

use std::cmp::Ordering;

use bytes::Bytes;
use datatypes::ReadView;

use super::options::Options;
use super::pattern::Pattern;
use crate::error::SortError;
use crate::{CommandError, Cx};

/// Sorts the elements by their weights. If `forced` is true, sorts them lexicographically and ignores BY.
pub fn sort(
    kv: &mut dyn ReadView,
    elements: Vec<Bytes>,
    options: &Options<'_>,
    forced: bool,
    cx: &Cx,
) -> Result<Vec<Bytes>, CommandError> {
    let by = options.by.filter(|_| !forced);
    if options.alpha || forced {
        let texts = weigh(kv, elements, by, cx, Ok)?;
        // An element whose weight key is missing sorts before all others.
        return Ok(arrange(texts, options.descending, Ord::cmp));
    }
    let number = |text: Bytes| (options.parse_weight)(&text).ok_or(CommandError::Sort(SortError::NotNumbers));
    let numbers = weigh(kv, elements, by, cx, |text| text.map_or(Ok(0.0), number))?;
    // Elements of equal weight are ordered lexicographically.
    Ok(arrange(numbers, options.descending, |(a, left), (b, right)| {
        a.partial_cmp(b).unwrap_or(Ordering::Equal).then_with(|| left.cmp(right))
    }))
}

/// Looks up each element's weight, which may be missing, converts it with `read`, and returns (weight,
/// element) pairs.
fn weigh<W>(
    kv: &mut dyn ReadView,
    elements: Vec<Bytes>,
    by: Option<Pattern<'_>>,
    cx: &Cx,
    read: impl Fn(Option<Bytes>) -> Result<W, CommandError>,
) -> Result<Vec<(W, Bytes)>, CommandError> {
    let mut weighed = Vec::with_capacity(elements.len());
    for element in elements {
        let weight = by.unwrap_or(Pattern::Element).lookup(kv, &element, cx)?;
        weighed.push((read(weight)?, element));
    }
    Ok(weighed)
}

fn arrange<W>(
    mut weighed: Vec<(W, Bytes)>,
    descending: bool,
    compare: impl Fn(&(W, Bytes), &(W, Bytes)) -> Ordering,
) -> Vec<Bytes> {
    weighed.sort_by(|a, b| if descending { compare(b, a) } else { compare(a, b) });
    weighed.into_iter().map(|(_, element)| element).collect()
}
