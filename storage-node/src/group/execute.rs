//! Executes the commands of one batch in order, and serves the blocked commands that their writes unblock.

mod namespaces;
mod replication;
mod rights;
pub mod scripts;
mod tracking;
mod waiting;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use commands::{
    Args, CommandError, Cx, GroupCommand, Handler, Id, Spec,
    error::NamespaceError,
    flags::flag,
    handler::stream,
    wire::{self, FLAG_ANY_SLOTS, FLAG_WAIT, WireCommand},
};
use datatypes::{
    Limits, Reader, key,
    kv::{DATABASES, EXPIRING, SHARDS},
    lifetime::mean_ttl_ms,
    slots,
};
use proto::v1::{Aside, Batch, Refusal, SlotRanges};
use raft_rocks::Raft;
use resp::{Protocol, Reply};
use tokio::time::Instant;
use topology::{Namespaces, SlotSet};

pub use self::waiting::Served;
use super::{
    GroupStats,
    effects::EffectsBuilder,
    inbox::ReplyQueue,
    machine::StateMachine,
    scope::{Scope, reach},
    state::GroupState,
    tracking::Tracking,
    view::{EntryId, Extent, Lookups, Overlay, View, Written},
    waiters::Waiters,
    watch::Watches,
};
use crate::events::Hub;

/// The bytes of replies after which a read batch yields to other work before it continues.
const SLICE_BYTES: usize = 4 << 20;
/// The time after which any batch yields to other work, so that the node keeps sending heartbeats.
const SLICE: Duration = Duration::from_millis(10);

/// The free disk space, in bytes, from which on every command fits and none is checked.
const ROOM_AMPLE: u64 = 4 << 30;
/// The entry size, in bytes, that is allowed even on a full disk, so that clients can still delete keys. A
/// part of the disk is reserved for this.
const SPARED_BYTES: u64 = if cfg!(test) { 64 << 10 } else { 32 << 20 };

/// The result of executing a batch.
pub enum Executed {
    /// The batch has replies, in `commands::wire` form. `seen` is the latest unsettled entry that they depend
    /// on (0 if none), `commands` the number of commands answered so far, `reads` the keys read for tracking
    /// clients, and `more` is true if commands remain.
    Done { replies: Vec<u8>, seen: EntryId, commands: u64, reads: Option<Vec<u8>>, aside: Aside, more: bool },
    /// The batch's command blocks until one of the keys with these head records changes.
    Waits(Vec<Bytes>),
    /// The batch was refused before any command ran.
    Refused(Refusal),
    /// The batch has used up its time slice and must be resumed.
    Suspended(Box<Suspended>),
}

/// The replies of the commands of a batch that have been executed so far.
#[derive(Default)]
struct Progress {
    replies: Vec<u8>,
    seen: EntryId,
    commands: u64,
}

/// The saved state of a batch that ran out of time: a write batch between two commands, or any batch inside a
/// script or transaction. No other batch is evaluated until it resumes. If it is dropped, its effects must be
/// dropped too.
pub struct Suspended {
    progress: Progress,
    /// The number of keys written before the interrupted command began, and that command's saved state.
    halt: Option<(usize, Halt)>,
    aside: Aside,
    reads: Option<Vec<u8>>,
}

impl Suspended {
    /// Notifies a paused script that the entries up to `eid` are now part of the committed state.
    pub fn settle(&mut self, eid: EntryId) {
        if let Some((_, Halt { script: Some(script), .. })) = &mut self.halt {
            script.view.settle(eid);
        }
    }

    /// Adjusts the saved positions after the effects before this batch were split off into their own entry.
    pub fn shift(&mut self, by: &Extent) {
        if let Some((before, halt)) = &mut self.halt {
            *before -= by.keys;
            halt.script.iter_mut().for_each(|script| script.view.shift(by));
        }
    }

    pub fn script(&self) -> Option<&scripts::Paused> {
        self.halt.as_ref().and_then(|(_, halt)| halt.script.as_ref())
    }
}

/// The saved state of an interrupted command: a script between two slices, or a transaction between two
/// commands.
struct Halt {
    script: Option<scripts::Paused>,
    /// The progress of the enclosing transaction, if the command is one. A paused script is then one of its
    /// commands.
    transaction: Option<Passed>,
}

/// The replies of the commands of a transaction that have been executed so far.
#[derive(Default)]
struct Passed {
    replies: Vec<Reply>,
    latest: EntryId,
}

/// The result of running one command for at most one time slice.
enum Step {
    Done(Outcome),
    Halted(Box<Halt>),
}

/// The leader's in-memory state about clients: watched keys, blocked commands, script caches and tracked
/// keys.
pub struct Clients {
    pub watches: Watches,
    pub waiters: Waiters,
    pub scripts: scripts::Scripts,
    pub tracking: Tracking,
}

impl Clients {
    /// Creates empty tables. `period` is passed to [`Watches::new`].
    pub fn new(period: u64) -> Self {
        Self {
            watches: Watches::new(period),
            waiters: Waiters::default(),
            scripts: scripts::Scripts::default(),
            tracking: Tracking::default(),
        }
    }

    /// Returns true if any client watches, tracks or is blocked on a key.
    pub fn observe(&self) -> bool {
        !self.watches.is_empty() || !self.waiters.is_empty() || !self.tracking.is_empty()
    }
}

/// The state and settings that the commands of one batch run against.
pub struct Execution<'a> {
    pub state: &'a GroupState,
    pub overlay: &'a mut Overlay,
    pub effects: &'a mut EffectsBuilder,
    pub written: &'a mut Written,
    pub clients: &'a mut Clients,
    /// The blocked commands that this batch has served.
    pub served: &'a mut Vec<Served>,
    pub eid: EntryId,
    pub time_ms: u64,
    pub seed: &'a mut u64,
    /// The slots that the group serves at this point of the log.
    pub slots: &'a SlotSet,
    /// The namespace rules at this point of the log.
    pub namespaces: &'a Namespaces,
    pub namespaces_version: u64,
    /// The topology version by which the proxy routed the batch.
    pub asked_version: u64,
    /// The slots of which the sending proxy is announced as master.
    pub announced: Option<&'a SlotRanges>,
    /// True if the proxy routed by exactly the group's slots and namespace rules, so that no key needs
    /// checking.
    pub routed_right: bool,
    /// The size limits of the compact encodings of collections.
    pub limits: Limits,
    /// The free disk space in bytes. At 0, commands that may need more space are refused.
    pub room: u64,
    pub raft: &'a Raft<StateMachine>,
    /// True if replicas sync their logs to disk before they acknowledge.
    pub durable: bool,
    /// The stream that the batch arrived on.
    pub stream: &'a Arc<ReplyQueue>,
    /// True if any client tracks keys by prefix (CLIENT TRACKING BCAST).
    pub broadcasts: bool,
    /// The encoded keys that were read for tracking clients.
    pub reads: Option<Vec<u8>>,
    /// The index in the batch of the current command, if its client uses tracking.
    pub reader: Option<usize>,
    /// The id of the client that sent the current command, if it is not to be notified of its own changes;
    /// else 0.
    pub writer: u64,
    /// The longest time that a script may run.
    pub script_limit: Duration,
    /// True if the commands that scripts call are to be reported to the proxy, for MONITOR.
    pub shows_calls: bool,
    pub stats: &'a GroupStats,
    pub group: u64,
    pub events: &'a Hub,
    /// The side effects of this batch's scripts: published messages, statistics and ACL denials.
    pub aside: Aside,
}

type Outcome = (Result<Reply, CommandError>, EntryId);

impl<'a> Execution<'a> {
    /// Executes a batch, skipping the first `commands` commands, which are already answered.
    pub fn run(self, batch: &Batch, commands: u64) -> Executed {
        if let Err(refusal) = self.check(&batch.commands) {
            return Executed::Refused(refusal);
        }
        self.overlay.observed = self.broadcasts || self.clients.observe();
        self.overlay.entry_bytes = if batch.seq > 0 { entry_bytes(self.room) } else { 0 };
        self.effects.begin_batch();
        let replies = Vec::with_capacity(batch.commands.len() / 4 + 16);
        self.go_on(batch, Progress { replies, commands, seen: 0 }, None)
    }

    /// Resumes a suspended batch.
    pub fn resume(mut self, batch: &Batch, suspended: Suspended) -> Executed {
        let Suspended { progress, halt, aside, reads } = suspended;
        (self.aside, self.reads) = (aside, reads);
        self.go_on(batch, progress, halt)
    }

    fn go_on(mut self, batch: &Batch, mut done: Progress, mut halted: Option<(usize, Halt)>) -> Executed {
        let mut scratch = Vec::new();
        let mut more = false;
        let (begun, begun_at) = (done.commands, Instant::now());
        // Fail reads if the proxy is not consuming the replies already queued for its stream.
        let is_crowded = batch.seq == 0 && self.stream.is_crowded();
        for command in wire::commands(&batch.commands).skip(done.commands as usize) {
            let Ok(command) = command else { break };
            let is_over = halted.is_none() && done.commands > begun && begun_at.elapsed() >= SLICE;
            if batch.seq == 0 && (is_over || done.replies.len() >= SLICE_BYTES) {
                more = true;
                break;
            }
            if is_over {
                // A write batch has one sequence number, so no other batch may run between its commands:
                // suspend it.
                let (aside, reads) = (self.aside, self.reads);
                return Executed::Suspended(Box::new(Suspended { progress: done, halt: None, aside, reads }));
            }
            self.writer = command.writer;
            if command.flags & wire::FLAG_TRACKED != 0 {
                self.begin_reading(done.commands as usize);
            }
            let denied = self.aside.denied.len();
            let (before, step) = match halted.take() {
                None if is_crowded => {
                    (self.written.keys.len(), Step::Done((Err(CommandError::TooMuchAtOnce), 0)))
                }
                None => (self.written.keys.len(), self.run_one(batch.session, &command)),
                Some((before, halt)) => (before, self.resume_one(&command, halt)),
            };
            self.aside.denied[denied..].iter_mut().for_each(|call| call.command = done.commands);
            let (reply, saw) = match step {
                Step::Done(outcome) => outcome,
                Step::Halted(halt) => {
                    let (aside, reads) = (self.aside, self.reads);
                    let halt = Some((before, *halt));
                    return Executed::Suspended(Box::new(Suspended { progress: done, halt, aside, reads }));
                }
            };
            self.reader = None;
            done.commands += 1;
            done.seen = done.seen.max(saw);
            scratch.clear();
            let waits = waits(&command);
            match &reply {
                Err(error) if waits && self.may_wait(error, &command) => {
                    return Executed::Waits(heads(&command));
                }
                // The same command may still be blocked from an earlier attempt over a connection that broke.
                _ if waits => self.clients.waiters.remove_session(batch.session),
                _ => {}
            }
            match reply {
                // The command would block. The proxy will resend it as a blocking command.
                Err(CommandError::WouldBlock(_)) if command.flags & wire::FLAG_TRY != 0 => {
                    self.pin(&command, &mut scratch);
                }
                reply => resp::encode(&reply_of(reply), protocol(&command), &mut scratch),
            }
            wire::put_bytes(&mut done.replies, &scratch);
            if self.overlay.observed {
                self.tell(before);
            }
        }
        let Progress { replies, seen, commands } = done;
        Executed::Done { replies, seen, commands, reads: self.reads, aside: self.aside, more }
    }

    /// Writes the arguments with which a blocked XREAD must be resent: a zero byte, then the arguments with
    /// `$` replaced by the current last ids. Writes nothing for other commands.
    fn pin(&mut self, command: &WireCommand<'_>, out: &mut Vec<u8>) {
        if command.id != Id::Xread as u16 {
            return;
        }
        let cx = self.circumstances(command);
        let mut view = View::new(self.state, self.overlay, self.effects, self.written, self.eid);
        let pinned = stream::resolve_last_ids(&mut view, &Args::new(&command.args), &cx);
        view.discard();
        if let Ok(Some(args)) = pinned {
            out.push(0);
            args.iter().for_each(|arg| wire::put_bytes(out, arg));
        }
    }

    /// Checks that all keys of the batch belong to this group. A batch is refused as a whole, before any
    /// command runs.
    fn check(&self, commands: &[u8]) -> Result<(), Refusal> {
        if self.routed_right {
            return Ok(());
        }
        for command in wire::commands(commands) {
            let Ok(command) = command else { break };
            let Some(spec) = commands::by_id(command.id) else { continue };
            if !self.owns_keys(spec, &command) || self.knows_less(spec, &command) {
                return Err(Refusal::WrongGroup);
            }
            if let (Some(GroupCommand::Transaction), [watched, commands]) =
                (spec.group_command(), &*command.args)
            {
                self.check(commands)?;
                let mut watched = wire::watched(watched).filter_map(Result::ok);
                if !watched.all(|w| self.slots.contains(topology::slot_of(w.key))) {
                    return Err(Refusal::WrongGroup);
                }
            }
        }
        Ok(())
    }

    fn owns_keys(&self, spec: &Spec, command: &WireCommand<'_>) -> bool {
        spec.key_positions(&command.args).all(|at| self.slots.contains(topology::slot_of(command.args[at])))
    }

    /// Sets whether the command updates the idle time of its keys (CLIENT NO-TOUCH).
    fn spare_uses(&mut self, command: &WireCommand<'_>) {
        let asked = command.flags & wire::FLAG_NO_TOUCH != 0;
        self.overlay.spares_uses = asked && command.id != Id::Touch as u16;
    }

    fn run_one(&mut self, session: u64, command: &WireCommand<'_>) -> Step {
        self.spare_uses(command);
        let Some(spec) = commands::by_id(command.id) else {
            let unknown = "ERR unknown command id: the proxy is newer than this node";
            return Step::Done((Ok(Reply::error(unknown)), 0));
        };
        if command.db >= DATABASES {
            return Step::Done((Err(CommandError::DatabaseOutOfRange), 0));
        }
        if self.is_misled(spec, command) {
            return Step::Done((Err(NamespaceError::Changing.into()), 0));
        }
        if self.lacks_room(spec, command) {
            return Step::Done((Err(CommandError::DiskFull), 0));
        }
        Step::Done(match spec.group_command() {
            None => self.call(spec, command),
            Some(GroupCommand::Script(what)) => return self.script(what, spec, command),
            Some(GroupCommand::Transaction) => return self.transact(command),
            Some(GroupCommand::Watch) => self.watch(command),
            Some(GroupCommand::StopWaiting) => {
                self.clients.waiters.remove_session(session);
                (Ok(Reply::OK), 0)
            }
            Some(GroupCommand::Replication) => self.replication(command),
            Some(GroupCommand::Spread) => self.spread(command),
            Some(GroupCommand::Figures) => self.figures(command),
        })
    }

    /// Returns true if the disk has no space even for the arguments of a write command. The size of its
    /// actual writes is checked after it has run.
    fn lacks_room(&self, spec: &Spec, command: &WireCommand<'_>) -> bool {
        self.room < ROOM_AMPLE && spec.is_write() && spec.flags.has(flag::DENYOOM) && {
            let bytes = self.effects.len() + command.args.iter().map(|arg| arg.len()).sum::<usize>();
            self.room <= 2 * bytes as u64
        }
    }

    fn resume_one(&mut self, command: &WireCommand<'_>, halt: Halt) -> Step {
        self.spare_uses(command);
        match (halt.transaction, halt.script, &*command.args) {
            (Some(passed), script, [_, commands]) => self.go_through(commands, passed, script),
            (_, Some(script), _) => self.resume_script(command, script),
            _ => Step::Done((Err(CommandError::Syntax), 0)),
        }
    }

    /// Returns the context for one command, with a fresh random seed.
    fn circumstances(&mut self, command: &WireCommand<'_>) -> Cx {
        *self.seed =
            self.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        Cx {
            now_ms: self.time_ms,
            db: if command.flags & wire::FLAG_SHARD == 0 { command.db } else { command.db | SHARDS },
            seed: *self.seed,
            protocol: protocol(command),
            in_script: false,
            reach: reach(command.flags & FLAG_ANY_SLOTS != 0, self.slots),
            limits: self.limits,
        }
    }

    /// Returns the slots that the command covers if it, or a command that it calls, works on a whole
    /// database. Such commands never block.
    fn scope(&self, command: &WireCommand<'_>) -> Scope<'a> {
        Scope::of(command.flags & FLAG_ANY_SLOTS != 0, self.announced, self.slots)
    }

    /// Runs the handler of one command atomically: on failure its writes are rolled back.
    fn call(&mut self, spec: &Spec, command: &WireCommand<'_>) -> Outcome {
        if self.reader.is_some() {
            self.remember(spec, command);
        }
        let (cx, scope) = (self.circumstances(command), self.scope(command));
        let view = View::new(self.state, self.overlay, self.effects, self.written, self.eid);
        let (mut view, args) = (view.about(scope), Args::new(&command.args));
        let result = match spec.handler() {
            Some(Handler::Read(run)) => run(&mut view, &args, &cx),
            Some(Handler::Write(run)) => run(&mut view, &args, &cx),
            None => Ok(Reply::error("ERR the command is not for storage nodes")),
        };
        match result {
            // Discard the writes of a blocking retry: the first attempt has already recorded the consumer.
            Err(error) if spec.waits(command.flags) => (Err(error), view.discard()),
            result => view.conclude(result),
        }
    }

    /// Returns whether a key exists, and the latest unsettled entry that the answer depends on.
    fn exists(&mut self, db: u8, key: &[u8]) -> (Result<bool, CommandError>, EntryId) {
        let mut view = View::new(self.state, self.overlay, self.effects, self.written, self.eid);
        let found = Reader::new(&mut view, db, self.time_ms).peek(key);
        (found.map(|record| record.is_some()).map_err(CommandError::Store), view.discard())
    }

    fn figures(&mut self, command: &WireCommand<'_>) -> Outcome {
        let slots = self.scope(command).slots();
        let mut view = View::new(self.state, self.overlay, self.effects, self.written, self.eid);
        let scripts = scripts::stored_count(&mut view);
        let databases = (0..DATABASES).flat_map(|db| [db, db | EXPIRING]);
        let counts: Result<Vec<u64>, _> =
            databases.map(|db| slots::key_count(&mut view, &slots, db)).collect();
        let ttls: Result<Vec<u64>, _> =
            (0..DATABASES).map(|db| mean_ttl_ms(&mut view, &slots, db, self.time_ms)).collect();
        let seen = view.discard();
        let expired = self.stats.expired_keys.load(Ordering::Relaxed);
        let Lookups { hits, misses } = self.overlay.lookups;
        let shown = |(scripts, counts, ttls): (u64, Vec<u64>, Vec<u64>)| {
            let numbers = [scripts, expired, hits, misses].into_iter().chain(counts).chain(ttls);
            Reply::Array(numbers.map(|number| Reply::Int(number as i64)).collect())
        };
        let figures = scripts.and_then(|scripts| Ok((scripts, counts?, ttls?)));
        (figures.map(shown).map_err(CommandError::Store), seen)
    }

    fn watch(&mut self, command: &WireCommand<'_>) -> Outcome {
        self.overlay.observed = true;
        let mut tokens = Vec::with_capacity(command.args.len());
        for name in &command.args {
            match self.exists(command.db, name).0 {
                Ok(exists) => {
                    let token = self.clients.watches.watch(key::head(command.db, name), exists);
                    tokens.push(Reply::bulk(token));
                }
                Err(error) => return (Err(error), 0),
            }
        }
        (Ok(Reply::Array(tokens)), 0)
    }

    /// Executes MULTI … EXEC: no other command runs in between, and all effects go into one entry. As in
    /// Redis, a command that fails gets an error reply and the other commands still run.
    fn transact(&mut self, command: &WireCommand<'_>) -> Step {
        let [watched, commands] = &*command.args else { return Step::Done((Err(CommandError::Syntax), 0)) };
        for watched in wire::watched(watched) {
            let Ok(watched) = watched else { return Step::Done((Err(CommandError::Syntax), 0)) };
            match self.exists(watched.db, watched.key) {
                (Ok(exists), seen) => {
                    let head = key::head(watched.db, watched.key);
                    if !self.clients.watches.holds(&head, watched.token, exists) {
                        return Step::Done((Ok(Reply::NullArray), seen));
                    }
                }
                (Err(error), seen) => return Step::Done((Err(error), seen)),
            }
        }
        let any = |is_so: fn(&Self, &Spec, &WireCommand<'_>) -> bool| {
            let is_so = |command: WireCommand<'_>| {
                commands::by_id(command.id).is_some_and(|spec| is_so(self, spec, &command))
            };
            wire::commands(commands).filter_map(Result::ok).any(is_so)
        };
        if !self.namespaces.is_empty() && any(Self::is_misled) {
            return Step::Done((Err(NamespaceError::Changing.into()), 0));
        }
        if self.room < ROOM_AMPLE && any(Self::lacks_room) {
            return Step::Done((Err(CommandError::DiskFull), 0));
        }
        // Refuse whole-database commands that span several groups. Outside a transaction the proxy merges the
        // replies of all groups, but inside one it cannot.
        for command in wire::commands(commands).filter_map(Result::ok) {
            let Some(spec) = commands::by_id(command.id).filter(|spec| spec.is_about_all_keys()) else {
                continue;
            };
            if !self.scope(&command).is_here() {
                return Step::Done((Err(CommandError::SeveralGroups(spec.full_name)), 0));
            }
        }
        self.go_through(commands, Passed::default(), None)
    }

    /// Executes the remaining commands of a transaction, the first of which may be a paused script. Stops
    /// between two commands when the time slice is over.
    fn go_through(
        &mut self,
        commands: &[u8],
        mut passed: Passed,
        mut halted: Option<scripts::Paused>,
    ) -> Step {
        let (begun, begun_at) = (passed.replies.len(), Instant::now());
        for command in wire::commands(commands).skip(begun) {
            let Ok(command) = command else { break };
            if passed.replies.len() > begun && begun_at.elapsed() >= SLICE {
                return Step::Halted(Box::new(Halt { script: None, transaction: Some(passed) }));
            }
            let what = commands::by_id(command.id).and_then(Spec::group_command);
            let step = match (halted.take(), what) {
                (Some(script), _) => self.resume_script(&command, script),
                (None, Some(GroupCommand::Script(_)) | None) => self.run_one(0, &command),
                (None, Some(_)) => Step::Done((Err(CommandError::Syntax), 0)),
            };
            match step {
                Step::Done((result, seen)) => {
                    passed.latest = passed.latest.max(seen);
                    passed.replies.push(reply_of(result));
                }
                Step::Halted(mut halt) => {
                    halt.transaction = Some(passed);
                    return Step::Halted(halt);
                }
            }
        }
        Step::Done((Ok(Reply::Array(passed.replies)), passed.latest))
    }
}

/// Returns the size, in bytes, of the largest entry that fits on the disk, or 0 for no limit. An entry is
/// written twice: to the log, and later to RocksDB.
fn entry_bytes(room: u64) -> usize {
    if room < ROOM_AMPLE { (room / 2).max(SPARED_BYTES) as usize } else { 0 }
}

/// Returns true if the command blocks until it can be served.
fn waits(command: &WireCommand<'_>) -> bool {
    command.flags & FLAG_WAIT != 0
        && commands::by_id(command.id).is_some_and(|spec| spec.waits(command.flags))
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

/// Returns the storage keys of the head records of a command's keys.
fn heads(command: &WireCommand<'_>) -> Vec<Bytes> {
    let Some(spec) = commands::by_id(command.id) else { return Vec::new() };
    spec.key_positions(&command.args).map(|at| key::head(command.db, command.args[at])).collect()
}
