//! Executes a decoded request: runs the checks that apply to every command, then sends it to the group of its
//! keys, to several groups, or to a handler in the proxy.

#[cfg(test)]
mod tests;

use std::{cell::Cell, collections::HashMap, rc::Rc};

use commands::{
    CommandError, GroupCommand, Id, Kind, Merge, ScriptCommand, Spec, args::cursor, flags::flag, wire,
};
use resp::Reply;
use smallvec::SmallVec;
use topology::{GroupId, Slot, slot_of};

use crate::{
    backend_api::{Outgoing, ReplyTarget, RouteError, Sink, Submit, Target},
    clients::{Side, monitor, pause::replicates},
    connection::{Call, Connection, Session},
    forward::{blocking, namespaces, redirect},
    local,
    requests::{
        gather::{self, Gather, Positions},
        internal::Asker,
        scan,
        scope::{self, Scope},
        script_flags::Called,
    },
    settings::Number,
    stats::{error_of, slowlog::Words},
    worker::Worker,
};

/// The number of command arguments that are stored inline, without a heap allocation.
pub const ARGS_INLINE: usize = 32;

/// A list of borrowed command arguments that allocates only beyond [`ARGS_INLINE`] entries.
pub type ArgVec<'a> = SmallVec<[&'a [u8]; ARGS_INLINE]>;

/// The error for a write to the whole keyspace (such as FLUSHALL) on a proxy that is announced as master of
/// no slot.
pub const READ_ONLY: &str = "READONLY You can't write against a read only replica.";

/// The outcome of trying to execute one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The request was consumed: it has been answered, or has a place in the reply queue.
    Done,
    /// CLIENT PAUSE holds the request back; retry it at `until_ms`, in milliseconds since the process
    /// started.
    Paused { until_ms: u64 },
}

/// The context that command handlers run in: one client's connection, its session and its current command.
pub struct Front {
    pub conn: Rc<Connection>,
    pub session: Session,
    /// The most recent command that passed admission, for CLIENT LIST.
    last: Option<&'static Spec>,
    /// The command being executed, until it gets a reply or a place in the reply queue.
    under_way: Cell<Option<Call>>,
    /// The token of the place that the current command has reserved in the reply queue.
    opened: Cell<Option<u64>>,
    /// The duration in microseconds of the current command, if it was answered at once and was slow enough to
    /// be logged.
    slow_us: Cell<Option<u64>>,
}

impl Front {
    pub fn new(conn: Rc<Connection>, session: Session) -> Self {
        Self {
            conn,
            session,
            last: None,
            under_way: Cell::default(),
            opened: Cell::default(),
            slow_us: Cell::default(),
        }
    }

    pub fn execute(&mut self, argv: &[&[u8]], started_us: u64) -> Verdict {
        let promise = self.conn.take_promise();
        if is_http(argv[0]) {
            tracing::warn!(client = %self.conn.info.peer, "closed a client that sent HTTP to a RESP port");
            self.session.closing = true;
            return Verdict::Done;
        }
        let mut admitted = None;
        match self.admit(argv) {
            Ok(spec) => {
                admitted = Some(spec);
                if let Some(refusal) = self.busy(spec, &argv[1..]) {
                    self.refuse_command(Some(spec), &refusal.into());
                    self.session.command_ended(None);
                    return Verdict::Done;
                }
                if let Some(until_ms) = self.held_until(spec, &argv[1..], promise) {
                    return Verdict::Paused { until_ms };
                }
                self.last = Some(spec);
                if self.session.transaction.is_none() || !local::queue(self, spec, &argv[1..]) {
                    let in_capitals = argv[0][0].is_ascii_uppercase();
                    self.dispatch(argv, Call { spec, started_us, in_capitals });
                }
            }
            Err(reply) => self.refuse_command(commands::named(argv), &reply),
        }
        self.session.command_ended(admitted);
        Verdict::Done
    }

    /// Looks the request up in the command table and checks that this client may run it now.
    fn admit(&self, argv: &[&[u8]]) -> Result<&'static Spec, Reply> {
        let spec = commands::resolve(argv)?;
        if self.session.access.is_restricted {
            self.check_rights(spec, &argv[1..])?;
        }
        self.check_users_are_known(spec)?;
        if self.session.side == Side::Cluster {
            spec.check_one_database(&argv[1..])?;
        }
        if local::only_listens(self) {
            local::check_mode(spec)?;
        }
        if self.session.monitor.is_some() {
            local::check_monitor(spec)?;
        }
        Ok(spec)
    }

    /// Returns the BUSY error if a long-running script blocks this command. On the plain listener any such
    /// script does; on the cluster listener only one in a group that serves one of the command's keys.
    fn busy(&self, spec: &Spec, args: &[&[u8]]) -> Option<CommandError> {
        let Worker { shared, backend, .. } = &*self.conn.worker;
        if !shared.running.any() || spec.flags.has(flag::ALLOW_BUSY) {
            return None;
        }
        // A command pipelined after a script on the same connection waits for the script instead of failing.
        if self.conn.waits() {
            return None;
        }
        let limit_ms =
            u64::try_from(shared.settings.number(Number::BusyReplyMs)).ok().filter(|&ms| ms > 0)?;
        let concerns = |group| {
            let is_there = |at: usize| backend.group_of(slot_of(args[at])) == Some(group);
            self.session.side == Side::Plain || spec.key_positions(args).any(is_there)
        };
        shared.running.refusal(shared.now_ms(), limit_ms, concerns)
    }

    /// Replies with an error to a command that failed admission. An open transaction is marked as failed; a
    /// refused EXEC aborts it.
    fn refuse_command(&mut self, spec: Option<&'static Spec>, refusal: &Reply) {
        if let Some(spec) = spec {
            self.conn.worker.stats().rejected(spec);
        }
        match (spec.map(|spec| spec.id), refusal) {
            (Some(Id::Exec), Reply::Error(why)) => local::abort(self, why),
            _ => {
                if let Some(transaction) = &mut self.session.transaction {
                    transaction.refuse();
                }
                self.reply(refusal);
            }
        }
    }

    fn held_until(&self, spec: &Spec, args: &[&[u8]], promise: Option<bool>) -> Option<u64> {
        let shared = &self.conn.worker.shared;
        // A pause never holds back CLIENT UNPAUSE, nor the commands needed to log in before it.
        if spec.id == Id::ClientUnpause || spec.flags.has(flag::NO_AUTH) {
            return None;
        }
        let writes = || match (&self.session.transaction, spec.id) {
            (Some(transaction), Id::Exec) => transaction.replicates(),
            _ => replicates(spec, args),
        };
        let until_ms = shared.pause.holds(writes, || shared.now_ms())?;
        if promise == Some(true) {
            return None;
        }
        let may_pass = !shared.pause.holds_all() && self.session.transaction.is_none();
        if may_pass
            && promise.is_none()
            && let Some(called) = Called::by(spec, args)
        {
            let (worker, asker) = (self.conn.worker.clone(), self.asker());
            self.conn.await_promise(async move { called.promises_no_writes(&*worker.backend, asker).await });
        }
        Some(until_ms)
    }

    fn dispatch(&mut self, argv: &[&[u8]], call: Call) {
        // MONITOR shows EXEC after the commands that it executes, so not here.
        if self.conn.worker.shared.monitors.any() && call.spec.id != Id::Exec {
            self.show_line(call.spec, self.session.db, argv);
        }
        self.under_way.set(Some(call));
        let args = &argv[1..];
        let is_tracked = self.session.tracking.is_some();
        if is_tracked {
            self.session.track(call.spec);
        }
        let is_remembered = self.session.wire_flags & wire::FLAG_TRACKED != 0;
        match call.spec.kind {
            Kind::Read(_) | Kind::Write(_) => self.keyed(args, call),
            Kind::Group { .. } => self.by_rights(args, call),
            Kind::Broadcast { merge: Merge::Scan, .. } => self.scan(args, call),
            Kind::Broadcast { merge, .. } => self.broadcast(args, call, merge),
            Kind::Local(command) => local::run(self, command, args, call),
            Kind::Container => self.reply(&CommandError::unknown_command(argv[0], args).into()),
        }
        if is_tracked {
            self.session.wire_flags &= !wire::FLAG_TRACKED;
        }
        self.account(None);
        if let Some(token) = self.opened.take() {
            if is_remembered {
                // The reply may take further steps before it is complete; invalidations must not overtake it.
                self.conn.hold_messages(token);
            }
            self.conn.note(token, args);
        }
        if let Some(duration_us) = self.slow_us.take() {
            let words = || Some(Words::of(call.spec, args));
            self.conn.worker.note_slow(&self.conn.info, call, duration_us, words);
        }
    }

    /// Publishes a command to MONITOR clients under its canonical name; `args` exclude the name.
    pub fn show(&self, spec: &Spec, db: u8, args: &[&[u8]]) {
        let name = spec.container().as_bytes();
        let argv: Vec<&[u8]> = std::iter::once(name).chain(args.iter().copied()).collect();
        self.show_line(spec, db, &argv);
    }

    fn show_line(&self, spec: &Spec, db: u8, argv: &[&[u8]]) {
        let shared = &self.conn.worker.shared;
        // EVAL has the flag SKIP_MONITOR, but Redis shows it anyway, before the commands that the script
        // calls.
        let is_script = matches!(spec.kind, Kind::Group { command: GroupCommand::Script(_), .. });
        if !spec.flags.has(flag::SKIP_MONITOR | flag::ADMIN) || is_script {
            let time_ms = shared.env.clock.now_ms();
            shared.monitors.publish(&monitor::line(time_ms, db, &self.conn.info.peer, argv));
        }
    }

    /// Records the current command in the statistics, unless that is done already, and counts `error` if
    /// there is one.
    fn account(&self, error: Option<&[u8]>) {
        let worker = &self.conn.worker;
        match (self.under_way.take(), error) {
            (Some(call), error) => {
                let duration_us = worker.shared.now_us().saturating_sub(call.started_us);
                worker.executed(call.spec, duration_us, error);
                self.slow_us.set(worker.is_slow(duration_us).then_some(duration_us));
            }
            (None, Some(text)) => worker.stats().error(text),
            (None, None) => {}
        }
    }

    /// Replies with an error and counts the current command as rejected rather than executed.
    pub fn reject(&mut self, reply: &Reply) {
        if let Some(call) = self.under_way.take() {
            self.conn.worker.stats().rejected(call.spec);
        }
        self.reply(reply);
    }

    /// Queues an immediate reply to the current command and records it in the statistics.
    pub fn reply(&mut self, reply: &Reply) {
        self.account(error_of(reply));
        if !self.session.is_silent() {
            self.conn.push(reply, self.session.protocol);
        }
    }

    /// Queues a reply and closes the connection once the reply is written.
    pub fn refuse(&mut self, reply: &Reply) {
        self.reply(reply);
        self.session.closing = true;
    }

    /// Reserves a place in the reply queue for a reply that arrives later, and returns its token.
    pub fn open(&self, call: Call) -> u64 {
        self.take_place(call, self.session.is_silent())
    }

    /// Reserves a place in the reply queue for a reply that is sent even under CLIENT REPLY OFF or SKIP.
    pub fn open_always(&self, call: Call) -> u64 {
        self.take_place(call, false)
    }

    fn take_place(&self, call: Call, silent: bool) -> u64 {
        self.under_way.set(None);
        let token = self.conn.open(call, silent);
        self.opened.set(Some(token));
        // BCAST invalidations arrive on a different stream than replies, so they must be held until this
        // reply is there.
        if self.session.tracking.as_ref().is_some_and(|tracks| tracks.broadcast) {
            self.conn.hold_messages(token);
        }
        token
    }

    /// Returns the slots that this client's whole-database commands cover. On the cluster listener, a write
    /// covers only the slots whose master is this proxy.
    pub fn scope(&self, writes: bool) -> Scope {
        match self.session.side {
            Side::Cluster => Scope::of(self.conn.worker.backend.announced_here(writes)),
            Side::Plain => Scope::everything(),
        }
    }

    /// Returns the caller identity for commands that the proxy sends on behalf of this client.
    pub fn asker(&self) -> Asker {
        let Session { protocol, db, wire_flags: flags, writer, side, .. } = self.session;
        Asker { origin: self.conn.info.id, protocol, db, flags, writer, side }
    }

    /// Publishes the name of the most recent command for CLIENT LIST.
    pub fn publish_last(&self) {
        if let Some(spec) = self.last {
            *self.conn.info.last_command.lock() = spec.full_name;
        }
    }

    /// Runs a command that a group executes as a unit. For a script of a restricted user, appends the user's
    /// ACL rules to the arguments.
    fn by_rights(&mut self, args: &[&[u8]], call: Call) {
        let flags = self.session.wire_flags;
        let user = self.script_rights(call.spec);
        match user.as_ref().and_then(|user| with_user(call.spec, args, user)) {
            None => self.by_group(args, call),
            Some(args) => {
                self.session.wire_flags |= wire::FLAG_USER;
                self.by_group(&args, call);
            }
        }
        self.session.wire_flags = flags;
    }

    /// Returns the slot that a command is routed by, or `None` if it has no keys. On the cluster listener all
    /// keys must be in that slot; on the plain listener it is the first key's slot, and all keys must be in
    /// one group.
    pub fn slot(&self, args: &[&[u8]], spec: &Spec) -> Result<Option<Slot>, CommandError> {
        let slot = spec.slot(args);
        // A command that can be split fails here, so that the caller splits it by group.
        let takes_several = self.session.side == Side::Plain && spec.split.is_none();
        if slot.is_ok() || !takes_several || !are_together(&*self.conn.worker.backend, args, spec) {
            return slot;
        }
        Ok(spec.key_positions(args).next().map(|at| slot_of(args[at])))
    }

    /// Picks a slot for a command without keys. On the cluster listener it prefers a slot that this proxy
    /// announces, then one announced by any proxy that this one knows.
    pub fn any_slot(&self, spec: &Spec) -> Result<Slot, Reply> {
        let anywhere = slot_of(b"");
        if self.session.side == Side::Plain {
            return Ok(anywhere);
        }
        let mut found = Some(anywhere);
        self.conn.worker.backend.with_announced(&mut |announced| {
            let here = announced.here(false).iter();
            found = here.chain(announced.known().iter()).next();
        });
        found.ok_or_else(|| {
            let refusal = redirect::refusal_of_slot(&self.conn, anywhere, spec);
            refusal.unwrap_or_else(|| RouteError::ClusterDown("Hash slot not served").into())
        })
    }

    fn by_group(&mut self, args: &[&[u8]], call: Call) {
        match call.spec.group_command() {
            Some(GroupCommand::Script(_)) if local::run_undeclared(self, args, call) => {}
            Some(GroupCommand::Script(ScriptCommand::EvalSha)) => local::eval_sha(self, args, call),
            _ => self.keyed(args, call),
        }
    }

    fn keyed(&mut self, args: &[&[u8]], call: Call) {
        if let Some(refusal) = self.elsewhere(args, call.spec) {
            return self.reject(&refusal);
        }
        if !call.spec.completes_pairs(args.len()) {
            return self.reply(&CommandError::WrongArity(call.spec.full_name).into());
        }
        if namespaces::run(self, args, call) {
            return;
        }
        match self.slot(args, call.spec) {
            Ok(Some(slot)) if call.spec.timeout.is_some() && blocking::run(self, slot, args, call) => {}
            Ok(Some(slot)) => self.submit(Target::Slot(slot), args, call),
            Ok(None) => match self.any_slot(call.spec) {
                Ok(slot) => self.submit(Target::Slot(slot), args, call),
                Err(refusal) => self.reject(&refusal),
            },
            Err(error) => match call.spec.split {
                Some(merge) => self.split(args, call, merge),
                None => self.reject(&error.into()),
            },
        }
    }

    /// Returns the redirection or error for keys that this proxy does not serve, or `None` if it serves them.
    pub fn elsewhere(&self, args: &[&[u8]], spec: &Spec) -> Option<Reply> {
        redirect::refusal(&self.conn, self.session.side, args, spec)
    }

    /// Makes invalidation messages for a tracking client wait for the reply of `token`, which is merged from
    /// several parts.
    pub fn hold_changes(&self, token: u64) {
        if self.session.tracking.is_some() {
            self.conn.hold_messages(token);
        }
    }

    pub fn submit(&mut self, target: Target, args: &[&[u8]], call: Call) {
        let token = self.open(call);
        // There is no need to copy the arguments for the slow log: the batch keeps them.
        self.opened.set(None);
        if let Some(sink) = self.conn.sink(token) {
            self.send(target, args, call.spec, sink);
        }
    }

    pub fn send(&self, target: Target, args: &[&[u8]], spec: &Spec, sink: Sink) {
        self.send_as(target, args, spec, 0, sink);
    }

    /// Sends a command to the backend with additional [`wire`] `flags`.
    pub fn send_as(&self, target: Target, args: &[&[u8]], spec: &Spec, flags: u8, sink: Sink) {
        let Session { db, writer, side, protocol, wire_flags, .. } = self.session;
        let write = spec.is_write();
        if write {
            self.session.written.note(target);
        }
        let flags = flags | wire_flags | wire::flags(protocol) | scope::flags(side, spec);
        let (id, announced) = (spec.id as u16, scope::is_of_announced(side, spec));
        let command = Outgoing { target, id, flags, db, args, write, writer, announced };
        self.conn.worker.backend.submit(command, sink);
    }

    /// Splits a multi-key command into one part per group and merges the replies.
    fn split(&mut self, args: &[&[u8]], call: Call, merge: Merge) {
        let parts = self.parts(args, call.spec);
        if let [part] = parts.as_slice() {
            return self.submit(Target::Slot(part.slot), args, call);
        }
        let token = self.open(call);
        self.hold_changes(token);
        let positions = parts.iter().map(|p| p.positions.clone());
        let gather = self.gather(token, merge, positions);
        for (at, part) in parts.iter().enumerate() {
            let sink = Sink { to: gather.clone(), token: at as u64, origin: self.conn.info.id };
            self.send(Target::Slot(part.slot), &part.args, call.spec, sink);
        }
    }

    fn parts<'a>(&self, args: &[&'a [u8]], spec: &Spec) -> SmallVec<[Part<'a>; 4]> {
        let backend = &self.conn.worker.backend;
        let (step, shared) = spec.split_shape();
        let (own, shared) = args.split_at(args.len() - shared);
        let mut parts: SmallVec<[Part<'a>; 4]> = SmallVec::new();
        // Keys whose slot has no group get one part per slot, because their future groups are unknown.
        let mut unserved: HashMap<Slot, usize> = HashMap::new();
        for (number, at) in spec.key_positions(args).enumerate() {
            let slot = slot_of(args[at]);
            let group = backend.group_of(slot);
            let next = parts.len();
            let place = match group {
                Some(_) => parts.iter().position(|part| part.group == group).unwrap_or(next),
                None => *unserved.entry(slot).or_insert(next),
            };
            if place == next {
                parts.push(Part { group, slot, args: ArgVec::new(), positions: Positions::new() });
            }
            let part = &mut parts[place];
            part.args.extend_from_slice(&own[at..own.len().min(at + step)]);
            part.positions.push(number as u32);
        }
        for part in &mut parts {
            part.args.extend_from_slice(shared);
        }
        parts
    }

    pub fn gather(&self, token: u64, merge: Merge, parts: impl IntoIterator<Item = Positions>) -> Rc<Gather> {
        let to: Rc<dyn ReplyTarget> = self.conn.clone();
        let seed = if merge == Merge::RandomKey { self.conn.worker.shared.env.entropy.next_u64() } else { 0 };
        Gather::new(to, token, merge, self.session.protocol, parts, seed)
    }

    /// Sends a command to every group that serves slots visible to the client, and merges the replies.
    fn broadcast(&mut self, args: &[&[u8]], call: Call, merge: Merge) {
        if let Some(refusal) = namespaces::refusal(self, args, call.spec) {
            return self.reject(&refusal);
        }
        let pieces = self.scope(call.spec.is_write()).pieces(call.spec.id, &*self.conn.worker.backend);
        if pieces.is_empty() {
            let reply = self.without_groups(call.spec, merge);
            return self.reply(&reply);
        }
        let token = self.open(call);
        self.hold_changes(token);
        let gather = self.gather(token, merge, pieces.iter().map(|_| Positions::new()));
        for (at, piece) in pieces.iter().enumerate() {
            let sink = Sink { to: gather.clone(), token: at as u64, origin: self.conn.info.id };
            self.send(Target::Group(piece.group), &piece.args(args), call.spec, sink);
        }
    }

    /// Returns the reply to a whole-database command that has no group to go to: this proxy announces no
    /// slots, or no topology is known yet.
    pub fn without_groups(&self, spec: &Spec, merge: Merge) -> Reply {
        match self.session.side {
            Side::Plain => RouteError::NO_CLUSTER.into(),
            Side::Cluster if spec.is_write() && !self.conn.worker.backend.groups().is_empty() => {
                Reply::error(READ_ONLY)
            }
            Side::Cluster => gather::of_nothing(merge, self.session.protocol),
        }
    }

    fn scan(&mut self, args: &[&[u8]], call: Call) {
        let cursor = match cursor(args[0]) {
            Ok(cursor) => cursor,
            Err(error) => return self.reply(&error.into()),
        };
        let (backend, scope) = (self.conn.worker.backend.clone(), self.scope(false));
        if scope.runs(&*backend, 0).next().is_none() {
            return self.reply(&self.without_groups(call.spec, Merge::Scan));
        }
        let scan = scan::keys(backend, self.asker(), scope, cursor, &args[1..]);
        let token = self.open(call);
        self.conn.run_later(token, self.session.protocol, scan);
    }
}

/// Returns a script's arguments with the encoded user appended. Returns `None` if the script has one key
/// fewer than it declares, because the user would be mistaken for that key; such a script fails for every
/// user anyway.
pub fn with_user<'a>(spec: &Spec, args: &[&'a [u8]], user: &'a [u8]) -> Option<ArgVec<'a>> {
    let mut all = ArgVec::from_slice(args);
    all.push(user);
    let has_keys = |args: &[&[u8]]| spec.key_positions(args).next().is_some();
    (has_keys(args) || !has_keys(&all)).then_some(all)
}

/// Returns true if all keys of a command are in the same group.
pub fn are_together(backend: &dyn Submit, args: &[&[u8]], spec: &Spec) -> bool {
    let mut groups = spec.key_positions(args).map(|at| backend.group_of(slot_of(args[at])));
    let first = groups.next();
    groups.all(|group| Some(group) == first)
}

/// The part of a split command that goes to one group.
struct Part<'a> {
    /// The group that serves the keys; `None` if no group does.
    group: Option<GroupId>,
    /// The slot of the part's first key.
    slot: Slot,
    args: ArgVec<'a>,
    /// The indexes of this part's keys among all keys of the command.
    positions: Positions,
}

/// Returns true if a command name is the start of an HTTP request. Like Redis, the proxy closes such
/// connections to prevent cross-protocol attacks from browsers.
fn is_http(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:")
}
