//! The thread on which a replica evaluates commands and applies entries (ADR 59).
//!
//! Worker 0 is the node's own thread, which also runs Raft, the log and the network. Invariants:
//!
//! - A replica's evaluator and the applying of its entries never run at the same time, because they share a thread.
//! - Only the evaluator changes that thread, and not during a script, whose engine is bound to it.

use std::{
    future::poll_fn,
    io,
    panic::resume_unwind,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    task::Poll,
    thread,
    time::Duration,
};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use raft_rocks::WatchedThreads;
use tokio::{runtime, sync::oneshot, time::Instant};
use tokio_util::task::AbortOnDropHandle;

/// The further threads of a node. They are started when they are first needed, and end when this is dropped.
pub struct Workers {
    started: Mutex<Vec<(runtime::Handle, oneshot::Sender<()>)>>,
    watched: WatchedThreads,
}

impl Workers {
    pub fn new(watched: WatchedThreads) -> Self {
        Self { started: Mutex::default(), watched }
    }

    /// Starts the workers up to `number`.
    fn start(&self, number: usize) -> io::Result<()> {
        let mut started = self.started.lock();
        while started.len() < number {
            let runtime = runtime::Builder::new_current_thread().enable_time().build()?;
            let (handle, (end, ended), watched) =
                (runtime.handle().clone(), oneshot::channel(), self.watched.clone());
            let name = format!("group-worker-{}", started.len() + 1);
            thread::Builder::new().name(name).stack_size(scripting::STACK_BYTES).spawn(move || {
                if let Err(error) = watched.add_this_thread() {
                    tracing::warn!(%error, "a long command on this worker may cause an election");
                }
                let _ = runtime.block_on(ended);
            })?;
            started.push((handle, end));
        }
        Ok(())
    }
}

/// The averaged load of a leader, in percent of a core.
#[derive(Debug, Clone, Copy, Default)]
pub struct Load {
    pub group_percent: u32,
    /// The load of the whole thread on which the group runs.
    pub thread_percent: u32,
}

/// The worker of one replica, and the work that the replica has done.
pub struct Place {
    workers: Arc<Workers>,
    current: AtomicUsize,
    wanted: AtomicUsize,
    busy_ns: AtomicU64,
    runs: AtomicU64,
    /// The load; `None` unless the replica has led for long enough to know it.
    pub load: Mutex<Option<Load>>,
}

impl Place {
    pub fn new(workers: Arc<Workers>) -> Self {
        let (current, wanted, busy_ns, runs, load) = Default::default();
        Self { workers, current, wanted, busy_ns, runs, load }
    }

    pub fn worker(&self) -> usize {
        self.current.load(Relaxed)
    }

    /// Returns the time for which the replica has worked, and the number of times that it was woken for that.
    pub fn work(&self) -> (Duration, u64) {
        (Duration::from_nanos(self.busy_ns.load(Relaxed)), self.runs.load(Relaxed))
    }

    /// Asks the replica to go to a worker.
    pub fn send_to(&self, number: usize) -> io::Result<()> {
        self.workers.start(number).map(|()| self.wanted.store(number, Relaxed))
    }

    /// Adopts the wanted worker. Returns true if that is another; the evaluator must then yield at once.
    pub(in crate::group) fn follow(&self) -> bool {
        let wanted = self.wanted.load(Relaxed);
        wanted != self.worker() && self.current.swap(wanted, Relaxed) != wanted
    }

    /// Counts `work` as the replica's.
    pub(in crate::group) fn timed<T>(&self, work: impl FnOnce() -> T) -> T {
        let begun = Instant::now();
        let result = work();
        self.busy_ns.fetch_add(begun.elapsed().as_nanos() as u64, Relaxed);
        self.runs.fetch_add(1, Relaxed);
        result
    }

    /// Runs a task to its end on whichever worker the replica has. Must be awaited on the node's thread.
    pub(in crate::group) async fn run<T: Send + 'static>(
        self: Arc<Self>,
        mut task: BoxFuture<'static, T>,
    ) -> T {
        loop {
            let number = self.worker();
            let stay = self.clone().run_while_on(number, task);
            let worker = number.checked_sub(1).map(|at| self.workers.started.lock()[at].0.clone());
            let (ended, left) = match worker {
                None => stay.await,
                Some(worker) => match AbortOnDropHandle::new(worker.spawn(stay)).await {
                    Ok(result) => result,
                    Err(error) => resume_unwind(error.into_panic()),
                },
            };
            match ended {
                Some(result) => return result,
                None => task = left,
            }
        }
    }

    /// Polls a task until it ends or the replica leaves the worker `number`. Returns its result, if any, and the task.
    async fn run_while_on<T>(
        self: Arc<Self>,
        number: usize,
        mut task: BoxFuture<'static, T>,
    ) -> (Option<T>, BoxFuture<'static, T>) {
        let ended = poll_fn(|cx| {
            if self.worker() == number
                && let Poll::Ready(result) = self.timed(|| task.as_mut().poll(cx))
            {
                return Poll::Ready(Some(result));
            }
            if self.worker() == number { Poll::Pending } else { Poll::Ready(None) }
        });
        (ended.await, task)
    }
}
