//! The state, settings and handles that the tasks of one replica share: its evaluator, its state machine, and
//! the node that hosts it.

mod commit_delay;
mod disk_space;
mod expiry_permit;
mod indexes;
mod place;
mod settings;
mod status;

use std::sync::{Arc, OnceLock, Weak, atomic::AtomicU64};

use daemon::{
    env::Entropy,
    memory::{Holder, Purpose, Quota},
};
use parking_lot::Mutex;
use proto::v1::{Demands, WorkLimit};
use raft_rocks::{NodeHealth, log::LogRoom};
use tokio::sync::{Notify, oneshot};
use topology::{GroupId, ReplicaId};

use self::status::Status;
pub use self::{
    commit_delay::CommitDelay,
    disk_space::{DiskSpace, DiskUsage},
    expiry_permit::ExpiryPermit,
    indexes::IndexFigures,
    place::{Load, Place, Workers},
    settings::Settings,
    status::{Phase, Summary},
};
use super::{
    assignment::MetaLink,
    jobs::Replies,
    loans::Tally,
    move_record::MoveRecord,
    queues::{
        Control, Inbox, Incoming, Latency, LoadRequest, LoadTarget, Mailbox, Messages, Post, ReplyQueue,
        Request,
    },
    schedule::{Waits, WorkLimits},
    store::{
        memory::Share,
        record_cache::RecordCache,
        state::{Applied, GroupState},
    },
};
use crate::{
    engine::{Damage, Fetcher},
    events::Hub,
};

/// The most bytes of one group's runs and booked legs.
const WAIT_QUEUE_BYTES_MAX: usize = 320 << 20;

/// The counters of one replica.
#[derive(Debug, Default)]
pub struct GroupStats {
    pub expired_keys: AtomicU64,
    pub expired_fields: AtomicU64,
    pub evicted_keys: AtomicU64,
    /// The records and ranges that were read ahead of commands.
    pub fetches: AtomicU64,
    /// The lookups that found their key, and those that did not.
    pub key_hits: AtomicU64,
    pub key_misses: AtomicU64,
    /// The recent size of RocksDB's files, and the bytes that its compactions are behind. Both stay 0 in the simulation.
    pub file_bytes: AtomicU64,
    /// The estimated bytes of the filters and indexes of these files.
    pub filter_bytes: AtomicU64,
    pub compaction_bytes: AtomicU64,
    /// The keys that were lent to other groups, and the runs that are now in the wait queue.
    pub lent_keys: AtomicU64,
    pub runs_in_wait_queue: AtomicU64,
    /// The runs that have left the wait queue, and the sum of their times there.
    pub wait_queue_runs: AtomicU64,
    pub wait_queue_us: AtomicU64,
    /// The time that batches have waited for their records to be read from the disk, added up.
    pub disk_wait_us: AtomicU64,
    /// The commands that were executed by the verdict on a bundle.
    pub bundled_commands: AtomicU64,
    /// The jobs that are under way, and those that have begun so far.
    pub jobs: AtomicU64,
    pub begun_jobs: AtomicU64,
    /// The search indexes that differed from their keys.
    pub rebuilt_indexes: AtomicU64,
    /// The batches in the leader's table at its last tick.
    pub(super) waits: Mutex<Waits>,
    /// The number of long queries of each index, and the sum of their times in microseconds.
    pub long_queries: Mutex<std::collections::BTreeMap<u32, (u64, u64)>>,
}

/// The services of the storage node that a replica uses.
pub struct NodeServices {
    pub entropy: Arc<dyn Entropy>,
    pub quota: Quota,
    /// The agreed time, and the disk status that other nodes have reported.
    pub health: NodeHealth,
    pub disk_space: Arc<DiskSpace>,
    pub log_room: LogRoom,
    /// This group's share of the memory for changes that are not in RocksDB yet.
    pub delta_share: Share,
    /// This group's share of the memory for scanned ranges.
    pub scan_share: Share,
    pub records: Arc<RecordCache>,
    /// The threads that read from the disk ahead of commands; `None` in the simulation.
    pub fetcher: Option<Fetcher>,
    /// The node's Pub/Sub hub, which delivers published messages to subscribers.
    pub events: Arc<Hub>,
    pub commit_delay: Arc<CommitDelay>,
    pub expiry_permit: Arc<ExpiryPermit>,
    pub workers: Arc<Workers>,
    pub post: Arc<Post>,
}

/// The thread on which a batch arrives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Thread {
    /// The storage node's own thread.
    Node,
    /// A worker of a proxy in this process, which must not wait for this node's disk.
    Proxy,
}

/// An idle evaluator, on which other tasks may execute short reads.
pub(super) trait DirectReads: Send + Sync {
    /// Executes and answers a batch on the calling thread, or returns it if it has to go to the inbox.
    fn read(&self, incoming: Incoming, thread: Thread) -> Option<Incoming>;
}

/// The state, settings and handles that the tasks of one replica share.
pub struct Shared {
    pub group: GroupId,
    pub replica: ReplicaId,
    /// The replicated state. The lock is held while a batch is evaluated or an entry is applied, never across
    /// an await.
    pub(super) state: Mutex<GroupState>,
    pub meta: MetaLink,
    pub stats: GroupStats,
    /// The replica's part in the last check that it has met.
    pub check: Mutex<Option<proto::v1::CheckProgress>>,
    pub lending: Mutex<Tally>,
    pub place: Arc<Place>,
    /// Notified whenever log entries have been applied to the state.
    pub(super) applied: Notify,
    pub(super) inbox: Inbox,
    /// The reports of the proxies about their busy users. Each stream's task takes the lock briefly.
    work_limits: Mutex<WorkLimits>,
    /// The time of the commits that no load has delayed.
    pub(super) unloaded_commit: Latency,
    /// The memory of the batches that wait for keys or a verdict.
    pub(super) wait_queue_memory: Holder,
    /// The messages about loans that the evaluator has not read.
    pub(super) mailbox: Mailbox,
    /// The published messages that are not in the journal yet.
    pub(super) messages: Messages,
    pub(super) long_replies: Replies,
    pub(super) control: Arc<Control>,
    pub(super) direct_reads: OnceLock<Weak<dyn DirectReads>>,
    pub(super) settings: Settings,
    pub(super) node: NodeServices,
    pub(super) status: Status,
    /// The time at which this replica has started in this process, in Unix milliseconds.
    pub(super) started_ms: u64,
}

impl Shared {
    pub(super) fn new(
        group: GroupId,
        replica: ReplicaId,
        mut state: GroupState,
        report: Arc<Notify>,
        settings: Settings,
        node: NodeServices,
    ) -> Self {
        let control = Arc::<Control>::default();
        let status = Status::default();
        state.records = Some(node.records.open());
        status.attach(&mut state);
        Self {
            group,
            replica,
            state: Mutex::new(state),
            meta: MetaLink::new(control.clone(), report),
            stats: GroupStats::default(),
            check: Mutex::default(),
            lending: Mutex::default(),
            place: Arc::new(Place::new(node.workers.clone())),
            applied: Notify::new(),
            inbox: Inbox::new(&node.quota),
            work_limits: Mutex::default(),
            unloaded_commit: Latency::default(),
            wait_queue_memory: node.quota.holder(Purpose::WaitQueues, WAIT_QUEUE_BYTES_MAX),
            mailbox: Mailbox::new(&node.quota),
            messages: Messages::new(&node.quota),
            long_replies: Replies::default(),
            control,
            direct_reads: OnceLock::new(),
            started_ms: node.health.now_ms(),
            settings,
            node,
            status,
        }
    }

    /// Publishes the evaluator's phase. When serving starts or ends, meta gets a report; when it ends, the
    /// group's subscriptions are closed.
    pub(super) fn set_phase(&self, phase: Phase) {
        let was_serving = self.status.replace_phase(phase) == Phase::Serving;
        let is_serving = phase == Phase::Serving;
        if was_serving && !is_serving {
            self.node.events.close(self.group);
        }
        if !was_serving && is_serving {
            self.node.events.open(self.group);
        }
        if was_serving != is_serving {
            self.meta.request_report();
        }
    }

    pub fn damage(&self) -> &Damage {
        &self.status.damage
    }

    /// Returns true if the replica is damaged and must leave its work to the others. An only voter goes on as far as it can.
    #[inline]
    pub fn must_stop(&self) -> bool {
        self.damage().get().is_some() && self.status.summary().has_several_voters
    }

    pub fn request(&self, request: Request) {
        self.control.push(request);
    }

    /// Queues messages about loans for the evaluator.
    pub fn receive(&self, messages: Vec<proto::v1::LoanMessage>) {
        self.mailbox.push(messages);
        self.request(Request::LoanMessages);
    }

    /// Queues a published message for the Redis replicas, if there are any.
    pub fn replicate(&self, message: impl FnOnce() -> proto::v1::Publication) {
        if self.messages.is_open() {
            self.messages.push(message());
            self.request(Request::Messages);
        }
    }

    /// Queues a load. The future has its result once its writes, and all that it has read, are committed. It has `None`
    /// if the replica does not lead until then.
    pub fn load<T, F>(&self, step: F) -> impl Future<Output = Option<Result<T, tonic::Status>>> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce(&mut LoadTarget<'_>) -> Result<T, tonic::Status> + Send + 'static,
    {
        let ((answer, answered), (result, resulted)) = (oneshot::channel(), oneshot::channel());
        let step =
            Box::new(move |target: &mut LoadTarget<'_>| step(target).map(|value| drop(result.send(value))));
        self.request(Request::Load(LoadRequest { step, answer }));
        async move {
            match answered.await.ok()? {
                Ok(()) => resulted.await.ok().map(Ok),
                Err(refusal) => Some(Err(refusal)),
            }
        }
    }

    /// Returns the batches that wait in the inbox now, and those that waited in the table at the last tick.
    pub fn waits(&self) -> Waits {
        let in_table = *self.stats.waits.lock();
        in_table.with_inbox(&self.inbox)
    }

    /// Answers a proxy worker's report with the limits of its users.
    pub fn limit_work(&self, demands: Demands, stream: &ReplyQueue) {
        let now = tokio::time::Instant::now();
        let mut all = self.work_limits.lock();
        let limits = all.answer(demands, self.unloaded_commit.usual(), now);
        let limit = |(user, work_us)| WorkLimit {
            group: self.group.0,
            user,
            work_us,
            rest_factor: all.rest_factor(user),
        };
        stream.push_work_limits(self.group, limits.into_iter().map(limit).collect());
    }

    /// Returns the time that the nodes agree on, in Unix milliseconds.
    pub fn clock_ms(&self) -> u64 {
        self.node.health.now_ms()
    }

    /// Calls `read` with the applied state. Waits for the state's lock.
    pub fn with_state<T>(&self, read: impl FnOnce(&GroupState) -> T) -> T {
        read(&self.state.lock())
    }

    /// Returns the number of keys in the slots that the group serves, as of the last applied entry.
    pub fn served_keys(&self) -> u64 {
        let state = self.state.lock();
        let served = MoveRecord::applied(&state).ok().and_then(|record| record.served_keys(&state));
        served.unwrap_or_else(|| state.applied.key_counts.sum())
    }

    /// Returns the applied record. Waits for the state's lock.
    pub fn applied(&self) -> Applied {
        self.state.lock().applied.clone()
    }

    /// Executes and answers a short read on the calling thread if the evaluator is lent. Returns any other batch.
    pub fn read_directly(&self, incoming: Incoming, thread: Thread) -> Option<Incoming> {
        match self.direct_reads.get().and_then(Weak::upgrade) {
            Some(evaluator) => evaluator.read(incoming, thread),
            None => Some(incoming),
        }
    }

    /// Returns true if this replica is the leader and accepts batches.
    pub fn is_serving(&self) -> bool {
        self.status.phase() == Phase::Serving
    }
}
