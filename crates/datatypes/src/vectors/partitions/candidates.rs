//! The queue of the entries of some pages, from the least estimated distance on.

use std::{cmp::Reverse, collections::BinaryHeap};

use bytes::Bytes;

use super::Shape;

const TAKEN: i32 = i32::MAX;

struct Page {
    entries: Bytes,
    /// The rank of each entry that was not taken yet.
    ranks: Vec<i32>,
    blur: f32,
}

/// The ids that may be nearest, from the most promising on.
pub(super) struct Candidates {
    pub shape: Shape,
    pages: Vec<Page>,
    /// A rank of each page that none of its entries is below, with its position. Most entries are never taken, so they are not sorted.
    queue: BinaryHeap<Reverse<(i32, usize)>>,
    /// The positions of the page and the entry that were taken last.
    last: Option<(usize, usize)>,
}

/// Returns a number that sorts like a distance, and below [`TAKEN`].
pub(super) fn rank(distance: f32) -> i32 {
    let bits = distance.min(f32::MAX).to_bits().cast_signed();
    if bits < 0 { bits ^ i32::MAX } else { bits }
}

fn lowest(ranks: &[i32]) -> i32 {
    ranks.iter().copied().fold(TAKEN, i32::min)
}

impl Candidates {
    pub fn new(shape: Shape) -> Self {
        Self { shape, pages: Vec::new(), queue: BinaryHeap::new(), last: None }
    }

    pub fn pages(&self) -> usize {
        self.pages.len()
    }

    /// Adds the entries of a page, with their estimated distances and the page's [blur](crate::vectors::code::blur).
    pub fn add(&mut self, entries: Bytes, distances: Vec<f32>, blur: f32) {
        let ranks = Vec::from_iter(distances.into_iter().map(rank));
        self.queue.push(Reverse((lowest(&ranks), self.pages.len())));
        self.pages.push(Page { entries, ranks, blur });
    }

    /// Returns the next id, unless none of the remaining ones is likely to be nearer than `limit`.
    pub fn next_below(&mut self, limit: f64) -> Option<&[u8]> {
        self.last = None;
        let (page, at) = loop {
            let mut first = self.queue.peek_mut()?;
            let Reverse((least, page)) = *first;
            if least >= if limit < f64::INFINITY { rank(limit as f32) } else { TAKEN } {
                return None;
            }
            let ranks = &mut self.pages[page].ranks;
            // No entry has that rank if it was corrected since.
            let taken = ranks.iter().position(|rank| *rank == least).inspect(|at| ranks[*at] = TAKEN);
            *first = Reverse((lowest(ranks), page));
            if let Some(at) = taken {
                break (page, at);
            }
        };
        self.last = Some((page, at));
        Some(&self.pages[page].entries[at * self.shape.entry_bytes..][..self.shape.id_bytes])
    }

    /// Raises the estimates of the entries that have the same page and code as the last one. `distance` gets that page's blur.
    pub fn correct_copies(&mut self, distance: impl FnOnce(f64) -> f64) {
        let Some((page, at)) = self.last.take() else { return };
        let Page { entries, ranks, blur } = &mut self.pages[page];
        let mut codes = self.shape.codes(entries).zip(ranks).skip(at).peekable();
        let Some((own, _)) = codes.next() else { return };
        // A page that is mostly copies has one after nearly each, and any other page is not worth the search.
        if codes.peek().is_some_and(|(code, _)| *code == own) {
            let least = rank(distance(f64::from(*blur)) as f32);
            for (_, rank) in codes.filter(|(code, _)| *code == own) {
                *rank = least.max(*rank);
            }
        }
    }
}
