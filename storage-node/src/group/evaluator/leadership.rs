//! Starting and ending a leadership, and checking that this replica still leads.

use proto::v1::Refusal;
use raft_rocks::ReadPolicy;
use tokio::time::Instant;

use super::{Evaluator, Role, time::Time};
use crate::{
    group::{execute::Served, inbox::refused},
    options::Reads,
};

impl Evaluator {
    /// Discards everything that is evaluated and not applied, and refuses all waiting batches. Proxies learn
    /// the outcome of their writes by retrying under the same session.
    pub(super) fn step_down(&mut self) {
        let refusal = Refusal::UnknownOutcome;
        let hint = self.shared.leader_hint(&self.raft);
        self.drop_suspended(hint);
        self.all_waiting().flatten().for_each(|waiting| waiting.refuse(refusal, hint));
        for incoming in self.backlog.drain(..) {
            incoming.refuse(Refusal::NotLeader, hint, 0);
        }
        self.lose_readers();
        for Served { sink, id, .. } in self.served.drain(..) {
            sink.push(refused(id, refusal, hint, 0));
        }
        self.clients.waiters.refuse_where(|_| Some(refusal), hint, 0);
        // Reset the evaluator, because none of its state is valid in another leadership.
        *self = Self::new(self.shared.clone(), self.raft.clone());
    }

    /// Updates the evaluator's role to match Raft's view of who leads.
    pub(super) fn follow_leadership(&mut self) {
        let leader = raft_rocks::leads_as(&self.raft);
        match (&self.role, leader) {
            (Role::Serving(current) | Role::CatchingUp(current), Some(new)) if *current == new => {}
            (_, new) => {
                if !matches!(self.role, Role::Follower) {
                    self.step_down();
                }
                if let Some(new) = new {
                    self.role = Role::CatchingUp(new);
                    self.serve_if_caught_up();
                }
            }
        }
    }

    pub(super) fn serve_if_caught_up(&mut self) {
        let Role::CatchingUp(leader) = &self.role else { return };
        let shared = self.shared.clone();
        let state = shared.state.lock();
        if state.applied.log_id.is_some_and(|id| id.committed_leader_id() == leader) {
            tracing::info!(group = shared.group, term = leader.term, "this replica now leads its group");
            self.role = Role::Serving(*leader);
            self.log_format = state.applied.format;
            self.time = Time::new(state.applied.time_ms, Instant::now());
            self.overlay.begin(&state);
            drop(state);
            self.advance_time();
            self.adopt();
        }
    }

    /// Returns true if the batches in the backlog may read, confirming leadership first if necessary.
    pub(super) async fn may_read(&mut self) -> bool {
        // A write batch needs no confirmation: its replies wait for its commit, which proves leadership.
        let only_writes = self.backlog.iter().all(|incoming| incoming.batch.seq > 0);
        only_writes || self.leads_now().await
    }

    /// Returns true if this replica is known to lead right now, by its lease or by asking a quorum.
    pub(super) async fn leads_now(&mut self) -> bool {
        let holds_lease = self.shared.reads == Reads::Lease && self.lease_holds();
        holds_lease || self.shared.faults.stale_read || self.confirm().await
    }

    /// Asks a quorum whether this replica still leads. Returns false after a timeout.
    async fn confirm(&mut self) -> bool {
        let confirm = self.raft.get_read_linearizer(ReadPolicy::ReadIndex);
        match tokio::time::timeout(self.shared.lease, confirm).await {
            Ok(Ok(_)) => true,
            Ok(Err(error)) => {
                tracing::debug!(group = self.shared.group, %error, "the quorum did not confirm leadership");
                false
            }
            Err(_) => false,
        }
    }

    /// Returns `refusal` if this replica holds the lease, and `NotLeader` otherwise. Without the lease, a
    /// newer leader may have state that makes the refusal wrong.
    pub(super) fn as_leader(&self, refusal: Refusal) -> Refusal {
        if self.lease_holds() { refusal } else { Refusal::NotLeader }
    }

    pub(super) fn lease_holds(&self) -> bool {
        let Role::Serving(serving) = &self.role else { return false };
        self.shared.holds_lease(&self.raft, serving)
    }
}
