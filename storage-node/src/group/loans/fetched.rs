//! The records that a home has received of one loan, and the ranges of which it has all.

use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Included, Unbounded},
};

use bytes::Bytes;
use datatypes::kv::Visit;

use crate::group::store::{
    Direction, Span,
    memory::{Found, Layer},
};

/// The memory that a record takes besides its key and its value.
const PAIR_BYTES: usize = 112;

/// A part of another group's store, as it was when it was lent.
#[derive(Default)]
pub struct Fetched {
    pairs: BTreeMap<Bytes, Bytes>,
    /// The end of each complete range, by its start. The ranges neither overlap nor touch.
    complete: BTreeMap<Bytes, Bytes>,
    bytes: usize,
}

impl Fetched {
    /// Adds all records of `from <= key < to`.
    pub fn add(&mut self, mut from: Bytes, mut to: Bytes, pairs: impl Iterator<Item = (Bytes, Bytes)>) {
        self.pairs.extend(pairs.inspect(|(key, value)| self.bytes += key.len() + value.len() + PAIR_BYTES));
        while let Some((start, end)) =
            self.complete.range(..=to.clone()).next_back().filter(|(_, end)| **end >= from)
        {
            let start = start.clone();
            to = to.max(end.clone());
            self.complete.remove(&start);
            from = from.min(start);
        }
        self.complete.insert(from, to);
    }

    /// Returns about the memory of the records.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn is_one_range(&self) -> bool {
        self.complete.len() == 1
    }

    /// Returns true if the keys on one side of a bound are known.
    pub fn borders_on(&self, bound: &[u8]) -> bool {
        self.complete_before(bound).or_else(|| self.complete_after(bound)).is_some()
    }

    /// Returns the widest bounds within `limits` between which, and on either side of `bound`, no record is known.
    pub fn gap_around<'a>(
        &'a self,
        bound: &'a [u8],
        (from, to): (&'a [u8], &'a [u8]),
    ) -> (&'a [u8], &'a [u8]) {
        let before = self.complete.range::<[u8], _>((Unbounded, Excluded(bound))).next_back();
        let after = self.complete.range::<[u8], _>((Included(bound), Unbounded)).next();
        (
            before.map_or(from, |(_, end)| from.max(end).min(bound)),
            after.map_or(to, |(start, _)| to.min(start)),
        )
    }

    /// Returns the value of a key, or `None` if that is not known.
    pub fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.complete_after(key).map(|_| self.pairs.get(key).cloned())
    }

    /// Returns true if all records of `from <= key < to` are known.
    pub fn covers(&self, from: &[u8], to: &[u8]) -> bool {
        self.complete_after(from).is_some_and(|end| to <= end)
    }

    /// Returns the bounds of the ranges in `from <= key < to` that are not known, unless they are more than `most`.
    pub fn lacking(&self, from: &[u8], to: &[u8], most: usize) -> Option<Vec<(Bytes, Bytes)>> {
        let mut start = Bytes::copy_from_slice(self.complete_after(from).unwrap_or(from));
        let mut lacking = Vec::new();
        let later = self.complete.range::<[u8], _>((Excluded(from), Unbounded));
        for (next, end) in later.take_while(|(next, _)| next[..] < *to).take(most + 1) {
            lacking.push((std::mem::replace(&mut start, end.clone()), next.clone()));
        }
        if start[..] < *to {
            lacking.push((start, Bytes::copy_from_slice(to)));
        }
        (lacking.len() <= most).then_some(lacking)
    }

    /// Returns the end of the complete range that has `key`.
    fn complete_after(&self, key: &[u8]) -> Option<&[u8]> {
        let (_, to) = self.complete.range::<[u8], _>((Unbounded, Included(key))).next_back()?;
        (key < &to[..]).then_some(to)
    }

    /// Returns the start of the complete range that has the keys just before `key`.
    fn complete_before(&self, key: &[u8]) -> Option<&[u8]> {
        let (from, to) = self.complete.range::<[u8], _>((Unbounded, Excluded(key))).next_back()?;
        (key <= &to[..]).then_some(from)
    }

    /// Returns the beginning of a span that is complete.
    fn complete_part<'a>(&'a self, span: Span<'a>) -> Span<'a> {
        match span.direction {
            Direction::Forward => {
                Span { to: self.complete_after(span.from).unwrap_or(span.from).min(span.to), ..span }
            }
            Direction::Backward => {
                Span { from: self.complete_before(span.to).unwrap_or(span.to).max(span.from), ..span }
            }
        }
    }
}

/// Visits the records of a span: those `written`, on top of those `fetched`, or of none. Returns the bound at which the scan
/// needs records that are not known.
pub fn scan(
    fetched: Option<&Fetched>,
    written: &Layer<u64>,
    span: Span<'_>,
    visit: &mut Visit<'_>,
) -> Option<Bytes> {
    let known = fetched.map_or(span, |fetched| fetched.complete_part(span));
    if !known.is_empty() {
        let above = written.scan(known.from, known.to).filter_map(|(key, value)| Some((&key[..], value?)));
        let below = fetched
            .into_iter()
            .flat_map(|it| it.pairs.range::<[u8], _>((Included(known.from), Excluded(known.to))));
        let below = below
            .filter(|(key, _)| written.get(key) == Found::Below)
            .map(|(key, value)| (&key[..], &value[..]));
        let is_over = match span.direction {
            Direction::Forward => merge(above, below, |a, b| a < b, visit),
            Direction::Backward => merge(above.rev(), below.rev(), |a, b| a > b, visit),
        };
        if is_over {
            return None;
        }
    }
    match span.direction {
        Direction::Forward => (known.to < span.to).then(|| Bytes::copy_from_slice(known.to)),
        Direction::Backward => (known.from > span.from).then(|| Bytes::copy_from_slice(known.from)),
    }
}

/// Visits two ordered sequences of different keys as one. Returns true if `visit` has ended that.
fn merge<'a>(
    one: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    other: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    precedes: fn(&[u8], &[u8]) -> bool,
    visit: &mut Visit<'_>,
) -> bool {
    let mut one = one.peekable();
    let mut other = other.peekable();
    loop {
        let is_first = |pair: &(&[u8], &[u8])| other.peek().is_none_or(|next| precedes(pair.0, next.0));
        let Some((key, value)) = one.next_if(is_first).or_else(|| other.next()) else { return false };
        if visit(key, value).is_break() {
            return true;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;

    use super::*;
    use crate::group::store::memory::Value;

    fn byte(at: u8) -> Bytes {
        Bytes::copy_from_slice(&[at])
    }

    #[test]
    fn a_scan_sees_the_writes_and_stops_at_the_first_gap() {
        let (mut fetched, mut written) = (Fetched::default(), Layer::default());
        for (from, to) in [(1, 3), (7, 9), (3, 5)] {
            fetched.add(byte(from), byte(to), (from..to).map(|at| (byte(at), byte(0))));
        }
        assert_eq!(fetched.lacking(&[2], &[10], 2), Some(vec![(byte(5), byte(7)), (byte(9), byte(10))]));
        assert_eq!(fetched.lacking(&[0], &[10], 2), None);
        let around = |bound: &'static [u8]| fetched.gap_around(bound, (&[0], &[20]));
        assert_eq!([around(&[5]), around(&[6]), around(&[7])], [(&[5][..], &[7][..]); 3]);
        assert_eq!([&[5], &[6], &[7]].map(|bound| fetched.borders_on(bound)), [true, false, true]);
        written.set(&[2], Value::DELETED, 0);
        written.set(&[3, 0], Value::copy_of(b"new"), 0);
        let scanned = |span| {
            let mut keys = Vec::new();
            let gap = scan(Some(&fetched), &written, span, &mut |key, _| {
                keys.push(key.to_vec());
                ControlFlow::Continue(())
            });
            (keys, gap)
        };
        assert_eq!(
            scanned(Span::forward(&[1], &[9])),
            (vec![vec![1], vec![3], vec![3, 0], vec![4]], Some(byte(5)))
        );
        assert_eq!(scanned(Span::backward(&[1], &[9])), (vec![vec![8], vec![7]], Some(byte(7))));
        assert_eq!(scanned(Span::backward(&[2], &[4])), (vec![vec![3, 0], vec![3]], None));
        assert_eq!(scanned(Span::forward(&[0], &[4])), (vec![], Some(byte(0))));
        assert_eq!(
            [fetched.get(&[4]), fetched.get(&[4, 1]), fetched.get(&[5])],
            [Some(Some(byte(0))), Some(None), None]
        );
    }
}
