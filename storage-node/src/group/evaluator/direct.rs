//! Direct reads: the task that receives a short read executes it, instead of waking the evaluator's task and being
//! woken by it. For a proxy in this process, that saves two hand-overs between threads (ADR 41).
//!
//! An evaluator that is idle, or only awaits a commit, lends itself to such callers, and takes itself back when it has work. A
//! direct read therefore runs the same code on the same state as any other. Invariants:
//!
//! - A direct read needs the lease, and sees no uncommitted write. It may overtake the batches in the inbox, because none of
//!   them is of its own connections (ADR 65).
//! - It never waits for a quorum or a log entry, and for the disk only on the node's thread, while it is not in use. A batch that would have
//!   to wait is declined without a trace, and goes to the inbox.
//! - It leaves the evaluator without new work, or else is declined, so the evaluator's task misses none.

use std::{
    mem::{replace, take},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Weak},
};

use commands::{Handler, flags::flag, wire};
use parking_lot::Mutex;
use proto::v1::Batch;

use super::{Evaluator, wait::Event};
use crate::{
    group::{
        execution::Executed,
        queues::Incoming,
        shared::{DirectReads, Shared, Thread},
        view::DiskReads,
    },
    options::Reads,
};

/// The most commands in a direct read. Larger batches share the cost of waking the node's thread, and gain from
/// using a second core.
const COMMANDS_MAX: usize = 4;
/// The most bytes of commands in a direct read, which limits the keys of a command like MGET.
const BYTES_MAX: usize = 1 << 10;

/// The place in which a lent evaluator waits. It is empty while the evaluator's task has the evaluator.
#[derive(Default)]
pub(super) struct EvaluatorCell(Mutex<Option<Box<Evaluator>>>);

impl EvaluatorCell {
    /// Creates the cell of a replica. Direct reads end when it is dropped.
    pub fn of(shared: &Shared) -> Arc<Self> {
        let cell = Arc::<Self>::default();
        shared.direct_reads.get_or_init(|| Arc::downgrade(&cell) as Weak<dyn DirectReads>);
        cell
    }

    /// Lends an evaluator until `event` resolves.
    ///
    /// # Panics
    /// Panics after a direct read has panicked, so that the node restarts the replica.
    pub async fn lend(
        &self,
        evaluator: Box<Evaluator>,
        event: impl Future<Output = Event>,
    ) -> (Box<Evaluator>, Event) {
        *self.0.lock() = Some(evaluator);
        let event = event.await;
        (self.0.lock().take().expect("no direct read has panicked"), event)
    }
}

impl DirectReads for EvaluatorCell {
    fn read(&self, incoming: Incoming, thread: Thread) -> Option<Incoming> {
        if !is_short_read(&incoming.batch) {
            return Some(incoming);
        }
        let Some(mut lent) = self.0.try_lock() else { return Some(incoming) };
        let Some(evaluator) = lent.as_mut() else { return Some(incoming) };
        // A panic must end the replica, as it would in the evaluator's task, and not the caller's task.
        match catch_unwind(AssertUnwindSafe(|| evaluator.execute_directly(&incoming, thread))) {
            Ok(Some(executed)) => {
                evaluator.answer_directly(incoming, executed);
                None
            }
            Ok(None) => Some(incoming),
            Err(_) => {
                *lent = None;
                Some(incoming)
            }
        }
    }
}

/// Returns true if the batch has only a few reads that take constant time, of clients without tracking.
fn is_short_read(batch: &Batch) -> bool {
    let is_short = |command: wire::WireCommand<'_>| {
        let Some(spec) = commands::by_id(command.id) else { return false };
        spec.flags.has(flag::FAST)
            && matches!(spec.handler(), Some(Handler::Read(_)))
            && command.flags & wire::FLAG_TRACKED == 0
    };
    let mut commands = wire::commands(&batch.commands);
    batch.seq == 0
        && batch.queue_wait_ms == 0
        && !batch.is_job
        && batch.instant.is_none()
        && batch.commands.len() <= BYTES_MAX
        && commands.by_ref().take(COMMANDS_MAX).all(|command| command.is_ok_and(is_short))
        && commands.next().is_none()
}

impl Evaluator {
    /// Executes a read batch. Returns `None` if it has to go to the inbox instead.
    fn execute_directly(&mut self, incoming: &Incoming, thread: Thread) -> Option<Executed> {
        let shared = self.shared.clone();
        if shared.settings.reads != Reads::Lease || incoming.sink.is_backlogged() {
            return None;
        }
        // Read the clock before checking the lease, as for any other batch.
        self.advance_time();
        if !self.state().rest().is_lent || !self.holds_lease() {
            return None;
        }
        let state = shared.state.try_lock()?;
        let lookups = self.pending.lookups();
        let earlier = take(self.pending.notifications());
        // Without a fetcher, as in the simulation, no result may depend on what RocksDB happens to have in memory.
        let may_wait = shared.node.fetcher.is_none() || thread == Thread::Node && !self.uses_disk();
        self.pending.replace_disk_reads(if may_wait { DiskReads::Allowed } else { DiskReads::Forbidden });
        let executed = self.execution(&state, incoming).run();
        let disk = self.pending.replace_disk_reads(DiskReads::Allowed);
        let own = replace(self.pending.notifications(), earlier);
        if disk != DiskReads::Missed && matches!(executed, Executed::Done { seen: 0, more: false, .. }) {
            let all = self.pending.notifications();
            all.events.extend(own.events);
            all.invalidations.extend(own.invalidations);
            return Some(executed);
        }
        self.pending.restore_lookups(lookups);
        None
    }

    fn answer_directly(&mut self, incoming: Incoming, executed: Executed) {
        let shared = self.shared.clone();
        self.finish_batch(&shared.state.lock(), incoming, executed, false);
        self.send_read_notifications();
    }
}
