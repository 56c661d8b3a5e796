//! Applies the process's contact with a group: follows the leader that has answered a probe, and refuses
//! commands while the proxy is cut off.

use topology::GroupId;

use super::{BatchRouter, Recipient};
use crate::transport::Contact;

impl<S: Recipient> BatchRouter<S> {
    pub fn contact_changed(&mut self, now_ms: u64, group: GroupId, contact: &Contact) {
        for at in self.queues_to(group) {
            let queue = &mut self.queues[at];
            queue.is_cut_off = matches!(contact, Contact::CutOff { .. });
            queue.is_busy = *contact == Contact::Busy;
            match contact {
                Contact::Led { leader, .. } => queue.leader_answered(now_ms, *leader),
                Contact::Broken { .. } | Contact::Silent | Contact::Busy => {}
                Contact::CutOff { .. } => self.expire_unexecuted(now_ms, at),
            }
            self.advance(now_ms, at);
        }
    }

    /// Returns true if commands for `group` are refused, because no leader is within reach.
    pub fn is_cut_off(&self, group: GroupId) -> bool {
        self.by_group.get(&group).is_some_and(|&at| self.queues[at].is_cut_off)
    }

    /// Returns true if `group` has answered a command within `span_ms`, or [is working](Self::is_working).
    pub fn has_heard(&self, now_ms: u64, group: GroupId, span_ms: u64) -> bool {
        let mut activities = self.queues_to(group).into_iter().map(|at| &self.queues[at].activity);
        activities.any(|heard| heard.replied_within(now_ms, span_ms) || heard.is_working(now_ms, span_ms))
    }

    /// Returns true if `group` has reported a waiting batch within `span_ms`, or recently a running script.
    pub fn is_working(&self, now_ms: u64, group: GroupId, span_ms: u64) -> bool {
        self.by_group.get(&group).is_some_and(|&at| self.queues[at].activity.is_working(now_ms, span_ms))
    }
}
