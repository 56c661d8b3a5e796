//! One search for the nearest vectors, which widens while the caller's filter leaves too few of its candidates.

use std::collections::BTreeSet;

use super::{
    Partitions, Records,
    nearest::{MARGIN_MAX, Probe, Reading, Spend},
};
use crate::{
    Kv, StoreError,
    vectors::{Metric, product},
};

/// The factor by which a search widens that has not found enough.
const WIDENING: f64 = 4.0;
/// Vectors of single precision with the same code count as equal from so many times their blur away.
const FAR_BLURS: f64 = 1024.0;

/// A source of the ids that are worth measuring. It names none twice.
pub struct Search<'a> {
    partitions: &'a Partitions,
    vector: Vec<f32>,
    first_breadth: f64,
    breadth: f64,
    reading: Option<Reading>,
    /// True if the caller's vectors have more precision than those that the partitions were given.
    pub is_rounded: bool,
    seen: BTreeSet<Vec<u8>>,
    /// The numbers of the near candidates that the filter has refused and accepted.
    verdicts: [u64; 2],
}

impl Partitions {
    /// Begins a search for the `count` vectors nearest to `query`. An `effort` of 1 finds about 95 % of them among text
    /// embeddings, and the work grows with its square root.
    pub fn search(&self, query: &[f32], count: usize, effort: f64) -> Search<'_> {
        let breadth = effort.max(0.01) * (count as f64 / 10.0).max(1.0).sqrt();
        Search {
            partitions: self,
            vector: self.prepare(query),
            first_breadth: breadth,
            breadth,
            reading: None,
            is_rounded: false,
            seen: BTreeSet::new(),
            verdicts: [0; 2],
        }
    }
}

impl Search<'_> {
    /// Records the distance of the last candidate, which is a better estimate for its copies than their code gives.
    pub fn note(&mut self, distance: f64) {
        let own = self.partitions.metric;
        let (metric, distance) = self.in_pages(match distance.is_finite() {
            true => distance,
            // Such a vector has the code of a zero vector.
            false if own == Metric::L2 => product(&self.vector, &self.vector).into(),
            false => 1.0,
        });
        let Some(reading) = &mut self.reading else { return };
        reading.candidates.correct_copies(|blur| match metric {
            _ if !self.is_rounded && (own != Metric::L2 || distance.sqrt() > FAR_BLURS * blur) => distance,
            Metric::L2 => (distance.sqrt() - blur).max(0.0).powi(2),
            _ => distance - blur,
        });
    }

    /// Records whether a candidate that was near enough has passed the filter.
    pub fn judge(&mut self, has_passed: bool) {
        self.verdicts[usize::from(has_passed)] += 1;
    }

    /// Returns the next id that may be nearer than `limit`, which is infinite until the caller has enough.
    pub fn next<E: From<StoreError>>(
        &mut self,
        kv: &mut dyn Kv,
        limit: f64,
        spend: &mut Spend<'_, E>,
    ) -> Result<Option<Vec<u8>>, E> {
        if limit <= 0.0 && self.partitions.metric != Metric::InnerProduct {
            return Ok(None);
        }
        let (metric, limit) = self.in_pages(limit);
        loop {
            if let Some(reading) = &mut self.reading {
                while let Some(id) = reading.candidates.next_below(limit) {
                    if self.seen.insert(id.to_vec()) {
                        return Ok(Some(id.to_vec()));
                    }
                }
            }
            let margin = ((1.8 + 0.3 * self.first_breadth.ln()) as f32).clamp(0.0, MARGIN_MAX);
            // Only under L2 does a zero vector have some neighbours that are nearer than others.
            let passes_crowds =
                self.partitions.metric == Metric::L2 || self.vector.iter().any(|it| *it != 0.0);
            let mut probe =
                Probe { vector: &self.vector, metric, breadth: self.breadth, margin, passes_crowds };
            let mut records = Records::open(self.partitions, kv)?;
            if let Some(reading) = &mut self.reading {
                if records.pass_crowd(reading, probe, limit, spend)? {
                    continue;
                }
                let [refused, accepted] = self.verdicts.map(|count| count as f64);
                let needed = self.first_breadth * (1.0 + refused / accepted.max(1.0));
                if reading.is_complete() || limit < f64::INFINITY && needed <= 2.0 * self.breadth {
                    return Ok(None);
                }
                self.breadth = needed.max(WIDENING * self.breadth);
                probe.breadth = self.breadth;
            }
            self.reading = Some(records.read(0, probe, spend)?);
        }
    }

    /// Returns the metric of the pages, and one of the caller's distances in it.
    fn in_pages(&self, distance: f64) -> (Metric, f64) {
        match self.partitions.metric {
            // The squared distance between unit vectors is twice their cosine distance.
            Metric::Cosine => (Metric::L2, 2.0 * distance),
            metric => (metric, distance),
        }
    }
}
