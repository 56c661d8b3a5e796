//! Holds back the leader's proposals while an export freezes the state of all groups (ADR 39), or while a move
//! catches up with the log (ADR 58).
//!
//! Invariant: from the answer to a hold until its end, no entry of this leader is in Raft, so the applied state
//! does not change. Commands are still evaluated. Their writes, and a script that is half done, stay in the
//! pending entry, which nobody sees before it is committed.

use tokio::{sync::oneshot, time::timeout_at};

use super::{Evaluator, Leadership};
use crate::group::queues::{HoldRequest, Release};

/// A hold that the evaluator has accepted.
pub(super) struct Hold {
    until: tokio::time::Instant,
    phase: Phase,
    /// True if the hold is for a move, and not for a moment.
    yields: bool,
    release: oneshot::Receiver<Release>,
}

enum Phase {
    /// Entries are still in flight. The channel is answered once they are settled.
    Draining(oneshot::Sender<u64>),
    Held,
}

/// Waits for the end of the hold, and returns its release if that came in time.
/// Never resolves if there is no hold.
pub(super) async fn ended(hold: &mut Option<Hold>) -> Option<Release> {
    let Some(hold) = hold else { return std::future::pending().await };
    timeout_at(hold.until, &mut hold.release).await.ok()?.ok()
}

impl Evaluator {
    /// Accepts a hold if this replica serves.
    pub(super) fn begin_hold(&mut self, HoldRequest { until, held, release, yields }: HoldRequest) {
        if yields && self.hold.is_some() {
            return;
        }
        self.hold =
            self.is_serving().then_some(Hold { until, phase: Phase::Draining(held), yields, release });
    }

    /// Returns true if the hold has been answered, so that not even a queued entry may be proposed.
    pub(super) fn is_held(&self) -> bool {
        matches!(self.hold, Some(Hold { phase: Phase::Held, .. }))
    }

    /// Answers the hold once no entry is in flight.
    pub(super) fn answer_hold(&mut self) {
        let Some(hold) = self.hold.as_mut().filter(|_| self.proposals.is_empty()) else { return };
        // The state of the lender might lack a write that this group has committed.
        let loans = self.pending.loans();
        if !hold.yields
            && (loans.home().has_returns()
                || loans.lender().has_changing()
                || loans.has_open_verdicts()
                || self.jobs.has_stored_changes())
        {
            self.hold = None;
            return;
        }
        let Phase::Draining(held) = std::mem::replace(&mut hold.phase, Phase::Held) else { return };
        if self.suspended.is_none() {
            self.advance_time();
        }
        let _ = held.send(self.time.now_ms());
    }

    /// Ends the hold. Confirms a release if this replica still leads, which proves that no other leader has
    /// committed anything before the release.
    pub(super) async fn end_hold(&mut self, release: Option<Release>) {
        let was_held = self.is_held();
        self.hold = None;
        self.pending.loans().resume_wait_queue();
        let (Some(Release { stamp, confirm }), &Leadership::Serving(leader, _)) = (release, &self.leadership)
        else {
            return;
        };
        self.pending.journal().raise(stamp);
        if was_held && self.leads_now().await && raft_rocks::leads_as(&self.raft) == Some(leader) {
            let _ = confirm.send(());
        }
    }
}
