//! Runs loads, which enter the log as ordinary writes, and answers them once they are settled.
//!
//! Invariant: the executor has the states of the slots that the marker at the end of the log gives.

use datatypes::kv::Savepoints as _;
use tokio::sync::oneshot;
use tonic::Status;

use super::Evaluator;
use crate::group::{
    EntrySeq,
    observers::Watches,
    queues::{LoadAnswer, LoadRequest, LoadTarget},
    slot_states::SlotStates,
};

/// The answer to a load, which waits until the entry `due` is settled.
pub(super) struct HeldAnswer {
    due: EntrySeq,
    answer: LoadAnswer,
    to: oneshot::Sender<LoadAnswer>,
    /// True if the load has started or ended the loading, which meta must learn.
    is_news: bool,
}

impl Evaluator {
    /// Runs a load if this replica leads, and drops it otherwise.
    pub(super) async fn load(&mut self, LoadRequest { step, answer: to }: LoadRequest) {
        if to.is_closed() || !self.is_serving() || !self.leads_now().await {
            return;
        }
        let all_served = self.executor.slot_states.all_serve();
        self.advance_time();
        let answer = self.run_step(step);
        let is_news = self.executor.slot_states.all_serve() != all_served;
        if is_news && all_served {
            // Loaded keys notify nobody, so any key may change.
            self.observers.watches = Watches::new(self.shared.node.entropy.next_u64());
            self.invalidate_everything();
        }
        self.held_answers.push_back(HeldAnswer { due: self.pending.latest_entry(), answer, to, is_news });
        // A load takes as long as a time slice, so let the node send its heartbeats.
        tokio::task::yield_now().await;
    }

    /// Sends the answers whose entries are settled.
    pub(super) fn answer_loads(&mut self) {
        while let Some(held) = self.held_answers.pop_front_if(|held| self.proposals.is_settled(held.due)) {
            if held.is_news {
                self.shared.meta.request_report();
            }
            let _ = held.to.send(held.answer);
        }
    }

    fn run_step(&mut self, step: impl FnOnce(LoadTarget<'_>) -> LoadAnswer) -> LoadAnswer {
        let format = self.format();
        // An entry is written twice: to the log, and later to RocksDB.
        let room_bytes = (self.shared.node.disk_space.bytes() / 2).saturating_sub(self.pending.len() as u64);
        // The limits of the previous batch do not apply.
        self.pending.effects().begin_batch();
        self.pending.settings().command_bytes = 0;
        self.executor.forget_stored_scripts();
        let state = self.shared.state.lock();
        let slots = self.assignment.in_force(&state.applied).slots;
        let mut view = self.pending.view(&state);
        let mut answer = step(LoadTarget { kv: &mut view, slots, format, room_bytes });
        if view.is_overfull() {
            answer = Err(Status::invalid_argument("it has received more than fits into a log entry"));
        }
        match &answer {
            Ok(after) => {
                view.commit();
                self.executor.slot_states = after.marker.as_ref().map(SlotStates::marked).unwrap_or_default();
            }
            Err(_) => drop(view.discard()),
        }
        answer
    }
}
