//! The gate of one user and one group: counts the work in flight, and queues the connections that exceed its limit.
//!
//! The queue is a fair one. Each connection's work is laid end to end on a virtual clock, and the connection whose wanted work
//! would end first goes next. The clock follows the work that is granted, so a connection saves up nothing while it is idle.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    rc::{Rc, Weak},
    task::Waker,
};

use foldhash::HashMap;
use proto::{v1::Demand, work::LIMIT_US};

use super::flow::{Flow, Standing};

/// The time between two reports to a leader.
pub(super) const PERIOD_MS: u64 = 100;
/// The number of periods for which work counts, and for which a leader's limit holds. Older commands are not queued at the leader:
/// they wait for a key, a disk or an election, and must not keep the others out.
const PERIODS: usize = 4;
pub const HORIZON_US: u64 = PERIODS as u64 * PERIOD_MS * 1000;
/// The number of periods without a command after which a gate is dropped.
const UNUSED_PERIODS: u64 = 600;
/// The work of a command beside its execution, in nanoseconds. Each byte of its request and its reply adds one.
const OVERHEAD_NS: u64 = 2000;
/// The execution that is assumed for a kind of command that has not been measured, and for one that Redis calls fast.
const UNKNOWN_NS: u64 = 100_000;
const UNKNOWN_FAST_NS: u64 = 10_000;
/// The most work with which a command counts, so that a single one never fills a gate. One that takes more time is *long*.
const COMMAND_NS_MAX: u64 = LIMIT_US as u64 * 1000 / 2;
/// The most execution that is measured for a command, and the longest rest of a gate.
const LONGEST_NS: u64 = 2_000_000_000;
const PERIOD_NS: u64 = PERIOD_MS * 1_000_000;
/// The most work in one grant, unless a single command has more.
const QUANTUM_NS: u64 = 500_000;
/// The work of lone commands that may pass a full gate in each period. An equal share among thousands of connections would be
/// too little for a client that only sends a command now and then.
const EXPRESS_NS: u64 = PERIOD_NS / 20;
/// The jump of the virtual clock after a period without a queue, so that nobody owes anything for an overload that is over.
const FORGIVEN_NS: u64 = 1_000_000_000;
/// The number of replies over which an estimate is averaged. One reply counts with at most this many times the estimate,
/// because the leader's thread may have been descheduled during the command.
const AVERAGED: u64 = 16;

/// A command that wants to pass a gate.
#[derive(Clone, Copy)]
pub struct Arrival {
    /// The id of the command in the command table, and true if it takes constant time.
    pub command: u16,
    pub is_fast: bool,
    /// The bytes of the request, and of all that was read from its connection and is not executed yet.
    pub bytes: usize,
    pub unread_bytes: usize,
}

/// Work that counts at a gate until it is dropped.
pub(super) struct Work {
    gate: Rc<Gate>,
    period: u32,
    ns: u32,
}

impl Work {
    pub fn ns(&self) -> u64 {
        self.ns.into()
    }

    /// Takes up to `ns` of this work off its gate.
    #[inline]
    pub fn release(&mut self, ns: u64) {
        let ns = ns.min(self.ns());
        self.ns -= ns as u32;
        let state = &mut *self.gate.0.borrow_mut();
        if (state.period.wrapping_sub(self.period) as usize) < PERIODS {
            state.work_ns[self.period as usize % PERIODS] -= ns;
        }
        state.grant(&self.gate);
    }
}

impl Drop for Work {
    #[inline]
    fn drop(&mut self) {
        if self.ns > 0 {
            self.release(self.ns());
        }
    }
}

/// A command that has passed a gate, and has no reply yet.
pub struct Pass {
    work: Work,
    command: u16,
    /// The part of the work that was estimated from earlier commands.
    estimate_ns: u32,
}

impl std::fmt::Debug for Pass {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Pass({} ns)", self.work.ns)
    }
}

impl Pass {
    /// Ends the command, which has cost its leader `execution_ns`, and has waited `latency_us` for a reply of this size.
    #[inline]
    pub fn end(self, flow: &Flow, execution_ns: u64, reply_bytes: usize, latency_us: u64) {
        let gate = &self.work.gate;
        let state = &mut *gate.0.borrow_mut();
        let measured_ns = execution_ns.min(LONGEST_NS) + COMMAND_NS_MAX.min(reply_bytes as u64);
        let estimate_ns = state.estimates_ns.entry(self.command).or_insert(measured_ns);
        let counted_ns = measured_ns.min(AVERAGED * (*estimate_ns + OVERHEAD_NS));
        *estimate_ns = (*estimate_ns * (AVERAGED - 1) + counted_ns) / AVERAGED;
        if counted_ns.min(execution_ns) > COMMAND_NS_MAX {
            state.rest_ns = LONGEST_NS.min(state.rest_ns + counted_ns * state.rest_factor);
        }
        let latency_us = latency_us.min(PERIOD_MS * 1000);
        state.latencies_us += latency_us;
        state.work_times += self.work.ns() * latency_us;
        // Scripts share one estimate, so a connection pays afterwards for what its own have cost.
        if !state.queue.is_empty()
            && let Some(finish_ns) = flow.finish_at(gate)
        {
            flow.set_finish(gate, (finish_ns + counted_ns).saturating_sub(self.estimate_ns.into()));
        }
    }
}

/// A connection in the queue.
struct Waiter {
    flow: Weak<Flow>,
    waker: Waker,
    wanted_ns: u64,
}

#[derive(Default)]
pub struct Gate(RefCell<State>);

#[derive(Default)]
struct State {
    /// The number of the present period, and the work in flight by the period in which it was admitted.
    period: u32,
    work_ns: [u64; PERIODS],
    /// The leader's limit, and the period in which it has come.
    limit: Option<(u64, u32)>,
    /// The time for which the gate still rests after long commands, and the leader's last multiple for that.
    rest_ns: u64,
    rest_factor: u64,
    /// The number of periods for which long commands may still hold the leader. No work grows old meanwhile.
    long_periods: u64,
    /// The average of execution and reply of each kind of command.
    estimates_ns: HashMap<u16, u64>,
    /// The waiting connections, by the end of their wanted work on the virtual clock, and then by their arrival.
    queue: BTreeMap<(u64, u64), Waiter>,
    clock_ns: u64,
    arrivals: u64,
    /// The work of the lone commands that have passed the queue in this period.
    express_ns: u64,
    /// The longest queue in this period.
    most_waiting: usize,
    /// The sum of the latencies of this period's replies, and that of each latency times its work.
    latencies_us: u64,
    work_times: u64,
    unused_periods: u64,
}

impl Gate {
    /// Returns true if a connection's next command need not queue.
    #[inline]
    pub fn admits(&self, flow: &Flow) -> bool {
        let state = self.0.borrow();
        state.queue.is_empty() && state.has_room() || matches!(*flow.standing.borrow(), Standing::Granted(_))
    }

    /// Returns true if the only command of a connection may pass the queue, and counts it.
    pub fn admits_lone(&self, arrival: Arrival) -> bool {
        let state = &mut *self.0.borrow_mut();
        let (_, ns) = state.cost_ns(arrival);
        let has_room = ns <= QUANTUM_NS && state.express_ns + ns <= EXPRESS_NS;
        if has_room {
            state.express_ns += ns;
        }
        has_room
    }

    /// Lets a command pass, even if the gate is full.
    #[inline]
    pub fn pass(self: Rc<Self>, flow: &Flow, arrival: Arrival) -> Pass {
        let mut state = self.0.borrow_mut();
        let (estimate_ns, ns) = state.cost_ns(arrival);
        if estimate_ns > COMMAND_NS_MAX {
            // Two such commands fill the gate.
            state.long_periods = state.long_periods.max((2 * estimate_ns).div_ceil(PERIOD_NS));
        }
        let period = state.count(ns);
        drop(state);
        flow.spend(ns);
        Pass {
            work: Work { gate: self, period, ns: ns as u32 },
            command: arrival.command,
            estimate_ns: estimate_ns.min(COMMAND_NS_MAX) as u32,
        }
    }

    /// Queues a connection, whose task is woken with a grant for this command and some of those behind it. Returns the
    /// length of the queue.
    pub(super) fn queue(self: &Rc<Self>, flow: &Rc<Flow>, arrival: Arrival, waker: Waker) -> usize {
        let state = &mut *self.0.borrow_mut();
        let (_, ns) = state.cost_ns(arrival);
        let commands = arrival.unread_bytes.div_ceil(arrival.bytes.max(1)) as u64;
        let wanted_ns = (ns * commands).min(QUANTUM_NS).max(ns);
        let start_ns = flow.finish_at(self).unwrap_or(0).max(state.clock_ns);
        let finish_ns = start_ns + wanted_ns;
        flow.set_finish(self, finish_ns);
        flow.standing.replace(Standing::Queued);
        state.arrivals += 1;
        state
            .queue
            .insert((finish_ns, state.arrivals), Waiter { flow: Rc::downgrade(flow), waker, wanted_ns });
        state.most_waiting = state.most_waiting.max(state.queue.len());
        state.queue.len()
    }

    /// Gives every waiting connection its grant, whatever the limit.
    pub fn empty_queue(self: &Rc<Self>) {
        let state = &mut *self.0.borrow_mut();
        while state.grant_first(self) {}
    }

    pub(super) fn set_limit(self: &Rc<Self>, work_us: u32, rest_factor: u32) {
        let state = &mut *self.0.borrow_mut();
        state.rest_factor = rest_factor.into();
        if rest_factor == 0 {
            state.rest_ns = 0;
        }
        state.limit = Some((u64::from(work_us) * 1000, state.period));
        state.grant(self);
    }

    /// Ends a period of this length. Returns the user's demand, without its id, if it had a command under way for half of the time.
    pub(super) fn end_period(self: &Rc<Self>, elapsed_ms: u64) -> Option<Demand> {
        let state = &mut *self.0.borrow_mut();
        let elapsed_us = elapsed_ms * 1000;
        let is_busy =
            state.most_waiting > 0 || state.long_periods > 0 || 2 * state.latencies_us >= elapsed_us;
        let demand = is_busy.then(|| Demand {
            work_us: (state.work_times / elapsed_us / 1000).try_into().unwrap_or(u32::MAX),
            waiting: state.most_waiting as u32,
            ..Demand::default()
        });
        if state.most_waiting == 0 {
            state.clock_ns += FORGIVEN_NS;
        }
        let periods = elapsed_ms / PERIOD_MS;
        state.unused_periods = if state.latencies_us == 0 { state.unused_periods + periods } else { 0 };
        state.latencies_us = 0;
        state.work_times = 0;
        state.express_ns = 0;
        state.rest_ns = state.rest_ns.saturating_sub(elapsed_us * 1000);
        let aged = periods.saturating_sub(state.long_periods);
        state.long_periods = state.long_periods.saturating_sub(periods);
        for _ in 0..aged.min(PERIODS as u64) {
            state.period = state.period.wrapping_add(1);
            state.work_ns[state.period as usize % PERIODS] = 0;
        }
        let period = state.period;
        state.limit.take_if(|(_, since)| period.wrapping_sub(*since) as usize >= PERIODS);
        state.grant(self);
        state.most_waiting = state.queue.len();
        demand
    }

    pub(super) fn is_unused(self: &Rc<Self>) -> bool {
        let state = self.0.borrow();
        state.unused_periods >= UNUSED_PERIODS && state.queue.is_empty() && Rc::strong_count(self) == 1
    }
}

impl State {
    /// Returns true if the work in flight is below the limit, or there is none, and the gate does not rest.
    #[inline]
    fn has_room(&self) -> bool {
        let limit_ns = self.limit.map_or(u64::from(LIMIT_US) * 1000, |(limit_ns, _)| limit_ns);
        self.work_ns.iter().sum::<u64>() < limit_ns.max(1) && self.rest_ns < PERIOD_NS
    }

    /// Returns the estimated part of a command's work, and all of its work.
    #[inline]
    fn cost_ns(&self, arrival: Arrival) -> (u64, u64) {
        let assumed_ns = if arrival.is_fast { UNKNOWN_FAST_NS } else { UNKNOWN_NS };
        let estimate_ns = self.estimates_ns.get(&arrival.command).copied().unwrap_or(assumed_ns);
        (estimate_ns, COMMAND_NS_MAX.min(OVERHEAD_NS + arrival.bytes as u64 + estimate_ns))
    }

    /// Adds work in flight, and returns its period.
    #[inline]
    fn count(&mut self, ns: u64) -> u32 {
        self.work_ns[self.period as usize % PERIODS] += ns;
        self.period
    }

    /// Wakes the first connections of the queue, as far as `gate` has room.
    #[inline]
    fn grant(&mut self, gate: &Rc<Gate>) {
        while !self.queue.is_empty() && self.has_room() {
            self.grant_first(gate);
        }
    }

    /// Takes the first connection off the queue, and wakes it with a grant unless it has gone. Returns false if there is none.
    fn grant_first(&mut self, gate: &Rc<Gate>) -> bool {
        let Some(((finish_ns, _), Waiter { flow, waker, wanted_ns })) = self.queue.pop_first() else {
            return false;
        };
        let Some(flow) = flow.upgrade() else { return true };
        self.clock_ns = self.clock_ns.max(finish_ns - wanted_ns);
        let period = self.count(wanted_ns);
        flow.standing.replace(Standing::Granted(Work { gate: gate.clone(), period, ns: wanted_ns as u32 }));
        waker.wake();
        true
    }
}
