//! The thread-local pool of Lua engines, which cannot move between threads. One engine serves all groups as
//! long as every script ends within its first time slice; a paused script keeps its engine until it ends.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    rc::Rc,
    sync::{
        LazyLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use daemon::memory::Budget;
use scripting::{CompilerMemory, Engine, Limits, Run, ScriptError};
use tikv_jemalloc_ctl::{epoch, stats};

use super::deadline::Deadline;

/// The most idle Lua engines that a thread keeps.
const IDLE_MAX: usize = 2;

/// The memory of each Lua engine. Like the pools, it belongs to the process and not to a group.
static MEMORY_BYTES: LazyLock<AtomicUsize> = LazyLock::new(|| Budget::of_process().command.into());

thread_local! {
    static IDLE: RefCell<Vec<Engine>> = const { RefCell::new(Vec::new()) };
    static PARKED: RefCell<HashMap<u64, Lua>> = RefCell::default();
    static LAST_TICKET: Cell<u64> = const { Cell::new(0) };
}

/// A running script together with its Lua engine.
pub struct Lua {
    pub engine: Engine,
    pub run: Run,
    pub deadline: Rc<Deadline>,
}

impl Lua {
    /// Parks the script in thread-local storage between two slices, and returns the ticket to get it back.
    pub fn park(self) -> Ticket {
        let ticket = LAST_TICKET.get() + 1;
        LAST_TICKET.set(ticket);
        PARKED.with_borrow_mut(|active| active.insert(ticket, self));
        Ticket(ticket)
    }
}

/// A handle to a parked script. Dropping the handle destroys the script and its Lua engine.
pub struct Ticket(u64);

impl Ticket {
    /// Takes the parked script back. Returns `None` on a thread other than the one that parked it.
    pub fn redeem(self) -> Option<Lua> {
        PARKED.with_borrow_mut(|active| active.remove(&self.0))
    }

    pub fn inspect<T>(&self, inspect: impl FnOnce(&Lua) -> T) -> Option<T> {
        PARKED.with_borrow(|active| active.get(&self.0).map(inspect))
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        // The thread-local storage may already be destroyed if the thread is exiting.
        let _ = PARKED.try_with(|active| active.borrow_mut().remove(&self.0));
    }
}

/// Sets the memory of the engines that are created from now on.
pub fn limit_memory(bytes: usize) {
    MEMORY_BYTES.store(bytes, Relaxed);
}

/// Takes an idle Lua engine from the pool, or creates one.
pub fn take() -> Result<Engine, ScriptError> {
    match IDLE.with_borrow_mut(Vec::pop) {
        Some(engine) => Ok(engine),
        None => {
            let usual = Limits::default();
            let budget = Budget::of_process();
            Engine::new(Limits {
                memory_bytes: MEMORY_BYTES.load(Relaxed),
                reply_bytes_max: usual.reply_bytes_max.min(budget.command),
                compiler: CompilerMemory { assured_bytes: budget.command, free_bytes },
                ..usual
            })
        }
    }
}

/// Returns the bytes of the budget that are unused now. An eighth is kept for the program, its stacks and its sockets.
fn free_bytes() -> usize {
    let used = epoch::advance().and_then(|_| stats::resident::read());
    used.map_or(0, |used| (Budget::of_process().total / 8 * 7).saturating_sub(used))
}

/// Returns a Lua engine to the pool after its script has ended.
pub fn put_back(engine: Engine) {
    IDLE.with_borrow_mut(|idle| {
        if idle.len() < IDLE_MAX {
            idle.push(engine);
        }
    });
}

/// Runs `work` to completion with a Lua engine from the pool.
pub fn with_engine<T, E: From<ScriptError>>(work: impl FnOnce(&mut Engine) -> Result<T, E>) -> Result<T, E> {
    let mut engine = take()?;
    let result = work(&mut engine);
    put_back(engine);
    result
}
