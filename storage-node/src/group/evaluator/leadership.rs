//! Starting and ending a leadership, and checking that this replica still leads.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use planted::Bug;
use proto::v1::Refusal;
use raft_rocks::Raft;
use tokio::time::Instant;

use super::{Evaluator, Leadership, time::GroupTime};
use crate::{
    group::{
        assignment::Facts,
        execution::Served,
        journal::{Head, Journal},
        machine::{self, StateMachine, leader_hint},
        marker::Marker,
        move_record::MoveRecord,
        queues::refused,
        regions::{self, Regions},
        schedule::Wait,
        shared::Shared,
        slot_states::SlotStates,
    },
    options::Reads,
};

/// The interval at which a leader that waits for its quorum looks at its lease.
const LEASE_POLL: Duration = Duration::from_millis(10);

impl Leadership {
    /// Returns the facts by which a serving leader works.
    pub(super) fn facts(&self) -> &Arc<Facts> {
        let Self::Serving(_, facts) = self else {
            panic!("only a serving leader acts on the cluster's facts")
        };
        facts
    }

    /// Returns true if this replica serves and holds a lease, so that no other replica can be leader now.
    pub(super) fn holds_lease(&self, shared: &Shared, raft: &Raft<StateMachine>) -> bool {
        matches!(self, Self::Serving(leader, _) if machine::holds_lease(shared, raft, leader))
    }

    /// Returns true if this replica serves and has heard its quorum of late, although a short lease may have lapsed.
    pub(super) fn hears_quorum(&self, shared: &Shared, raft: &Raft<StateMachine>) -> bool {
        matches!(self, Self::Serving(leader, _) if machine::hears_quorum(shared, raft, leader))
    }
}

impl Evaluator {
    /// Discards everything that is evaluated and not applied, and refuses all waiting batches. Proxies learn
    /// the outcome of their writes by retrying under the same session.
    pub(super) fn step_down(&mut self) {
        let refusal = Refusal::UnknownOutcome;
        let hint = leader_hint(&self.shared, &self.raft);
        self.suspended.take().inspect(|suspended| suspended.notify(self.shared.group, None));
        self.proposals.refuse_held(hint);
        self.table.refuse(&Wait::BEHIND_SCRIPT, hint, 0);
        self.shared.stats.runs_in_wait_queue.store(0, Relaxed);
        self.shared.stats.jobs.store(0, Relaxed);
        // The next leader takes over the replies in the log.
        self.shared.long_replies.take_stored(Duration::ZERO);
        self.stop_tracking();
        for Served { sink, id, .. } in self.executor.take_served() {
            sink.push(refused(id, refusal, hint, 0));
        }
        for blocked in self.observers.blocked.remove_where(|_| true, &mut self.table) {
            blocked.refuse(refusal, hint, 0);
        }
        assert!(self.table.all(&Wait::ALL).next().is_none(), "every waiting batch gets an answer");
        // Reset the evaluator, because none of its state is valid in another leadership.
        *self = Self::new(self.shared.clone(), self.raft.clone(), self.machine.clone());
    }

    /// Updates the leadership to match Raft's view of who leads.
    pub(super) fn follow_leadership(&mut self) {
        let leader = raft_rocks::leads_as(&self.raft);
        match (&self.leadership, leader) {
            (Leadership::Serving(current, _) | Leadership::CatchingUp(current), Some(new))
                if *current == new => {}
            (_, new) => {
                if !matches!(self.leadership, Leadership::Follower) {
                    self.step_down();
                }
                if let Some(new) = new {
                    self.leadership = Leadership::CatchingUp(new);
                    self.serve_if_caught_up();
                }
            }
        }
    }

    /// Starts serving if this replica was elected, has applied the first entry of its term, and knows the facts.
    pub(super) fn serve_if_caught_up(&mut self) {
        let Leadership::CatchingUp(leader) = &self.leadership else { return };
        let shared = self.shared.clone();
        let state = shared.state.lock();
        if state.applied.log_id.is_some_and(|id| id.committed_leader_id() == leader) {
            // After a failed read, the next tick tries again.
            let Ok(logged) = Facts::applied(&state) else { return state.note_disk_failure() };
            if let Some(logged) = &logged {
                shared.meta.learn_logged(logged);
            }
            let Some(facts) = shared.meta.facts().clone() else { return };
            let Ok(slot_states) = SlotStates::applied(&state) else { return };
            let Ok(record) = MoveRecord::applied(&state) else { return state.note_disk_failure() };
            let (Ok(marker), Ok(head)) = (Marker::applied(&state), Head::applied(&state)) else {
                return state.note_disk_failure();
            };
            let Ok(regions) = Regions::applied(&state) else { return state.note_disk_failure() };
            let Ok(wait) = regions::Wait::of_leader(&regions, &state, shared.started_ms, shared.clock_ms())
            else {
                return state.note_disk_failure();
            };
            self.pending.follow_import(marker.phase());
            self.pending.follow_fence(regions.is_fenced());
            *self.pending.journal() = Journal::new(shared.group, head, shared.settings.planted);
            let leader = *leader;
            self.serving_since = Instant::now();
            let Ok(()) = self.load_loans(&state) else { return state.note_disk_failure() };
            let Ok(()) = self.recover_jobs(&state) else { return self.step_down() };
            self.executor.slot_states = slot_states;
            state.sessions.cut_batches().for_each(|(session, seq)| self.session_seqs.cut(session, seq));
            tracing::info!(group = shared.group.0, term = leader.term, "this replica now leads its group");
            self.leadership = Leadership::Serving(leader, facts);
            self.logged_facts = logged.map(Arc::new);
            self.follow_move(record);
            shared.node.health.record_logged_time(state.applied.time_ms);
            self.time = GroupTime::new(state.applied.time_ms, Instant::now());
            self.pending.begin(&state);
            drop(state);
            self.advance_time();
            self.adopt();
            if wait.is_some() && !self.pending.is_read_only() {
                tracing::info!(
                    group = shared.group.0,
                    "no key is served until the standby is heard, or for 5 s"
                );
                self.begin_own_writes();
                regions::Wait::log_beginning(self.time.now_ms(), self.pending.effects());
                *self.pending.standby_wait() = wait;
            }
        }
    }

    /// Returns true if the batches in the backlog may read, confirming leadership first if necessary.
    pub(super) async fn may_read(&mut self) -> bool {
        // A write batch needs no confirmation: its replies wait for its commit, which proves leadership.
        let only_writes = self.table.all(&Wait::UNADMITTED).all(|incoming| {
            incoming.batch.seq > 0
                || incoming.batch.is_job && self.shared.settings.planted.has(Bug::SnapshotWithoutLease)
        });
        only_writes || self.leads_now().await
    }

    /// Returns true if this replica is known to lead right now, by its lease or by asking a quorum.
    pub(super) async fn leads_now(&mut self) -> bool {
        let holds_lease = self.shared.settings.reads == Reads::Lease && self.holds_lease();
        holds_lease || self.shared.settings.planted.has(Bug::StaleRead) || self.confirm().await
    }

    /// Asks a quorum whether this replica still leads. Returns false after a timeout.
    async fn confirm(&mut self) -> bool {
        let raft = &self.raft;
        let confirm = async { raft.get_read_linearizer(raft_rocks::quorum_read(raft).await).await };
        let leadership = &self.leadership;
        let shared = &self.shared;
        let renewal = async {
            while !leadership.holds_lease(shared, raft) {
                tokio::time::sleep(LEASE_POLL).await;
            }
        };
        let confirmed = tokio::select! {
            biased;
            confirmed = tokio::time::timeout(shared.settings.lease, confirm) => confirmed,
            // Distant followers answer the heartbeat that is under way a round trip before they answer this question.
            () = renewal, if shared.settings.reads == Reads::Lease => return true,
        };
        match confirmed {
            Ok(Ok(_)) => true,
            Ok(Err(error)) => {
                tracing::debug!(group = self.shared.group.0, %error, "the quorum did not confirm leadership");
                false
            }
            Err(_) => false,
        }
    }

    /// Returns `refusal` if this replica holds the lease, and `NotLeader` otherwise. Without the lease, a
    /// newer leader may have state that makes the refusal wrong.
    pub(super) fn as_leader(&self, refusal: Refusal) -> Refusal {
        if self.holds_lease() { refusal } else { Refusal::NotLeader }
    }

    pub(super) fn holds_lease(&self) -> bool {
        self.leadership.holds_lease(&self.shared, &self.raft)
    }
}
