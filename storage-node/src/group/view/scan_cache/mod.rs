//! The leader's cache of the live pairs in recently scanned ranges (ADR 54).
//!
//! A cached scan merges no layers, opens no iterator and passes no deleted key, so it costs what it returns. Every
//! write goes through the cache. Invariant: the pages are disjoint, and each has exactly the keys that a scan of the
//! overlay and the committed state would find in its range. A flush adds its own records past the cache (the applied
//! record, sessions, counts and sizes), so no view may scan those.

mod page;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    ops::{Bound, ControlFlow},
};

use self::page::{PAIRS_MAX, Page, bound_between};
pub use self::page::{Pair, Pairs};
use crate::group::store::{Direction, Span, memory::Key};

const CLASSES: usize = 4096;
/// The class of the pages that may have any key, and the class of those with only system keys.
const ANY: usize = 0;
const SYSTEM: usize = 1;

/// Returns the class of the keys from `from` to `to`. Collections share the remaining classes by their ids.
#[inline]
fn class_of(from: &[u8], to: &[u8]) -> usize {
    match datatypes::key::collection_of_range(from, to) {
        Some(id) => (id as usize % CLASSES).max(SYSTEM + 1),
        None if from.first() == Some(&datatypes::System::MARK) => SYSTEM,
        None => ANY,
    }
}

/// Disjoint pages, by their first possible key.
pub struct ScanCache {
    pages: BTreeMap<Key, Page>,
    bytes: usize,
    /// The memory, in bytes, beyond which pages are evicted.
    pub bytes_max: usize,
    /// The position of the search for a page to evict.
    hand: Key,
    /// The number of pages in each [class](class_of), which spares most writes the search for their page.
    classes: Box<[u32]>,
}

impl Default for ScanCache {
    fn default() -> Self {
        Self {
            pages: BTreeMap::new(),
            bytes: 0,
            bytes_max: 1 << 20,
            hand: Key::from(&[][..]),
            classes: vec![0; CLASSES].into(),
        }
    }
}

/// The point at which the cache could not continue a scan.
pub struct Gap {
    /// The bound at which the scan resumes: its new `from` going forward, and its new `to` going backward.
    pub resume: Key,
    /// The bound of the next page in the scan's direction.
    pub next_page: Option<Key>,
}

fn up_to(bound: Bound<&[u8]>) -> (Bound<&[u8]>, Bound<&[u8]>) {
    (Bound::Unbounded, bound)
}

fn starting(bound: Bound<&[u8]>) -> (Bound<&[u8]>, Bound<&[u8]>) {
    (bound, Bound::Unbounded)
}

impl ScanCache {
    /// Visits the pairs of `span` as far as they are cached. Returns `None` if that has ended the scan.
    pub fn scan(
        &mut self,
        span: Span<'_>,
        visit: &mut impl FnMut(Pair<'_>) -> ControlFlow<()>,
    ) -> Option<Gap> {
        match span.direction {
            Direction::Forward => self.scan_forward(span, visit),
            Direction::Backward => self.scan_backward(span, visit),
        }
    }

    fn scan_forward(
        &mut self,
        span: Span<'_>,
        visit: &mut impl FnMut(Pair<'_>) -> ControlFlow<()>,
    ) -> Option<Gap> {
        let mut read = |page: &mut Page, first: usize| {
            page.is_used = true;
            let is_last = span.to <= &page.end[..];
            let end = if is_last { page.pairs.before(span.to) } else { page.pairs.len() };
            let goes_on = (first..end).try_for_each(|at| visit(page.pairs.get(at))).is_continue() && !is_last;
            goes_on.then(|| page.end.clone())
        };
        let mut resume = match self.containing(span.from) {
            Some((_, page)) => read(page, page.pairs.before(span.from))?,
            None => Key::from(span.from),
        };
        for (start, page) in self.pages.range_mut::<[u8], _>(starting(Bound::Excluded(span.from))) {
            if *start != resume {
                return Some(Gap { resume, next_page: Some(start.clone()) });
            }
            resume = read(page, 0)?;
        }
        Some(Gap { resume, next_page: None })
    }

    fn scan_backward(
        &mut self,
        span: Span<'_>,
        visit: &mut impl FnMut(Pair<'_>) -> ControlFlow<()>,
    ) -> Option<Gap> {
        let mut resume = span.to;
        for (start, page) in self.pages.range_mut::<[u8], _>(up_to(Bound::Excluded(span.to))).rev() {
            if &page.end[..] < resume {
                return Some(Gap { resume: resume.into(), next_page: Some(page.end.clone()) });
            }
            page.is_used = true;
            let mut pairs = (0..page.pairs.before(resume)).rev().map(|at| page.pairs.get(at));
            let visit_within =
                |pair: Pair<'_>| if pair.0 < span.from { ControlFlow::Break(()) } else { visit(pair) };
            if pairs.try_for_each(visit_within).is_break() || &start[..] <= span.from {
                return None;
            }
            resume = start;
        }
        Some(Gap { resume: resume.into(), next_page: None })
    }

    /// Adds the pairs that a scan has found in `from <= key < to`, of which no page has a part.
    pub fn insert(&mut self, from: Key, to: Key, pairs: &Pairs) {
        let mut start = from.clone();
        let mut first = 0;
        while pairs.len() - first > PAIRS_MAX {
            let next = first + PAIRS_MAX * 3 / 4;
            let end = pairs.bound_at(next);
            self.add(std::mem::replace(&mut start, end.clone()), Page::new(end, pairs.copy(first..next)));
            first = next;
        }
        self.add(start, Page::new(to.clone(), pairs.copy(first..pairs.len())));
        self.join_at(&from);
        self.join_at(&to);
        self.evict();
    }

    #[inline]
    fn may_cover(&self, key: &[u8]) -> bool {
        self.classes[ANY] > 0 || self.classes[class_of(key, &[])] > 0
    }

    /// Returns true if a page has the key in its range.
    pub fn covers(&mut self, key: &[u8]) -> bool {
        self.may_cover(key) && self.containing(key).is_some()
    }

    /// Records that a key now has `value`, or none.
    #[inline]
    pub fn write(&mut self, key: &[u8], value: Option<&[u8]>) {
        if !self.may_cover(key) {
            return;
        }
        let Some((start, page)) = self.containing(key) else { return };
        let before = page.pairs.bytes();
        if value.is_some() {
            page.pairs.set((key, value));
        } else if let Ok(at) = page.pairs.search(key) {
            page.pairs.remove(at..at + 1);
        }
        let len = page.pairs.len();
        let after = page.pairs.bytes();
        let bounds = (len == 0 || len > PAIRS_MAX).then(|| [start.clone(), page.end.clone()]);
        self.bytes = self.bytes + after - before;
        match bounds {
            Some(bounds) if len == 0 => bounds.iter().for_each(|bound| self.join_at(bound)),
            Some([start, _]) => self.split(&start),
            None => {}
        }
        self.evict();
    }

    /// Records that the keys `from <= key < to` are deleted.
    pub fn delete_range(&mut self, from: &[u8], to: &[u8]) {
        for start in self.overlapping(from, to) {
            let Some(mut page) = self.take(&start) else { continue };
            if &start[..] < from || to < &page.end[..] {
                page.pairs.remove(page.pairs.before(from)..page.pairs.before(to));
                self.add(start, page);
            }
        }
    }

    /// Forgets the keys `from <= key < to`, and those after them in the same page.
    pub fn forget(&mut self, from: &[u8], to: &[u8]) {
        for start in self.overlapping(from, to) {
            if let Some(page) = self.take(&start).filter(|_| &start[..] < from) {
                self.add(start, Page::new(from.into(), page.pairs.copy(0..page.pairs.before(from))));
            }
        }
    }

    #[inline]
    fn containing(&mut self, key: &[u8]) -> Option<(&Key, &mut Page)> {
        let last = self.pages.range_mut::<[u8], _>(up_to(Bound::Included(key))).next_back();
        last.filter(|(_, page)| key < &page.end[..])
    }

    /// Returns the starts of the pages that have a part of `from <= key < to`.
    fn overlapping(&self, from: &[u8], to: &[u8]) -> Vec<Key> {
        let before = self.pages.range::<[u8], _>(up_to(Bound::Excluded(to))).rev();
        before.take_while(|(_, page)| from < &page.end[..]).map(|(start, _)| start.clone()).collect()
    }

    /// Halves a page. If no scan has used it, only the first half is kept, so that a range which is only written
    /// drops out.
    fn split(&mut self, start: &Key) {
        let Some(Page { end, pairs, is_used }) = self.take(start) else { return };
        let half = pairs.len() / 2;
        let middle = pairs.bound_at(pairs.len() / 2);
        self.add(start.clone(), Page::new(middle.clone(), pairs.copy(0..half)));
        if is_used {
            self.add(middle, Page::new(end, pairs.copy(half..pairs.len())));
        }
    }

    /// Joins the two pages that meet at `bound`, if one is empty or both are small. Otherwise shortens the bound.
    fn join_at(&mut self, bound: &Key) {
        let before = self.pages.range::<Key, _>(..bound).next_back().filter(|(_, page)| page.end == *bound);
        let Some(start) = before.map(|(start, _)| start.clone()).filter(|_| self.pages.contains_key(bound))
        else {
            return;
        };
        let (Some(mut first), Some(second)) = (self.take(&start), self.take(bound)) else { return };
        let lens = [first.pairs.len(), second.pairs.len()];
        if lens.contains(&0) || lens[0] + lens[1] <= PAIRS_MAX * 3 / 4 {
            (0..lens[1]).for_each(|at| first.pairs.push(second.pairs.get(at)));
            (first.end, first.is_used) = (second.end, first.is_used || second.is_used);
        } else {
            first.end = bound_between(first.pairs.get(lens[0] - 1).0, second.pairs.get(0).0);
            self.add(first.end.clone(), second);
        }
        self.add(start, first);
    }

    /// Evicts pages by the CLOCK algorithm until the cache is within its limit.
    #[inline]
    fn evict(&mut self) {
        while self.bytes > self.bytes_max {
            let next = self.pages.range_mut::<Key, _>(&self.hand..).next();
            let Some((start, page)) = next else {
                self.hand = Key::from(&[][..]);
                continue;
            };
            self.hand = page.end.clone();
            if !std::mem::take(&mut page.is_used) {
                let start = start.clone();
                self.take(&start);
            }
        }
    }

    fn add(&mut self, start: Key, page: Page) {
        self.bytes += page.bytes(&start);
        self.classes[class_of(&start, &page.end)] += 1;
        self.pages.insert(start, page);
    }

    fn take(&mut self, start: &Key) -> Option<Page> {
        let page = self.pages.remove(start)?;
        self.bytes -= page.bytes(start);
        self.classes[class_of(start, &page.end)] -= 1;
        Some(page)
    }
}
