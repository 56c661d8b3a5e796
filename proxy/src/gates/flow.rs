//! One connection's standing at the gates.

use std::{
    cell::{Cell, RefCell},
    rc::{Rc, Weak},
};

use super::gate::{Gate, Work};

#[derive(Default)]
pub(super) enum Standing {
    #[default]
    Free,
    /// The connection is in the queue of a gate.
    Queued,
    /// The connection joins no queue before its next reply.
    AwaitsReply,
    /// The connection passes all gates until it has used this work, or its task waits for something else.
    Granted(Work),
}

#[derive(Default)]
pub struct Flow {
    pub(super) standing: RefCell<Standing>,
    /// The gate at which the connection has last queued, and the end of its granted work on that gate's virtual clock.
    last_gate: RefCell<Weak<Gate>>,
    finish_ns: Cell<u64>,
    /// The leaders' time for the parts of commands whose replies the connection has not got yet, in nanoseconds.
    execution_ns: Cell<u64>,
}

impl Flow {
    /// Returns true while the connection must execute no command.
    pub fn is_held(&self) -> bool {
        matches!(*self.standing.borrow(), Standing::Queued | Standing::AwaitsReply)
    }

    /// Holds the connection back until its next reply.
    pub fn await_reply(&self) {
        self.standing.replace(Standing::AwaitsReply);
    }

    /// Gives back the granted work that the connection has not used.
    pub fn end_grant(&self) {
        if matches!(*self.standing.borrow(), Standing::Granted(_))
            && let Standing::Granted(unused) = self.standing.take()
        {
            self.finish_ns.update(|finish_ns| finish_ns.saturating_sub(unused.ns()));
        }
    }

    /// Notes that a command has its reply. Returns the leaders' time for it, in nanoseconds.
    #[inline]
    pub fn answered(&self) -> u64 {
        if matches!(*self.standing.borrow(), Standing::AwaitsReply) {
            self.standing.take();
        }
        self.execution_ns.take()
    }

    #[inline]
    pub(super) fn add_execution(&self, ns: u64) {
        self.execution_ns.update(|earlier_ns| earlier_ns + ns);
    }

    /// Uses up granted work, if the connection has any.
    #[inline]
    pub(super) fn spend(&self, ns: u64) {
        let mut standing = self.standing.borrow_mut();
        if let Standing::Granted(work) = &mut *standing {
            work.release(ns);
            if work.ns() == 0 {
                *standing = Standing::Free;
            }
        }
    }

    /// Returns the end of the connection's work on the virtual clock of `gate`, if it has last queued there.
    pub(super) fn finish_at(&self, gate: &Rc<Gate>) -> Option<u64> {
        std::ptr::eq(self.last_gate.borrow().as_ptr(), Rc::as_ptr(gate)).then(|| self.finish_ns.get())
    }

    pub(super) fn set_finish(&self, gate: &Rc<Gate>, finish_ns: u64) {
        self.last_gate.replace(Rc::downgrade(gate));
        self.finish_ns.set(finish_ns);
    }
}
