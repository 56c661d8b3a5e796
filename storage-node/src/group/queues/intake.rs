//! The queue of restore steps that wait for a group's evaluator.

use std::collections::VecDeque;

use parking_lot::Mutex;
use proto::v1::{RestoreRequest, RestoreState};
use tokio::sync::{Notify, oneshot};
use tonic::Status;

/// The number of steps that may wait for one evaluator.
const STEPS_MAX: usize = 16;

/// The answer to a step of a restore.
pub type StepAnswer = Result<RestoreState, Status>;

/// A step of a restore. The evaluator drops it unanswered if it does not lead until the step is committed.
pub struct RestoreStep {
    pub request: RestoreRequest,
    pub answer: oneshot::Sender<StepAnswer>,
}

/// The restore steps that wait for an evaluator, oldest first.
#[derive(Default)]
pub struct RestoreSteps {
    waiting: Mutex<VecDeque<RestoreStep>>,
    arrived: Notify,
}

impl RestoreSteps {
    /// Queues a step, or refuses it if the queue is full. Returns the channel of its answer.
    pub fn push(&self, request: RestoreRequest) -> oneshot::Receiver<StepAnswer> {
        let (answer, answered) = oneshot::channel();
        let mut waiting = self.waiting.lock();
        waiting.retain(|step| !step.answer.is_closed());
        if waiting.len() < STEPS_MAX {
            waiting.push_back(RestoreStep { request, answer });
            self.arrived.notify_one();
        } else {
            let _ = answer.send(Err(Status::unavailable("its leader is overloaded")));
        }
        answered
    }

    /// Waits until a step is queued, and leaves it to [`next`](Self::next).
    pub async fn pending(&self) {
        while self.waiting.lock().is_empty() {
            self.arrived.notified().await;
        }
    }

    /// Waits for the next step.
    pub async fn next(&self) -> RestoreStep {
        loop {
            if let Some(step) = self.waiting.lock().pop_front() {
                return step;
            }
            self.arrived.notified().await;
        }
    }
}
