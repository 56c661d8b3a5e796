//! EVAL, FCALL and the other scripting commands. A script is one command of its group that calls other
//! commands.
//!
//! The scripts and libraries of a group are part of its replicated state; their compiled form in a Lua engine
//! is only a cache. A script runs in time slices and is [`Paused`] between them.

mod authorization;
pub mod cache;
mod deadline;
mod engines;
mod libraries;
mod log;
mod request;
mod side_effects;

use std::{cell::RefCell, collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use commands::{
    CommandError, ScriptCommand, Spec, functions,
    replication::Progress,
    wire::{FLAG_NO_PART, WireCommand},
};
use datatypes::{KvMut, StoreError};
use proto::v1::{Aside, Publication};
use resp::Reply;
use scripting::{ScriptContext, ScriptError, ServerInfo, StopReason, Stopped, TableHost, sha1_hex};
use tokio::time::Instant;
use topology::{GroupId, Namespaces};

use self::{
    authorization::{Restrictions, ScriptUser},
    deadline::Deadline,
    engines::{Lua, Ticket},
    request::ScriptRequest,
    side_effects::SideEffects,
};
pub use self::{
    cache::{all as stored_scripts, count as stored_count},
    engines::limit_memory,
};
use super::{Execution, Executor, Interrupted, Step, messages::message, runs::VOID_MAX};
use crate::{
    events::{Hub, channel_kind},
    group::{
        assignment::Facts,
        jobs::RunningScript,
        view::{self, Scope, Stop, View},
    },
};

/// The time for which a script sees a frozen clock, as in Redis, which reads its clock again once it replies
/// BUSY to other clients. A script that polls the clock therefore waits at least this long.
const CLOCK_FROZEN_FOR: Duration = Duration::from_secs(5);

/// The leader's cache of the scripts and libraries in the replicated state.
#[derive(Default)]
pub struct Scripts {
    digests: cache::StoredDigests,
    recent: cache::RecentDigests,
    libraries: libraries::LibraryCache,
    /// The group time at which the last script began, and the number of earlier scripts in the same
    /// millisecond.
    begun: (u64, u64),
    /// The time at which a script has last proved to be long, unless a job has ended since.
    pub deferred_at: Option<Instant>,
}

impl Scripts {
    /// Registers the start of a script and returns the microseconds to add to its TIME reply. Scripts often
    /// use TIME as a unique id, so scripts that start in the same millisecond get different times.
    fn begin(&mut self, now_ms: u64) -> Duration {
        let before = if self.begun.0 == now_ms { self.begun.1 + 1 } else { 0 };
        self.begun = (now_ms, before);
        Duration::from_micros(before.min(999))
    }

    /// Returns the cache for a job that begins at this time.
    pub fn for_job(&mut self, now_ms: u64) -> Self {
        let begun = self.begun;
        self.begin(now_ms);
        Self { begun, ..Self::default() }
    }

    /// Stores the script of an EVAL that has run as a job.
    pub fn store(&mut self, view: &mut dyn KvMut, body: &[u8]) -> Result<(), StoreError> {
        self.digests.store(view, &self.recent.of(body), body)
    }

    /// Forgets which scripts are stored, after a rollback that may have removed some.
    pub fn forget_stored(&mut self) {
        self.digests = cache::StoredDigests::default();
    }

    /// Returns the reply to FUNCTION STATS while a script is running.
    pub fn stats(&self, running: Reply) -> Reply {
        functions::stats(running, self.libraries.last().engines())
    }
}

impl Executor {
    /// Forgets which scripts are stored, after others may have replaced them.
    pub fn forget_stored_scripts(&mut self) {
        self.scripts.digests = cache::StoredDigests::default();
    }
}

/// Stores scripts as SCRIPT LOAD does, but without compiling them.
pub fn store_scripts(view: &mut dyn KvMut, bodies: &[Bytes]) -> Result<(), StoreError> {
    let mut digests = cache::StoredDigests::default();
    bodies.iter().try_for_each(|body| digests.load(view, &sha1_hex(body), body))
}

/// A script that is paused between two time slices.
pub struct Paused {
    pub view: view::Progress,
    ticket: Ticket,
    context: ScriptContext,
    stored: Option<String>,
    side_effects: SideEffects,
    /// The name and arguments of the command that started the script.
    words: Arc<[Bytes]>,
    /// True if FCALL started the script.
    pub is_function: bool,
    time_offset: Duration,
}

impl Paused {
    /// Handles SCRIPT KILL or FUNCTION KILL. Unlike in Redis, a script that has written can be killed,
    /// because its writes are rolled back.
    pub fn kill(&self, is_function: bool) -> Reply {
        match self.is_function == is_function {
            true => {
                self.ticket.inspect(|lua| lua.deadline.kill());
                Reply::OK
            }
            false => busy(self.is_function),
        }
    }

    /// Returns the time since the script started.
    pub fn ran(&self) -> Duration {
        self.ticket.inspect(|lua| lua.deadline.ran()).unwrap_or_default()
    }

    /// Returns the time that counts towards BUSY: see [`Deadline::ran_alone`].
    pub fn ran_alone(&self) -> Duration {
        self.ticket.inspect(|lua| lua.deadline.ran_alone()).unwrap_or_default()
    }

    /// Returns the script's SHA1 digest, or the function's name.
    pub fn name(&self) -> String {
        self.ticket.inspect(|lua| lua.run.name().to_owned()).unwrap_or_default()
    }

    pub fn shown(&self) -> Reply {
        let shown = |lua: &Lua| {
            functions::running_script(lua.run.name(), &self.words, lua.deadline.ran().as_millis() as u64)
        };
        self.ticket.inspect(shown).unwrap_or(Reply::Null)
    }
}

/// Returns the BUSY error for SCRIPT KILL while a function runs, or for FUNCTION KILL while a script runs.
pub fn busy(is_function: bool) -> Reply {
    CommandError::Busy { function: is_function }.into()
}

impl<'e> Execution<'e> {
    /// Executes a scripting command, or the first time slice of its script.
    pub(super) fn script(&mut self, what: ScriptCommand, spec: &Spec, command: &WireCommand<'_>) -> Step {
        let limited = authorization::take(command);
        let (command, user) = match &limited {
            Some((command, user)) => (command, Some(&**user)),
            None => (command, None),
        };
        let cx = self.context(command);
        // The scripts of a transaction get different times.
        self.kept_time = self.kept_time.map(|time| time + Duration::from_micros(1));
        let deadline =
            Deadline::new(self.shared.settings.script_limit, self.pending.job().map(|job| job.link.clone()));
        let slots = self.routing.slots();
        let borrows = self.routing.borrows_any(command);
        let serves = |slot| borrows || slots.contains(slot);
        let progress = self.progress(0);
        let env = self.environment(&serves, &progress, user, spec.full_name, command);
        // On a full disk, EVAL does not store its script; only SCRIPT LOAD does.
        let stores_script = !self.disk.is_full() && !self.pending.loans().is_void();
        let request = ScriptRequest {
            spec,
            args: &command.args,
            cx,
            deadline,
            stores_script,
            any_slots: env.any_slots,
            in_transaction: self.pending.is_in_transaction(),
            is_out_of_memory: self.is_out_of_memory,
        };
        let mut view = self.pending.view(self.state, self.cause(command));
        view.set_scope(env.scope);
        let scripts = &mut *self.scripts;
        let done = match request.begin(what, scripts, &mut view) {
            Some(Ok(active)) => {
                let active = ActiveScript { time_offset: scripts.begin(cx.now_ms), ..active };
                let reads = self.tracking.tracks_reads().then(Reads::default);
                let step = active.run_slice(
                    &env,
                    view,
                    &mut scripts.digests,
                    &mut self.side_effects,
                    &mut self.messages,
                    reads.as_ref(),
                );
                self.track_reads(reads);
                return step;
            }
            Some(Err(failed)) => Err(failed),
            None => request.execute(what, scripts, &mut view),
        };
        let outcome = match done {
            Ok(reply) => view.finish(Ok(reply)),
            // Roll back everything that the failed command wrote.
            Err(failed) if failed.is_refusal() => return Step::Aborted(failed.into(), view.discard()),
            Err(failed) => (Ok(failed.into()), view.discard()),
        };
        if what == ScriptCommand::Store && outcome.0.is_err() {
            // The write was rolled back, so remove the script from the cache of stored digests.
            scripts.digests.forget(&sha1_hex(command.args[0]));
        }
        Step::Done(outcome)
    }

    /// Runs the next time slice of a paused script.
    pub(super) fn resume_script(&mut self, command: &WireCommand<'_>, paused: Paused) -> Step {
        let limited = authorization::take(command);
        let user = limited.as_ref().map(|(_, user)| &**user);
        let slots = self.routing.slots();
        let borrows = self.routing.borrows_any(command);
        let serves = |slot| borrows || slots.contains(slot);
        let progress = self.progress(0);
        let env = self.environment(&serves, &progress, user, "", command);
        let Paused { view, ticket, context, stored, side_effects, words, is_function, time_offset } = paused;
        let mut view = self.pending.resume_view(self.state, view);
        view.set_scope(env.scope);
        let Some(lua) = ticket.redeem() else {
            let lost = ScriptError::Vm("the script is lost".to_owned());
            return Step::Aborted(lost.into(), view.discard());
        };
        lua.deadline.begin_slice();
        let killed = lua.deadline.is_killed().then(|| lua.run.name().to_owned());
        let words = Some(words);
        let active = ActiveScript { lua, context, stored, side_effects, words, is_function, time_offset };
        let reads = self.tracking.tracks_reads().then(Reads::default);
        let digests = &mut self.scripts.digests;
        let step =
            active.run_slice(&env, view, digests, &mut self.side_effects, &mut self.messages, reads.as_ref());
        self.track_reads(reads);
        if let Some(name) = killed
            && self.pending.loans().has_missed()
        {
            // The void attempt is rolled back already. A further one would not know of the kill.
            self.pending.loans().forget_misses();
            let stopped = Stopped { why: StopReason::Killed, name, place: None };
            return Step::Aborted(ScriptError::Stopped(stopped).into(), 0);
        }
        step
    }

    fn environment<'s>(
        &self,
        serves: &'s dyn Fn(datatypes::Slot) -> bool,
        progress: &'s dyn Fn() -> Progress,
        user: Option<&'s ScriptUser>,
        name: &'static str,
        command: &'s WireCommand<'_>,
    ) -> Environment<'s>
    where
        'e: 's,
    {
        let namespaces = self.routing.namespaces();
        let hub = &*self.shared.node.events;
        let group = self.shared.group;
        let shows_calls = self.incoming.batch.shows_calls;
        let is_full = self.disk.is_full();
        Environment {
            serves,
            progress,
            namespaces,
            user,
            hub,
            facts: self.facts,
            used_bytes: self.used_bytes(),
            allowed_bytes: self.allowance.map_or(0, |allowance| allowance.evicts_above),
            group,
            shows_calls,
            audited_keys: &self.incoming.batch.audited_keys,
            is_full,
            kept_time: self.kept_time,
            any_slots: command.has_any_slots(),
            scope: self.routing.scope(command),
            refuses_part: command.flags & FLAG_NO_PART != 0,
            name,
            args: &command.args,
        }
    }

    fn track_reads(&mut self, reads: Option<Reads>) {
        let reads = reads.map(RefCell::into_inner).unwrap_or_default();
        reads.iter().for_each(|key| self.track_key(key));
    }
}

/// The keys that a script has read during one time slice.
type Reads = RefCell<BTreeSet<Vec<u8>>>;

/// The environment of a script, which stays the same in all its time slices.
struct Environment<'a> {
    serves: &'a dyn Fn(datatypes::Slot) -> bool,
    /// Reports which replicas have the last applied entry, for WAIT.
    progress: &'a dyn Fn() -> Progress,
    /// The namespace rules. Scripts may not access the keys that they cover.
    namespaces: &'a Namespaces,
    /// The ACL user that the script runs as; `None` for an unrestricted user.
    user: Option<&'a ScriptUser>,
    hub: &'a Hub,
    facts: &'a Facts,
    used_bytes: u64,
    /// The group's part of `maxmemory`; 0 without a bound.
    allowed_bytes: u64,
    group: GroupId,
    /// True if the commands that the script calls are to be reported for MONITOR.
    shows_calls: bool,
    /// The patterns of the keys whose writes are to be reported for the audit trail.
    audited_keys: &'a [u8],
    /// True if the disk is full, so that commands that need more space fail.
    is_full: bool,
    /// The reply to TIME, if it must be that of an earlier attempt.
    kept_time: Option<Duration>,
    /// True if the script may use keys from different slots of this group.
    any_slots: bool,
    /// The slots that whole-database commands cover.
    scope: Scope<'a>,
    /// True if the script's client would take those slots for all.
    refuses_part: bool,
    /// The name of the command that started the script.
    name: &'static str,
    args: &'a [&'a [u8]],
}

impl Environment<'_> {
    fn info(&self) -> ServerInfo {
        ServerInfo {
            cluster_id: self.facts.cluster_id.clone(),
            used_memory: self.used_bytes,
            maxmemory: self.allowed_bytes,
            maxmemory_policy: self.facts.settings.maxmemory_policy.name(),
        }
    }

    fn words(&self) -> Arc<[Bytes]> {
        std::iter::once(self.name.as_bytes())
            .chain(self.args.iter().copied())
            .map(Bytes::copy_from_slice)
            .collect()
    }
}

/// A script during a time slice.
struct ActiveScript {
    lua: Lua,
    context: ScriptContext,
    /// The digest of the script, if this EVAL stored it.
    stored: Option<String>,
    side_effects: SideEffects,
    /// The name and arguments of the command that started the script; `None` during the first slice.
    words: Option<Arc<[Bytes]>>,
    is_function: bool,
    /// The offset added to the script's TIME reply; see [`Scripts::begin`].
    time_offset: Duration,
}

impl ActiveScript {
    /// Runs the script for one time slice, and then pauses it, commits it or rolls it back. The messages of a
    /// committed script are added to `messages`.
    fn run_slice(
        mut self,
        env: &Environment<'_>,
        mut view: View<'_>,
        digests: &mut cache::StoredDigests,
        batch: &mut Aside,
        messages: &mut Vec<Publication>,
        reads: Option<&Reads>,
    ) -> Step {
        let is_scouted = view.is_void() && !view.is_from_wait_queue();
        self.lua.deadline.set_short(view.meter().is_short());
        let job = view.job().cloned();
        if let Some(job) = &job {
            let name = self.lua.run.name().to_owned();
            let is_function = self.is_function;
            *job.script.lock() =
                Some(RunningScript { name, words: env.words(), is_function, begun: Instant::now() });
        }
        let mut result = self.run_lua(env, &mut view, reads);
        job.into_iter().for_each(|job| *job.script.lock() = None);
        let is_stopped = matches!(result, Some(Err(ScriptError::Stopped(_))));
        if self.lua.deadline.is_long() && is_stopped || self.lua.deadline.needs_more_memory() {
            view.meter().stop(Stop::Long);
        }
        if result.is_none() && !is_scouted && view.is_void() {
            // A long script gets a multiple of its time to find further keys, so that it needs few attempts.
            let ran = self.lua.deadline.ran();
            while result.is_none() && self.lua.deadline.ran() < ran + VOID_MAX.min(3 * ran) {
                self.lua.deadline.end_slice();
                self.lua.deadline.begin_slice();
                result = self.run_lua(env, &mut view, reads);
            }
        }
        let Some(result) = result else {
            if view.is_void() {
                self.stored.iter().for_each(|digest| digests.forget(digest));
                return Step::Aborted(Reply::Null, view.discard());
            }
            let Self { lua, context, stored, side_effects, words, is_function, time_offset } = self;
            lua.deadline.end_slice();
            let view = view.pause();
            let ticket = lua.park();
            let words = words.unwrap_or_else(|| env.words());
            let script =
                Paused { view, ticket, context, stored, side_effects, words, is_function, time_offset };
            return Step::Interrupted(Box::new(Interrupted::Script(script)));
        };
        engines::put_back(self.lua.engine);
        result.iter().for_each(|reply| self.side_effects.call_stats.exclude_reply(reply));
        let audited = batch.audited.len();
        let published = self.side_effects.report(batch);
        let step = match result {
            Ok(reply) => Step::Done(view.finish(Ok(reply))),
            // Roll back everything that the failed script wrote.
            Err(error) => Step::Aborted(error.into(), view.discard()),
        };
        if matches!(step, Step::Done((Ok(_), _))) {
            messages.extend(published);
        } else {
            batch.audited.truncate(audited);
            // The rolled-back writes may include the script's own body, so remove it from the cache of stored
            // digests.
            self.stored.iter().for_each(|digest| digests.forget(digest));
        }
        step
    }

    /// Runs Lua until the script ends, or returns `None` when its time slice is over.
    fn run_lua(
        &mut self,
        env: &Environment<'_>,
        view: &mut View<'_>,
        reads: Option<&Reads>,
    ) -> Option<Result<Reply, ScriptError>> {
        let is_scouted = view.is_void();
        let mut log = |level, text: &[u8]| {
            if !is_scouted {
                log::write(level, text)
            }
        };
        let is_namespace = |key: &[u8]| env.namespaces.of(key).is_some();
        let restrictions = Restrictions {
            namespaces: env.namespaces,
            user: env.user,
            scope: env.scope,
            refuses_part: env.refuses_part,
        };
        let side_effects = RefCell::new(&mut self.side_effects);
        let mut publish = |shard: bool, channel: &[u8], payload: &[u8]| {
            let kept = side_effects.borrow_mut().publish(message(shard, channel, payload));
            kept.then(|| env.hub.receivers(env.group, channel_kind(shard), channel))
        };
        let note_read = |key: &[u8]| {
            if let Some(reads) = reads {
                reads.borrow_mut().insert(key.to_vec());
            }
        };
        let mut show = |db: u8, argv: &[&[u8]]| side_effects.borrow_mut().show(db, argv);
        let mut audit = |db: u8, spec: &commands::Spec, args: &[&[u8]], reply: &Reply| {
            side_effects.borrow_mut().audit((db, spec, args), reply, env.audited_keys)
        };
        let ran = self.lua.deadline.ran();
        let info = || env.info();
        let mut host = TableHost::resuming(view, self.context, env.serves, &mut log)
            .refusing_namespaces(&is_namespace)
            .disk_full(env.is_full)
            .across_slots(env.any_slots)
            .keeping_start(env.kept_time)
            .time_offset(match env.kept_time {
                _ if ran >= CLOCK_FROZEN_FOR => ran,
                Some(_) => Duration::ZERO,
                None => self.time_offset,
            })
            .with_rights(Some(&restrictions))
            .tracking_reads(reads.is_some().then_some(&note_read))
            .with_replication(env.progress)
            .with_info(&info)
            .publishing(&mut publish)
            .audited_by(&mut audit as &mut scripting::Audit<'_>, !env.audited_keys.is_empty())
            .monitored_by(env.shows_calls.then_some(&mut show as &mut scripting::Monitor<'_>));
        let result = self.lua.engine.resume(&mut self.lua.run, &mut host);
        self.context = host.context();
        let call_stats = host.into_stats();
        self.side_effects.call_stats.add(call_stats);
        self.side_effects.deny(env.user.map(ScriptUser::take_denied).unwrap_or_default());
        result
    }
}
