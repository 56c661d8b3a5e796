//! Admits the commands of one worker by the time that they cost a leader, and fairly among connections (ADR 110).
//!
//! ```text
//! sockets ─► gate of a user and a group ─► backend ─► leader
//!                 ▲       └── demands ───────────────►  │
//!                 └────────── limits, times ◄───────────┘
//! ```
//!
//! A connection that finds its gate full executes and reads nothing until it is granted some work. So a queue forms here, where
//! a light client can pass it, and not at the leader. A gate only delays commands, and never refuses or reorders them.

mod flow;
mod gate;
#[cfg(test)]
mod tests;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    task::Waker,
};

use foldhash::HashMap;
use proto::v1::{Batch, Demand, Demands, WorkLimit};
use topology::GroupId;

use self::gate::PERIOD_MS;
pub use self::{
    flow::Flow,
    gate::{Arrival, Gate, HORIZON_US, Pass},
};
use crate::backend_api::ClientId;

/// The number of waiting connections from which on a queue is long.
const LONG_QUEUE: usize = 128;

/// The gates of one worker, and the flows of its connections.
#[derive(Default)]
pub struct Gates {
    /// The random id under which leaders know this worker.
    id: u64,
    /// The gate of each group and user that has had commands recently.
    gates: RefCell<BTreeMap<(GroupId, u64), Rc<Gate>>>,
    flows: RefCell<HashMap<ClientId, Rc<Flow>>>,
    /// The reports of the last period that no batch has taken yet.
    demands: RefCell<BTreeMap<GroupId, Vec<Demand>>>,
    period_begun_ms: Cell<u64>,
    has_long_queue: Cell<bool>,
}

impl Gates {
    pub fn new(id: u64) -> Self {
        Self { id, ..Self::default() }
    }

    /// Returns the flow of a new connection, which must be ended with [`Self::close`].
    pub fn open(&self, client: ClientId) -> Rc<Flow> {
        self.flows.borrow_mut().entry(client).or_default().clone()
    }

    pub fn close(&self, client: ClientId) {
        self.flows.borrow_mut().remove(&client);
    }

    /// Returns the gate for the commands of the ACL user with this id to one group.
    #[inline]
    pub fn of(&self, group: GroupId, user: u64) -> Rc<Gate> {
        self.gates.borrow_mut().entry((group, user)).or_default().clone()
    }

    /// Makes a connection wait at a gate.
    pub fn queue(&self, gate: &Rc<Gate>, flow: &Rc<Flow>, arrival: Arrival, waker: Waker) {
        if gate.queue(flow, arrival, waker) >= LONG_QUEUE {
            self.has_long_queue.set(true);
        }
    }

    /// Returns true if very many connections have waited at one gate in this period or the last.
    #[inline]
    pub fn has_long_queue(&self) -> bool {
        self.has_long_queue.get()
    }

    /// Records the time that leaders have spent on a command of `client`, whose reply follows.
    #[inline]
    pub fn executed(&self, client: ClientId, ns: u64) {
        if let Some(flow) = self.flows.borrow().get(&client) {
            flow.add_execution(ns);
        }
    }

    /// Ends a period if that is due: sums up the demands, and forgets old work and unused gates.
    pub fn tick(&self, now_ms: u64) {
        let elapsed_ms = now_ms.saturating_sub(self.period_begun_ms.get());
        if elapsed_ms < PERIOD_MS {
            return;
        }
        self.period_begun_ms.set(now_ms);
        let mut demands = self.demands.borrow_mut();
        demands.clear();
        self.gates.borrow_mut().retain(|&(group, user), gate| {
            if let Some(demand) = gate.end_period(elapsed_ms) {
                demands.entry(group).or_default().push(Demand { user, ..demand });
            }
            !gate.is_unused()
        });
        self.has_long_queue.set(demands.values().flatten().any(|it| it.waiting as usize >= LONG_QUEUE));
    }

    /// Adds the report for each group to the first of its batches.
    pub fn attach_demands(&self, batches: &mut [Batch]) {
        let mut demands = self.demands.borrow_mut();
        for batch in batches {
            let users = demands.remove(&GroupId(batch.group));
            batch.demands = users.map(|users| Box::new(Demands { worker: self.id, users }));
        }
    }

    pub fn set_limit(&self, WorkLimit { group, user, work_us, rest_factor }: WorkLimit) {
        if let Some(gate) = self.gates.borrow().get(&(GroupId(group), user)) {
            gate.set_limit(work_us, rest_factor);
        }
    }
}
