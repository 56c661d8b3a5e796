//! Orders the elements of SORT by their weights.

use std::cmp::Ordering;

use bytes::Bytes;
use datatypes::ReadView;

use super::{options::Options, source::Source};
use crate::error::SortError;
use crate::{CommandError, Cx};

/// Returns the `first` elements in the order of their weights. If `forced` is true, sorts them lexicographically and ignores BY.
pub fn sort(
    kv: &mut dyn ReadView,
    (source, first): (Source, usize),
    options: &Options<'_>,
    forced: bool,
    cx: &Cx,
) -> Result<Vec<Bytes>, CommandError> {
    let number = |text: &[u8]| (options.parse_weight)(text).ok_or(CommandError::Sort(SortError::NotNumbers));
    // Elements of equal weight are ordered lexicographically.
    let by_number = |(a, left): &(f64, Bytes), (b, right): &(f64, Bytes)| {
        a.partial_cmp(b).unwrap_or(Ordering::Equal).then_with(|| left.cmp(right))
    };
    let choice = (first, options.descending);
    match (options.by.filter(|_| !forced), options.alpha || forced) {
        (None, true) => arrange(kv, source, |_, _| Ok(()), choice, Ord::cmp),
        (None, false) => arrange(kv, source, |_, element| number(element), choice, by_number),
        // An element whose weight key is missing sorts before all others.
        (Some(by), true) => arrange(kv, source, |kv, element| by.lookup(kv, element, cx), choice, Ord::cmp),
        (Some(by), false) => {
            let weigh = |kv: &mut dyn ReadView, element: &Bytes| {
                by.lookup(kv, element, cx)?.map_or(Ok(0.0), |text| number(&text))
            };
            arrange(kv, source, weigh, choice, by_number)
        }
    }
}

/// Returns the `first` elements in the order of `compare`, for which only identical elements are equal.
fn arrange<W>(
    kv: &mut dyn ReadView,
    mut source: Source,
    mut weigh: impl FnMut(&mut dyn ReadView, &Bytes) -> Result<W, CommandError>,
    (first, descending): (usize, bool),
    compare: impl Fn(&(W, Bytes), &(W, Bytes)) -> Ordering,
) -> Result<Vec<Bytes>, CommandError> {
    let compare = |a: &(W, Bytes), b: &(W, Bytes)| if descending { compare(b, a) } else { compare(a, b) };
    let most = (source.len()? as usize).min(first.saturating_mul(2));
    datatypes::memory::check_for::<(W, Bytes)>(most)?;
    let mut weighed = Vec::with_capacity(most);
    let mut cursor = Some(0);
    while let Some(elements) = source.next_page(kv, &mut cursor)? {
        for element in elements {
            weighed.push((weigh(kv, &element)?, element));
        }
        if first < if cursor.is_some() { weighed.len() / 2 } else { weighed.len() } {
            weighed.select_nth_unstable_by(first, compare);
            weighed.truncate(first);
        }
    }
    weighed.sort_unstable_by(compare);
    Ok(weighed.into_iter().map(|(_, element)| element).collect())
}
