//! A clock for tests with real sockets and threads, which leaves out the stalls of a busy machine.
//!
//! Tokio's time is paused on each runtime of a test, and a thread advances them all in small steps. It takes the next step
//! only after every runtime has taken the last one. So time follows the real clock while all runtimes run, and stands still
//! while one of them computes, blocks or has no core. Unlike paused time alone, it does not jump to the next timer while a
//! runtime waits for a socket or another thread.
//!
//! No runtime is ahead of one that has joined before it. Code that waits for time to pass without yielding never ends, and
//! threads without a runtime do not hold time back.

use std::{
    cell::RefCell,
    pin::pin,
    sync::{Arc, Mutex, mpsc},
    task::{Context, Waker},
    thread,
    time::Duration,
};

use tokio::{
    runtime::{self, Handle},
    sync::{
        mpsc::{UnboundedSender, unbounded_channel},
        oneshot,
    },
    time::{Instant, advance, pause},
};

/// The real time between two steps.
const STEP_PAUSE: Duration = Duration::from_millis(4);
/// The longest step, and so the most time that passes in a stall.
const STEP_MAX: Duration = Duration::from_millis(20);
/// The time by which the clock starts ahead of the real one, because a runtime that joins later cannot be set back.
const HEAD_START: Duration = Duration::from_secs(3600);

thread_local! {
    /// The runtime of this thread's latest test, and its clock.
    static CURRENT: RefCell<Option<(runtime::Id, Lockstep)>> = const { RefCell::new(None) };
}

/// The common clock of the runtimes of one test.
#[derive(Clone)]
pub struct Lockstep(Arc<Mutex<State>>);

struct State {
    now: Instant,
    runtimes: Vec<UnboundedSender<Step>>,
}

/// A request that a runtime advance its time.
struct Step {
    to: Instant,
    taken: oneshot::Sender<()>,
}

impl Lockstep {
    /// Returns the clock of the running test, and starts it at the first call. Timers from before that call fire at once.
    pub fn start() -> Self {
        Self::current().unwrap_or_else(|| {
            let state = State { now: Instant::now() + HEAD_START, runtimes: Vec::new() };
            let clock = Self(Arc::new(Mutex::new(state)));
            clock.join();
            CURRENT.set(Some((Handle::current().id(), clock.clone())));
            let running = clock.clone();
            thread::spawn(move || running.run());
            clock
        })
    }

    /// Returns the clock of the running test, if it has started one.
    pub fn current() -> Option<Self> {
        let (runtime, clock) = CURRENT.with_borrow(Clone::clone)?;
        (runtime == Handle::current().id()).then_some(clock)
    }

    /// Makes the current runtime, which must have a single thread, follow this clock until it shuts down.
    pub fn join(&self) {
        // Tokio does not advance paused time by itself while a blocking task runs.
        let (alive, ended) = mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || ended.recv());
        pause();
        let mut state = self.0.lock().expect("not poisoned");
        // The first poll sets the time, and the rest only yields.
        let _ = pin!(advance(state.now - Instant::now())).poll(&mut Context::from_waker(Waker::noop()));
        let (sender, mut steps) = unbounded_channel();
        state.runtimes.push(sender);
        tokio::spawn(async move {
            let _alive = alive;
            while let Some(Step { to, taken }) = steps.recv().await {
                advance(to - Instant::now()).await;
                let _ = taken.send(());
            }
        });
    }

    /// Advances the time of all runtimes until the last one has shut down.
    fn run(&self) {
        let mut stepped_at = std::time::Instant::now();
        loop {
            thread::park_timeout(STEP_PAUSE);
            let passed = std::mem::replace(&mut stepped_at, std::time::Instant::now()).elapsed();
            let mut state = self.0.lock().expect("not poisoned");
            state.runtimes.retain(|runtime| !runtime.is_closed());
            if state.runtimes.is_empty() {
                return;
            }
            let to = state.now + passed.min(STEP_MAX);
            let runtimes = state.runtimes.clone();
            drop(state);
            for runtime in runtimes {
                let (taken, is_taken) = oneshot::channel();
                if runtime.send(Step { to, taken }).is_ok() {
                    // An error means that the runtime has shut down meanwhile.
                    let _ = is_taken.blocking_recv();
                }
            }
            self.0.lock().expect("not poisoned").now = to;
        }
    }
}
