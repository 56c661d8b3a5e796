//! The request that makes a leader stop committing for a short time, so that an export can freeze all groups
//! at one instant (ADR 39).

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    time::Instant,
};

/// A request to stop proposing entries. The evaluator drops it if the hold fails.
pub struct HoldRequest {
    /// The time at which the evaluator goes on without a release.
    pub until: Instant,
    /// Receives the group time, in milliseconds, as soon as no entry is in flight.
    pub held: oneshot::Sender<u64>,
    /// Ends the hold. The evaluator answers on the enclosed channel if it has led and held until then.
    pub release: oneshot::Receiver<oneshot::Sender<()>>,
}

/// The place in which a [`HoldRequest`] waits for the evaluator.
#[derive(Default)]
pub struct HoldRequests {
    waiting: Mutex<Option<HoldRequest>>,
    arrived: Notify,
}

impl HoldRequests {
    /// Stores a request, in place of any that is still waiting.
    pub fn put(&self, request: HoldRequest) {
        *self.waiting.lock() = Some(request);
        self.arrived.notify_one();
    }

    /// Waits until a request has arrived, and leaves it to [`next`](Self::next).
    pub async fn pending(&self) {
        self.arrived.notified().await;
        self.arrived.notify_one();
    }

    /// Waits for the next request.
    pub async fn next(&self) -> HoldRequest {
        loop {
            self.arrived.notified().await;
            if let Some(request) = self.waiting.lock().take() {
                return request;
            }
        }
    }
}
