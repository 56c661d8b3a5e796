//! The queue of everything but batches that other tasks ask of a group's evaluator.

use std::collections::VecDeque;

use datatypes::KvMut;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    time::Instant,
};
use tonic::Status;
use topology::{SlotSet, moves::Move};

/// The number of loads that may wait for one evaluator.
const LOADS_MAX: usize = 16;

/// A request to an evaluator. One that does not lead drops it, which closes its channels.
pub enum Request {
    /// Meta's assignment has changed, or its adoption can continue.
    Adopt,
    /// Messages about loans have arrived.
    LoanMessages,
    /// Messages for Redis replicas have arrived.
    Messages,
    /// A job has a parcel, or has ended.
    Jobs,
    Hold(HoldRequest),
    Load(LoadRequest),
}

/// A request to stop proposing entries for a short time, so that all groups can be frozen at one instant (ADR 39).
pub struct HoldRequest {
    /// The time at which the evaluator goes on without a release.
    pub until: Instant,
    /// Receives the group time, in milliseconds, as soon as no entry is in flight.
    pub held: oneshot::Sender<u64>,
    /// Ends the hold.
    pub release: oneshot::Receiver<Release>,
    /// True if the request is dropped while there is another hold. Otherwise it ends that one.
    pub yields: bool,
}

/// The end of a hold.
pub struct Release {
    /// The stamp that all further records of the journal are to follow.
    pub stamp: u64,
    /// Receives an answer if the evaluator has led and held until the release.
    pub confirm: oneshot::Sender<()>,
}

/// A request to write stored pairs directly, and not by commands. The writes enter the log unless `step` fails.
pub struct LoadRequest {
    pub step: Box<dyn FnOnce(&mut LoadTarget<'_>) -> LoadAnswer + Send>,
    /// Receives the result of `step` once its writes, and all that it has read, are committed.
    pub answer: oneshot::Sender<LoadAnswer>,
}

pub type LoadAnswer = Result<(), Status>;

/// The group that a load writes to, as of the end of its log.
pub struct LoadTarget<'a> {
    pub kv: &'a mut dyn KvMut,
    /// The slots that the group serves. A step may change them.
    pub slots: SlotSet,
    /// The group time in milliseconds. A step may raise it.
    pub time_ms: u64,
    /// The group's move that meta has started, as far as this node knows.
    pub listed: Option<&'a Move>,
    pub planted: planted::Planted,
    /// The bytes that the leader's disk has room for.
    pub room_bytes: u64,
    /// The search for renamed values that an earlier step has begun in this term and stage of a move.
    pub search: Option<datatypes::separation::Search>,
    pub loans: OpenLoans,
    /// True if an import is under way, or its way back is open.
    pub is_importing: bool,
    /// True if only another server decides what the group stores.
    pub is_read_only: bool,
    /// The last stamp of the journal, and the bytes that its change stream keeps.
    pub journal: (u64, u64),
    /// The change of the journal that the step asks for.
    pub journal_event: Option<crate::group::journal::MoveEvent>,
    /// The sessions whose stored replies the step drops, each up to a sequence number.
    pub forgotten_replies: &'a mut Vec<(u64, u64)>,
}

/// The group's part in loans, and what a step wants to end.
#[derive(Default)]
pub struct OpenLoans {
    /// True if keys are lent to other groups, or held by jobs.
    pub has_lent: bool,
    /// True if other groups lack changes that this one has made to their keys, or the changes of a job are partly applied.
    pub has_returns: bool,
    /// True if the changes of a job are partly applied.
    pub has_stored_changes: bool,
    pub ends_lending: bool,
    pub ends_returns: bool,
}

impl LoadTarget<'_> {
    /// Fails while keys are lent. The group then recalls them and pauses its lending, so that the step can soon be repeated.
    pub fn end_loans(&mut self) -> LoadAnswer {
        self.loans.ends_lending = self.loans.has_lent;
        if self.loans.has_lent {
            Err(Status::unavailable("other groups have not returned its keys yet"))
        } else {
            Ok(())
        }
    }

    /// Pauses the group's wait queue for a moment, and fails while other groups lack changes that it has made to their keys.
    pub fn end_returns(&mut self) -> LoadAnswer {
        self.loans.ends_returns = true;
        match self.loans.has_returns {
            true => Err(Status::unavailable("other groups have not confirmed its changes to their keys yet")),
            false => Ok(()),
        }
    }
}

/// The requests that wait for an evaluator, oldest first. The mutex is never held across an await.
#[derive(Default)]
pub struct Control {
    waiting: Mutex<VecDeque<Request>>,
    arrived: Notify,
}

impl Control {
    /// Queues a request. A load is refused if too many wait, and any other request replaces a waiting one of its kind.
    pub fn push(&self, request: Request) {
        let mut waiting = self.waiting.lock();
        waiting.retain(|earlier| match (earlier, &request) {
            (Request::Adopt, Request::Adopt)
            | (Request::LoanMessages, Request::LoanMessages)
            | (Request::Messages, Request::Messages)
            | (Request::Jobs, Request::Jobs)
            | (Request::Hold(_), Request::Hold(_)) => false,
            (Request::Load(load), _) => !load.answer.is_closed(),
            _ => true,
        });
        match request {
            Request::Load(load) if waiting.iter().filter(|it| it.is_load()).count() >= LOADS_MAX => {
                let _ = load.answer.send(Err(Status::unavailable("its leader is overloaded")));
            }
            request => {
                waiting.push_back(request);
                self.arrived.notify_one();
            }
        }
    }

    /// Waits for the oldest request. Unless `takes_loads` is true, loads stay in the queue and others pass them.
    pub async fn next(&self, takes_loads: bool) -> Request {
        loop {
            if let Some(request) = self.take(takes_loads) {
                return request;
            }
            self.arrived.notified().await;
        }
    }

    fn take(&self, takes_loads: bool) -> Option<Request> {
        let mut waiting = self.waiting.lock();
        let at = waiting.iter().position(|request| takes_loads || !request.is_load())?;
        waiting.remove(at)
    }
}

impl Request {
    fn is_load(&self) -> bool {
        matches!(self, Self::Load(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_pass_waiting_loads_and_the_queue_is_bounded() {
        let control = Control::default();
        let load = |_| {
            let (answer, answered) = oneshot::channel();
            control.push(Request::Load(LoadRequest { step: Box::new(|_| Ok(())), answer }));
            answered
        };
        let mut answers: Vec<_> = (0..=LOADS_MAX).map(load).collect();
        assert!(answers[LOADS_MAX].try_recv().unwrap().is_err());
        (0..100).for_each(|_| control.push(Request::Adopt));
        assert!(matches!(control.take(false), Some(Request::Adopt)));
        assert!(control.take(false).is_none());
        assert_eq!(std::iter::from_fn(|| control.take(true)).count(), LOADS_MAX);
    }
}
