//! Finds the elements of a vector set that are most similar to a vector.

use super::{Filter, Member, Vector, VectorSet};
use crate::{Kv, StoreError, vectors::Best};

/// The most elements of a set that is searched exactly, and the least factor between those and the wanted ones otherwise.
const EXACT_MAX: u64 = 256;
const EXACT_FACTOR: u64 = 20;

/// The options of a search.
pub struct Wanted<'a> {
    pub count: usize,
    /// The [effort](crate::vectors::Partitions::search), or `None` for an exact search.
    pub effort: Option<f64>,
    pub filter: Option<&'a Filter>,
    /// The number of candidates that the filter may refuse before an approximate search ends.
    pub refused_max: usize,
}

impl VectorSet {
    /// Returns the elements from the most similar on, each with its score from 0 to 1. `check` is called for each record, and may
    /// end the search.
    pub fn similar<E: From<StoreError>>(
        &self,
        kv: &mut dyn Kv,
        query: &Vector,
        wanted: &Wanted<'_>,
        check: &mut dyn FnMut() -> Result<(), E>,
    ) -> Result<Vec<(f64, Member)>, E> {
        let direction = self.shape.direction(query);
        let mut best = Best::new(wanted.count);
        // Returns the distance, and the filter's verdict unless the element is too far to need one.
        let offer = |best: &mut Best<_, _>, member: Member, check: &mut dyn FnMut() -> Result<(), E>| {
            check()?;
            let distance = self.shape.distance((query, &direction), &member.vector);
            let passes = (distance <= best.limit())
                .then(|| wanted.filter.map_or(Ok(true), |it| it.matches(&member.attributes, check)))
                .transpose()?;
            if passes == Some(true) {
                best.offer(distance, member.name.clone(), member);
            }
            Ok::<_, E>((distance, passes))
        };
        match wanted
            .effort
            .filter(|_| self.count > EXACT_MAX.max(EXACT_FACTOR.saturating_mul(wanted.count as u64)))
        {
            None => self.each(kv, &mut |member| offer(&mut best, member, check).map(drop))?,
            Some(effort) => {
                let partitions = self.partitions();
                let mut refused = 0;
                let mut search = partitions.search(&direction, wanted.count, effort);
                while refused < wanted.refused_max
                    && let Some(id) = search.next(kv, best.limit(), &mut |_| check())?
                {
                    let (distance, passes) = offer(&mut best, self.by_id(kv, &id)?, check)?;
                    search.note(distance);
                    if let Some(passes) = passes {
                        search.judge(passes);
                        refused += usize::from(!passes);
                    }
                }
            }
        }
        Ok(best.into_sorted().map(|(distance, _, member)| (1.0 - distance / 2.0, member)).collect())
    }
}
