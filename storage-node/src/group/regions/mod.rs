//! The clusters in other regions that a group remembers, and the rules by which their relations change (ADR 103).
//!
//! Invariants:
//! - The entry that promotes a standby also stores its earlier origin.
//! - A standby has the earlier origins of its origin, so a chain of promotions forgets none. A fenced cluster has left them to
//!   its successor.
//! - The group refuses writes while it has a successor. Only an operator ends that, by forgetting it or following another cluster.
//! - The records do not move with slots. So a fenced group gives none away, and one with an earlier origin keeps its last.

mod stored;
mod wait;

use proto::{
    Parting,
    v1::{Greeting, ImportPhase, MarkerState, Region, RegionRoute, region::Relation, region_change::Change},
};

pub use self::{stored::KEY, wait::Wait};

/// The age from which on the last sign of a standby is stored again.
const SEEN_INTERVAL_MS: u64 = 2000;
/// The most clusters that greetings make a group remember.
const RECORDS_MAX: usize = 16;
const TOO_MANY: &str = "ERR the cluster remembers too many others: remove one with `miraft standby forget`";

#[derive(Debug, Clone, PartialEq, Eq)]
struct Record {
    cluster_id: String,
    relation: Relation,
    route: RegionRoute,
    /// The group time at which a standby was last known to follow, or else at which the relation began.
    seen_ms: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Regions(Vec<Record>);

/// Returns the relation to another cluster once that has named `theirs` as its own.
fn after_greeting(own: Relation, theirs: Relation) -> Relation {
    use Relation::{EarlierOrigin, FencedOrigin, Forgotten, Origin, Standby, Successor, Unrelated};
    match (own, theirs) {
        (Successor | Forgotten, _) => own,
        (_, Origin) => Standby,
        (_, EarlierOrigin | FencedOrigin) => Successor,
        (Unrelated, _) => Unrelated,
        (_, Forgotten) => Forgotten,
        (EarlierOrigin, Successor) => FencedOrigin,
        // It has returned on disks from before the fence.
        (FencedOrigin, Standby | Unrelated) => EarlierOrigin,
        _ => own,
    }
}

impl Regions {
    pub fn is_fenced(&self) -> bool {
        self.0.iter().any(|record| record.relation == Relation::Successor)
    }

    /// Returns the URL of an earlier origin that the cluster keeps calling.
    pub fn earlier_origin(&self) -> Option<&str> {
        self.0.iter().find(|record| record.relation.is_earlier_origin()).map(|record| &*record.route.url)
    }

    fn standbys(&self) -> impl Iterator<Item = &Record> {
        self.0.iter().filter(|record| record.relation == Relation::Standby)
    }

    pub fn state(&self, time_ms: u64) -> Vec<Region> {
        let region = |record: &Record| Region {
            cluster_id: record.cluster_id.clone(),
            relation: record.relation.into(),
            route: Some(record.route.clone()),
            unseen_ms: time_ms.saturating_sub(record.seen_ms),
        };
        self.0.iter().map(region).collect()
    }

    /// Follows a change of the marker, by which the cluster may have become a standby or ceased to be one.
    pub fn follow_marker(&mut self, before: &MarkerState, after: &MarkerState, parting: Parting) {
        if let Some(origin) = after.origin() {
            let is_outdated =
                |record: &Record| record.relation == Relation::Successor && after.has_had_copy();
            self.0.retain(|record| record.cluster_id != origin.cluster_id && !is_outdated(record));
        } else if let Some(Region { cluster_id, route, .. }) = before.origin()
            && after.phase() == ImportPhase::NoImport
        {
            let relation = match parting {
                Parting::Switched => Relation::Standby,
                Parting::Promoted if before.has_had_copy() => Relation::EarlierOrigin,
                // A cluster that has never had the origin's keys must not stop the only one that has them.
                Parting::Promoted | Parting::Detached => Relation::Forgotten,
            };
            // A fence was meant for the data that the copy of this origin has replaced.
            let is_outdated = |record: &Record| match record.relation {
                Relation::Successor => before.has_had_copy(),
                // A cluster that leaves its origin leaves the fences to that one.
                other => other.is_earlier_origin() && parting == Parting::Detached && before.has_had_copy(),
            };
            self.0.retain(|record| record.cluster_id != cluster_id && !is_outdated(record));
            let route = route.unwrap_or_default();
            self.0.push(Record { cluster_id, relation, route, seen_ms: after.time_ms });
        }
    }

    pub fn change(&mut self, change: &Change, marker: &MarkerState) -> Result<(), &'static str> {
        match change {
            Change::Greeting(greeting) => {
                self.hear(greeting, marker.time_ms)?;
                if self.is_fenced() && marker.origin().is_none() {
                    self.0.retain(|record| !record.relation.is_earlier_origin());
                }
            }
            Change::Inherit(theirs) if marker.origin().is_some() => {
                return self.inherit(&theirs.regions, marker);
            }
            Change::Inherit(_) => {}
            Change::Forget(id) => {
                for record in self.0.iter_mut().filter(|record| record.cluster_id == *id) {
                    record.relation = Relation::Forgotten;
                }
            }
            Change::Remove(id) => self.0.retain(|record| {
                record.cluster_id != *id
                    || !matches!(record.relation, Relation::Forgotten | Relation::Standby)
            }),
        }
        Ok(())
    }

    /// Takes over the earlier origins of a standby's origin. Its own records give way once it has that origin's data.
    fn inherit(&mut self, theirs: &[Region], marker: &MarkerState) -> Result<(), &'static str> {
        let theirs = || theirs.iter().filter(|region| region.relation().is_earlier_origin());
        if marker.has_had_copy() {
            let is_named = |record: &Record| theirs().any(|region| region.cluster_id == record.cluster_id);
            self.0.retain(|record| record.relation.is_earlier_origin() == is_named(record));
        }
        for region in theirs() {
            if self.0.iter().all(|record| record.cluster_id != region.cluster_id) {
                let Region { cluster_id, route, unseen_ms, .. } = region.clone();
                let seen_ms = marker.time_ms.saturating_sub(unseen_ms);
                self.add(Record {
                    cluster_id,
                    relation: region.relation(),
                    route: route.unwrap_or_default(),
                    seen_ms,
                })?;
            }
        }
        Ok(())
    }

    fn add(&mut self, record: Record) -> Result<(), &'static str> {
        if self.0.len() >= RECORDS_MAX {
            return Err(TOO_MANY);
        }
        self.0.push(record);
        Ok(())
    }

    fn hear(&mut self, greeting: &Greeting, time_ms: u64) -> Result<(), &'static str> {
        let Some(record) = self.0.iter_mut().find(|record| record.cluster_id == greeting.sender_id) else {
            let relation = after_greeting(Relation::Unrelated, greeting.relation());
            if let Some(route) = greeting.route.clone().filter(|_| relation != Relation::Unrelated) {
                self.add(Record {
                    cluster_id: greeting.sender_id.clone(),
                    relation,
                    route,
                    seen_ms: time_ms,
                })?;
            }
            return Ok(());
        };
        // If each takes the other for its standby, one has returned on disks from before a switch, and has the older news.
        let outranks = [record.relation, greeting.relation()] == [Relation::Standby; 2]
            && time_ms.saturating_sub(record.seen_ms) < greeting.unseen_ms;
        let relation = if outranks {
            Relation::EarlierOrigin
        } else {
            after_greeting(record.relation, greeting.relation())
        };
        let follows = relation == Relation::Standby && greeting.follows;
        if relation != record.relation || follows && time_ms.abs_diff(record.seen_ms) >= SEEN_INTERVAL_MS {
            record.seen_ms = time_ms;
        }
        match (relation, &greeting.route) {
            (Relation::Standby, Some(route)) if greeting.relation() == Relation::Origin => {
                record.route.clone_from(route);
            }
            // The other cluster knows it, and need not be told.
            (Relation::Forgotten, _) if record.relation != relation => record.route.url.clear(),
            _ => {}
        }
        record.relation = relation;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn at(time_ms: u64) -> MarkerState {
        MarkerState { time_ms, ..MarkerState::default() }
    }

    fn standby(phase: ImportPhase) -> MarkerState {
        MarkerState {
            phase: phase.into(),
            notes: [("standby_of".to_owned(), "south".into())].into(),
            ..at(1)
        }
    }

    pub(super) fn greeting(theirs: Relation) -> Change {
        let route =
            RegionRoute { url: "redis://west:1".into(), servers: vec!["a:1".into()], ..Default::default() };
        let (sender_id, route) = ("west".to_owned(), Some(route));
        Change::Greeting(Greeting {
            sender_id,
            relation: theirs.into(),
            follows: true,
            route,
            ..Greeting::default()
        })
    }

    #[test]
    fn no_greeting_ends_a_fence_or_a_parting() {
        let all = || (0_i32..).map_while(|number| Relation::try_from(number).ok());
        let mut regions = Regions::default();
        regions.change(&greeting(Relation::Origin), &at(1)).unwrap();
        assert!(!regions.is_fenced());
        regions.change(&greeting(Relation::EarlierOrigin), &at(2)).unwrap();
        for theirs in all() {
            regions.change(&greeting(theirs), &at(3)).unwrap();
            regions.change(&Change::Remove("west".into()), &at(3)).unwrap();
            assert!(regions.is_fenced(), "{theirs:?}");
        }
        regions.change(&Change::Forget("west".into()), &at(4)).unwrap();
        for theirs in all() {
            regions.change(&greeting(theirs), &at(5)).unwrap();
            assert_eq!(regions.state(5)[0].relation(), Relation::Forgotten, "{theirs:?}");
        }
    }

    #[test]
    fn only_the_promotion_of_a_copy_fences_the_origin() {
        use ImportPhase::{ImportFollowing, ImportLoading};
        for (phase, note, parting, relation) in [
            (ImportFollowing, "witness", Parting::Promoted, Some(Relation::EarlierOrigin)),
            (ImportFollowing, "witness", Parting::Switched, Some(Relation::Standby)),
            (ImportFollowing, "witness", Parting::Detached, Some(Relation::Forgotten)),
            (ImportFollowing, "hands_over", Parting::Promoted, None),
            (ImportLoading, "witness", Parting::Promoted, Some(Relation::Forgotten)),
            (ImportLoading, "earlier_copy", Parting::Promoted, Some(Relation::EarlierOrigin)),
        ] {
            let notes = [("standby_of".to_owned(), "east".into()), (note.to_owned(), "1".into())].into();
            let before = MarkerState { phase: phase.into(), notes, ..MarkerState::default() };
            let mut regions = Regions::default();
            regions.follow_marker(&before, &MarkerState::default(), parting);
            assert_eq!(
                regions.state(0).first().map(Region::relation),
                relation,
                "{phase:?} {note} {parting:?}"
            );
        }
    }

    #[test]
    fn a_fenced_cluster_fences_nobody_and_a_new_copy_ends_its_fence() {
        let relation = Relation::FencedOrigin;
        let earlier =
            Record { cluster_id: "east".into(), relation, route: RegionRoute::default(), seen_ms: 0 };
        let mut regions = Regions(vec![earlier]);
        regions.change(&greeting(Relation::EarlierOrigin), &at(1)).unwrap();
        assert!(regions.is_fenced() && regions.earlier_origin().is_none());
        regions.follow_marker(&at(1), &standby(ImportPhase::ImportLoading), Parting::Promoted);
        assert!(regions.is_fenced());
        regions.follow_marker(&at(1), &standby(ImportPhase::ImportFollowing), Parting::Promoted);
        assert!(!regions.is_fenced());
    }

    #[test]
    fn a_standby_has_the_earlier_origins_of_its_origin() {
        let inherit = |ids: &[&str]| {
            let relation = Relation::EarlierOrigin.into();
            let regions =
                ids.iter().map(|&id| Region { cluster_id: id.into(), relation, ..Region::default() });
            Change::Inherit(proto::v1::EarlierOrigins { regions: regions.collect() })
        };
        let shown = |regions: &Regions| {
            Vec::from_iter(regions.0.iter().map(|it| format!("{} {:?}", it.cluster_id, it.relation)))
                .join(", ")
        };
        let mut regions = Regions::default();
        regions.change(&greeting(Relation::EarlierOrigin), &at(1)).unwrap();
        for (theirs, marker, expected) in [
            (&["east"][..], at(1), "west Successor"),
            (&["east", "west"], standby(ImportPhase::ImportLoading), "west Successor, east EarlierOrigin"),
            (&[], standby(ImportPhase::ImportLoading), "west Successor, east EarlierOrigin"),
            (&["west"], standby(ImportPhase::ImportFollowing), "west EarlierOrigin"),
        ] {
            regions.change(&inherit(theirs), &marker).unwrap();
            assert_eq!(shown(&regions), expected);
        }
        for (parting, expected) in [
            (Parting::Promoted, "west EarlierOrigin, south EarlierOrigin"),
            (Parting::Switched, "west EarlierOrigin, south Standby"),
            (Parting::Detached, "south Forgotten"),
        ] {
            let mut regions = regions.clone();
            regions.follow_marker(&standby(ImportPhase::ImportFollowing), &at(2), parting);
            assert_eq!(shown(&regions), expected);
        }
    }
}
