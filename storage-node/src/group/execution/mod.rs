//! Executes the commands of one batch in order, and serves the blocked commands that their writes unblock.

mod batch;
mod blocking;
mod disk_limit;
mod eviction;
mod footprint;
mod importing;
mod info;
mod job;
mod lending;
mod messages;
mod prefetch;
mod regions;
mod replication;
mod reservoir;
mod routing;
mod runs;
pub mod scripts;
mod tracking;
mod transaction;

use std::{sync::Arc, time::Duration};

use commands::{
    Args, CommandError, Cx, GroupCommand, Handler, Id, Spec,
    error::NamespaceError,
    namespace::Task,
    wire::{self, Outcome, WireCommand},
};
use datatypes::{
    EncodingLimits, Random,
    database::{self, DATABASES_MAX},
};
use proto::v1::{Allowance, Aside, ImportPhase, Publication};
use raft_rocks::{QuorumRoom, Raft};
use resp::{Protocol, Reply};

pub use self::{
    batch::{Executed, SuspendedBatch},
    blocking::Served,
    disk_limit::{HEADER_BYTES, disk_bytes},
    footprint::Footprint,
    job::{Admission, Admitted, Ended, Finished},
    runs::is_script,
};
use self::{
    disk_limit::DiskLimit, eviction::Evictor, messages::Sequences, routing::Routing, scripts::Scripts,
    tracking::TrackingState, transaction::TransactionProgress,
};
use super::{
    EntrySeq,
    assignment::{Facts, InForce},
    machine::StateMachine,
    observers::Observers,
    queues::Incoming,
    schedule::Table,
    shared::Shared,
    slot_states::SlotStates,
    store::state::GroupState,
    view::{Cause, Limits, Pending},
};

/// The time after which a batch or transaction yields to other work, so that the node keeps sending
/// heartbeats.
const SLICE: Duration = Duration::from_millis(10);

/// The result of a command, and the latest unsettled entry that it depends on (0 if none).
type Evaluated = (Result<Reply, CommandError>, EntrySeq);

/// The result of running one command for at most one time slice.
enum Step {
    Done(Evaluated),
    /// A script or transaction was stopped or refused, and is rolled back. Holds its error reply.
    Aborted(Reply, EntrySeq),
    /// The command has another outcome than a reply, which only its proxy sees.
    Declined(Outcome, EntrySeq),
    Interrupted(Box<Interrupted>),
}

/// The saved state of a command that has used up its time slice.
enum Interrupted {
    /// A script is paused between two slices.
    Script(scripts::Paused),
    /// A transaction has stopped between two of its commands, or inside a script that is one of them.
    Transaction(TransactionProgress, Option<scripts::Paused>),
}

impl Interrupted {
    fn script(&self) -> Option<&scripts::Paused> {
        match self {
            Self::Script(script) => Some(script),
            Self::Transaction(_, script) => script.as_ref(),
        }
    }

    fn script_mut(&mut self) -> Option<&mut scripts::Paused> {
        match self {
            Self::Script(script) => Some(script),
            Self::Transaction(_, script) => script.as_mut(),
        }
    }

    fn into_script(self) -> Option<scripts::Paused> {
        match self {
            Self::Script(script) => Some(script),
            Self::Transaction(_, script) => script,
        }
    }
}

/// Starts the execution of batches, and keeps the state that lasts from one batch to the next within a
/// leadership.
pub struct Executor {
    shared: Arc<Shared>,
    raft: Raft<StateMachine>,
    scripts: Scripts,
    sequences: Sequences,
    evictor: Evictor,
    /// The allowance of the last batch.
    allowance: Option<Allowance>,
    /// The source of each command's random seed.
    random: Random,
    /// The blocked commands that were served and whose replies the evaluator has not taken yet.
    served: Vec<Served>,
    /// The states of the slots at the end of the log.
    pub slot_states: SlotStates,
    /// The room for the pending entry, as it was last measured.
    pub room: QuorumRoom,
    /// The latest Unix time, in milliseconds, that may have been the right one when group time last advanced.
    pub latest_ms: u64,
}

impl Executor {
    pub fn new(shared: Arc<Shared>, raft: Raft<StateMachine>) -> Self {
        scripts::limit_memory(shared.settings.command_bytes as usize);
        let random = Random::new(shared.node.entropy.next_u64());
        let (scripts, sequences, evictor) = Default::default();
        Self {
            shared,
            raft,
            scripts,
            sequences,
            evictor,
            allowance: None,
            random,
            served: Vec::new(),
            slot_states: SlotStates::default(),
            room: QuorumRoom::AMPLE,
            latest_ms: 0,
        }
    }

    /// Prepares one time slice of a batch, at the group time `time_ms`.
    pub fn begin<'a>(
        &'a mut self,
        incoming: &'a Incoming,
        state: &'a GroupState,
        (assignment, facts): (InForce<'a>, &'a Facts),
        pending: &'a mut Pending,
        (observers, table): (&'a mut Observers, &'a mut Table),
        time_ms: u64,
    ) -> Execution<'a> {
        let shared = &*self.shared;
        // A configuration that is older or newer than the facts proves nothing about the routing.
        let desired = shared.meta.desired().filter(|it| it.version() == facts.version);
        pending.follow_cluster(facts.for_views());
        self.allowance =
            eviction::allowance(facts, assignment.slots, incoming.batch.allowance.or(self.allowance));
        let hidden_bytes = pending.hidden_bytes(state);
        let is_moving = facts.has_moves || pending.hidden_slots().is_some();
        pending.limit_scan_cache(shared.node.scan_share.bytes());
        pending.usage().configure(&facts.settings);
        pending.loans().follow_slots(assignment.slots);
        let fixed_ms = incoming.batch.instant.as_ref().map(|step| step.time_ms);
        let command_time_ms =
            fixed_ms.or(pending.loans().bundle_time_ms()).map_or(time_ms, |ms| ms.min(time_ms));
        let turn = pending.loans().turn();
        let disk_bytes =
            if turn.is_some_and(|turn| turn.is_disk_full) { 0 } else { shared.node.disk_space.bytes() };
        let disk = DiskLimit::new(disk_bytes, self.room);
        let command_bytes = shared.settings.command_bytes;
        let view_limits = match incoming.batch.seq {
            0 => Limits { command_bytes, ..Limits::default() },
            _ => Limits {
                command_bytes,
                batch_bytes: shared.settings.batch_bytes,
                entry_bytes: disk.entry_bytes(),
            },
        };
        Execution {
            shared,
            raft: &self.raft,
            scripts: &mut self.scripts,
            sequences: &mut self.sequences,
            evictor: &mut self.evictor,
            random: &mut self.random,
            seeds: None,
            kept_time: None,
            served: &mut self.served,
            incoming,
            state,
            pending,
            observers,
            table,
            time_ms,
            command_time_ms,
            ttl_margin_ms: self.latest_ms.saturating_sub(time_ms),
            slot_states: &self.slot_states,
            routing: Routing::new(
                assignment,
                desired.as_deref(),
                &incoming.batch,
                is_moving,
                shared.settings.planted,
            ),
            limits: commands::limits::from_numbers(&incoming.batch.limits),
            view_limits,
            disk,
            facts,
            allowance: self.allowance,
            hidden_bytes,
            is_out_of_memory: false,
            tracking: TrackingState::new(shared.node.events.broadcasts()),
            side_effects: Aside::default(),
            messages: Vec::new(),
            spool: None,
        }
    }

    pub fn scripts(&self) -> &Scripts {
        &self.scripts
    }

    /// Takes the blocked commands that were served since the last call.
    pub fn take_served(&mut self) -> impl Iterator<Item = Served> {
        self.served.drain(..)
    }
}

/// One time slice of a batch, with the state and settings that its commands run against.
pub struct Execution<'a> {
    shared: &'a Shared,
    raft: &'a Raft<StateMachine>,
    scripts: &'a mut Scripts,
    sequences: &'a mut Sequences,
    evictor: &'a mut Evictor,
    random: &'a mut Random,
    /// The source of the commands' seeds, and the first command's reply to TIME, if each attempt must get the same.
    seeds: Option<Random>,
    kept_time: Option<Duration>,
    served: &'a mut Vec<Served>,
    incoming: &'a Incoming,
    state: &'a GroupState,
    pending: &'a mut Pending,
    observers: &'a mut Observers,
    table: &'a mut Table,
    /// The group time of this slice, in milliseconds, and the time that its commands see. That of a bundle or an instant may be earlier.
    time_ms: u64,
    command_time_ms: u64,
    /// The milliseconds by which group time may still jump ahead.
    ttl_margin_ms: u64,
    slot_states: &'a SlotStates,
    routing: Routing<'a>,
    /// The size limits of the compact encodings of collections.
    limits: EncodingLimits,
    /// The limits of the batch's commands, as of its first time slice.
    view_limits: Limits,
    disk: DiskLimit,
    facts: &'a Facts,
    /// The group's part of `maxmemory`.
    allowance: Option<Allowance>,
    /// The stored bytes that only a move needs.
    hidden_bytes: u64,
    /// True if the group exceeded its allowance before the current command, and has no key to evict.
    is_out_of_memory: bool,
    tracking: TrackingState,
    /// The side effects of this batch's scripts: messages for other groups, statistics and ACL denials.
    side_effects: Aside,
    /// The messages of the script that has just ended.
    messages: Vec<Publication>,
    /// The place for the long replies of a job.
    spool: Option<commands::spec::Spool>,
}

impl Execution<'_> {
    /// Checks one command and dispatches it to its handler.
    fn run_one(&mut self, session: u64, command: &WireCommand<'_>) -> Step {
        let Some(spec) = commands::by_id(command.id) else {
            let unknown = "ERR unknown command id: the proxy is newer than this node";
            return Step::Done((Ok(Reply::error(unknown)), 0));
        };
        if command.db >= DATABASES_MAX {
            return Step::Done((Err(CommandError::DatabaseOutOfRange), 0));
        }
        if !self.slot_states.all_serve() && routing::reaches_loading(self.slot_states, spec, command) {
            return Step::Done((Err(CommandError::Loading), 0));
        }
        if self.pending.import_phase() == ImportPhase::ImportLoading
            && command.flags & wire::FLAG_IMPORT == 0
            && routing::reaches_keys(spec)
        {
            return Step::Done((Err(CommandError::Importing), 0));
        }
        if self.pending.awaits_standby(self.time_ms) && routing::reaches_keys(spec) {
            return Step::Done((Err(CommandError::AwaitsStandby), 0));
        }
        if self.routing.violates_namespaces(spec, command) {
            return Step::Done((Err(NamespaceError::Changing.into()), 0));
        }
        if self.disk.refuses(spec, command, self.pending) {
            return Step::Done((Err(CommandError::DiskFull), 0));
        }
        if self.lacks_memory(spec) {
            return Step::Done((Err(CommandError::OutOfMemory), 0));
        }
        Step::Done(match spec.group_command() {
            None => self.call(spec, command),
            Some(GroupCommand::Script(what)) => return self.script(what, spec, command),
            Some(GroupCommand::Transaction) => return self.transact(command),
            Some(GroupCommand::Watch) => self.watch(command),
            Some(GroupCommand::StopWaiting) => {
                self.observers.blocked.remove_session(session, self.table);
                return Step::Declined(Outcome::Cancelled, 0);
            }
            Some(GroupCommand::Replication) => self.replication(command),
            Some(GroupCommand::Spread) => return self.call_on_shards(command),
            Some(GroupCommand::Stats) => self.info_counters(command),
            Some(GroupCommand::Marker) => self.mark(command),
            Some(GroupCommand::Journal) => self.journal(command),
            Some(GroupCommand::Reader) => (Ok(commands::indexes::ask_again()), 0),
        })
    }

    /// Runs the next time slice of an interrupted command.
    fn resume_one(&mut self, command: &WireCommand<'_>, interrupted: Interrupted) -> Step {
        match (interrupted, &*command.args) {
            (Interrupted::Script(script), _) => self.resume_script(command, script),
            (Interrupted::Transaction(progress, script), [_, commands]) => {
                self.run_queued(commands, progress, script)
            }
            (Interrupted::Transaction(..), _) => self.abort_transaction(CommandError::Syntax.into(), 0),
        }
    }

    /// Returns the cause for the view of a command.
    #[inline]
    fn cause(&self, command: &WireCommand<'_>) -> Cause {
        let no_touch = command.flags & wire::FLAG_NO_TOUCH != 0 && command.id != Id::Touch as u16;
        Cause::Command { limits: self.view_limits, no_touch }
    }

    /// Returns the context for one command, with a fresh random seed.
    fn context(&mut self, command: &WireCommand<'_>) -> Cx {
        Cx {
            now_ms: self.command_time_ms,
            ttl_margin_ms: self.ttl_margin_ms,
            has_read_time: false,
            db: command.database(),
            databases: self.facts.settings.databases,
            seed: self.seeds.as_mut().unwrap_or(self.random).next_u64(),
            protocol: protocol(command),
            in_script: false,
            reach: self.routing.reach(command),
            limits: self.limits,
            spool: self.spool,
        }
    }

    /// Runs the handler of one command atomically: on failure its writes are rolled back.
    fn call(&mut self, spec: &Spec, command: &WireCommand<'_>) -> Evaluated {
        if self.tracking.tracks_reads() {
            self.track_keys(spec, command);
        }
        let cx = self.context(command);
        let scope = self.routing.named_scope(command);
        let is_imported = command.flags & wire::FLAG_IMPORT != 0 && self.pending.is_in_transaction();
        let mut view = self.pending.view(self.state, self.cause(command));
        view.set_scope(scope);
        let args = Args::new(&command.args);
        let cx = cx.for_store(&view);
        if let (Some(step), Some(Handler::Read(run))) = (&self.incoming.batch.instant, spec.handler()) {
            return lending::read_with(&step.returns, view, |view| run(view, &args, &cx));
        }
        let result = match spec.handler() {
            _ if is_imported => commands::replicated::execute(spec, &mut view, &command.args, &cx),
            Some(Handler::Read(run)) => run(&mut view, &args, &cx),
            Some(Handler::Write(run)) => {
                view.begin_write(&self.incoming.batch.commands);
                commands::journal::write(spec, run, &mut view, &args, &cx)
            }
            None => Ok(Reply::error("ERR the command is not for storage nodes")),
        };
        match result {
            // Discard the writes of a blocking retry: the first attempt has already recorded the consumer.
            Err(error) if command.blocks() => (Err(error), view.discard()),
            result => view.finish(result),
        }
    }

    /// Runs a command on several shards of a namespace, if this group has all of those shards.
    fn call_on_shards(&mut self, command: &WireCommand<'_>) -> Step {
        let Some(task) = Task::decode(&command.args) else {
            return Step::Done((Err(CommandError::Syntax), 0));
        };
        let here = task.shards.iter().all(|&slot| self.routing.slots().contains(slot));
        if !here || !task.name().is_some_and(|name| self.routing.is_namespace(name)) {
            return Step::Declined(Outcome::Moved, 0);
        }
        if self.lacks_memory(task.spec) {
            return Step::Done((Err(CommandError::OutOfMemory), 0));
        }
        self.track_namespace(&task);
        let cx = Cx { db: database::shards_of(command.db), spool: None, ..self.context(command) };
        let mut view = self.pending.view(self.state, self.cause(command));
        let cx = cx.for_store(&view);
        if let Some(step) = &self.incoming.batch.instant {
            return Step::Done(lending::read_with(&step.returns, view, |view| task.run(view, &cx)));
        }
        let result = task.run(&mut view, &cx);
        Step::Done(view.finish(result))
    }
}

/// Converts a command's result into its reply. A command that would block gets its null reply.
fn reply_of(result: Result<Reply, CommandError>) -> Reply {
    match result {
        Ok(reply) => reply,
        Err(CommandError::WouldBlock(null)) => null.into(),
        Err(error) => error.into(),
    }
}

fn protocol(command: &WireCommand<'_>) -> Protocol {
    if command.flags & wire::FLAG_RESP3 != 0 { Protocol::Resp3 } else { Protocol::Resp2 }
}
