//! Recognises a leader that lacks an entry which a follower knows to be committed.
//!
//! Raft rules that out, unless a voter has forgotten entries, as one does that starts from an older copy of its directory.
//! openraft takes every id up to the committed index for a match, so the follower would go on with other data than its leader.

use super::codec::Append;
use crate::types::{LogId, Vote};

/// Returns true if the sender of a request lacks the `committed` entry of a follower that has this vote.
pub(super) fn lacks(request: &Append, vote: Vote, committed: LogId) -> bool {
    let mut named = request.prev_log_id.into_iter().chain(request.entries.iter().map(|entry| entry.log_id));
    // A deposed leader may lack what its successors have committed.
    request.vote >= vote && named.any(|id| !fit_one_log(id, committed))
}

/// Returns true if one log can have both entries, because its terms never fall.
fn fit_one_log(one: LogId, other: LogId) -> bool {
    let by_leader = one.leader_id.cmp(&other.leader_id);
    by_leader.is_eq() || by_leader == one.index.cmp(&other.index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::committed_leader_id;

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(committed_leader_id(term, 1), index)
    }

    #[test]
    fn only_a_present_leader_with_another_history_lacks_an_entry() {
        let is_lacking = |term, prev| {
            let vote = Vote::new_committed(term, 1);
            let request = Append { vote, prev_log_id: Some(prev), entries: Vec::new(), leader_commit: None };
            lacks(&request, Vote::new_committed(6, 1), id(5, 20))
        };
        for same_history in [id(4, 19), id(5, 3), id(5, 20), id(5, 30), id(7, 21)] {
            assert!(!is_lacking(7, same_history), "{same_history}");
        }
        for other_history in [id(7, 20), id(7, 12), id(4, 20), id(4, 25)] {
            assert!(is_lacking(7, other_history), "{other_history}");
        }
        assert!(!is_lacking(4, id(4, 25)));
    }
}
