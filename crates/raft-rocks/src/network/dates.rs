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
struct News {
    made: Instant,
    /// The id of the last log entry when the request was created.
    last: Option<LogId>,
    /// The sequence number of the sent request whose reply covers this one: itself, or a later one that
    /// replaced it.
    sent_as: u64,
}

/// Tracks when the requests of an append stream were created and sent, to decide which replies openraft may
/// see.
pub(super) struct Dates {
    /// The maximum time by which openraft may date an acknowledgement too late.
    slack: Duration,
    answered: u64,
    unanswered: VecDeque<Instant>,
    news: VecDeque<News>,
    /// The last log id acknowledged by the most recent reply that was withheld from openraft.
    held_back: Option<LogId>,
}

impl Dates {
    pub fn new(slack: Duration) -> Self {
        Self { slack, answered: 0, unanswered: VecDeque::new(), news: VecDeque::new(), held_back: None }
    }

    /// Records that openraft has created a request, which will be either sent or replaced by a later one.
    pub fn made(&mut self, request: &Append, now: Instant) {
        if request.entries.is_empty() && !self.unanswered.is_empty() {
            let sent_as = self.answered + self.unanswered.len() as u64 + 1;
            self.news.push_back(News { made: now, last: request.prev_log_id, sent_as });
        }
    }

    pub fn sent(&mut self, now: Instant) {
        self.unanswered.push_back(now);
    }

    /// Records the reply to the oldest request, and returns true if openraft may see it. A withheld reply is
    /// covered by the reply to a later request.
    pub fn may_tell(&mut self, matching: Option<LogId>) -> bool {
        let Some(sent) = self.unanswered.pop_front() else { return true };
        self.answered += 1;
        while self.news.front().is_some_and(|news| news.sent_as <= self.answered) {
            self.news.pop_front();
        }
        let taken_for = self.news.iter().take_while(|news| news.last <= matching).last();
        taken_for.is_none_or(|news| news.made.saturating_duration_since(sent) <= self.slack)
    }

    /// Withholds a reply, and returns the previously withheld one if that acknowledged fewer entries. The
    /// earlier reply is safe now, because all requests ending there were created before the newer entries
    /// were sent. Without this, openraft would see no reply at all when a commit announcement follows every
    /// entry.
    pub fn hold_back(&mut self, matching: Option<LogId>) -> Option<LogId> {
        let before = std::mem::replace(&mut self.held_back, matching);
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
    fn send(dates: &mut Dates, begin: Instant, ms: u64, last: u64, brings: bool) {
        let now = begin + Duration::from_millis(ms);
        dates.made(&request(last, brings), now);
        dates.sent(now);
    }

    #[test]
    fn an_old_answer_is_not_one_to_later_news() {
        let (mut dates, begin) = (Dates::new(SLACK), Instant::now());
        send(&mut dates, begin, 0, 1, true);
        dates.made(&request(1, false), begin + SLACK * 2);
        assert!(!dates.may_tell(id(1)), "it would be dated to the news");
        // The commit announcement was never sent, because the request with the next entry replaces it.
        send(&mut dates, begin, 200, 2, true);
        assert!(dates.may_tell(id(2)));
    }

    #[test]
    fn news_that_are_answered_or_young_or_of_later_entries_hold_nothing_back() {
        let (mut dates, begin) = (Dates::new(SLACK), Instant::now());
        dates.made(&request(1, false), begin);
        send(&mut dates, begin, 100, 2, true);
        assert!(dates.may_tell(id(2)), "nothing was owed when the news were made");

        send(&mut dates, begin, 200, 3, true);
        send(&mut dates, begin, 250, 3, false);
        assert!(dates.may_tell(id(3)), "young enough");
        assert!(dates.may_tell(id(3)), "the answer to the news");

        send(&mut dates, begin, 300, 4, true);
        send(&mut dates, begin, 300, 5, true);
        send(&mut dates, begin, 400, 5, false);
        assert!(dates.may_tell(id(4)), "the news end later");
        assert!(!dates.may_tell(id(5)));
        assert!(dates.may_tell(id(5)));
    }

    #[test]
    fn where_news_follow_each_entry_the_answer_before_is_told() {
        let (mut dates, begin) = (Dates::new(SLACK), Instant::now());
        send(&mut dates, begin, 0, 1, true);
        for last in 1..10 {
            // Other followers commit the entry, and the next entry is sent, before this follower replies.
            dates.made(&request(last, false), begin + Duration::from_millis(100 * last - 10));
            send(&mut dates, begin, 100 * last, last + 1, true);
            assert!(!dates.may_tell(id(last)));
            assert_eq!(dates.hold_back(id(last)), id(last - 1).filter(|_| last > 1));
        }
    }
}
