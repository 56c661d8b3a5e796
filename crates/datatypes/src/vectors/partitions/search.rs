//! One search for the nearest vectors, which widens while the caller's filter leaves too few of its candidates.

use std::collections::BTreeSet;

use super::{
    Partitions, Records,
    nearest::{Candidates, Probe, Spend},
};
use crate::{Kv, StoreError, vectors::Metric};

/// The factor by which a search widens that has not found enough.
const WIDENING: f64 = 4.0;

/// A source of the ids that are worth measuring. It names none twice.
pub struct Search<'a> {
    partitions: &'a Partitions,
    vector: Vec<f32>,
    first_breadth: f64,
    breadth: f64,
    candidates: Option<Candidates>,
    seen: BTreeSet<Vec<u8>>,
    /// The numbers of the near candidates that the filter has refused and accepted.
    verdicts: [u64; 2],
}

impl Partitions {
    /// Begins a search for the `count` vectors nearest to `query`. An `effort` of 1 finds about 95 % of them among text
    /// embeddings, and the work grows with its square root.
    pub fn search(&self, query: &[f32], count: usize, effort: f64) -> Search<'_> {
        let breadth = effort.max(0.01) * (count as f64 / 10.0).max(1.0).sqrt();
        let (candidates, seen, verdicts) = Default::default();
        Search {
            partitions: self,
            vector: self.prepare(query),
            first_breadth: breadth,
            breadth,
            candidates,
            seen,
            verdicts,
        }
    }
}

impl Search<'_> {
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
        // The squared distance between unit vectors is twice their cosine distance.
        let (metric, limit) = match self.partitions.metric {
            Metric::Cosine => (Metric::L2, 2.0 * limit),
            metric => (metric, limit),
        };
        loop {
            if let Some(candidates) = &mut self.candidates {
                while let Some(id) = candidates.next_below(limit) {
                    if self.seen.insert(id.to_vec()) {
                        return Ok(Some(id.to_vec()));
                    }
                }
                let [refused, accepted] = self.verdicts.map(|count| count as f64);
                let needed = self.first_breadth * (1.0 + refused / accepted.max(1.0));
                if candidates.is_complete || limit < f64::INFINITY && needed <= 2.0 * self.breadth {
                    return Ok(None);
                }
                self.breadth = needed.max(WIDENING * self.breadth);
            }
            let margin = (1.8 + 0.3 * self.first_breadth.ln()).clamp(0.0, 3.0) as f32;
            let probe = Probe { vector: &self.vector, metric, breadth: self.breadth, margin };
            self.candidates = Some(Records::open(self.partitions, kv)?.candidates(0, probe, spend)?);
        }
    }
}
