//! The history id of a meta node, which separates a recovered meta group from its former members.
//!
//! `miraft recover` makes one member the only one after the majority is lost. The other members' directories
//! may still reappear, with the same cluster id and node ids but without the later changes. Each recovery
//! therefore starts a new history. Raft peers with a different history id are refused like those of another
//! cluster, and a node that learns of a newer history than its own stops taking part
//! ([`member_status`](crate::member_status)).

use std::fmt;

use raft_rocks::LogId;

/// A history id: the id of a cluster together with the last recovery of its meta group. Later recoveries
/// compare greater.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HistoryId {
    cluster_id: String,
    /// The term, node id and index of the log entry that the last recovery wrote. `None` if meta was never
    /// recovered.
    recovered: Option<[u64; 3]>,
}

impl HistoryId {
    /// Creates a history id. Returns `None` if the cluster has no id yet.
    pub fn new(cluster_id: &str, recovered: Option<LogId>) -> Option<Self> {
        let first = Self { cluster_id: cluster_id.to_owned(), recovered: None };
        (!cluster_id.is_empty()).then(|| first.after(recovered))
    }

    /// Returns this history id advanced to the recovery entry `recovered`, if that recovery is newer.
    pub fn after(self, recovered: Option<LogId>) -> Self {
        let recovered = recovered.map(|id| [id.leader_id.term, id.leader_id.node_id, id.index]);
        Self { recovered: self.recovered.max(recovered), ..self }
    }

    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// Returns true if the cluster's meta group has ever been recovered.
    pub fn is_recovered(&self) -> bool {
        self.recovered.is_some()
    }

    /// Parses a history id from the text that [`Display`](fmt::Display) produces.
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('-');
        let cluster_id = parts.next().filter(|id| !id.is_empty())?.to_owned();
        let numbers = parts.map(|part| part.parse().ok()).collect::<Option<Vec<u64>>>()?;
        let recovered = match numbers.is_empty() {
            true => None,
            false => Some(numbers.try_into().ok()?),
        };
        Some(Self { cluster_id, recovered })
    }

    /// Returns true if `other` is a later recovery of the same cluster.
    pub fn is_superseded_by(&self, other: &Self) -> bool {
        self.cluster_id == other.cluster_id && self.recovered < other.recovered
    }
}

/// Formats the history id as `cluster-term-node-index`, or as the bare cluster id if meta was never
/// recovered, which is what earlier builds send.
impl fmt::Display for HistoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.cluster_id)?;
        self.recovered.iter().flatten().try_for_each(|number| write!(f, "-{number}"))
    }
}

/// Returns true if the membership entry `members` was written by a recovery. That is the case if its leader
/// differs from that of the preceding entry `before`, because an elected leader always starts with an empty
/// entry.
pub(crate) fn begins_recovery(before: &LogId, members: &LogId) -> bool {
    before.leader_id != members.leader_id
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_recovery_counts() {
        let recovered = |term, node, index| {
            let id = LogId::new(raft_rocks::committed_leader_id(term, node), index);
            HistoryId::new("c1", Some(id)).unwrap()
        };
        let first = HistoryId::new("c1", None).unwrap();
        let (second, third) = (recovered(7, 1, 104), recovered(9, 3, 100));
        assert!(first.is_superseded_by(&second) && second.is_superseded_by(&third));
        assert!(!second.is_superseded_by(&first) && !second.is_superseded_by(&second));
        let id = LogId::new(raft_rocks::committed_leader_id(7, 1), 104);
        assert_eq!(first.clone().after(Some(id)), second);
        assert_eq!(third.clone().after(Some(id)), third, "an earlier one changes nothing");
        assert!(!HistoryId::new("c2", None).unwrap().is_superseded_by(&second), "another cluster");
        assert_eq!((first.to_string(), second.to_string()), ("c1".to_owned(), "c1-7-1-104".to_owned()));
        for history_id in [first, second, third] {
            assert_eq!(HistoryId::parse(&history_id.to_string()), Some(history_id));
        }
    }

    #[test]
    fn malformed_history_ids_are_rejected() {
        for text in ["", "-", "c-", "c-1", "c-1-2", "c-1-2-x", "c-1-2-3-4"] {
            assert_eq!(HistoryId::parse(text), None, "{text}");
        }
        assert_eq!(HistoryId::new("", None), None);
    }
}
