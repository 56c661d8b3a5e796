//! Tells other groups of a long script, so that the commands that it holds up there fare as in its own group (ADR 88).
//!
//! Those commands wait beyond their deadlines, and their proxies reply BUSY to further ones. Both end by themselves if the
//! notices stop.

use std::{sync::Arc, time::Duration};

use proto::v1::{LoanScript, RunningScript, loan_message::Body};
use tokio::time::Instant;
use topology::GroupId;

use super::Evaluator;
use crate::group::{
    execution::scripts::Paused,
    queues::{ReplyQueue, add_sink},
    schedule::Wait,
};

/// The time that a script runs before the first notice, and between two notices.
const INTERVAL: Duration = Duration::from_millis(250);

/// The notices that still need one that their script is over.
#[derive(Default)]
pub(super) struct ScriptNotices {
    /// The time of the last notice of this group's script.
    sent_at: Option<Instant>,
    /// The streams that were told of another group's script.
    sinks: Vec<Arc<ReplyQueue>>,
}

impl ScriptNotices {
    /// Returns true if this group's script has run long enough for a notice.
    pub(super) fn is_announced(&self) -> bool {
        self.sent_at.is_some()
    }
}

impl Evaluator {
    /// Tells the other groups that a script has run for another slice, if a notice is due. A void attempt does not count, or
    /// scripts that wait in vain would extend each other's deadlines.
    pub(super) fn announce_script(&mut self, script: &Paused) {
        let is_due =
            script.ran() >= INTERVAL && self.script_notices.sent_at.is_none_or(|at| at.elapsed() >= INTERVAL);
        if !is_due || self.pending.loans().is_void() {
            return;
        }
        self.script_notices.sent_at = Some(Instant::now());
        let lenders = self.pending.loans().lenders(&self.leadership.facts().directory);
        let lenders = lenders.into_iter().map(|group| group.0).collect();
        self.send_to_all(&LoanScript {
            ran_ms: script.ran_alone().as_millis() as u64,
            is_function: script.is_function,
            lenders,
            ..LoanScript::default()
        });
        self.wait_for_script(self.shared.group, &[]);
    }

    /// Lets all groups refuse the runs that have waited for long for the borrowed keys of a script's job.
    pub(super) fn announce_script_of_job(&mut self, job: u64, ran: Duration, is_function: bool) {
        let keys_of_job = self.pending.loans().home().names_kept_by(job);
        if ran >= INTERVAL && !keys_of_job.is_empty() {
            let script = LoanScript {
                ran_ms: ran.as_millis() as u64,
                is_function,
                keys_of_job,
                ..LoanScript::default()
            };
            self.send_to_all(&script);
            self.relay_script(self.shared.group, &script);
        }
    }

    pub(super) fn announce_end_of_script(&mut self) {
        if self.script_notices.sent_at.take().is_some() {
            self.send_to_all(&LoanScript { is_over: true, ..LoanScript::default() });
        }
    }

    fn send_to_all(&mut self, script: &LoanScript) {
        for (group, _) in &self.leadership.facts().directory.groups {
            if *group != self.shared.group {
                self.pending.loans().send(*group, Body::Script(script.clone()));
            }
        }
    }

    fn wait_for_script(&mut self, home: GroupId, lenders: &[u64]) -> Vec<u64> {
        let now = Instant::now();
        let silent = self.shared.node.post.silent(now);
        self.pending.loans().wait_for_script(
            (home, lenders),
            (&self.leadership.facts().directory, &silent[..]),
            now,
        )
    }

    /// Passes a notice on to the proxies whose runs the script holds up, as if it ran in this group.
    pub(super) fn relay_script(&mut self, home: GroupId, script: &LoanScript) {
        let LoanScript { ran_ms, is_function: function, is_over: over, .. } = *script;
        if !script.keys_of_job.is_empty() {
            let sessions = self.pending.loans().runs_that_claim(&script.keys_of_job);
            return self.refuse_runs_behind_script(sessions, Duration::from_millis(ran_ms), function);
        }
        let mut sinks = Vec::new();
        // The runs of this group may need keys of that one.
        self.pending.loans().note_script_delay(INTERVAL);
        if over {
            sinks.append(&mut self.script_notices.sinks);
        } else {
            self.script_notices.sinks.retain(|sink| !sink.is_closed());
            let legs = self.pending.loans().lender().bookings.waiting().filter(|(of, _)| *of == home);
            let legs = Vec::from_iter(legs.map(|(_, leg)| (Wait::Verdict, leg.session)));
            let sessions = self.wait_for_script(home, &script.lenders);
            let runs = sessions.iter().map(|&session| (Wait::Keys, session));
            for incoming in
                legs.into_iter().chain(runs).filter_map(|(wait, session)| self.table.get(wait, session))
            {
                add_sink(&mut sinks, &incoming.sink);
                add_sink(&mut self.script_notices.sinks, &incoming.sink);
            }
            self.refuse_runs_behind_script(sessions, Duration::from_millis(ran_ms), function);
        }
        let running =
            RunningScript { group: self.shared.group.0, ran_ms, function, over, ..RunningScript::default() };
        sinks.iter().for_each(|sink| sink.push_running(running.clone()));
    }
}
