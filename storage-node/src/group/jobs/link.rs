//! The connection between a job's thread and the evaluator of its group.
//!
//! A job has one parcel under way at a time, and waits with the next until that is applied. In the simulation it runs on the
//! evaluator's own thread, so that it cannot wait. All its parcels then queue up, and it runs again whenever it has lacked records.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use proto::v1::{LoanRead, LoanRecords};
use tokio::time::Instant;

use crate::group::{
    queues::{Control, Request},
    store::state::GroupState,
};

/// Records that a job stores before its commit, and that no command sees until then.
pub struct Parcel {
    /// The records, as a [slice](super::records::Slice).
    pub records: Bytes,
    /// True if the job will read them, and so needs a new snapshot.
    pub needs_snapshot: bool,
}

/// The script that a job is running.
#[derive(Clone)]
pub struct RunningScript {
    /// The script's SHA1 digest, or the function's name.
    pub name: String,
    /// The name and arguments of the command that started the script.
    pub words: Arc<[Bytes]>,
    pub is_function: bool,
    pub begun: Instant,
}

#[derive(Default)]
struct Exchange {
    parcels: VecDeque<Parcel>,
    /// True from the sending of a parcel until it is applied.
    is_awaited: bool,
    snapshot: Option<GroupState>,
    /// The request for borrowed records that the evaluator has yet to send, and true until it is answered.
    read: Option<LoanRead>,
    lacks_records: bool,
    /// The answered requests. Only a job without a thread keeps them.
    answers: Vec<(LoanRead, LoanRecords)>,
}

pub struct Link {
    /// The random id of the job.
    pub id: u64,
    /// False if the job runs on the evaluator's thread.
    pub has_thread: bool,
    control: Arc<Control>,
    is_cancelled: AtomicBool,
    is_killed: AtomicBool,
    pub script: Mutex<Option<RunningScript>>,
    exchange: Mutex<Exchange>,
    answered: Condvar,
}

impl Link {
    pub fn new(id: u64, has_thread: bool, control: Arc<Control>) -> Arc<Self> {
        let (is_cancelled, is_killed, script, exchange, answered) = Default::default();
        Arc::new(Self { id, has_thread, control, is_cancelled, is_killed, script, exchange, answered })
    }

    /// Makes the job end as soon as it can, because nobody takes its result.
    pub fn cancel(&self) {
        let _exchange = self.exchange.lock();
        self.is_cancelled.store(true, Relaxed);
        self.answered.notify_one();
    }

    #[inline]
    pub fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Relaxed)
    }

    /// Stops the job's script, which then replies with an error.
    pub fn kill_script(&self) {
        self.is_killed.store(true, Relaxed);
    }

    #[inline]
    pub fn is_script_killed(&self) -> bool {
        self.is_killed.load(Relaxed) || self.is_cancelled()
    }

    pub fn wake_evaluator(&self) {
        self.control.push(Request::Jobs);
    }

    /// Sends a parcel once the one before is applied. Waits for a snapshot with its records if it `needs_snapshot`, and returns that
    /// unless the job is cancelled.
    pub fn send(&self, records: Bytes, needs_snapshot: bool) -> Option<GroupState> {
        let must_wait = |exchange: &mut Exchange| exchange.is_awaited && !self.is_cancelled();
        let mut exchange = self.exchange.lock();
        self.answered.wait_while(&mut exchange, must_wait);
        if self.is_cancelled() {
            return None;
        }
        exchange.parcels.push_back(Parcel { records, needs_snapshot });
        exchange.is_awaited = self.has_thread;
        self.wake_evaluator();
        if needs_snapshot {
            self.answered.wait_while(&mut exchange, must_wait);
        }
        exchange.snapshot.take()
    }

    /// Waits for records of a borrowed key. Returns `None` if the job is cancelled, or has no thread and must run again.
    pub fn fetch(&self, read: LoanRead) -> Option<LoanRecords> {
        let mut exchange = self.exchange.lock();
        if let Some((_, records)) = exchange.answers.iter().find(|(earlier, _)| *earlier == read) {
            return Some(records.clone());
        }
        (exchange.read, exchange.lacks_records) = (Some(read), true);
        self.wake_evaluator();
        if !self.has_thread {
            return None;
        }
        self.answered.wait_while(&mut exchange, |it| it.lacks_records && !self.is_cancelled());
        exchange.answers.pop().map(|(_, records)| records)
    }

    pub fn take_read(&self) -> Option<LoanRead> {
        self.exchange.lock().read.take()
    }

    pub fn lacks_records(&self) -> bool {
        self.exchange.lock().lacks_records
    }

    pub fn supply(&self, read: LoanRead, records: LoanRecords) {
        let mut exchange = self.exchange.lock();
        exchange.answers.push((read, records));
        exchange.lacks_records = false;
        self.answered.notify_one();
    }

    pub fn take_parcel(&self) -> Option<Parcel> {
        self.exchange.lock().parcels.pop_front()
    }

    /// Lets the job go on after its parcel is applied.
    pub fn confirm(&self, snapshot: Option<GroupState>) {
        let mut exchange = self.exchange.lock();
        (exchange.is_awaited, exchange.snapshot) = (false, snapshot);
        self.answered.notify_one();
    }
}
