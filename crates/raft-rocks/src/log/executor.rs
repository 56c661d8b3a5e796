//! Executors that run the log writer: [`AdaptiveExecutor`] in production, and [`InlineExecutor`] in
//! simulations.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{JoinHandle, Thread},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::writer::LogWriter;

/// A strategy for running the log writer, such as on a thread or on the caller's runtime.
pub trait LogExecutor: 'static {
    fn start(self: Box<Self>, writer: LogWriter) -> io::Result<Box<dyn LogDriver>>;
}

/// A handle to a running log writer.
pub trait LogDriver: Send + Sync {
    /// Wakes the idle writer because an operation was queued.
    fn wake(&self);
    /// Stops the writer. Called when the log store is dropped.
    fn stop(&mut self);
}

/// Runs the log writer on the runtime that opened the store while syncs are fast, because switching threads
/// would cost more than the sync. Uses a dedicated thread while syncs are slow, or if there is no runtime.
/// That thread also creates the segments, because it can wait for room on a full disk.
///
/// In both cases a write round starts only after the runtime's other ready tasks have run, so that the
/// entries of all groups share one sync.
#[derive(Debug, Clone, Copy, Default)]
pub struct AdaptiveExecutor;

/// An [`AdaptiveExecutor`] that passes the duration of each round's sync to a function.
pub struct TimedExecutor(pub Box<dyn Fn(Duration) + Send + Sync>);

/// The average sync time above which the writer moves to its own thread. It moves back below half of this
/// time.
const SLOW_SYNC: Duration = Duration::from_millis(3);
/// The inverse weight of the newest sample in the moving average of sync times.
const AVERAGE_OVER: u32 = 8;
/// The pause between attempts to create a segment on a full disk.
const ROOM_PAUSE: Duration = Duration::from_millis(100);
const THREAD_NAME: &str = "raft-log";

/// The shared log writer. It becomes `None` when the store is closed, which releases the log directory.
type WriterCell = Mutex<Option<LogWriter>>;

/// The log writer and its sync statistics, shared between the runtime and the writer's own thread.
struct SharedWriter {
    writer: WriterCell,
    /// The moving average of the sync time. Only accessed while the writer's lock is held.
    average: Mutex<Duration>,
    slow: AtomicBool,
    stop: Arc<AtomicBool>,
    on_sync: Box<dyn Fn(Duration) + Send + Sync>,
}

impl SharedWriter {
    /// Runs one write round: writes, syncs and acknowledges the queued operations. Returns true if more are queued.
    fn run_round(&self) -> bool {
        let mut writer = self.writer.lock();
        let Some(writer) = &mut *writer else { return false };
        if !writer.write() {
            return false;
        }
        let begin = Instant::now();
        writer.sync();
        let took = begin.elapsed();
        let mut average = self.average.lock();
        (self.on_sync)(took);
        *average = (*average * (AVERAGE_OVER - 1) + took) / AVERAGE_OVER;
        let limit = if self.is_slow() { SLOW_SYNC / 2 } else { SLOW_SYNC };
        self.slow.store(*average > limit, Ordering::Relaxed);
        writer.complete();
        !writer.rest()
    }

    /// Returns true if the next round could block its thread for long.
    fn may_block(&self) -> bool {
        self.is_slow()
            || self.writer.try_lock().is_none_or(|writer| writer.as_ref().is_some_and(LogWriter::may_rotate))
    }

    fn is_slow(&self) -> bool {
        self.slow.load(Ordering::Relaxed)
    }
}

struct Adaptive {
    shared: Arc<SharedWriter>,
    runtime: Option<Handle>,
    thread: Thread,
    join: Option<JoinHandle<()>>,
}

impl LogExecutor for AdaptiveExecutor {
    fn start(self: Box<Self>, writer: LogWriter) -> io::Result<Box<dyn LogDriver>> {
        Box::new(TimedExecutor(Box::new(drop))).start(writer)
    }
}

impl LogExecutor for TimedExecutor {
    fn start(self: Box<Self>, mut writer: LogWriter) -> io::Result<Box<dyn LogDriver>> {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        writer.wait_for_room = Box::new(move || wait_for_room(&stopped));
        let shared = Arc::new(SharedWriter {
            writer: Mutex::new(Some(writer)),
            average: Mutex::default(),
            slow: AtomicBool::new(false),
            stop,
            on_sync: self.0,
        });
        let of_thread = shared.clone();
        let runtime = Handle::try_current().ok();
        let run = {
            let runtime = runtime.clone();
            move || run_in_thread(&of_thread, runtime.as_ref())
        };
        let join = std::thread::Builder::new().name(THREAD_NAME.to_owned()).spawn(run)?;
        Ok(Box::new(Adaptive { shared, runtime, thread: join.thread().clone(), join: Some(join) }))
    }
}

/// Pauses and returns true, unless the store is being closed or the pause would block the runtime.
fn wait_for_room(stop: &AtomicBool) -> bool {
    let may_wait = std::thread::current().name() == Some(THREAD_NAME) && !stop.load(Ordering::Acquire);
    if may_wait {
        std::thread::park_timeout(ROOM_PAUSE);
    }
    may_wait
}

fn run_in_thread(shared: &Arc<SharedWriter>, runtime: Option<&Handle>) {
    let thread = std::thread::current();
    loop {
        let has_more = shared.run_round();
        if shared.stop.load(Ordering::Acquire) {
            // Write out the remaining queue before the thread exits.
            while shared.run_round() {}
            return;
        }
        if has_more {
            let Some(runtime) = runtime else { continue };
            // Let the runtime start the next round, after its other ready tasks.
            runtime.spawn(run_on_runtime(shared.clone(), thread.clone()));
        }
        // No wake-up is lost: an `unpark` before this call makes `park` return at once.
        std::thread::park();
    }
}

async fn run_on_runtime(shared: Arc<SharedWriter>, thread: Thread) {
    loop {
        // Let other ready tasks run first, so that their appends join this round and their messages travel
        // during the sync.
        tokio::task::yield_now().await;
        if shared.may_block() {
            return thread.unpark();
        }
        if !shared.run_round() {
            return;
        }
    }
}

impl LogDriver for Adaptive {
    fn wake(&self) {
        match &self.runtime {
            Some(runtime) => {
                runtime.spawn(run_on_runtime(self.shared.clone(), self.thread.clone()));
            }
            None => self.thread.unpark(),
        }
    }

    /// Writes out the queue and joins the writer's thread, so that the log directory can be opened again.
    fn stop(&mut self) {
        self.shared.stop.store(true, Ordering::Release);
        self.thread.unpark();
        if let Some(join) = self.join.take()
            && join.join().is_err()
        {
            tracing::error!("the log writer panicked");
        }
        self.shared.writer.lock().take();
    }
}

/// A function that returns the next two delays of a simulated disk: before the sync, and between the sync and
/// the callbacks.
pub type Delays = Box<dyn FnMut() -> (Duration, Duration) + Send>;

/// Runs the log writer on the tokio runtime that opens the store, with simulated delays. Dropping the store
/// loses the queued operations, as a crash would.
pub struct InlineExecutor {
    delays: Delays,
}

impl InlineExecutor {
    pub fn new(delays: impl FnMut() -> (Duration, Duration) + Send + 'static) -> Self {
        Self { delays: Box::new(delays) }
    }

    /// Creates an executor whose simulated disk has no delays.
    pub fn immediate() -> Self {
        Self::new(|| (Duration::ZERO, Duration::ZERO))
    }
}

struct Inline {
    runtime: Handle,
    parts: Arc<InlineParts>,
}

struct InlineParts {
    writer: WriterCell,
    delays: Mutex<Delays>,
}

impl InlineParts {
    fn with_writer<T>(&self, step: impl FnOnce(&mut LogWriter) -> T) -> Option<T> {
        self.writer.lock().as_mut().map(step)
    }
}

impl LogExecutor for InlineExecutor {
    fn start(self: Box<Self>, writer: LogWriter) -> io::Result<Box<dyn LogDriver>> {
        let runtime = Handle::try_current().map_err(io::Error::other)?;
        let parts = InlineParts { writer: Mutex::new(Some(writer)), delays: Mutex::new(self.delays) };
        Ok(Box::new(Inline { runtime, parts: Arc::new(parts) }))
    }
}

/// Runs write rounds until the queue is empty. Only one such task runs at a time, because the queue asks for a
/// wake-up only after a round has found it empty.
async fn run_inline(parts: Arc<InlineParts>) {
    while parts.with_writer(LogWriter::write) == Some(true) {
        let (before_sync, before_callbacks) = (parts.delays.lock())();
        delay(before_sync).await;
        parts.with_writer(LogWriter::sync);
        delay(before_callbacks).await;
        parts.with_writer(LogWriter::complete);
    }
}

async fn delay(time: Duration) {
    if !time.is_zero() {
        tokio::time::sleep(time).await;
    }
}

impl LogDriver for Inline {
    fn wake(&self) {
        self.runtime.spawn(run_inline(self.parts.clone()));
    }

    fn stop(&mut self) {
        self.parts.writer.lock().take();
    }
}
