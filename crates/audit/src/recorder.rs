//! Takes the records of one role of a process, and sends them to a meta node until one has stored them.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use daemon::{
    attempts::{Attempt, Listener, Verdict},
    env::Env,
    meta_client::MetaClient,
};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout, timeout_at},
};

use crate::{Class, Outcome, Record, Via, calls::append_from, queue::Queue};

/// The least time between two sendings of records that are not urgent, and before another attempt.
const PAUSE: Duration = Duration::from_millis(500);
/// The longest wait until an administrative act is stored.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The sender of records. Clones share it. It ignores records until it is started.
#[derive(Clone, Default)]
pub struct Recorder(Arc<Inner>);

#[derive(Default)]
struct Inner {
    is_started: AtomicBool,
    /// True once the process stops, so that no record waits for others.
    is_flushing: AtomicBool,
    /// The queue, and the number of administrative acts so far.
    waiting: Mutex<(Queue, u64)>,
    added: Notify,
    progress: watch::Sender<Progress>,
}

#[derive(Default)]
struct Progress {
    /// The number of administrative acts that are stored.
    stored: u64,
    /// True while no meta node takes records.
    is_failing: bool,
}

impl Recorder {
    #[inline]
    pub fn is_started(&self) -> bool {
        self.0.is_started.load(Relaxed)
    }

    pub fn record(&self, record: Record) {
        if !self.is_started() {
            return;
        }
        let record = record.bounded();
        if record.class == Class::Admin && self.0.progress.borrow().is_failing {
            log_unsent(&record);
        }
        let mut waiting = self.0.waiting.lock();
        waiting.1 += u64::from(record.class == Class::Admin);
        waiting.0.push(record);
        self.0.added.notify_one();
    }

    /// Waits until the administrative acts so far are stored, no meta node answers, or two seconds have passed.
    pub fn stored(&self) -> impl Future<Output = ()> + Send + use<> {
        let count = self.0.waiting.lock().1;
        let mut progress = self.0.progress.subscribe();
        async move {
            let _ = timeout(WAIT_MAX, progress.wait_for(|it| it.stored >= count || it.is_failing)).await;
        }
    }

    /// Waits until all records so far are stored, no meta node answers, or two seconds have passed.
    pub async fn flush(&self) {
        if self.is_started() {
            self.0.is_flushing.store(true, Relaxed);
            self.0.waiting.lock().1 += 1;
            self.0.added.notify_one();
            self.stored().await;
        }
    }

    /// Begins to take records, also those of the process's gRPC and HTTP listeners. Returns the task that sends them, which
    /// never ends. `server` names the process.
    pub fn start(
        &self,
        env: &Env,
        meta: MetaClient,
        server: String,
    ) -> impl Future<Output = ()> + Send + use<> {
        self.0.is_started.store(!env.is_simulated, Relaxed);
        let recorder = self.clone();
        let clock = env.clock.clone();
        let listener: Arc<Listener> =
            Arc::new(move |attempt| recorder.record(record_of(attempt, clock.now_ms())));
        env.local.attempts.listen(&listener);
        let sending = self.clone().send(env.clone(), meta, server);
        async move {
            sending.await;
            drop(listener);
        }
    }

    async fn send(self, env: Env, meta: MetaClient, server: String) {
        let mut due = Instant::now();
        let mut first = 0;
        loop {
            let is_due = Instant::now() >= due || self.0.is_flushing.load(Relaxed);
            let (mut records, count, is_empty) = {
                let (queue, count) = &mut *self.0.waiting.lock();
                let classes = Class::ALL.map(|class| (is_due || queue.is_urgent(class)).then_some(class));
                let taken =
                    classes.into_iter().flatten().flat_map(|class| queue.take(class, env.clock.now_ms()));
                (Vec::from_iter(taken), *count, queue.is_empty())
            };
            if records.is_empty() {
                self.0.progress.send_modify(|progress| progress.stored = count);
                match is_empty {
                    true => self.0.added.notified().await,
                    false => drop(timeout_at(due, self.0.added.notified()).await),
                }
                continue;
            }
            if is_due {
                due = Instant::now() + PAUSE;
            }
            for record in &mut records {
                record.server.clone_from(&server);
                record.name_machine();
            }
            crate::calls::give_ids(&env, &mut records);
            while let Err(cause) = append_from(&meta, &mut first, &records).await {
                if !self.0.progress.borrow().is_failing {
                    tracing::warn!("no meta node takes audit records ({cause}), so they wait in memory");
                    records.iter().filter(|record| record.class == Class::Admin).for_each(log_unsent);
                    self.0.progress.send_modify(|progress| progress.is_failing = true);
                }
                sleep(PAUSE).await;
            }
            self.0.progress.send_replace(Progress { stored: count, is_failing: false });
        }
    }
}

fn record_of(
    Attempt { is_of_console, address, user, action, details, verdict }: Attempt,
    now_ms: u64,
) -> Record {
    let (class, outcome) = match verdict {
        Verdict::Login => (Class::Login, Outcome::Ok),
        Verdict::FailedLogin => (Class::FailedLogin, Outcome::Failed),
        Verdict::Denied => (Class::Denied, Outcome::Failed),
        Verdict::Failed => (Class::Admin, Outcome::Failed),
        Verdict::Done => (Class::Admin, Outcome::Ok),
    };
    let via = if is_of_console { Via::Console } else { Via::Grpc };
    Record { user, address: address.to_string(), details, outcome, ..Record::new(now_ms, class, via, action) }
}

/// Logs a record that would be lost if this process ended now.
fn log_unsent(record: &Record) {
    tracing::warn!("an audit record waits for a meta node: {}", record.line());
}
