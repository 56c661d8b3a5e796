//! Returns the results of PUBLISH commands to the worker whose client sent them. Results that arrive together
//! are written to each connection with a single flush.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::{sync::Notify, task::spawn_local};

use super::lane::Outcome;
use crate::backend_api::{Sink, deliver};

/// A queue of PUBLISH results that any thread fills and one worker empties. Its size is bounded by the number
/// of publications that the worker's clients have pending.
#[derive(Default)]
pub struct Mailbox {
    outcomes: Mutex<Vec<(u64, Outcome)>>,
    arrived: Notify,
}

impl Mailbox {
    pub fn put(&self, number: u64, outcome: Outcome) {
        let mut outcomes = self.outcomes.lock();
        outcomes.push((number, outcome));
        let is_first = outcomes.len() == 1;
        drop(outcomes);
        if is_first {
            self.arrived.notify_one();
        }
    }
}

/// The PUBLISH commands of one worker's clients that have no result yet.
#[derive(Default)]
pub struct Publications {
    mailbox: Arc<Mailbox>,
    sinks: RefCell<BTreeMap<u64, Sink>>,
    last: Cell<u64>,
}

impl Publications {
    /// Registers a PUBLISH whose result becomes the reply for `sink`. Returns the mailbox for the result and
    /// the number to store it under.
    pub fn expect(self: &Rc<Self>, sink: Sink) -> (Arc<Mailbox>, u64) {
        if self.last.get() == 0 {
            spawn_local(self.clone().distribute());
        }
        let number = self.last.get() + 1;
        self.last.set(number);
        self.sinks.borrow_mut().insert(number, sink);
        (self.mailbox.clone(), number)
    }

    async fn distribute(self: Rc<Self>) {
        loop {
            self.mailbox.arrived.notified().await;
            let outcomes = std::mem::take(&mut *self.mailbox.outcomes.lock());
            let mut answers = Vec::with_capacity(outcomes.len());
            for (number, outcome) in outcomes {
                let Some(sink) = self.sinks.borrow_mut().remove(&number) else { continue };
                let reply = outcome.map(|receivers| format!(":{receivers}\r\n").into());
                answers.push((sink, reply));
            }
            deliver(answers.into_iter(), true, || ());
        }
    }
}
