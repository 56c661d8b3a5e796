//! Finds the candidates for the nearest vectors: the entries of the pages with the nearest centres, by their estimated distance.

use std::{cmp::Reverse, collections::BinaryHeap};

use bytes::Bytes;

use super::{Records, Shape, number};
use crate::{
    StoreError, memory,
    vectors::{Best, Metric, code::Estimate},
};

/// A search of breadth 1 reads so many times the square root of the number of pages.
const PAGES_FACTOR: f64 = 3.0;
const TAKEN: i32 = i32::MAX;

/// A function that gets the bytes of each record that was read, and may end the search.
pub type Spend<'a, E> = dyn FnMut(usize) -> Result<(), E> + 'a;

/// A rotated vector whose neighbours are wanted.
#[derive(Clone, Copy)]
pub(super) struct Probe<'a> {
    pub vector: &'a [f32],
    /// The metric, which is not the cosine.
    pub metric: Metric,
    pub breadth: f64,
    /// The number of standard errors by which an estimated distance may be too high.
    pub margin: f32,
}

/// The ids that may be nearest, from the most promising on.
pub(super) struct Candidates {
    shape: Shape,
    /// The entries of each page, and the rank of each that was not taken yet.
    pages: Vec<(Bytes, Vec<i32>)>,
    /// The lowest rank of each page, with its position. Most entries are never taken, so they are not sorted.
    queue: BinaryHeap<Reverse<(i32, usize)>>,
    /// True if all pages were read.
    pub is_complete: bool,
}

/// Returns a number that sorts like a distance, and below [`TAKEN`].
fn rank(distance: f32) -> i32 {
    let bits = distance.min(f32::MAX).to_bits().cast_signed();
    if bits < 0 { bits ^ i32::MAX } else { bits }
}

fn lowest(ranks: &[i32]) -> i32 {
    ranks.iter().copied().fold(TAKEN, i32::min)
}

impl Candidates {
    /// Returns the next id, unless none of the remaining ones is likely to be nearer than `limit`.
    pub fn next_below(&mut self, limit: f64) -> Option<&[u8]> {
        let mut first = self.queue.peek_mut()?;
        let Reverse((least, page)) = *first;
        if least >= if limit < f64::INFINITY { rank(limit as f32) } else { TAKEN } {
            return None;
        }
        let (entries, ranks) = &mut self.pages[page];
        let at = ranks.iter().position(|rank| *rank == least)?;
        ranks[at] = TAKEN;
        *first = Reverse((lowest(ranks), page));
        Some(&entries[at * self.shape.entry_bytes..][..self.shape.id_bytes])
    }
}

impl Records<'_> {
    pub(super) fn candidates<E: From<StoreError>>(
        &mut self,
        level: u8,
        probe: Probe<'_>,
        spend: &mut Spend<'_, E>,
    ) -> Result<Candidates, E> {
        let all = self.header.pages.get(usize::from(level)).map_or(0, |pages| *pages as usize);
        let wanted = ((PAGES_FACTOR * (all as f64 * probe.breadth).sqrt()) as usize).max(1).min(all);
        let shape = self.partitions.shape(level);
        let (mut pages, mut queue) = (Vec::new(), Vec::new());
        // Few of the pages near the limit have a neighbour, so their exact order is not worth further reads.
        for (page, centre) in self.nearest_pages(level, Probe { margin: 0.0, ..probe }, wanted, spend)? {
            let entries = self.entries(level, page)?;
            spend(entries.len())?;
            memory::check(entries.len())?;
            let Probe { vector: query, metric, margin, .. } = probe;
            let estimate = Estimate {
                metric,
                query,
                centre: &centre,
                margin,
                entries: &entries,
                id_bytes: shape.id_bytes,
            };
            let ranks = Vec::from_iter(estimate.distances().into_iter().map(rank));
            queue.push(Reverse((lowest(&ranks), pages.len())));
            pages.push((entries, ranks));
        }
        Ok(Candidates { shape, is_complete: pages.len() == all, pages, queue: queue.into() })
    }

    /// Returns the number and the centre of up to `count` pages of a level, from the nearest on.
    pub(super) fn nearest_pages<E: From<StoreError>>(
        &mut self,
        level: u8,
        probe: Probe<'_>,
        count: usize,
        spend: &mut Spend<'_, E>,
    ) -> Result<Vec<(u64, Vec<f32>)>, E> {
        if count == 0 {
            return Ok(Vec::new());
        } else if self.header.is_top(level) {
            return Ok(vec![(self.header.root, self.centre(self.header.root)?)]);
        }
        let (mut candidates, mut best) = (self.candidates(level + 1, probe, spend)?, Best::new(count));
        while let Some(id) = candidates.next_below(best.limit()) {
            let page = number(id)?;
            let centre = self.centre(page)?;
            spend(size_of_val(&centre[..]))?;
            best.offer(probe.metric.distance(probe.vector, &centre), page, centre);
        }
        Ok(best.into_sorted().map(|(_, page, centre)| (page, centre)).collect())
    }
}
