//! Finds the candidates for the nearest vectors: the entries of the pages with the nearest centres, by their estimated distance.
//!
//! A search reads a set number of pages. A *crowd* would use those up without offering a choice: pages of copies, such as zero
//! vectors, or pages whose centres only rounding tells apart. So a search counts such pages for less, and reads on past them.

use std::collections::BTreeMap;

use super::{
    Records,
    candidates::{Candidates, rank},
    number,
};
use crate::{
    StoreError, memory,
    vectors::{
        Metric,
        code::{self, Estimate},
    },
};

/// A search of breadth 1 reads so many times the square root of the number of pages.
const PAGES_FACTOR: f64 = 3.0;
/// A search has met a crowd if its pages count for less than this share of their number.
const CROWDED: f64 = 0.75;
/// The factor by which the rounding of a centre, which is a long sum, exceeds that of one vector.
const CENTRE_BLURS: f64 = 16.0;
/// The margin of the estimates in a page whose codes are mostly alike.
pub(super) const MARGIN_MAX: f32 = 3.0;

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
    /// True if the search reads on past crowds.
    pub passes_crowds: bool,
}

impl Probe<'_> {
    /// Returns a distance in the unit of a blur, in which distances under L2 obey the triangle inequality.
    fn linear(&self, distance: f64) -> f64 {
        if self.metric == Metric::L2 { distance.sqrt() } else { distance }
    }
}

pub(super) struct NearPage {
    pub number: u64,
    pub centre: Vec<f32>,
    distance: f64,
}

/// The pages of one level that were not taken yet, from the nearest centre on.
#[derive(Default)]
pub(super) struct NearPages {
    /// The pages whose distances are only estimated. The highest level has none.
    estimated: Option<Box<Reading>>,
    /// The other pages, by the rank of their distance and their number.
    measured: BTreeMap<(i32, u64), NearPage>,
}

/// The pages of one level that a search has read.
pub(super) struct Reading {
    pub candidates: Candidates,
    level: u8,
    unread: NearPages,
    /// The number of pages that the search is to read, and the number that those so far count for.
    wanted: usize,
    counted: f64,
    /// The linear distance of the first page's centre.
    nearest: Option<f64>,
    all: usize,
}

impl Reading {
    /// Returns true if all pages were read.
    pub fn is_complete(&self) -> bool {
        self.candidates.pages() == self.all
    }
}

impl Records<'_> {
    /// Reads the nearest pages of a level.
    pub(super) fn read<E: From<StoreError>>(
        &mut self,
        level: u8,
        probe: Probe<'_>,
        spend: &mut Spend<'_, E>,
    ) -> Result<Reading, E> {
        let all = self.header.pages.get(usize::from(level)).map_or(0, |pages| *pages as usize);
        let wanted = ((PAGES_FACTOR * (all as f64 * probe.breadth).sqrt()) as usize).max(1).min(all);
        // Few of the pages near the limit have a neighbour, so their exact order is not worth further reads.
        let unread = self.near_pages(level, Probe { margin: 0.0, ..probe }, spend)?;
        let candidates = Candidates::new(self.partitions.shape(level));
        let mut reading = Reading { candidates, level, unread, wanted, counted: 0.0, nearest: None, all };
        while reading.candidates.pages() < wanted
            && let Some(page) = self.next_page(&mut reading.unread, probe, spend)?
        {
            self.read_page(&mut reading, &page, probe, spend)?;
        }
        Ok(reading)
    }

    /// Reads on past a crowd, as far as a page may have a vector that is nearer than `limit`. Returns true if it has read a page.
    pub(super) fn pass_crowd<E: From<StoreError>>(
        &mut self,
        reading: &mut Reading,
        probe: Probe<'_>,
        limit: f64,
        spend: &mut Spend<'_, E>,
    ) -> Result<bool, E> {
        let before = reading.candidates.pages();
        let wanted = reading.wanted as f64;
        if !probe.passes_crowds || reading.counted >= CROWDED * wanted {
            return Ok(false);
        }
        // A vector lies in the page with the nearest centre, so a neighbour's centre is not much farther than the query's.
        let reach = if probe.metric == Metric::L2 { 2.0 * probe.linear(limit) } else { f64::INFINITY };
        while reading.counted < wanted
            && let Some(page) = self.next_page(&mut reading.unread, probe, spend)?
        {
            if self.read_page(reading, &page, probe, spend)? > reach {
                reading.counted = wanted;
            }
        }
        Ok(reading.candidates.pages() > before)
    }

    /// Adds the entries of a page to the candidates. Returns by how much its centre is surely farther than that of the first.
    fn read_page<E: From<StoreError>>(
        &mut self,
        reading: &mut Reading,
        NearPage { number, centre, distance }: &NearPage,
        probe: Probe<'_>,
        spend: &mut Spend<'_, E>,
    ) -> Result<f64, E> {
        let entries = self.entries(reading.level, *number)?;
        let shape = reading.candidates.shape;
        spend(entries.len())?;
        memory::check(entries.len())?;
        let Probe { vector: query, metric, .. } = probe;
        let blur = code::blur(metric, query, centre);
        let distance = probe.linear(*distance);
        let farther = distance - *reading.nearest.get_or_insert(distance) - CENTRE_BLURS * f64::from(blur);

        let pairs = shape.codes(&entries).zip(shape.codes(&entries).skip(1));
        let count = shape.codes(&entries).len();
        let alike =
            Some(pairs.filter(|(a, b)| code::are_alike(a, b)).count()).filter(|alike| 2 * alike > count);
        if farther > 0.0 || reading.candidates.pages() == 0 {
            reading.counted += alike.map_or(1.0, |alike| 1.0 - alike as f64 / count as f64);
        }
        let estimate = Estimate {
            metric,
            query,
            centre,
            margin: if alike.is_some() { MARGIN_MAX } else { probe.margin },
            // The order of pages within their blur does not matter, because a search reads them all.
            blur: if reading.level == 0 { blur } else { 0.0 },
            entries: &entries,
            id_bytes: shape.id_bytes,
        };
        let distances = estimate.distances();
        reading.candidates.add(entries, distances, blur);
        Ok(farther)
    }

    /// Begins to list the pages of a level.
    pub(super) fn near_pages<E: From<StoreError>>(
        &mut self,
        level: u8,
        probe: Probe<'_>,
        spend: &mut Spend<'_, E>,
    ) -> Result<NearPages, E> {
        let mut pages = NearPages::default();
        if !self.header.is_top(level) {
            let mut above = self.read(level + 1, probe, spend)?;
            self.pass_crowd(&mut above, probe, f64::INFINITY, spend)?;
            pages.estimated = Some(above.into());
        } else if !self.header.pages.is_empty() {
            self.measure(self.header.root, probe, &mut pages.measured)?;
        }
        Ok(pages)
    }

    /// Takes the page with the nearest centre.
    pub(super) fn next_page<E: From<StoreError>>(
        &mut self,
        NearPages { estimated, measured }: &mut NearPages,
        probe: Probe<'_>,
        spend: &mut Spend<'_, E>,
    ) -> Result<Option<NearPage>, E> {
        loop {
            let limit = measured.first_key_value().map_or(f64::INFINITY, |(_, page)| page.distance);
            let Some(id) = estimated.as_mut().and_then(|above| above.candidates.next_below(limit)) else {
                return Ok(measured.pop_first().map(|(_, page)| page));
            };
            self.measure(number(id)?, probe, measured)?;
            spend(size_of_val(probe.vector))?;
        }
    }

    fn measure(
        &mut self,
        number: u64,
        probe: Probe<'_>,
        measured: &mut BTreeMap<(i32, u64), NearPage>,
    ) -> Result<(), StoreError> {
        memory::check(size_of_val(probe.vector))?;
        let centre = self.centre(number)?;
        let distance = probe.metric.distance(probe.vector, &centre);
        measured.insert((rank(distance as f32), number), NearPage { number, centre, distance });
        Ok(())
    }
}
