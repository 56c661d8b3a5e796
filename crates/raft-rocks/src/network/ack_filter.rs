//! Withholds the acknowledgements that openraft would date too late, which would wrongly extend the leader's
//! lease.
//!
//! openraft records when it created each request. It credits an acknowledgement of an entry to every request
//! that ends at that entry, including later requests without entries that only announce a commit. Leases and
//! read confirmations then count from the newest of those requests. But the follower may have sent its reply
//! long before, and may follow another leader by now.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

use super::codec::Append;
use crate::types::LogId;

/// A request without entries that openraft created while earlier requests were unanswered.
struct CommitNotice {
    created: Instant,
    /// The id of the last log entry when the request was created.
    last: Option<LogId>,
    /// The sequence number of the sent request whose reply covers this one: itself, or a later one that
    /// replaced it.
    sent_as: u64,
}

/// Tracks when the requests of an append stream were created and sent, to decide which replies openraft may
/// see.
pub(super) struct AckFilter {
    /// The maximum time by which openraft may date an acknowledgement too late.
    slack: Duration,
    answered: u64,
    unanswered: VecDeque<Instant>,
    notices: VecDeque<CommitNotice>,
    /// The last log id acknowledged by the most recent reply that was withheld from openraft.
    withheld: Option<LogId>,
}

impl AckFilter {
    pub fn new(slack: Duration) -> Self {
        Self { slack, answered: 0, unanswered: VecDeque::new(), notices: VecDeque::new(), withheld: None }
    }

    /// Records that openraft has created a request, which will be either sent or replaced by a later one.
    pub fn created(&mut self, request: &Append, now: Instant) {
        if request.entries.is_empty() && !self.unanswered.is_empty() {
            let sent_as = self.answered + self.unanswered.len() as u64 + 1;
            self.notices.push_back(CommitNotice { created: now, last: request.prev_log_id, sent_as });
        }
    }

    pub fn sent(&mut self, now: Instant) {
        self.unanswered.push_back(now);
    }

    /// Records the reply to the oldest request, and returns true if openraft may see it. A withheld reply is
    /// covered by the reply to a later request.
    pub fn may_report(&mut self, matching: Option<LogId>) -> bool {
        let Some(sent) = self.unanswered.pop_front() else { return true };
        self.answered += 1;
        while self.notices.front().is_some_and(|notice| notice.sent_as <= self.answered) {
            self.notices.pop_front();
        }
        let taken_for = self.notices.iter().take_while(|notice| notice.last <= matching).last();
        taken_for.is_none_or(|notice| notice.created.saturating_duration_since(sent) <= self.slack)
    }

    /// Withholds a reply, and returns the previously withheld one if that acknowledged fewer entries. The
    /// earlier reply is safe now, because all requests ending there were created before the newer entries
    /// were sent. Without this, openraft would see no reply at all when a commit announcement follows every
    /// entry.
    pub fn withhold(&mut self, matching: Option<LogId>) -> Option<LogId> {
        let before = std::mem::replace(&mut self.withheld, matching);
        before.filter(|_| before < matching)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Entry, EntryPayload, Payload, Vote, committed_leader_id};

    const SLACK: Duration = Duration::from_millis(50);

    fn id(index: u64) -> Option<LogId> {
        Some(LogId::new(committed_leader_id(1, 1), index))
    }

    /// Builds a request that ends at the entry `last`. It contains that entry if `brings` is true, and is
    /// empty otherwise.
    fn request(last: u64, brings: bool) -> Append {
        let entry = |log_id| Entry { log_id, payload: EntryPayload::Normal(Payload::default()) };
        Append {
            vote: Vote::new_committed(1, 1),
            prev_log_id: id(last - u64::from(brings)),
            entries: if brings { id(last).map(entry).into_iter().collect() } else { Vec::new() },
            leader_commit: None,
        }
    }

    /// Records a request as created and sent `ms` milliseconds after `begin`.
    fn send(ack_filter: &mut AckFilter, begin: Instant, ms: u64, last: u64, brings: bool) {
        let now = begin + Duration::from_millis(ms);
        ack_filter.created(&request(last, brings), now);
        ack_filter.sent(now);
    }

    #[test]
    fn an_old_reply_is_not_credited_to_a_later_commit_notice() {
        let (mut ack_filter, begin) = (AckFilter::new(SLACK), Instant::now());
        send(&mut ack_filter, begin, 0, 1, true);
        ack_filter.created(&request(1, false), begin + SLACK * 2);
        assert!(!ack_filter.may_report(id(1)), "it would be credited to the notice");
        // The commit announcement was never sent, because the request with the next entry replaces it.
        send(&mut ack_filter, begin, 200, 2, true);
        assert!(ack_filter.may_report(id(2)));
    }

    #[test]
    fn answered_recent_or_later_commit_notices_withhold_no_reply() {
        let (mut ack_filter, begin) = (AckFilter::new(SLACK), Instant::now());
        ack_filter.created(&request(1, false), begin);
        send(&mut ack_filter, begin, 100, 2, true);
        assert!(ack_filter.may_report(id(2)), "no reply was pending when the notice was created");

        send(&mut ack_filter, begin, 200, 3, true);
        send(&mut ack_filter, begin, 250, 3, false);
        assert!(ack_filter.may_report(id(3)), "young enough");
        assert!(ack_filter.may_report(id(3)), "the reply to the notice");

        send(&mut ack_filter, begin, 300, 4, true);
        send(&mut ack_filter, begin, 300, 5, true);
        send(&mut ack_filter, begin, 400, 5, false);
        assert!(ack_filter.may_report(id(4)), "the notice ends at a later entry");
        assert!(!ack_filter.may_report(id(5)));
        assert!(ack_filter.may_report(id(5)));
    }

    #[test]
    fn the_previous_reply_is_reported_when_a_notice_follows_each_entry() {
        let (mut ack_filter, begin) = (AckFilter::new(SLACK), Instant::now());
        send(&mut ack_filter, begin, 0, 1, true);
        for last in 1..10 {
            // Other followers commit the entry, and the next entry is sent, before this follower replies.
            ack_filter.created(&request(last, false), begin + Duration::from_millis(100 * last - 10));
            send(&mut ack_filter, begin, 100 * last, last + 1, true);
            assert!(!ack_filter.may_report(id(last)));
            assert_eq!(ack_filter.withhold(id(last)), id(last - 1).filter(|_| last > 1));
        }
    }
}
