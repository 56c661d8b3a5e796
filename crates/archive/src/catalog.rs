//! Decides from the names in an archive which moments can be restored, and which the policy no longer keeps.
//!
//! A moment can be restored if it has a copy, or if its previous moment can. Times only select moments; the
//! links alone give their order, so a clock that jumps cannot mix up tails.

use std::collections::{BTreeMap, BTreeSet};

use topology::BackupPolicy;

use crate::MomentId;

/// The moments and copies that an archive has records of.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Catalog {
    /// The previous moment of each moment.
    pub moments: BTreeMap<MomentId, Option<MomentId>>,
    pub copies: BTreeSet<MomentId>,
}

/// The way to restore a moment: a copy, and then the tails of these moments in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    pub copy: MomentId,
    pub tails: Vec<MomentId>,
}

/// The moments and copies that may be deleted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Expired {
    pub moments: Vec<MomentId>,
    pub copies: Vec<MomentId>,
}

impl Catalog {
    /// Returns `id` and the moments before it, up to the first that has a copy or no recorded previous moment.
    fn back_from(&self, id: MomentId) -> impl Iterator<Item = MomentId> {
        let previous = |id: &MomentId| *self.moments.get(id).filter(|_| !self.copies.contains(id))?;
        // The limit ends a cycle, which only renamed records can form.
        std::iter::successors(Some(id), previous).take(self.moments.len() + 1)
    }

    /// Returns the shortest way to restore a moment, if there is one.
    pub fn route(&self, id: MomentId) -> Option<Route> {
        let mut tails: Vec<MomentId> = self.back_from(id).collect();
        let copy = tails.pop().filter(|first| self.copies.contains(first))?;
        tails.reverse();
        Some(Route { copy, tails })
    }

    /// Returns each moment that can be restored, with the copy at which its route begins.
    pub fn restorable(&self) -> BTreeMap<MomentId, MomentId> {
        let mut next = BTreeMap::<MomentId, Vec<MomentId>>::new();
        for (&id, &previous) in self.moments.iter().filter(|(id, _)| !self.copies.contains(id)) {
            previous.into_iter().for_each(|previous| next.entry(previous).or_default().push(id));
        }
        let mut found = BTreeMap::new();
        let mut open: Vec<_> = self.copies.iter().map(|&copy| (copy, copy)).collect();
        while let Some((id, copy)) = open.pop() {
            found.insert(id, copy);
            open.extend(next.remove(&id).into_iter().flatten().map(|later| (later, copy)));
        }
        found
    }

    /// Returns the moments and copies that `policy` does not keep at the time `now_ms`. The `named` copies and
    /// the newest copy are always kept, and so is everything that a kept moment needs.
    pub fn expired(&self, policy: &BackupPolicy, named: &BTreeSet<MomentId>, now_ms: u64) -> Expired {
        let is_within =
            |id: &MomentId, seconds: u64| now_ms.saturating_sub(id.time_ms) < seconds.saturating_mul(1000);
        let mut wanted: Vec<_> = self.moments.keys().filter(|id| is_within(id, policy.log_s)).collect();
        // The last moment before the window is the cluster's state at the start of the window.
        wanted.extend(self.moments.keys().rfind(|id| policy.log_s > 0 && !is_within(id, policy.log_s)));
        let mut needed = BTreeSet::new();
        for &id in wanted {
            let _ = self.back_from(id).all(|earlier| needed.insert(earlier));
        }
        let is_kept = |id: &MomentId| {
            is_within(id, policy.keep_s)
                || named.contains(id)
                || needed.contains(id)
                || self.copies.last() == Some(id)
        };
        Expired {
            moments: self.moments.keys().copied().filter(|id| !needed.contains(id)).collect(),
            copies: self.copies.iter().copied().filter(|id| !is_kept(id)).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(second: u64) -> MomentId {
        MomentId { time_ms: second * 1000, nonce: 0 }
    }

    /// Builds a catalog from chains of linked moments and from copies, all named by their second.
    fn catalog(chains: &[&[u64]], copies: &[u64]) -> Catalog {
        let mut moments = BTreeMap::new();
        for chain in chains {
            moments.entry(id(chain[0])).or_insert(None);
            moments.extend(chain.windows(2).map(|pair| (id(pair[1]), Some(id(pair[0])))));
        }
        Catalog { moments, copies: copies.iter().copied().map(id).collect() }
    }

    fn seconds(ids: impl IntoIterator<Item = MomentId>) -> Vec<u64> {
        ids.into_iter().map(|id| id.time_ms / 1000).collect()
    }

    #[test]
    fn a_moment_needs_a_copy_and_unbroken_tails() {
        // The clock went back before 25, a second coordinator has recorded 31, and the copy at 50 has failed.
        let mut catalog = catalog(&[&[10, 20, 30, 25, 40], &[30, 31], &[50, 60, 70, 80]], &[5, 10, 70]);
        assert_eq!(
            catalog.route(id(40)),
            Some(Route { copy: id(10), tails: [20, 30, 25, 40].map(id).into() })
        );
        assert_eq!(catalog.route(id(5)), Some(Route { copy: id(5), tails: Vec::new() }));
        assert_eq!(seconds(catalog.restorable().into_keys()), [5, 10, 20, 25, 30, 31, 40, 70, 80]);
        catalog.moments.remove(&id(30));
        assert_eq!(seconds(catalog.restorable().into_keys()), [5, 10, 20, 70, 80]);
        assert_eq!([40, 60, 99].map(|second| catalog.route(id(second))), [None, None, None]);
    }

    #[test]
    fn a_cycle_is_no_route() {
        let catalog = catalog(&[&[1, 2, 1]], &[]);
        assert!(catalog.route(id(2)).is_none() && catalog.restorable().is_empty());
    }

    #[test]
    fn the_policy_keeps_what_the_moments_of_its_window_need() {
        let catalog = catalog(&[&[10, 20, 30, 40, 50, 60, 70, 80]], &[5, 10, 30, 70]);
        let expired = |keep_s, log_s, now: u64| {
            let policy = BackupPolicy { keep_s, log_s, ..BackupPolicy::default() };
            let expired = catalog.expired(&policy, &[id(5)].into(), now * 1000);
            (seconds(expired.moments), seconds(expired.copies))
        };
        assert_eq!(expired(1, 25, 80), (vec![10, 20], vec![10]));
        assert_eq!(expired(75, 25, 80), (vec![10, 20], vec![]));
        assert_eq!(expired(1, 25, 1_000_000), (vec![10, 20, 30, 40, 50, 60], vec![10, 30]));
        assert_eq!(expired(1, 0, 1_000_000), (vec![10, 20, 30, 40, 50, 60, 70, 80], vec![10, 30]));
    }
}
