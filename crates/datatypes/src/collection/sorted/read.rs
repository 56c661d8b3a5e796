//! Reads a sorted set in either the small or the large encoding.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;

use super::paged::Conversion;
use super::score::{self, BYTES};
use super::{Boundary, Run, Scored, weigh};
use crate::collection::Elements;
use crate::collection::rank_index::RankIndex;
use crate::kv::{Kv, StoreError};
use crate::layout::tree::{Pages, Start, Tree};
use crate::layout::{Cursor, Large};
use crate::record::{Record, corrupt};

/// The divisor of a set's length that gives the shortest run which is not listed. A leaf has about so many members.
const UNLISTED_DIVISOR: u64 = if cfg!(test) { 4 } else { 32 };

/// The callback of a sorted set scan, called with each member and score. Returns `Break` to stop the scan.
pub type VisitScored<'a> = dyn FnMut(&[u8], f64) -> ControlFlow<()> + 'a;

/// A callback that receives the member and score of every element in a range, and cannot stop early.
pub type VisitAll<'a> = dyn FnMut(&[u8], f64) + 'a;

/// A read-only handle to the sorted set at one key.
#[derive(Debug, Clone, Default)]
pub struct SortedSet {
    elements: Elements,
    order: Order,
}

/// The structure that keeps the order of a sorted set.
#[derive(Debug, Clone, Default)]
enum Order {
    /// The set is small or missing.
    #[default]
    Inline,
    Paged(Pages),
    Indexed(RankIndex),
}

impl SortedSet {
    /// Opens the sorted set in `record`, which is stored at `key` in database `db`.
    pub fn of(record: &Record, db: u8, key: &[u8]) -> Result<Self, StoreError> {
        let elements = Elements::of(record, db, key)?;
        let order = match &elements {
            Elements::Large(large) => match large.pages() {
                Some(pages) => Order::Paged(pages),
                None => Order::Indexed(index_of(large)?),
            },
            _ => Order::Inline,
        };
        Ok(Self { elements, order })
    }

    /// Returns the members as a collection keyed by name, whose values are [encoded
    /// scores](super::decode_score).
    pub fn elements(&self) -> &Elements {
        &self.elements
    }

    /// Returns true if the key of this sorted set does not exist.
    pub fn is_missing(&self) -> bool {
        matches!(self.elements, Elements::None)
    }

    pub fn len(&self) -> Result<u64, StoreError> {
        self.elements.len()
    }

    pub fn is_empty(&self) -> Result<bool, StoreError> {
        self.elements.is_empty()
    }

    pub fn score(&self, kv: &mut dyn Kv, member: &[u8]) -> Result<Option<f64>, StoreError> {
        self.elements.get(kv, member)?.map(|value| score::decode(&value)).transpose()
    }

    /// Returns the number of elements before `boundary`.
    pub fn rank(&self, kv: &mut dyn Kv, boundary: &Boundary) -> Result<u64, StoreError> {
        match &self.order {
            Order::Paged(pages) => return pages.rank(kv, boundary.tree_key()),
            Order::Indexed(index) => return index.rank(kv, boundary.key()),
            Order::Inline => {}
        }
        let mut rank = 0;
        self.scan(kv, &Boundary::start(), &mut |member, score| {
            if !boundary.is_after(score, member) {
                return ControlFlow::Break(());
            }
            rank += 1;
            ControlFlow::Continue(())
        })?;
        Ok(rank)
    }

    /// Visits the elements after the boundary `from`, in ascending order.
    pub fn scan(
        &self,
        kv: &mut dyn Kv,
        from: &Boundary,
        visit: &mut VisitScored<'_>,
    ) -> Result<(), StoreError> {
        match (&self.order, &self.elements) {
            (Order::Paged(pages), _) => scan_pages(pages, kv, Start::Key(from.tree_key()), visit),
            (Order::Indexed(index), _) => scan_index(index, kv, from, visit),
            (Order::Inline, Elements::Small(payload)) => scan_small(payload, from, visit),
            (Order::Inline, _) => Ok(()),
        }
    }

    /// Returns the elements between two boundaries, in ascending order.
    pub fn between(&self, kv: &mut dyn Kv, boundaries: &Range<Boundary>) -> Result<Vec<Scored>, StoreError> {
        collect(|visit| self.visit_between(kv, boundaries, 0, u64::MAX, visit))
    }

    /// Returns the elements in a range of ranks. Ranks past the end of the set are ignored.
    pub fn slice(&self, kv: &mut dyn Kv, ranks: Range<u64>) -> Result<Vec<Scored>, StoreError> {
        collect(|visit| self.visit_slice(kv, ranks, visit))
    }

    /// Returns the run with these ranks. Ranks past the end of the set are ignored.
    pub fn run(&self, kv: &mut dyn Kv, ranks: Range<u64>) -> Result<Run<'static>, StoreError> {
        let len = self.len()?;
        let count = ranks.end.min(len).saturating_sub(ranks.start);
        if count == len || matches!(self.order, Order::Paged(_)) && count > len / UNLISTED_DIVISOR {
            return Ok(Run::Ranks(ranks.start..ranks.start + count));
        }
        self.slice(kv, ranks).map(|run| Run::Listed(run.into()))
    }

    /// Returns the run between two boundaries.
    pub fn run_between(
        &self,
        kv: &mut dyn Kv,
        boundaries: &Range<Boundary>,
    ) -> Result<Run<'static>, StoreError> {
        if !matches!(self.order, Order::Paged(_)) {
            return self.between(kv, boundaries).map(|run| Run::Listed(run.into()));
        }
        let ranks = self.rank(kv, &boundaries.start)?..self.rank(kv, &boundaries.end)?;
        self.run(kv, ranks)
    }

    /// Visits the elements between two boundaries, skipping the first `skip` and stopping after `take`.
    pub fn visit_between(
        &self,
        kv: &mut dyn Kv,
        boundaries: &Range<Boundary>,
        skip: u64,
        take: u64,
        visit: &mut VisitAll<'_>,
    ) -> Result<(), StoreError> {
        let mut skip = skip;
        let mut left = take;
        if take == 0 {
            return Ok(());
        }
        self.scan(kv, &boundaries.start, &mut |member, score| {
            if !boundaries.end.is_after(score, member) {
                return ControlFlow::Break(());
            }
            if skip > 0 {
                skip -= 1;
                return ControlFlow::Continue(());
            }
            visit(member, score);
            left -= 1;
            if left > 0 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })
    }

    /// Visits the elements in a range of ranks. Ranks past the end of the set are ignored.
    pub fn visit_slice(
        &self,
        kv: &mut dyn Kv,
        ranks: Range<u64>,
        visit: &mut VisitAll<'_>,
    ) -> Result<(), StoreError> {
        let take = ranks.end.saturating_sub(ranks.start);
        let (from, skip) = match &self.order {
            Order::Paged(pages) if take > 0 => {
                let mut left = take;
                return scan_pages(pages, kv, Start::Rank(ranks.start), &mut |member, score| {
                    visit(member, score);
                    left -= 1;
                    if left > 0 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
                });
            }
            Order::Indexed(index) if ranks.start > 0 && take > 0 => match index.select(kv, ranks.start)? {
                Some(selected) => (Boundary::of_key(&selected.key), 0),
                None => return Ok(()),
            },
            _ => (Boundary::start(), ranks.start),
        };
        self.visit_between(kv, &(from..Boundary::end()), skip, take, visit)
    }

    /// Panics if the order is inconsistent. Returns the number of the set's parts.
    pub(crate) fn check_index(&self, kv: &mut dyn Kv) -> u64 {
        match (&self.order, &self.elements) {
            (Order::Paged(pages), _) => pages.check(kv),
            (Order::Indexed(index), Elements::Large(large)) => {
                let conversion = Conversion::stored(kv, large).expect("a readable conversion");
                large.len() + index.check(kv) + conversion.map_or(0, |it| 1 + it.pages.check(kv))
            }
            _ => 0,
        }
    }
}

/// Runs a visiting function and collects the elements that it visits into a vector.
pub fn collect<E>(visit_all: impl FnOnce(&mut VisitAll<'_>) -> Result<(), E>) -> Result<Vec<Scored>, E> {
    let mut found = Vec::new();
    visit_all(&mut |member, score| found.push(Scored { member: Bytes::copy_from_slice(member), score }))?;
    Ok(found)
}

pub(super) fn index_of(large: &Large) -> Result<RankIndex, StoreError> {
    RankIndex::decode(&large.parts().from, large.id(), large.rest(), weigh)
}

fn scan_small(payload: &[u8], from: &Boundary, visit: &mut VisitScored<'_>) -> Result<(), StoreError> {
    let mut cursor = Cursor::new(payload)?;
    while let Some(found) = cursor.next()? {
        let score = score::decode(found.value)?;
        if !from.is_after(score, found.name) && visit(found.name, score).is_break() {
            break;
        }
    }
    Ok(())
}

fn scan_pages(
    pages: &Pages,
    kv: &mut dyn Kv,
    start: Start<'_>,
    visit: &mut VisitScored<'_>,
) -> Result<(), StoreError> {
    let mut failed = false;
    pages.scan(
        kv,
        Tree::Order,
        start,
        &mut |key, mark| match score::from_order(key.number.to_be_bytes()) {
            Ok(score) => visit(key.name, if mark == [0] { score } else { -score }),
            Err(_) => {
                failed = true;
                ControlFlow::Break(())
            }
        },
    )?;
    if failed { Err(corrupt()) } else { Ok(()) }
}

fn scan_index(
    index: &RankIndex,
    kv: &mut dyn Kv,
    from: &Boundary,
    visit: &mut VisitScored<'_>,
) -> Result<(), StoreError> {
    let mut failed = false;
    index.scan(kv, from.key(), &mut |key, mark| match split_key(key, mark) {
        Some((score, member)) => visit(member, score),
        None => {
            failed = true;
            ControlFlow::Break(())
        }
    })?;
    if failed { Err(corrupt()) } else { Ok(()) }
}

fn split_key<'a>(key: &'a [u8], mark: &[u8]) -> Option<(f64, &'a [u8])> {
    let (ordered, member) = key.split_first_chunk::<BYTES>()?;
    let score = score::from_order(*ordered).ok()?;
    Some((if mark.is_empty() { score } else { -score }, member))
}
