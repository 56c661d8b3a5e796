//! Evaluates the steps of a restore, which enter the log as ordinary writes, and answers them once they are
//! settled.
//!
//! Invariant: the executor counts as loading exactly if the marker at the end of the log says so. Meanwhile it
//! refuses commands on data, and no key expires, because a head record may be stored without its parts.

use datatypes::kv::Savepoints as _;
use proto::v1::{Refusal, RestorePhase, RestoreRequest, RestoreState, restore_request::Step};
use tokio::sync::oneshot;
use tonic::{Code, Status};
use topology::Feature;

use super::{Evaluator, batches::ENTRY_BYTES_MAX};
use crate::group::{
    EntrySeq,
    intake::{self, Refused},
    observers::Watches,
    queues::{RestoreStep, StepAnswer},
    store::state::GroupState,
};

/// The answer to a step, which waits until the entry `due` is settled.
pub(super) struct HeldAnswer {
    due: EntrySeq,
    answer: StepAnswer,
    to: oneshot::Sender<StepAnswer>,
    /// True if the step has started or ended the loading, which meta must learn.
    is_news: bool,
}

impl Evaluator {
    /// Returns true if the pending entry has room for a step of a restore.
    pub(super) fn takes_steps(&self) -> bool {
        self.pending.len() < ENTRY_BYTES_MAX && self.may_evaluate()
    }

    /// Evaluates a step if this replica leads, and drops it otherwise.
    pub(super) async fn take_step(&mut self, RestoreStep { request, answer: to }: RestoreStep) {
        if to.is_closed() || !self.is_serving() || !self.leads_now().await {
            return;
        }
        let (shared, was_loading) = (self.shared.clone(), self.executor.is_loading);
        self.advance_time();
        let answer = self.evaluate_step(&shared.state.lock(), &request).map_err(status_of);
        let is_news = self.executor.is_loading != was_loading;
        if is_news && !was_loading {
            self.reset_observers();
        }
        self.held_answers.push_back(HeldAnswer { due: self.pending.latest_entry(), answer, to, is_news });
        // A step takes as long as a time slice, so let the node send its heartbeats.
        tokio::task::yield_now().await;
    }

    /// Sends the answers whose entries are settled.
    pub(super) fn answer_steps(&mut self) {
        while let Some(held) = self.held_answers.pop_front_if(|held| self.proposals.is_settled(held.due)) {
            if held.is_news {
                self.shared.meta.request_report();
            }
            let _ = held.to.send(held.answer);
        }
    }

    fn evaluate_step(
        &mut self,
        state: &GroupState,
        request: &RestoreRequest,
    ) -> Result<RestoreState, Refused> {
        let step = request.step.as_ref().ok_or(Refused::Malformed("an unknown step"))?;
        self.check_step(step)?;
        // The limits of the previous batch do not apply.
        self.pending.effects().begin_batch();
        self.pending.settings().command_bytes = 0;
        let (attempt, slots) = (request.attempt, self.assignment.in_force(&state.applied).slots);
        let mut view = self.pending.view(state);
        let done = match step {
            Step::Inspect(_) => Ok(()),
            Step::Begin(begin) => intake::begin(&mut view, attempt, begin),
            Step::Load(load) => intake::load(&mut view, attempt, slots, &load.pairs)
                .and_then(|()| Ok(self.executor.store_scripts(&mut view, &load.scripts)?)),
            Step::Finish(_) => intake::end(&mut view, attempt, RestorePhase::Restored),
            Step::Abort(_) => intake::end(&mut view, attempt, RestorePhase::NotRestored),
        };
        let after = match done {
            _ if view.is_overfull() => Err(Refused::Malformed("more than fits into a log entry")),
            done => done.and_then(|()| Ok(intake::inspect(&mut view)?)),
        };
        match &after {
            Ok(RestoreState { marker, .. }) => {
                view.commit();
                self.executor.is_loading =
                    marker.as_ref().is_some_and(|it| it.phase() == RestorePhase::Loading);
            }
            Err(_) => drop(view.discard()),
        }
        after
    }

    /// Refuses a step that the cluster's format or the free disk space does not allow.
    fn check_step(&self, step: &Step) -> Result<(), Refused> {
        match step {
            Step::Begin(_) if !self.format().allows(Feature::Backups) => Err(Refused::EarlierFormat),
            Step::Load(load) => {
                let bytes = load.scripts.iter().chain([&load.pairs]).map(|data| data.len()).sum::<usize>();
                // An entry is written twice: to the log, and later to RocksDB.
                let fits = self.shared.node.disk_space.bytes() > 2 * (self.pending.len() + bytes) as u64;
                if fits { Ok(()) } else { Err(Refused::DiskFull) }
            }
            _ => Ok(()),
        }
    }

    /// Tells the clients that watch, cache or wait for keys that any key may change, because loaded keys notify
    /// nobody.
    fn reset_observers(&mut self) {
        self.observers.watches = Watches::new(self.shared.node.entropy.next_u64());
        let notifications = self.pending.notifications();
        self.observers.tracking.invalidate_all(&mut notifications.invalidations);
        notifications.changed.flushed |= self.shared.node.events.broadcasts();
        self.observers.blocked.refuse_where(|_| Some(Refusal::NotLeader), 0, 0);
    }
}

fn status_of(refused: Refused) -> Status {
    let code = match refused {
        Refused::HasKeys => Code::FailedPrecondition,
        Refused::Superseded => Code::Aborted,
        Refused::DiskFull => Code::ResourceExhausted,
        Refused::Malformed(_) => Code::InvalidArgument,
        Refused::OtherSlot(_) | Refused::EarlierFormat | Refused::Store(_) => Code::Unavailable,
    };
    Status::new(code, refused.to_string())
}
