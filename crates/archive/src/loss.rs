//! The marks of moments after which many keys vanished. A mark is all in its name, so one listing finds them among any
//! number of moments.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::{Catalog, MomentId};

/// The fewest keys, and the smallest share of all keys in percent, that count as many.
const KEYS_MIN: u64 = 100;
const PERCENT_MIN: u64 = 5;
/// The longest time between two moments of one deletion, in milliseconds. An idle cluster records no moments.
const PAUSE_MS_MAX: u64 = 60_000;
const FLUSH: &str = "flush";

/// A moment after which many keys vanished.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Loss {
    pub moment: MomentId,
    pub keys_before: u64,
    /// The keys at the next moment; `None` if only the flush is marked.
    pub keys_after: Option<u64>,
    /// True if FLUSHALL or FLUSHDB followed the moment.
    pub flushed: bool,
}

impl Loss {
    /// Returns the loss between a moment and the next one, if many keys are missing there.
    pub fn between(moment: MomentId, keys_before: u64, keys_after: u64) -> Option<Self> {
        let lost = keys_before.saturating_sub(keys_after);
        let is_many = lost >= KEYS_MIN && lost >= keys_before / 100 * PERCENT_MIN;
        is_many.then_some(Self { moment, keys_before, keys_after: Some(keys_after), flushed: false })
    }

    /// Returns the loss of a flush after a moment, unless there were no keys.
    pub fn of_flush(moment: MomentId, keys_before: u64) -> Option<Self> {
        (keys_before > 0).then_some(Self { moment, keys_before, keys_after: None, flushed: true })
    }

    pub(crate) fn name(&self) -> String {
        let after = self.keys_after.map_or(FLUSH.to_owned(), |keys| keys.to_string());
        format!("{}_{}_{after}", self.moment, self.keys_before)
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        let [moment, before, after] = name.split('_').collect::<Vec<_>>()[..] else { return None };
        let keys_after = if after == FLUSH { None } else { Some(after.parse().ok()?) };
        Some(Self {
            moment: moment.parse().ok()?,
            keys_before: before.parse().ok()?,
            keys_after,
            flushed: after == FLUSH,
        })
    }

    /// Joins the marks of each moment, and those of a deletion that went on over consecutive moments.
    pub(crate) fn joined(marks: impl IntoIterator<Item = Self>, catalog: &Catalog) -> Vec<Self> {
        let mut by_moment = BTreeMap::<MomentId, Self>::new();
        for mark in marks {
            let known = by_moment.entry(mark.moment).or_insert(mark);
            (known.keys_after, known.flushed) =
                (known.keys_after.or(mark.keys_after), known.flushed || mark.flushed);
        }
        let continues = |moment: MomentId| {
            let previous = catalog.moments.get(&moment).copied().flatten();
            let next = catalog.moments.range(moment..).nth(1);
            previous.is_some_and(|previous| by_moment.contains_key(&previous))
                && next.is_some_and(|(next, _)| next.time_ms - moment.time_ms <= PAUSE_MS_MAX)
        };
        let mut losses: Vec<Self> = by_moment.values().copied().collect();
        losses.dedup_by(|later, first| {
            let goes_on = !later.flushed && !first.flushed && continues(later.moment);
            if goes_on {
                first.keys_after = later.keys_after;
            }
            goes_on
        });
        losses
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(time_ms: u64) -> MomentId {
        MomentId { time_ms, nonce: 0 }
    }

    fn chain(times_ms: &[u64]) -> Catalog {
        let previous = [None].into_iter().chain(times_ms.iter().map(|&time_ms| Some(id(time_ms))));
        Catalog { moments: times_ms.iter().copied().map(id).zip(previous).collect(), copies: [].into() }
    }

    #[test]
    fn only_many_keys_are_a_loss() {
        let is_loss = |(before, after)| Loss::between(id(1), before, after).is_some();
        assert_eq!(
            [(99, 0), (100, 0), (1_000_000, 990_000), (1_000_000, 900_000), (5, 500)].map(is_loss),
            [false, true, false, true, false]
        );
        assert_eq!(Loss::of_flush(id(1), 0), None);
    }

    #[test]
    fn the_marks_of_one_mistake_are_one_loss() {
        let marks = [
            Loss::between(id(1), 900, 600),
            Loss::between(id(2), 600, 300),
            Loss::of_flush(id(3), 300),
            Loss::between(id(3), 300, 0),
        ];
        let read = marks.map(|mark| Loss::parse(&mark.unwrap().name()).unwrap());
        let flush = Loss { moment: id(3), keys_before: 300, keys_after: Some(0), flushed: true };
        let deletion = Loss::between(id(1), 900, 300).unwrap();
        assert_eq!(Loss::joined(read, &chain(&[1, 2, 3, 4])), [deletion, flush]);
    }

    #[test]
    fn deletions_with_other_writes_or_a_pause_between_them_are_two_losses() {
        let marks = [Loss::between(id(1), 900, 600), Loss::between(id(3), 600, 300)].map(Option::unwrap);
        for catalog in [chain(&[1, 2, 3, 4]), chain(&[1, 3, 3_600_000])] {
            assert_eq!(Loss::joined(marks, &catalog), marks);
        }
    }
}
